//! The container's users, their passwords and their SSH keys. The files are read directly, as Docker does.

use super::files;
use crate::sys;
use anyhow::{Context as _, Result, ensure};
use nix::unistd::{Gid, Uid, setegid, seteuid, setgid, setgroups, setuid};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::time::SystemTime;

#[derive(Debug, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    groups: Vec<u32>,
    pub home: String,
}

/// Splits the text of `/etc/passwd` or `/etc/group` into each entry's ID and its four or more fields.
pub fn entries(text: &str) -> impl Iterator<Item = (u32, Vec<&str>)> {
    let rows = text.lines().map(|line| line.split(':').collect::<Vec<_>>()).filter(|row| row.len() >= 4);
    rows.filter_map(|row| Some((row[2].parse().ok()?, row)))
}

impl User {
    /// Looks up `USER` or `USER:GROUP`. Numbers need no entry, and an empty user is root.
    pub fn find(name: &str) -> Result<Self> {
        Self::parse(name, &sys::text("/etc/passwd"), &sys::text("/etc/group"))
    }

    fn parse(name: &str, passwd: &str, groups: &str) -> Result<Self> {
        let number = |name: &str| if matches!(name, "" | "root") { Some(0) } else { name.parse().ok() };
        let (user, group) = name.split_once(':').unwrap_or((name, ""));
        let entry = entries(passwd).find(|(id, row)| number(user).map_or(row[0] == user, |uid| uid == *id));
        let uid = number(user).or(entry.as_ref().map(|(uid, _)| *uid));
        let uid = uid.with_context(|| format!("user {user} is not in the container's /etc/passwd"))?;
        let row = entry.map(|(_, row)| row).unwrap_or_default();
        let gid = match group {
            "" => row.get(3).and_then(|gid| gid.parse().ok()).unwrap_or(0),
            _ => number(group)
                .or_else(|| Some(entries(groups).find(|(_, row)| row[0] == group)?.0))
                .with_context(|| format!("group {group} is not in the container's /etc/group"))?,
        };
        let is_member = |members: &str| members.split(',').any(|member| Some(&member) == row.first());
        let others = entries(groups).filter(|(id, row)| group.is_empty() && *id != gid && is_member(row[3]));
        let groups = [gid].into_iter().chain(others.map(|(id, _)| id)).collect();
        Ok(Self { uid, gid, groups, home: row.get(5).unwrap_or(&"/").to_string() })
    }

    /// Makes the calling process run as this user for good.
    pub fn assume(&self) -> nix::Result<()> {
        setgroups(&self.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
        setgid(self.gid.into())?;
        setuid(self.uid.into())
    }
}

pub fn set_password(user: &str, hash: &str) -> Result<()> {
    let exists = entries(&sys::text("/etc/passwd")).any(|(_, row)| row[0] == user);
    ensure!(exists, "user {user} is not in the container's /etc/passwd");
    ensure!(!hash.is_empty() && !hash.contains([':', '\n']), "the password hash is malformed");
    let today = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() / 86_400;
    files::edit("/etc/shadow", 0o600, |lines| {
        let head = format!("{user}:{hash}:{today}:").into_bytes();
        match lines.iter_mut().find(|line| line.starts_with(&head[..=user.len()])) {
            Some(line) => {
                *line = [&head, line.splitn(4, |byte| *byte == b':').nth(3).unwrap_or(b":::::")].concat()
            }
            None => lines.push([&head[..], b":::::"].concat()),
        }
    })?;
    files::sync("/etc")
}

/// The treatment of the SSH keys that a user already has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OldKeys {
    Keep,
    Remove,
}

pub fn authorize(user: &str, keys: &[String], old: OldKeys) -> Result<()> {
    let user = User::find(user)?;
    let folder = format!("{}/.ssh", user.home);
    let write = || {
        // Root must not follow links in a user's home.
        setegid(user.gid.into())?;
        seteuid(user.uid.into())?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&folder)
            .with_context(|| format!("can't create {folder}"))?;
        files::edit(&format!("{folder}/authorized_keys"), 0o600, |lines| {
            lines.retain(|line| old == OldKeys::Keep && keys.iter().all(|key| key.as_bytes() != line));
            lines.extend(keys.iter().map(|key| key.clone().into_bytes()));
        })?;
        files::sync(&folder)
    };
    let written = write();
    seteuid(Uid::from_raw(0))?;
    setegid(Gid::from_raw(0))?;
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups_resolve_as_in_docker() {
        let passwd = "# comment\n\nbroken:x\nroot:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:/bin/sh";
        let parse = |name| User::parse(name, passwd, "web:x:34:\nssl:x:9:db,web\nother:x:10:webmaster");
        for (name, uid, groups, home) in [
            ("", 0, &[0][..], "/root"),
            ("web", 33, &[34, 9], "/srv"),
            ("33", 33, &[34, 9], "/srv"),
            ("web:other", 33, &[10], "/srv"),
            ("77", 77, &[0], "/"),
            ("77:78", 77, &[78], "/"),
        ] {
            let expected = User { uid, gid: groups[0], groups: groups.to_vec(), home: home.to_owned() };
            assert_eq!(parse(name).unwrap(), expected, "{name}");
        }
        for name in ["broken", "web:missing", "-1"] {
            assert!(parse(name).is_err(), "{name}");
        }
    }
}
