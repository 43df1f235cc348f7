//! The container part of a VM's settings. The VM's first disk is the container's root.

use crate::{
    form::is_default,
    limits::{CONTAINER_FILES_MAX, CONTAINER_TEXT_BYTES_MAX, VM_DISKS_MAX},
    rejection::{Rejection, require_setting as require},
    spec::content_hash::ContentHash,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{
    ByteCount, ImageId, VolumeId,
    container::{ContainerImage, HealthCheck, Process, RestartPolicy},
    defaults::RESERVATION_DEFAULT,
};

/// Folders that the guest agent mounts itself.
const RESERVED_PATHS: [&str; 4] = ["/dev", "/proc", "/sys", "/run/secrets"];

/// Maximum length of a path in a container, and Linux's limit for one of its components.
const PATH_BYTES_MAX: usize = 512;
const COMPONENT_BYTES_MAX: usize = 255;

const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP \
                       TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS RTMIN RTMAX";

/// A container's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// The image of the root disk.
    pub image: ContainerImage,
    /// Only the user's settings, so that an update takes the new image's defaults.
    #[serde(default, skip_serializing_if = "is_default")]
    pub process: Process,
    #[serde(default, skip_serializing_if = "is_default")]
    pub restart: RestartPolicy,
    #[serde(default, skip_serializing_if = "is_default")]
    pub mounts: Vec<Mount>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub secrets: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: Vec<ContainerFile>,
    /// The memory that placement counts; `None` means [`RESERVATION_DEFAULT`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub reservation: Option<ByteCount>,
    /// Assigned by the pool; `None` in a template.
    #[serde(default, skip_serializing_if = "is_default")]
    pub guest: Option<GuestImages>,
    /// The file names in `/run/secrets` that differ from their secret's name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub secret_files: std::collections::BTreeMap<String, String>,
}

/// The files of the package `poold-guest`, as images of the pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestImages {
    pub kernel: ImageId,
    pub initrd: ImageId,
    pub tools: ImageId,
}

/// The mount point of one of the VM's disks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub volume: VolumeId,
    pub path: String,
    pub read_only: bool,
    /// If the volume is the copy of a client's folder, the digest of the files that it should have.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub folder_digest: String,
}

/// A mount whose volume is still to be created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMount {
    /// The volume's name. Without one, the volume is one of the container's own disks.
    pub name: Option<String>,
    pub size: ByteCount,
    pub path: String,
    pub read_only: bool,
    /// If the volume is the copy of a client's folder, the digest of the files that it should have.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub folder_digest: String,
}

/// A file that is written into the container at each boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerFile {
    pub path: String,
    /// The key of the content among the pool's seed texts; `None` for an empty file.
    pub content: Option<ContentHash>,
    /// The digest that clients compare, in hexadecimal.
    pub sha256: String,
    pub mode: u32,
}

impl GuestImages {
    /// Names of the package's files, in the order of [`Self::all`].
    pub const FILES: [&str; 3] = ["vmlinux", "initrd", "tools"];

    #[must_use]
    pub fn all(self) -> [ImageId; 3] {
        [self.kernel, self.initrd, self.tools]
    }

    /// Returns the name of the image for one of the package's files.
    #[must_use]
    pub fn image_name(file: &str, content: ContentHash) -> String {
        format!("poold-guest-{file}-{:.8}", content.to_string())
    }
}

impl ContainerSpec {
    /// Returns the file name of a secret in `/run/secrets`.
    #[must_use]
    pub fn secret_file<'a>(&'a self, secret: &'a String) -> &'a String {
        self.secret_files.get(secret).unwrap_or(secret)
    }

    /// Returns the settings with which the process runs.
    #[must_use]
    pub fn effective_process(&self) -> Process {
        self.process.clone().or(self.image.defaults.clone())
    }

    /// Returns the memory that placement counts, given the VM's memory.
    #[must_use]
    pub fn reserved(&self, memory: ByteCount) -> ByteCount {
        self.reservation.unwrap_or(RESERVATION_DEFAULT).min(memory)
    }

