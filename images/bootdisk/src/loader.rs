//! Parser for Boot Loader Specification type 1 entries: `loader/entries/NAME.conf`.

use crate::pattern::{GlobToken, glob_matches};
use crate::versions::compare;
use crate::{DiskBootError, FileSystem};
use std::cmp::Ordering;

/// Name of x86-64 in an entry's `architecture` key.
const ARCHITECTURE: &str = "x64";

/// Maximum number of entries read from one directory.
const ENTRIES_MAX: usize = 512;

/// A parsed Boot Loader Specification entry file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LoaderEntry {
    /// The entry's file name without `.conf` and without the boot counter.
    pub id: String,
    pub title: String,
    pub version: String,
    sort_key: String,
    machine_id: String,
    /// Kernel path as written in the entry, relative to the root of the entry's file system.
    pub linux: String,
    pub initrds: Vec<String>,
    /// The boot loader entry's `options` lines (its kernel command line), joined by spaces.
    pub options: Option<String>,
    /// Whether the boot loader entry has used up its boot attempts, as in the file name `NAME+0-3.conf`.
    is_bad: bool,
}

impl LoaderEntry {
    /// Parses an entry file. Returns `None` if it names no Linux kernel or is for another architecture.
    pub fn parse(file: &str, text: &str) -> Option<Self> {
        let (id, is_bad) = strip_boot_counter(file.strip_suffix(".conf")?);
        let mut entry = Self { id: id.to_owned(), is_bad, ..Self::default() };
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
            let (key, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            let value = value.trim();
            match key {
                "title" => value.clone_into(&mut entry.title),
                "version" => value.clone_into(&mut entry.version),
                "sort-key" => value.clone_into(&mut entry.sort_key),
                "machine-id" => value.clone_into(&mut entry.machine_id),
                "linux" => value.clone_into(&mut entry.linux),
                // Skip boot entries for other CPU architectures, which a multi-architecture disk also has.
                "architecture" if !value.eq_ignore_ascii_case(ARCHITECTURE) => return None,
                "initrd" => entry.initrds.push(value.to_owned()),
                "options" => {
                    let options = entry.options.get_or_insert_default();
                    options.push_str(if options.is_empty() { "" } else { " " });
                    options.push_str(value);
                }
                _ => {}
            }
        }
        (!entry.linux.is_empty()).then_some(entry)
    }

    /// Orders entries as the Boot Loader Specification sorts the menu, top entry first.
    fn compare(&self, other: &Self) -> Ordering {
        let has_key = |entry: &Self| !entry.sort_key.is_empty();
        let keys = match (has_key(self), has_key(other)) {
            (true, true) => {
                let keys =
                    self.sort_key.cmp(&other.sort_key).then_with(|| self.machine_id.cmp(&other.machine_id));
                keys.then_with(|| compare(&other.version, &self.version))
            }
            (has_key, others) => others.cmp(&has_key),
        };
        self.is_bad.cmp(&other.is_bad).then(keys).then_with(|| compare(&other.id, &self.id))
    }
}

/// Strips the boot counter from an entry name (`NAME+3-0`), and returns whether the entry has no tries left.
pub fn strip_boot_counter(id: &str) -> (&str, bool) {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|letter| letter.is_ascii_digit());
    match id.rsplit_once('+') {
        Some((name, tries)) if tries.splitn(2, '-').all(is_number) => {
            (name, tries.split('-').next() == Some("0"))
        }
        _ => (id, false),
    }
}

/// Reads all entries in a directory, in unspecified order.
pub fn entries(system: &dyn FileSystem, folder: &str) -> Result<Vec<LoaderEntry>, DiskBootError> {
    let mut entries = Vec::new();
    for name in system.names(folder)?.into_iter().filter(|name| name.ends_with(".conf")).take(ENTRIES_MAX) {
        let text = match system.text(&format!("{folder}/{name}")) {
            // Skip an unreadable entry; the other entries can still boot.
            Err(DiskBootError::File { .. } | DiskBootError::TooLarge { .. }) => continue,
            text => text?.unwrap_or_default(),
        };
        entries.extend(LoaderEntry::parse(&name, &text));
    }
    Ok(entries)
}

/// Returns the sorted entries of a `loader` directory, default entry first, for boot loaders that have no menu file.
pub fn menu(system: &dyn FileSystem, loader: &str) -> Result<Vec<LoaderEntry>, DiskBootError> {
    let mut entries = entries(system, &format!("{loader}/entries"))?;
    entries.sort_by(LoaderEntry::compare);
    if let Some(default) = default_of(system, loader)?
        && let Some(at) = entries.iter().position(|entry| glob_matches(&default, &entry.id.to_lowercase()))
    {
        entries[..=at].rotate_right(1);
    }
    Ok(entries)
}

/// Returns the `default` pattern from `loader.conf` in lower case, because names on the EFI system partition are
/// case-insensitive.
pub fn default_of(system: &dyn FileSystem, loader: &str) -> Result<Option<Vec<GlobToken>>, DiskBootError> {
    let settings = system.text(&format!("{loader}/loader.conf"))?.unwrap_or_default();
    let mut default = settings.lines().filter_map(|line| line.trim().split_once(char::is_whitespace));
    let default = default.rfind(|(key, _)| *key == "default");
    let default = default.map(|(_, pattern)| pattern.trim().to_lowercase());
    Ok(default.map(|it| it.trim_end_matches(".conf").chars().map(GlobToken::from).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(file: &str, text: &str) -> LoaderEntry {
        LoaderEntry::parse(file, &format!("linux /k\n{text}")).unwrap()
    }

    #[test]
    fn entries_are_sorted_as_the_specification_says() {
        let sorted = [
            entry("a.conf", "sort-key arch\nversion 6.9"),
            entry("b.conf", "sort-key arch\nversion 6.8"),
            entry("c.conf", "sort-key debian\nversion 7.0"),
            entry("z-2.conf", ""),
            entry("z-1+2-1.conf", ""),
            entry("y+0-3.conf", "sort-key arch\nversion 7.0"),
        ];
        for pair in sorted.windows(2) {
            assert_eq!(pair[0].compare(&pair[1]), Ordering::Less, "{pair:?}");
        }
        assert_eq!(sorted[4].id, "z-1");
    }

    #[test]
    fn options_of_several_lines_are_joined() {
        let entry = entry(
            "a.conf",
            "options root=/dev/vda1\n# options no\ninitrd /a\ninitrd\t/b\noptions\tro  quiet\n",
        );
        assert_eq!(entry.options.as_deref(), Some("root=/dev/vda1 ro  quiet"));
        assert_eq!(entry.initrds, ["/a", "/b"]);
        assert_eq!(LoaderEntry::parse("a.conf", "efi /shell.efi\n"), None);
        assert_eq!(LoaderEntry::parse("a.conf", "architecture aa64\nlinux /k\n"), None);
        assert!(LoaderEntry::parse("a.conf", "architecture X64\nlinux /k\n").is_some());
    }
}
