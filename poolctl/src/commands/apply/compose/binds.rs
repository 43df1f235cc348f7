//! Finds the substitute for a bind mount, since a container that migrates can't mount a path of its host.

use super::project::{Mapped, Project};
use crate::commands::{
    apply::{
        folder::{PLACEHOLDERS, Scan},
        input::Node,
    },
    container::values::CONTENT_BYTES_MAX,
};
use proto::limits::pool::{CONTAINER_FILES_BYTES_MAX, CONTAINER_FILES_MAX};
use serde::Serialize;
use std::{
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// Maximum number of files and folders that are visited for one mount.
const ENTRIES_MAX: usize = 4 * CONTAINER_FILES_MAX;
pub const USE_A_VOLUME: &str =
    "put the files into the image, or name a volume and fill it with `poolctl container cp`";

#[derive(Serialize)]
pub struct File {
    pub path: String,
    pub mode: String,
    pub content: String,
}

pub struct Mount<'a> {
    pub node: &'a Node,
    pub source: &'a str,
    pub target: &'a str,
    pub is_read_only: bool,
}

pub enum Substitute {
    Files(Vec<File>),
    /// A place in the container's volume of single files, for this file.
    Writable(PathBuf),
    /// A volume for this folder, with the files to copy into it.
    Volume(PathBuf, Option<Scan>),
}

pub fn fit(files: &[File]) -> bool {
    files.len() <= CONTAINER_FILES_MAX
        && files.iter().map(|file| file.content.len() as u64).sum::<u64>() <= CONTAINER_FILES_BYTES_MAX
}

pub fn substitute(project: &Project, mount: &Mount) -> Mapped<Substitute> {
    let &Mount { node, source, target, is_read_only } = mount;
    let path = project.path(source);
    let refuse = |problem: &str, remedy| {
        Err(project.refuse(node, format!("the bind mount {source} {problem}"), remedy))
    };
    if matches!(source, "/etc/localtime" | "/etc/timezone") {
        project.warn(node, format!("{source} is not mounted; set the variable TZ for a time zone"));
        return Ok(Substitute::Files(Vec::new()));
    }
    if source.ends_with(".sock") {
        return refuse("is a socket of the host", "remove it, or run this service with Docker in a VM");
    }
    let is_inside = path.starts_with(&project.folder) && project.folder.parent().is_some();
    if source.starts_with('~') || source.starts_with('/') && !is_inside {
        return refuse("is a path of the host", USE_A_VOLUME);
    }
    // A writable folder must be a volume whatever it holds now, or a new file would unmount the container's data.
    if !is_read_only && path.is_dir() {
        return match Scan::of(&path) {
            Ok(scan) => Ok(Substitute::Volume(path, scan)),
            Err(problem) => refuse(&problem, USE_A_VOLUME),
        };
    }
    // The agent would add its own lines to these files, unless they are among the container's settings.
    let has_names = matches!(target, "/etc/hosts" | "/etc/hostname" | "/etc/resolv.conf");
    if !is_read_only && path.is_file() && !has_names {
        return Ok(Substitute::Writable(path));
    }
    let exists = !matches!(path.try_exists(), Ok(false));
    let files = if exists { copy(project, mount, &path)? } else { Vec::new() };
    if !files.is_empty() {
        if !is_read_only {
            project.warn(node, format!("{source} is copied; what the container writes there is not kept"));
        }
        return Ok(Substitute::Files(files));
    }
    let names_file = [source, target].iter().all(|it| {
        Path::new(it).extension().is_some_and(|it| it != "d") || it.ends_with("file") || it.ends_with(".env")
    });
    if !exists && (is_read_only || names_file || !is_inside) {
        return refuse("does not exist", "create the file or the folder, or name a volume");
    }
    Ok(Substitute::Volume(path, None))
}

/// Reads a file, or the files below a folder.
fn copy(project: &Project, mount: &Mount, root: &Path) -> Mapped<Vec<File>> {
    let refuse = |problem: &str| {
        project.refuse(mount.node, format!("the bind mount {} {problem}", mount.source), USE_A_VOLUME)
    };
    let unreadable = |error: io::Error| refuse(&format!("can't be read: {error}"));
    let (mut pending, mut files) = (vec![(root.to_owned(), mount.target.to_owned())], Vec::<File>::new());
    for _ in 0..ENTRIES_MAX {
        let Some((local, path)) = pending.pop() else {
            files.sort_by(|a, b| a.path.cmp(&b.path));
            return Ok(files);
        };
        // A link within the folder would be resolved in the container, not on this machine.
        let metadata =
            if local == root { local.metadata() } else { local.symlink_metadata() }.map_err(unreadable)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&local).map_err(unreadable)?.take(2 * ENTRIES_MAX) {
                let name = entry.map_err(unreadable)?.file_name();
                if PLACEHOLDERS.iter().all(|it| name != *it) {
                    pending.push((local.join(&name), format!("{path}/{}", name.display())));
                }
            }
            continue;
        }
        if !metadata.is_file() {
            return Err(refuse("has a link, a socket or a device"));
        }
        if metadata.len() > CONTENT_BYTES_MAX || !fit(&files) {
            break;
        }
        let content = String::from_utf8(project.read(mount.node, &local, CONTENT_BYTES_MAX)?);
        let content = content.map_err(|_| refuse("has a file that is not UTF-8 text"))?;
        // The bits that depend on the umask are dropped, so that every checkout gives the same container.
        files.push(File { path, mode: format!("0{:o}", metadata.permissions().mode() & 0o755), content });
    }
    Err(refuse("is too large to copy"))
}
