//! Describes the container part of VMs and templates. Text from images and guests is escaped.

use crate::cells::{bytes, printable, timestamp, words};
use proto::v1;

/// Returns a VM's container settings, or `None` for an ordinary VM.
pub fn settings_of(vm: &v1::Vm) -> Option<&v1::ContainerSpec> {
    vm.spec.as_ref()?.container.as_deref()
}

/// Returns whether two images are known to be the same. One that was made from a container has no digest.
pub fn is_same_image(a: &v1::ContainerImage, b: &v1::ContainerImage) -> bool {
    !a.digest.is_empty() && (&a.reference, &a.digest) == (&b.reference, &b.digest)
}

/// Formats an image's reference as Docker does, without the default registry.
pub fn image(spec: &v1::ContainerSpec) -> String {
    let Some(v1::ContainerImage { reference, kind, template, .. }) = &spec.image else {
        return String::new();
    };
    let short = ["docker.io/library/", "docker.io/"].iter().find_map(|prefix| reference.strip_prefix(prefix));
    match (reference.as_str(), template.as_str()) {
        ("", "") => format!("({kind})"),
        ("", template) => template.to_owned(),
        _ => printable(short.unwrap_or(reference)),
    }
}

/// Formats the state of the process, such as `restarting (1)`.
pub fn process(status: &v1::ContainerStatus) -> String {
    match status.exit_code.filter(|_| status.process != "running") {
        Some(_) if status.out_of_memory => format!("{} (out of memory)", status.process),
        Some(code) => format!("{} ({code})", status.process),
        None => status.process.clone(),
    }
}

/// Returns the problem of a VM, or else that of its container.
pub fn problem(vm: &v1::Vm) -> String {
    match &vm.container {
        Some(status) if vm.problem.is_empty() => printable(&status.problem),
        _ => vm.problem.clone(),
    }
}

fn shell_line(words: impl IntoIterator<Item = String>) -> String {
    let quoted =
        |word: String| if word.is_empty() || word.contains(' ') { format!("'{word}'") } else { word };
    words.into_iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// Returns the rows for the process's effective settings: the container's own, or else the image's.
pub fn process_rows(spec: &v1::ContainerSpec) -> Vec<(&'static str, String)> {
    let image = spec.image.clone().unwrap_or_default();
    let (own, mut defaults) = (spec.process.clone().unwrap_or_default(), image.defaults.unwrap_or_default());
    let command = own.command.or(defaults.command.filter(|_| own.entrypoint.is_none()));
    let arguments = own.entrypoint.or(defaults.entrypoint).into_iter().chain(command);
    let or = |own: String, default| if own.is_empty() { default } else { own };
    defaults.env.extend(own.env);
    let rows = [
        ("DIGEST", image.digest),
        ("COMMAND", shell_line(arguments.flat_map(|part| part.words))),
        ("ENVIRONMENT", shell_line(defaults.env.iter().map(|(name, value)| format!("{name}={value}")))),
        ("RUN AS", or(own.user, defaults.user)),
        ("WORKDIR", or(own.workdir, defaults.workdir)),
        ("HEALTH CHECK", shell_line(own.health.or(defaults.health).unwrap_or_default().command)),
    ];
    rows.map(|(heading, text)| (heading, printable(&text))).into()
}

/// Returns the rows that `vm show` adds for a container.
pub fn rows(vm: &v1::Vm) -> Vec<(&'static str, String)> {
    let Some(spec) = settings_of(vm) else { return Vec::new() };
    let status = vm.container.clone().unwrap_or_default();
    let mount = |it: &v1::ContainerMount| {
        format!("{}:{}{}", it.volume, it.path, if it.read_only { ":ro" } else { "" })
    };
    let mut rows = vec![("IMAGE", image(spec))];
    rows.extend(process_rows(spec));
    rows.extend([
        ("PROCESS", process(&status)),
        ("HEALTH", status.health),
        ("RESTARTS", status.restarts.to_string()),
        ("RESTART POLICY", spec.restart.clone()),
        ("VOLUMES", printable(&shell_line(spec.mounts.iter().map(mount)))),
        (
            "USED",
            printable(
                &status
                    .used_percent
                    .iter()
                    .map(|(path, used)| format!("{path} {used} %"))
                    .collect::<Vec<_>>()
                    .join(", "),
            ),
        ),
        ("SECRETS", words(&spec.secrets)),
        ("FILES", printable(&shell_line(spec.files.iter().map(|file| file.path.clone())))),
        ("RESERVATION", bytes(spec.memory_reservation_bytes)),
        ("UNDO UNTIL", timestamp(vm.undo_until_ms())),
    ]);
    rows
}
