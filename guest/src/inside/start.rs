//! Builds the container's mount namespace and starts its first process.

use super::accounts::User;
use super::names::{self, Names};
use super::{command, files, identity};
use crate::child::{Failure, SETUP_FAILED};
use crate::sys::{self, Tree};
use anyhow::{Context as _, Result};
use guest_protocol::Settings;
use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chroot, dup2_stderr, dup2_stdin, dup2_stdout};
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::Path;
use types::container::{ContainerKind, Process};

/// Precedes a problem in the report that does not prevent the start.
pub const WARNING: &str = "warning: ";

const SECRETS: &str = "/run/secrets";

/// If networkd manages no NIC, this unit delays the boot by two minutes and fails. The agent has waited for DHCP already.
const WAIT_ONLINE_PATH: &str = "/run/systemd/system/systemd-networkd-wait-online.service.d/poold.conf";
const WAIT_ONLINE: &str = "[Unit]
ConditionPathExistsGlob=|/etc/systemd/network/*.network
ConditionPathExistsGlob=|/run/systemd/network/*.network
";

/// Returns the program and the arguments of the first process.
fn arguments(settings: &Settings) -> Vec<String> {
    match settings.process.arguments() {
        words if words.is_empty() && settings.kind == ContainerKind::System => vec!["/sbin/init".to_owned()],
        words => words,
    }
}

/// Returns whether the first process is systemd. The caller must be outside the container.
pub fn runs_systemd(settings: &Settings) -> bool {
    let program = arguments(settings).first().and_then(|program| sys::resolve_in_root(program).ok());
    program.is_some_and(|path| path.ends_with("systemd"))
}

/// Becomes the container's first process. Returns only on failure.
pub fn run(settings: &Settings, names: &Names, report: &File) -> Result<()> {
    set_up(settings, Some(names), report)
        .and_then(|process| command::run(&process, &arguments(settings)))
        .map_err(|error| {
            let code = error.downcast_ref::<Failure>().map_or(SETUP_FAILED, |failure| failure.code);
            Failure { code, message: format!("{error:#}") }.into()
        })
}

/// Builds the namespace, and returns the settings of its first process. Without `names`, the name files stay as they are.
pub fn set_up(settings: &Settings, names: Option<&Names>, mut report: &File) -> Result<Process> {
    let (is_systemd, is_system) = (runs_systemd(settings), settings.kind == ContainerKind::System);
    if is_systemd {
        delegate_control_group().context("can't create the control group")?;
    }
    let volume = |(index, mount)| Ok((mount, Tree::of(&format!("volumes/{index}"))?));
    let mut volumes = settings.mounts.iter().enumerate().map(volume).collect::<Result<Vec<_>>>()?;
    let mut files = stage_files(settings)?;
    files.extend(crate::folder::single_files(settings)?);
    let modules = format!("/lib/modules/{}", sys::text("/proc/sys/kernel/osrelease"));
    let module_tree = Tree::of(&format!("tools{modules}"));
    change_root()?;
    let mut process = settings.process.clone();
    if is_system || is_systemd {
        process.env.entry("container".to_owned()).or_insert_with(|| "lxc".to_owned());
        mount_for_init()?;
        // The kernel loads modules on demand anyway. A unit of systemd fails if it finds modules but no `kmod`.
        if Path::new("/sbin/modprobe").exists() {
            let _ = module_tree.and_then(|tree| tree.attach(&modules));
        }
    }
    if is_systemd {
        files::replace(WAIT_ONLINE_PATH, WAIT_ONLINE, 0o644)?;
    }
    volumes.sort_by_key(|(mount, _)| Path::new(&mount.path).components().count());
    for (mount, tree) in volumes {
        tree.attach(&mount.path)
            .with_context(|| format!("can't mount volume {} on {}", mount.serial, mount.path))?;
    }
    // A container with a full disk must start, so that its user can delete files.
    let identified = if is_system { identity::apply(settings) } else { Ok(()) };
    if let Err(error) = identified.and(names.map_or(Ok(()), |names| names::write(settings, names))) {
        writeln!(report, "{WARNING}{error:#}")?;
    }
    attach_files(settings, files)?;
    if let Some(path) = &process.workdir {
        sys::create_folder(path.as_ref())
            .with_context(|| format!("can't create the working directory {path}"))?;
    }
    settings.mounts.iter().filter(|mount| mount.read_only).try_for_each(|mount| sys::protect(&mount.path))?;
    if is_system {
        let console =
            File::options().read(true).write(true).custom_flags(libc::O_NOCTTY).open("/dev/console")?;
        dup2_stdin(&console).and(dup2_stdout(&console)).and(dup2_stderr(&console))?;
    }
    Ok(process)
}

/// Gives systemd a subtree with all controllers and without the agent's processes.
fn delegate_control_group() -> Result<()> {
    let controllers = sys::text("sys/fs/cgroup/cgroup.controllers");
    fs::write("sys/fs/cgroup/cgroup.subtree_control", format!("+{}", controllers.replace(' ', " +")))?;
    let group = format!("sys/fs/cgroup/container-{}", fs::read_link("/proc/self")?.display());
    fs::create_dir(&group)?;
    fs::write(format!("{group}/cgroup.procs"), "0")?;
    Ok(unshare(CloneFlags::CLONE_NEWCGROUP)?)
}

fn change_root() -> Result<()> {
    let (devices, tools) = (Tree::of("dev")?, Tree::of("tools/bin")?);
    // `pivot_root` can't leave an initramfs. Unlike a plain `chroot`, this lets nested containers use it.
    std::env::set_current_dir("root")?;
    sys::mount("", ".", "/", MsFlags::MS_MOVE, "")?;
    chroot(".")?;
    devices.attach("/dev").context("can't mount /dev")?;
    tools.attach(command::TOOLS)?;
    for (kind, target) in [
        ("proc", "/proc"),
        ("sysfs", "/sys"),
        ("cgroup2", "/sys/fs/cgroup"),
        ("tmpfs", "/dev/shm"),
        ("mqueue", "/dev/mqueue"),
    ] {
        sys::mount_virtual(kind, target, "")?;
    }
    if fs::create_dir("/tmp").is_ok() {
        fs::set_permissions("/tmp", Permissions::from_mode(0o1777))?;
    }
    Ok(())
}

/// Follows systemd's container interface: a read-only `/sys` tells its services not to wait for udev.
fn mount_for_init() -> Result<()> {
    sys::mount_virtual("tmpfs", "/run", "mode=755,size=20%")?;
    // Docker configures its bridges here.
    let bridges = "/sys/devices/virtual/net";
    Tree::of(bridges)?.attach(bridges)?;
    sys::protect("/sys")
}

/// Writes the user's files to memory, so that the image's own files return when the setting is removed.
fn stage_files(settings: &Settings) -> Result<Vec<(String, Tree)>> {
    sys::mount_virtual("tmpfs", "files", "")?;
    let stage = |(index, file): (usize, &guest_protocol::File)| {
        let path = format!("files/{index}");
        fs::write(&path, &file.content.0)?;
        fs::set_permissions(&path, Permissions::from_mode(file.mode))?;
        Ok((file.path.clone(), Tree::of(&path)?))
    };
    settings.files.iter().enumerate().map(stage).collect()
}

/// Mounts the secrets, which every user can read as in Docker, and the files, which belong to the container's user.
fn attach_files(settings: &Settings, files: Vec<(String, Tree)>) -> Result<()> {
    if !settings.secrets.is_empty() {
        sys::mount_virtual("tmpfs", SECRETS, "mode=755")?;
    }
    for (name, content) in &settings.secrets {
        let file = File::options().write(true).create_new(true).mode(0o444).open(format!("{SECRETS}/{name}"));
        file.and_then(|mut file| file.write_all(&content.0))
            .with_context(|| format!("can't write secret {name}"))?;
    }
    let mut paths = Vec::new();
    for (path, tree) in files {
        tree.attach(&path).with_context(|| format!("can't create the file {path}"))?;
        paths.push(path);
    }
    let user = User::find(settings.process.user.as_deref().unwrap_or_default())?;
    Ok(paths.iter().try_for_each(|path| chown(path, Some(user.uid), Some(user.gid)))?)
}
