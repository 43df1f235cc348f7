//! The `poolctl host check` command: runs a host's self-test and prints the report.

use crate::{
    client::{Client, call},
    failure::{Exit, Failure},
    input,
    output::Object,
    reference,
    session::Session,
};
use clap::{Args, ValueHint};
use proto::{
    ByteCount,
    limits::CHECK_KERNEL_BYTES_MAX,
    limits::api::{CHECK_S_MAX, CHECK_S_MIN},
    v1::{
        CheckFinding, CheckHostRequest, HostCheck, ListHostsRequest, check_host_request::Kernel,
        check_service_client::CheckServiceClient, host_service_client::HostServiceClient,
    },
};
use std::{
    collections::BTreeMap,
    io::Read as _,
    ops::ControlFlow,
    path::{Path, PathBuf},
    time::Duration,
};
use tonic::Streaming;

/// Timeout for starting a check. It is long because the request may include a kernel.
const BEGIN_LIMIT: Duration = Duration::from_secs(30);

/// The statuses that a host check's findings can have, in the order in which the summary lists them.
const STATUSES: [&str; 4] = [FAILED, "warning", "skipped", "passed"];
const FAILED: &str = "failed";

/// Arguments of `poolctl host check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Name or ID of the host [default: all hosts, one at a time]
    #[arg(value_parser = reference::name)]
    host: Option<String>,
    /// Kernel to boot: a file on this computer, or an imported image [default: the kernel that the host runs]
    #[arg(long, value_name = "FILE|IMAGE", value_hint = ValueHint::FilePath)]
    kernel: Option<PathBuf>,
    /// Time limit for the tests of one host, from 5s to 1h; the boot may take 40% of it
    #[arg(long, value_name = "DURATION", default_value = "50s", value_parser = within)]
    within: Duration,
}

fn within(text: &str) -> Result<Duration, String> {
    let within = reference::duration_s(text).map_err(|error| error.to_string())?;
    if (CHECK_S_MIN..=CHECK_S_MAX).contains(&within.as_secs()) {
        Ok(within)
    } else {
        Err(format!("write a time from {CHECK_S_MIN}s to {}h", CHECK_S_MAX / 3600))
    }
}

/// Runs `poolctl host check`.
///
/// # Errors
/// Fails if a test fails or the pool can't start the check.
pub async fn run(arguments: CheckArgs, session: &mut Session) -> Result<(), Failure> {
    let CheckArgs { host, kernel, within } = arguments;
    let kernel = match kernel {
        Some(path) => Some(
            input::spawn_reader(move || read_kernel(&path))
                .await
                .map_err(|panic| Failure::local("kernel", panic))??,
        ),
        None => None,
    };
    let (hosts, revision) = match host {
        Some(host) => (vec![host], None),
        None => {
            let list = call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await?;
            (list.hosts.into_iter().map(|host| host.name).collect(), Some(list.revision))
        }
    };
    let mut reports = Vec::new();
    for host in hosts {
        if session.output.is_human_readable() && !reports.is_empty() {
            session.output.raw(b"\n")?;
        }
        let request = CheckHostRequest { host, kernel: kernel.clone(), within_ms: within.as_secs() * 1000 };
        reports.push(check(session, request).await?);
    }
    match revision {
        _ if session.output.is_human_readable() => {}
        Some(revision) => session.output.list(revision, &reports)?,
        None => reports.iter().try_for_each(|report| session.output.show(report))?,
    }
    let failed: Vec<&str> =
        reports.iter().filter(|it| it.result == FAILED).map(|it| it.host.as_str()).collect();
    if failed.is_empty() {
        return Ok(());
    }
    let object = format!("{} {}", if failed.len() == 1 { "host" } else { "hosts" }, failed.join(", "));
    let failure = Failure::new(Exit::Failed, "CHECK_FAILED", object, "the check failed");
    Err(failure.with_remedy("apply the remedies in the report, then run the check again"))
}

/// Reads a kernel file. A plain name that is not an existing file refers to an imported image.
fn read_kernel(path: &Path) -> Result<Kernel, Failure> {
    if let Some(name) = path.to_str().filter(|name| !name.contains('/') && *name != "-" && !path.exists()) {
        return Ok(Kernel::KernelImage(name.to_owned()));
    }
    let refuse =
        |cause: String| Failure::new(Exit::Failed, "BAD_FILE", format!("file {}", path.display()), cause);
    let mut data = Vec::new();
    input::open_once(path)
        .and_then(|file| file.take(CHECK_KERNEL_BYTES_MAX as u64 + 1).read_to_end(&mut data))
        .map_err(|error| refuse(error.to_string()))?;
    if data.len() > CHECK_KERNEL_BYTES_MAX {
        let cause = format!("it is larger than {}", ByteCount(CHECK_KERNEL_BYTES_MAX as u64));
        return Err(refuse(cause).with_remedy("import it with `poolctl image import`, and name that image"));
    }
    // The magic numbers of ELF and of the x86 boot protocol.
    if !data.starts_with(b"\x7fELF") && data.get(0x202..0x206) != Some(b"HdrS") {
        return Err(refuse("it is not a kernel".to_owned())
            .with_remedy("name a bzImage, such as /boot/vmlinuz-*, or a PVH ELF file"));
    }
    Ok(Kernel::KernelFile(data))
}

