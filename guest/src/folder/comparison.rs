//! Decides which entries of a client's folder are copied.

use anyhow::{Context as _, Result};
use guest_protocol::folder::{Comparison, Entry, EntryContent, Listing};
use std::io::ErrorKind;
use std::path::Path;

/// Compares the client's `listing` with the `record` of the last copy and with the files in `data`. Until the volume
/// `is_filled`, the record lists the entries that an interrupted copy may have written.
pub(super) fn compare(
    listing: &Listing,
    record: &Listing,
    data: &Path,
    is_filled: bool,
) -> Result<Comparison> {
    let mut comparison =
        Comparison { is_recorded: is_filled && listing.len() == record.len(), ..Default::default() };
    for (name, wanted) in listing {
        let recorded = record.get(name);
        if is_filled && recorded.map(Entry::version) == Some(wanted.version()) {
            continue;
        }
        comparison.is_recorded = false;
        // A path through a link would leave the volume.
        if has_other_parent(data, name) {
            comparison.conflicts.push(name.clone());
            continue;
        }
        let present = present_entry(&data.join(name))?;
        // A new volume's top directory exists already, but has yet to get the folder's owner.
        let is_new_top = name.is_empty() && !is_filled;
        let (old, new) = (present.as_ref().map(|entry| &entry.content), &wanted.content);
        let is_untouched = old == recorded.map(|entry| &entry.content) || old.is_none() && !is_filled;
        let replaces_directory = old.is_some_and(|old| [old, new].contains(&&EntryContent::Directory));
        if present.as_ref().map(Entry::version) == Some(wanted.version()) && !is_new_top {
            continue;
        } else if old == Some(new) || is_untouched && !replaces_directory {
            comparison.changed.push(name.clone());
        } else {
            comparison.conflicts.push(name.clone());
        }
    }
    for (name, entry) in record.iter().filter(|(name, _)| !listing.contains_key(*name)) {
        if entry.content != EntryContent::Directory && data.join(name).symlink_metadata().is_ok() {
            comparison.removed.push(name.clone());
        }
    }
    Ok(comparison)
}

/// Returns whether something other than a directory is in the place of one of an entry's parents.
fn has_other_parent(data: &Path, name: &str) -> bool {
    let mut parents = Path::new(name).ancestors().skip(1);
    parents.any(|parent| data.join(parent).symlink_metadata().is_ok_and(|metadata| !metadata.is_dir()))
}

fn present_entry(path: &Path) -> Result<Option<Entry>> {
    match Entry::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        entry => entry.map(Some).with_context(|| format!("can't read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    /// Creates a folder with these files, and returns it with its listing.
    fn folder(files: &[(&str, &str)]) -> (tempfile::TempDir, Listing) {
        let (dir, mut listing) = (tempfile::tempdir().unwrap(), Listing::new());
        for (name, content) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
            for part in Path::new(name).ancestors() {
                listing.insert(part.display().to_string(), Entry::read(&dir.path().join(part)).unwrap());
            }
        }
        (dir, listing)
    }

    #[test]
    fn an_entry_is_copied_only_if_the_client_alone_has_changed_it() {
        let names = ["both", "client", "consumed", "dropped", "equal", "guest", "revised"];
        let (_, record) = folder(&names.map(|name| (name, "old")));
        let (_, listing) = folder(&[
            ("both", "client's"),
            ("client", "new"),
            ("consumed", "old"),
            ("equal", "new"),
            ("fresh", "new"),
            ("guest", "old"),
            ("revised", "new"),
            ("taken", "client's"),
        ]);
        let (volume, _) = folder(&[
            ("both", "guest's"),
            ("client", "old"),
            ("dropped", "old"),
            ("equal", "new"),
            ("guest", "new"),
            ("own", "guest's"),
            ("taken", "guest's"),
        ]);
        let comparison = compare(&listing, &record, volume.path(), true).unwrap();
        assert_eq!(comparison.changed, ["client", "fresh"]);
        assert_eq!(comparison.conflicts, ["both", "revised", "taken"]);
        assert_eq!(comparison.removed, ["dropped"]);
        assert!(
            !comparison.is_recorded && compare(&record, &record, volume.path(), true).unwrap().is_recorded
        );
    }

    #[test]
    fn no_directory_is_replaced_and_no_link_is_followed() {
        let (volume, record) = folder(&[("was-directory/a", "old"), ("linked/a", "old")]);
        fs::rename(volume.path().join("linked"), volume.path().join("elsewhere")).unwrap();
        symlink("elsewhere", volume.path().join("linked")).unwrap();
        let (_, listing) = folder(&[("was-directory", "new"), ("linked/a", "new")]);
        assert_eq!(
            compare(&listing, &record, volume.path(), true).unwrap().conflicts,
            ["linked/a", "was-directory"]
        );
    }

    #[test]
    fn an_interrupted_first_copy_continues_with_the_present_files_of_the_client() {
        let (_, intended) = folder(&[("done", "old"), ("edited", "old"), ("missing", "old")]);
        let (volume, _) = folder(&[("done", "old"), ("edited", "old")]);
        let (_, listing) = folder(&[("done", "old"), ("edited", "new"), ("missing", "old")]);
        let comparison = compare(&listing, &intended, volume.path(), false).unwrap();
        assert_eq!(
            (comparison.changed, comparison.conflicts),
            (["", "edited", "missing"].map(String::from).into(), vec![])
        );
    }
}