    #[must_use]
    pub fn is_mounted(&self, volume: VolumeId) -> bool {
        self.mounts.iter().any(|mount| mount.volume == volume)
    }

    /// Returns the mounts for copies of the disks, given as (original, copy).
    #[must_use]
    pub fn mounts_of_copies(&self, copies: &[(VolumeId, VolumeId)]) -> Vec<Mount> {
        let copy = |mount: &Mount| {
            let (_, volume) = copies.iter().find(|(original, _)| *original == mount.volume)?;
            Some(Mount { volume: *volume, ..mount.clone() })
        };
        self.mounts.iter().filter_map(copy).collect()
    }

    /// Returns the folders that the image declares as volumes, and that neither a mount nor one of `new` covers.
    pub(crate) fn uncovered_volumes(&self, new: &[NewMount]) -> Vec<String> {
        let declared: BTreeSet<String> =
            self.image.volumes.iter().map(|path| normalized_path(&format!("/{path}"))).collect();
        let mut uncovered: Vec<String> = Vec::new();
        for path in declared.into_iter().filter(|path| check_path(path).is_ok()) {
            let mounted = self.mounts.iter().map(|it| (&it.path, it.read_only));
            let mut mounted = mounted.chain(new.iter().map(|it| (&it.path, it.read_only)));
            if !mounted.any(|(other, read_only)| *other == path || (!read_only && is_within(&path, other)))
                && !uncovered.iter().any(|other| is_within(&path, other))
            {
                uncovered.push(path);
            }
        }
        uncovered
    }

    pub(crate) fn texts(&self) -> impl Iterator<Item = ContentHash> {
        self.files.iter().filter_map(|file| file.content)
    }

    /// Returns whether two specs are equal apart from their guest images.
    pub(crate) fn has_settings_of(&self, other: &Self) -> bool {
        *self == Self { guest: self.guest, ..other.clone() }
    }

    /// Validates the settings, together with the mounts that are still to be added.
    ///
    /// # Errors
    /// Fails for the first invalid setting.
    pub fn check(&self, new: &[NewMount]) -> Result<(), Rejection> {
        let ContainerImage { kind: _, reference, digest, defaults, volumes } = &self.image;
        check_texts("the image's settings", words(defaults).chain(volumes).chain([reference, digest]))?;
        check_texts("the command and the environment", words(&self.process))?;
        check_process(&self.process)?;
        let max = VM_DISKS_MAX - 1;
        require(volumes.len().max(self.mounts.len() + new.len()) <= max, || {
            format!("it can have at most {max} volumes")
        })?;
        require(self.files.len().max(self.secrets.len()) <= CONTAINER_FILES_MAX, || {
            format!("it can have at most {CONTAINER_FILES_MAX} files, and as many secrets")
        })?;
        let names: BTreeSet<_> = self.secrets.iter().map(|name| self.secret_file(name)).collect();
        require(
            names.len() == self.secrets.len()
                && self
                    .secret_files
                    .values()
                    .all(|it| !it.contains('/') && check_path(&format!("/secrets/{it}")).is_ok()),
            || "each secret needs a file name of its own, without `/`".into(),
        )?;
        let files = self.files.iter().map(|file| &file.path);
        let paths =
            self.mounts.iter().map(|it| &it.path).chain(new.iter().map(|it| &it.path)).chain(files.clone());
        let mut seen = BTreeSet::new();
        for path in paths {
            check_path(path)?;
            require(seen.insert(path), || format!("the path {path} is given twice"))?;
            require(files.clone().all(|file| file == path || !is_within(path, file)), || {
                format!("the path {path} is inside one of its files")
            })?;
        }
        let volumes: BTreeSet<_> = self.mounts.iter().map(|mount| mount.volume).collect();
        let mut names = BTreeSet::new();
        let is_distinct = volumes.len() == self.mounts.len()
            && new.iter().flat_map(|it| &it.name).all(|name| names.insert(name));
        require(is_distinct, || "a volume can be mounted at only one path".into())?;
        self.files.iter().try_for_each(|ContainerFile { path, mode, .. }| {
            require(*mode <= 0o7777, || format!("the mode {mode:o} of {path} is above 7777"))
        })
    }
}