/// Starts a host check on any host, and returns the stream of results.
async fn begin(client: &Client, request: CheckHostRequest) -> Result<Streaming<HostCheck>, Failure> {
    call!(client, CheckServiceClient, run, request, within BEGIN_LIMIT).await
}

/// Checks one host. In human-readable formats, prints each finding as it arrives.
async fn check(session: &mut Session, request: CheckHostRequest) -> Result<HostCheck, Failure> {
    let Session { client, output, .. } = session;
    let mut report = HostCheck { host: request.host.clone(), ..HostCheck::default() };
    let mut stream = begin(client, request).await?;
    let mut is_begun = false;
    let mut add = |mut part: HostCheck| {
        if !part.system.is_empty() {
            part.system.insert("poolctl".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
        }
        let mut text = if std::mem::replace(&mut is_begun, true) {
            String::new()
        } else {
            format!("Check of host {}\n", part.host)
        };
        text += &part_text(&part);
        report.system.extend(part.system);
        report.findings.extend(part.findings);
        (report.host, report.result, report.took_ms) = (part.host, part.result, part.took_ms);
        let is_over = !report.result.is_empty();
        if is_over {
            text += &summary(&report);
        }
        if output.is_human_readable() {
            output.raw(text.as_bytes())?;
        }
        Ok(if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    };
    let (mut host, began) = (String::new(), std::time::Instant::now());
    let read = client.read(&mut stream, |part| {
        host.clone_from(&part.host);
        add(part)
    });
    if read.await?.is_continue() {
        let broken = CheckFinding {
            check: "host".to_owned(),
            status: FAILED.to_owned(),
            message: "the connection to the host that coordinates the check was lost".to_owned(),
            remedy: "see `poolctl host list`, then run the check again; the pool deletes the temporary VM"
                .to_owned(),
            ..CheckFinding::default()
        };
        let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let _ = add(HostCheck {
            host,
            result: FAILED.to_owned(),
            took_ms,
            findings: vec![broken],
            ..HostCheck::default()
        })?;
    }
    Ok(report)
}

fn part_text(part: &HostCheck) -> String {
    let mut lines = Vec::new();
    for (key, fact) in part.system.iter().collect::<BTreeMap<_, _>>() {
        lines.push(format!("  {key:<14} {fact}"));
    }
    for CheckFinding { check, subject, status, message, remedy, console } in &part.findings {
        let name = if subject.is_empty() { check.clone() } else { format!("{check} ({subject})") };
        let status = if status == FAILED { "FAILED" } else { status };
        lines.push(format!("{status:<8} {name}: {message}"));
        lines.extend((!remedy.is_empty()).then(|| format!("         next: {remedy}")));
        lines.extend(console.iter().map(|line| format!("         | {line}")));
    }
    lines.iter().map(|line| line.replace(char::is_control, " ") + "\n").collect()
}

fn summary(report: &HostCheck) -> String {
    let counts = STATUSES.into_iter().filter_map(|status| {
        let count = report.findings.iter().filter(|finding| finding.status == status).count();
        let plural = if status == "warning" && count > 1 { "s" } else { "" };
        (count > 0).then(|| format!("{count} {status}{plural}"))
    });
    let (counts, seconds) = (counts.collect::<Vec<_>>().join(", "), report.took_ms as f64 / 1e3);
    format!("Host {} {} the check in {seconds:.1} s: {counts}\n", report.host, report.result)
}

impl Object for HostCheck {
    const KIND: &'static str = "HostCheck";
    const COLUMNS: &'static [&'static str] = &["HOST", "RESULT"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.host.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.host.clone(), self.result.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_is_a_file_or_an_image_and_other_files_are_refused() {
        assert_eq!(
            read_kernel(Path::new("debian-kernel")),
            Ok(Kernel::KernelImage("debian-kernel".to_owned()))
        );
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("kernel");
        let cause = |path: &Path| read_kernel(path).unwrap_err().cause;
        assert!(cause(&path).contains("No such file"));
        std::fs::File::create(&path).unwrap().set_len(CHECK_KERNEL_BYTES_MAX as u64 + 1).unwrap();
        assert_eq!(cause(&path), "it is larger than 64 MiB");
        std::fs::write(&path, "").unwrap();
        assert_eq!(cause(&path), "it is not a kernel");
        std::fs::write(&path, b"\x7fELF").unwrap();
        assert_eq!(read_kernel(&path), Ok(Kernel::KernelFile(b"\x7fELF".to_vec())));
    }

    #[test]
    fn a_failure_is_shown_with_its_remedy_and_the_console() {
        let finding = CheckFinding {
            check: "boot".into(),
            subject: "Linux".into(),
            status: FAILED.into(),
            message: "it hangs".into(),
            remedy: "report it".into(),
            console: vec!["LSM: \x1b[2J".into()],
        };
        let text = part_text(&HostCheck { findings: vec![finding], ..HostCheck::default() });
        assert_eq!(text, "FAILED   boot (Linux): it hangs\n         next: report it\n         | LSM:  [2J\n");
    }
}
