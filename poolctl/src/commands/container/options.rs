//! The options that `container run` and `container update` share.

use super::values;
use crate::{
    failure::{Exit, Failure},
    input, reference, sizes,
};
use clap::{Args, ValueEnum, ValueHint};
use proto::{ByteCount, v1};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Restart {
    #[value(alias = "unless-stopped")]
    Always,
    OnFailure,
    No,
}

/// The size of a container's VM.
#[derive(Debug, Args)]
pub struct Resources {
    /// Memory limit, including the container's kernel [default for a new container: 512MiB]
    #[arg(short, long, value_name = "SIZE", value_parser = reference::size)]
    memory: Option<ByteCount>,
    /// Number of vCPUs [default for a new container: 1]
    #[arg(long, alias = "cpus", value_parser = reference::whole(1, u32::MAX))]
    vcpus: Option<u32>,
}

impl Resources {
    /// Returns `spec` with these settings.
    pub fn over(&self, spec: v1::VmSpec) -> v1::VmSpec {
        let memory_bytes = self.memory.map(|memory| sizes::whole("memory", memory));
        v1::VmSpec {
            vcpus: self.vcpus.or(spec.vcpus),
            memory_bytes: memory_bytes.or(spec.memory_bytes),
            ..spec
        }
    }
}

/// Container settings. An omitted setting stays unchanged, or gets its default in a new container.
#[derive(Debug, Args)]
pub struct Options {
    /// Environment variable; NAME alone takes the value from this shell; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// File with one NAME=VALUE in each line, which --env overrides; may be repeated
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    env_file: Vec<PathBuf>,
    /// Volume to mount; a missing one is created, by default with 10GiB; may be repeated
    #[arg(short, long, value_name = "NAME:PATH[:ro][,size=SIZE]", value_parser = values::mount)]
    volume: Vec<v1::ContainerMount>,
    /// Secret to provide as /run/secrets/SECRET; may be repeated or a comma-separated list
    #[arg(long, value_parser = reference::name, value_delimiter = ',')]
    secret: Vec<String>,
    /// Local file of at most 64 KiB to write into the container at each boot, by default with mode 0644; may be repeated
    #[arg(long, value_name = "FILE:PATH[:MODE]", value_parser = values::file)]
    file: Vec<(PathBuf, v1::ContainerFile)>,
    /// When to restart the process after it has exited [default for a new container: always]
    #[arg(long, value_enum, value_name = "POLICY")]
    restart: Option<Restart>,
    /// Program that replaces the image's entry point and command; "" for none
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// User of the process, as a name or number
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory of the process
    #[arg(short, long, value_name = "PATH", value_parser = values::path)]
    workdir: Option<String>,
    /// Signal that stops the process, such as SIGINT
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// Memory that placement counts [default for a new container: 128MiB]
    #[arg(long, value_name = "SIZE", value_parser = reference::size)]
    memory_reservation: Option<ByteCount>,
    /// Disable the image's health check
    #[arg(long, conflicts_with = "Health")]
    no_healthcheck: bool,
    /// Command and arguments that replace the image's command
    #[arg(last = true)]
    command: Vec<String>,
}

/// Settings of the health check.
#[derive(Debug, Default, PartialEq, Args)]
pub struct Health {
    /// Shell command that succeeds while the container is healthy
    #[arg(long = "health-cmd", value_name = "COMMAND")]
    line: Option<String>,
    /// Time between health checks [default: the image's, or 30s]
    #[arg(long = "health-interval", value_name = "DURATION", value_parser = reference::duration_ms)]
    interval: Option<Duration>,
    /// Time limit of a health check [default: the image's, or 30s]
    #[arg(long = "health-timeout", value_name = "DURATION", value_parser = reference::duration_ms)]
    limit: Option<Duration>,
    /// Time after the start in which failed checks don't count
    #[arg(long = "health-start-period", value_name = "DURATION", value_parser = proto::units::duration::parse)]
    start_period: Option<Duration>,
    /// Consecutive failures that make the container unhealthy [default: the image's, or 3]
    #[arg(long = "health-retries", value_name = "COUNT", value_parser = reference::whole(1, u32::MAX))]
    retries: Option<u32>,
}

pub fn usage(option: &str, cause: impl Into<String>) -> Failure {
    Failure::new(Exit::Usage, "USAGE", option, cause)
}