/// Removes repeated and trailing slashes and `.` from an absolute path.
#[must_use]
pub fn normalized_path(path: &str) -> String {
    let Some(rest) = path.strip_prefix('/') else { return path.to_owned() };
    format!("/{}", rest.split('/').filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/"))
}

fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Quotes a user's text for a message.
fn quoted(text: &str) -> String {
    format!("`{}`", format!("{text:.80}").escape_debug())
}

fn check_path(path: &str) -> Result<(), Rejection> {
    let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(char::is_control);
    require(path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name)), || {
        format!("{} must be an absolute path below /, without `..` or control characters", quoted(path))
    })?;
    require(
        path.len() <= PATH_BYTES_MAX && path.split('/').all(|part| part.len() <= COMPONENT_BYTES_MAX),
        || format!("the path {} is too long", quoted(path)),
    )?;
    require(RESERVED_PATHS.iter().all(|folder| !is_within(path, folder)), || {
        format!("{path} is in a folder that the system provides: {}", RESERVED_PATHS.join(", "))
    })
}

fn words(process: &Process) -> impl Iterator<Item = &String> {
    let Process { entrypoint, command, env, user, workdir, stop_signal, health } = process;
    let lists = entrypoint.iter().chain(command).chain(health.iter().map(|health| &health.command)).flatten();
    lists.chain(env.keys()).chain(env.values()).chain(user).chain(workdir).chain(stop_signal)
}

fn check_texts<'a>(subject: &str, texts: impl Iterator<Item = &'a String>) -> Result<(), Rejection> {
    let mut bytes = 0;
    for text in texts {
        bytes += text.len() as u64 + 1;
        require(!text.contains('\0'), || format!("{subject} contain a NUL character"))?;
    }
    require(bytes <= CONTAINER_TEXT_BYTES_MAX, || {
        format!("{subject} take {bytes} bytes; the limit is {}", ByteCount(CONTAINER_TEXT_BYTES_MAX))
    })
}

fn check_process(process: &Process) -> Result<(), Rejection> {
    // The message omits the name, since the text after its `=` may be a password.
    require(process.env.keys().all(|name| !name.is_empty() && !name.contains('=')), || {
        "the name of an environment variable is empty or contains `=`".into()
    })?;
    if let Some(user) = &process.user {
        let is_name =
            |part: &str| !part.is_empty() && !part.contains(|c: char| c == ':' || c.is_whitespace());
        require(user.splitn(2, ':').all(is_name), || {
            format!("the user {} is neither USER nor USER:GROUP", quoted(user))
        })?;
    }
    if let Some(path) = &process.workdir {
        require(path.starts_with('/'), || {
            format!("the working directory {} is not an absolute path", quoted(path))
        })?;
    }
    if let Some(signal) = &process.stop_signal {
        require(is_signal(signal), || format!("{} is not a signal such as SIGTERM or 15", quoted(signal)))?;
    }
    let Some(HealthCheck { interval_ms, timeout_ms, start_period_ms, .. }) = process.health else {
        return Ok(());
    };
    require(interval_ms.max(timeout_ms).max(start_period_ms) <= 24 * 3_600_000, || {
        "the times of its health check can be at most a day".into()
    })
}

fn is_signal(text: &str) -> bool {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    let is_up_to = |number: &str, max: u8| number.parse().is_ok_and(|number| (1..=max).contains(&number));
    let offset = name.strip_prefix("RTMIN+").or(name.strip_prefix("RTMAX-"));
    is_up_to(&text, 64)
        || offset.is_some_and(|it| is_up_to(it, 30))
        || SIGNALS.split(' ').any(|it| it == name)
}
