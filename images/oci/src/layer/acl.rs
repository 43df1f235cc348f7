//! Converts the text ACLs of `tar --acls` to the kernel's extended attributes.
//!
//! The text has the names of users and groups, so it can be converted only when the image's account files have arrived.

use super::paths::resolve;
use crate::error::{ImageError, Result};
use crate::limits::DOCUMENT_BYTES_MAX;
use rustix::fs::{XattrFlags, lsetxattr};
use std::collections::HashMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// The pax records, and the attributes that they stand for.
pub const RECORDS: [(&str, &str); 2] =
    [("SCHILY.acl.access", "system.posix_acl_access"), ("SCHILY.acl.default", "system.posix_acl_default")];

/// The format of the attributes, as in the kernel's `posix_acl_xattr.h` and `posix_acl.h`.
const VERSION: u32 = 2;
const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;
const NO_ID: u32 = u32::MAX;

/// An ACL that an entry has only as text.
#[derive(Debug, Clone)]
pub struct TextAcl {
    pub attribute: &'static str,
    pub text: String,
}

/// The IDs of an image's users or groups, by name.
type Ids = HashMap<String, u32>;

/// Sets the ACLs of the files at these paths below `root`.
pub fn apply(root: &Path, files: impl IntoIterator<Item = (PathBuf, Vec<TextAcl>)>) -> Result<()> {
    let (users, groups) = (read_ids(root, "etc/passwd")?, read_ids(root, "etc/group")?);
    for (path, acls) in files {
        let set = |TextAcl { attribute, text }: &TextAcl| {
            let value = encode(text, &users, &groups)?;
            // A later entry may have removed the file, or replaced its folder with a link.
            let place = root.join(&path);
            if resolve(root, &path).is_ok_and(|found| found == path) && place.symlink_metadata().is_ok() {
                lsetxattr(&place, *attribute, &value, XattrFlags::empty()).map_err(|errno| {
                    ImageError::Attribute { name: (*attribute).to_owned(), source: errno.into() }
                })?;
            }
            Ok(())
        };
        acls.iter().try_for_each(set).map_err(|source| ImageError::Entry {
            path: path.display().to_string(),
            source: Box::new(source),
        })?;
    }
    Ok(())
}

fn read_ids(root: &Path, path: &str) -> Result<Ids> {
    let mut bytes = Vec::new();
    // Opening a FIFO would block.
    if let Some(file) =
        resolve(root, path.as_ref()).ok().map(|path| root.join(path)).filter(|file| file.is_file())
    {
        File::open(file)?.take(DOCUMENT_BYTES_MAX).read_to_end(&mut bytes)?;
    }
    let account = |line: &str| {
        let mut fields = line.split(':');
        Some((fields.next()?.to_owned(), fields.nth(1)?.parse().ok()?))
    };
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(account).collect())
}

/// Encodes entries such as `group:adm:r-x`. bsdtar and star separate them with commas, and append the ID.
fn encode(text: &str, users: &Ids, groups: &Ids) -> Result<Vec<u8>> {
    let parse = |entry: &str| {
        let mut fields = entry.split(':');
        let (kind, name, permissions) = (fields.next()?, fields.next()?, fields.next()?);
        let mut id =
            |ids: &Ids| fields.next().unwrap_or(name).parse().ok().or_else(|| ids.get(name).copied());
        let (tag, id) = match (kind, name) {
            ("user", "") => (USER_OBJ, NO_ID),
            ("user", _) => (USER, id(users)?),
            ("group", "") => (GROUP_OBJ, NO_ID),
            ("group", _) => (GROUP, id(groups)?),
            ("mask", "") => (MASK, NO_ID),
            ("other", "") => (OTHER, NO_ID),
            _ => return None,
        };
        let granted = [('r', 4_u16), ('w', 2), ('x', 1)]
            .into_iter()
            .filter(|(letter, _)| permissions.contains(*letter));
        Some((tag, id, granted.map(|(_, bit)| bit).sum::<u16>()))
    };
    let entries = text.split([',', '\n']).map(|entry| entry.split('#').next().unwrap_or_default().trim());
    let entries = entries.filter(|entry| !entry.is_empty());
    let mut entries: Vec<_> = entries
        .map(|entry| parse(entry).ok_or_else(|| ImageError::Acl { entry: entry.to_owned() }))
        .collect::<Result<_>>()?;
    // The kernel requires this order.
    entries.sort_unstable();
    let mut value = VERSION.to_le_bytes().to_vec();
    for (tag, id, permissions) in entries {
        value.extend(tag.to_le_bytes().into_iter().chain(permissions.to_le_bytes()).chain(id.to_le_bytes()));
    }
    Ok(value)
}