impl Options {
    /// Reads the files that the options name, and changes the given settings.
    pub async fn apply(&self, spec: &mut v1::ContainerSpec) -> Result<(), Failure> {
        self.check()?;
        self.apply_to_process(spec.process.get_or_insert_default()).await?;
        for mount in &self.volume {
            if !spec.mounts.contains(&v1::ContainerMount { size_bytes: 0, ..mount.clone() }) {
                upsert(&mut spec.mounts, mount.clone(), |it| &it.path);
            }
        }
        for secret in &self.secret {
            upsert(&mut spec.secrets, secret.clone(), |it| it);
        }
        for (local, file) in &self.file {
            let content = values::read(local, values::CONTENT_BYTES_MAX).await?;
            let file = v1::ContainerFile { sha256: values::sha256(&content), ..file.clone() };
            if !spec.files.contains(&file) {
                upsert(&mut spec.files, v1::ContainerFile { content, ..file }, |it| &it.path);
            }
        }
        if let Some(restart) = self.restart {
            spec.restart = reference::word(restart);
        }
        if let Some(size) = self.memory_reservation {
            spec.memory_reservation_bytes = sizes::whole("memory reservation", size);
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Failure> {
        let files = self.env_file.iter().chain(self.file.iter().map(|(local, _)| local));
        if files.filter(|path| *path == Path::new(input::STANDARD)).count() > 1 {
            return Err(usage("standard input", "several options read it"));
        }
        let mut paths = self.volume.iter().map(|it| &it.path).chain(self.file.iter().map(|(_, it)| &it.path));
        let mut seen = BTreeSet::new();
        paths
            .find(|path| !seen.insert(*path))
            .map_or(Ok(()), |path| Err(usage(path, "the path is given twice")))
    }

    async fn apply_to_process(&self, process: &mut v1::ContainerProcess) -> Result<(), Failure> {
        for path in &self.env_file {
            process.env.extend(values::env_file(path).await?);
        }
        for text in &self.env {
            process.env.extend(values::variable(text).map_err(|cause| usage("--env", cause))?);
        }
        if let Some(program) = &self.entrypoint {
            let words = if program.is_empty() { Vec::new() } else { vec![program.clone()] };
            process.entrypoint = Some(v1::ContainerArguments { words });
        }
        if !self.command.is_empty() {
            process.command = Some(v1::ContainerArguments { words: self.command.clone() });
        }
        for (setting, given) in [
            (&mut process.user, &self.user),
            (&mut process.workdir, &self.workdir),
            (&mut process.stop_signal, &self.stop_signal),
        ] {
            if let Some(given) = given {
                setting.clone_from(given);
            }
        }
        if self.no_healthcheck {
            process.health = Some(v1::ContainerHealthCheck::default());
        }
        Ok(())
    }
}

impl Health {
    /// Changes the health check. Omitted values come from the container's check, or else from the image's.
    pub fn apply(&self, spec: &mut v1::ContainerSpec, image: &v1::ContainerImage) -> Result<(), Failure> {
        if *self == Self::default() {
            return Ok(());
        }
        let Self { line, interval, limit, start_period, retries } = self;
        let inherited = image.defaults.as_ref().and_then(|defaults| defaults.health.clone());
        let check = spec.process.get_or_insert_default().health.get_or_insert(inherited.unwrap_or_default());
        if let Some(line) = line {
            check.command = ["/bin/sh", "-c", line].map(str::to_owned).into();
        }
        for (ms, given) in [
            (&mut check.interval_ms, interval),
            (&mut check.timeout_ms, limit),
            (&mut check.start_period_ms, start_period),
        ] {
            *ms = given.map_or(*ms, |time| time.as_millis().try_into().unwrap_or(u64::MAX));
        }
        check.retries = retries.unwrap_or(check.retries);
        if check.command.is_empty() {
            return Err(usage("health check", "it has no command").with_remedy("add --health-cmd"));
        }
        Ok(())
    }
}

/// Replaces the item that has the same key, or appends the item.
fn upsert<T>(items: &mut Vec<T>, item: T, key: fn(&T) -> &String) {
    match items.iter_mut().find(|other| key(other) == key(&item)) {
        Some(other) => *other = item,
        None => items.push(item),
    }
}
