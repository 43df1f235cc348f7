//! Gives a whole system its own identity and login, as cloud-init does for a VM.

use super::accounts::{self, OldKeys, User};
use super::command::BUSYBOX;
use super::{files, names};
use crate::child::run_tool;
use crate::sys;
use anyhow::{Context as _, Result};
use guest_protocol::Settings;
use std::fs;
use std::path::Path;

/// Records the finished steps, so that later changes by the system's administrator are kept.
const STAMPS: &str = "/var/lib/poold";

const SSH_KEYGEN: &str = "/usr/bin/ssh-keygen";

/// Carries out all steps that are due, and returns the first error. The next boot repeats a failed step.
pub fn apply(settings: &Settings) -> Result<()> {
    let once = |name: &str, version: &str, step: &dyn Fn() -> Result<()>| {
        let (path, stamp) = (format!("{STAMPS}/{name}"), format!("{}\n{version}", settings.instance_id));
        if fs::read(&path).is_ok_and(|old| old == stamp.as_bytes()) {
            return Ok(());
        }
        step()?;
        files::sync("/")?;
        files::replace(&path, stamp, 0o600)?;
        files::sync(&path)
    };
    let login = &settings.login;
    let user = login.user.as_deref().unwrap_or("root");
    let mut results = vec![
        once("machine-id", "", &renew_machine_id),
        once("ssh-host-keys", "", &renew_host_keys),
        once("host-name", &settings.host_name, &|| names::write_host_name(settings)),
        once("user", user, &|| add_user(user)),
    ];
    if let Some(hash) = &login.password_hash {
        results.push(once("password", &format!("{user}:{hash}"), &|| accounts::set_password(user, hash)));
    }
    if !login.ssh_keys.is_empty() {
        let add = || accounts::authorize(user, &login.ssh_keys, OldKeys::Keep);
        results.push(once("ssh-keys", &format!("{user}:{}", login.ssh_keys.join("\n")), &add));
    }
    for reset in &login.key_resets {
        let Ok(User { uid, .. }) = User::find(&reset.user) else { continue };
        let replace = || accounts::authorize(&reset.user, &reset.ssh_keys, OldKeys::Remove);
        results.push(once(&format!("ssh-keys-{uid}"), &reset.revision.to_string(), &replace));
    }
    results.into_iter().collect()
}

fn renew_machine_id() -> Result<()> {
    // The archive's name servers are those of the machine that built it.
    if !Path::new(STAMPS).exists() && !Path::new(names::RESOLV_CONF).is_symlink() {
        let _ = fs::remove_file(names::RESOLV_CONF);
    }
    let id = fs::read_to_string("/proc/sys/kernel/random/uuid")?.replace('-', "");
    files::replace("/etc/machine-id", &id, 0o444)?;
    let copy = "/var/lib/dbus/machine-id";
    if Path::new(copy).exists() { files::replace(copy, &id, 0o444) } else { Ok(()) }
}

fn renew_host_keys() -> Result<()> {
    for name in sys::names("/etc/ssh").iter().filter(|name| name.starts_with("ssh_host_")) {
        fs::remove_file(format!("/etc/ssh/{name}"))?;
    }
    if Path::new(SSH_KEYGEN).exists() && Path::new("/usr/sbin/sshd").exists() {
        run_tool(SSH_KEYGEN, &["-A"]).context("can't create the SSH host keys")?;
    }
    Ok(())
}

/// Creates a missing user who may use `sudo`. The entry in `/etc/passwd` comes last, so the step can be repeated.
fn add_user(name: &str) -> Result<()> {
    if User::find(name).is_ok() {
        return Ok(());
    }
    let (users, groups) = (sys::text("/etc/passwd"), sys::text("/etc/group"));
    let taken: Vec<u32> =
        accounts::entries(&users).chain(accounts::entries(&groups)).map(|(id, _)| id).collect();
    let uid = (1000..60_000).find(|id| !taken.contains(id)).context("no user ID is free")?;
    let gid = accounts::entries(&groups).find(|(_, row)| row[0] == name).map_or(uid, |(gid, _)| gid);
    let add = |path: &str, mode: u32, fields: &str| {
        files::edit(path, mode, |lines| {
            if !lines.iter().any(|line| line.starts_with(format!("{name}:").as_bytes())) {
                lines.push(format!("{name}:{fields}").into());
            }
        })
    };
    let home = format!("/home/{name}");
    if !Path::new(&home).exists() && Path::new("/etc/skel").is_dir() {
        fs::create_dir_all("/home")?;
        run_tool(BUSYBOX, &["cp", "-a", "/etc/skel", &home])?;
    }
    fs::create_dir_all(&home)?;
    run_tool(BUSYBOX, &["chown", "-hR", &format!("{uid}:{gid}"), &home])?;
    files::replace("/etc/sudoers.d/90-poold", format!("{name} ALL=(ALL) NOPASSWD:ALL\n"), 0o440)?;
    add("/etc/group", 0o644, &format!("x:{gid}:"))?;
    if Path::new("/etc/gshadow").exists() {
        add("/etc/gshadow", 0o600, "!::")?;
    }
    add("/etc/shadow", 0o600, "*:::::::")?;
    let shell = if Path::new("/bin/bash").exists() { "/bin/bash" } else { "/bin/sh" };
    add("/etc/passwd", 0o644, &format!("x:{uid}:{gid}::{home}:{shell}"))
}
