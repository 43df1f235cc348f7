//! GRUB's `search` and `probe` commands, which identify file systems by a file, label or UUID.

use super::options::{Arguments, NO_LETTER, OptionArity, OptionSpec};
use super::outcome::{Halt, Status};
use super::shell::Shell;
use crate::{FileSystem, PathKind};

const SEARCH: [OptionSpec; 14] = [
    ("file", 'f', OptionArity::Nothing),
    ("label", 'l', OptionArity::Nothing),
    ("fs-uuid", 'u', OptionArity::Nothing),
    ("set", 's', OptionArity::OptionalValue),
    ("no-floppy", 'n', OptionArity::Nothing),
    ("efidisk-only", 'e', OptionArity::Nothing),
    ("cryptodisk-only", 'c', OptionArity::Nothing),
    // `--root-dev-only` exists only in Fedora's GRUB.
    ("root-dev-only", 'r', OptionArity::Nothing),
    ("hint", 'h', OptionArity::Value),
    ("hint-ieee1275", NO_LETTER, OptionArity::Value),
    ("hint-bios", NO_LETTER, OptionArity::Value),
    ("hint-baremetal", NO_LETTER, OptionArity::Value),
    ("hint-efi", NO_LETTER, OptionArity::Value),
    ("hint-arc", NO_LETTER, OptionArity::Value),
];

/// The `--hint` options of GRUB's `search` command that apply to a BIOS machine. The devices that they name are
/// searched first.
const HINTS: [&str; 3] = ["hint", "hint-bios", "hint-baremetal"];

const PROBE: [OptionSpec; 6] = [
    ("set", 's', OptionArity::Value),
    ("driver", 'd', OptionArity::Nothing),
    ("partmap", 'p', OptionArity::Nothing),
    ("fs", 'f', OptionArity::Nothing),
    ("fs-uuid", 'u', OptionArity::Nothing),
    ("label", 'l', OptionArity::Nothing),
];

impl Shell<'_> {
    pub fn search(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        let Some(arguments) = Arguments::parse_all(arguments, &SEARCH) else { return Ok(Status::ERROR) };
        let kinds = [("label", "fs_label"), ("fs-uuid", "fs_uuid"), ("file", "file")];
        let Some((_, kind)) = kinds.into_iter().find(|(option, _)| arguments.has(option)) else {
            return Ok(Status::ERROR);
        };
        // Ignore unknown `--hint-*` options, which newer GRUB versions may add for other platforms.
        let other = arguments.positional.iter().find(|other| !other.starts_with("--hint-"));
        // Old GRUB menus write `--set KEY` with no variable name, so the key to search for gets parsed as the value of
        // `--set`.
        let (name, variable) = match (other, arguments.value("set")) {
            (Some(name), variable) => (name.as_str(), variable.unwrap_or("root")),
            (None, Some(name)) => (name, "root"),
            (None, None) => return Ok(Status::ERROR),
        };
        let hints: Vec<&str> = HINTS.iter().flat_map(|hint| arguments.values(hint)).collect();
        let found = self.find_system(kind, name, &hints)?;
        let is_set = arguments.has("set");
        Ok(self.found(found, is_set.then_some(variable)))
    }

    /// Implements `search.fs_uuid NAME [VARIABLE [HINT…]]`, and likewise `search.file` and `search.fs_label`.
    pub fn search_for(&mut self, kind: &str, arguments: &[String]) -> Result<Status, Halt> {
        let Some(name) = arguments.first() else { return Ok(Status::ERROR) };
        let hints: Vec<&str> = arguments.iter().skip(2).map(String::as_str).collect();
        let found = self.find_system(kind, name, &hints)?;
        Ok(self.found(found, arguments.get(1).map(String::as_str)))
    }

    fn found(&mut self, device: Option<String>, variable: Option<&str>) -> Status {
        let Some(device) = device else { return Status::ERROR };
        if let Some(variable) = variable {
            self.set(variable, &device);
        }
        Status::TRUE
    }

    /// Returns the device of the first matching file system. The devices in `hints` are tried first.
    fn find_system(&mut self, kind: &str, name: &str, hints: &[&str]) -> Result<Option<String>, Halt> {
        let all = self.systems.all;
        let hinted: Vec<usize> = hints.iter().filter_map(|hint| self.systems.device(hint)).collect();
        for system in hinted.into_iter().chain(0..all.len()).map(|at| all[at]) {
            self.budget.lookup()?;
            let fits = match kind {
                "file" => self.has_file(system, name)?,
                "fs_label" => system.label().as_deref() == Some(name),
                _ => system.uuid().is_some_and(|uuid| uuid.eq_ignore_ascii_case(name)),
            };
            if fits {
                return Ok(system.grub_names().into_iter().next());
            }
        }
        Ok(None)
    }

    fn has_file(&self, system: &dyn FileSystem, path: &str) -> Result<bool, Halt> {
        let device = system.grub_names().into_iter().next().unwrap_or_default();
        let Some(place) = self.place(&format!("({device}){path}"))? else { return Ok(false) };
        Ok(matches!(self.systems.find(&place)?, Some(PathKind::File { .. })))
    }

    /// Implements `probe`, e.g. `probe --set=VARIABLE --fs-uuid DEVICE`.
    pub fn probe(&mut self, arguments: &[String]) -> Status {
        let Some(arguments) = Arguments::parse(arguments, &PROBE) else { return Status::ERROR };
        let Some(system) = arguments.positional.first().and_then(|device| self.systems.device(device)) else {
            return Status::ERROR;
        };
        let system = self.systems.all[system];
        let found = match () {
            () if arguments.has("fs-uuid") => system.uuid(),
            () if arguments.has("label") => system.label(),
            () if arguments.has("fs") => Some(system.kind().to_owned()),
            () => None,
        };
        let Some(found) = found else { return Status::ERROR };
        if let Some(variable) = arguments.value("set") {
            self.set(variable, &found);
        }
        Status::TRUE
    }
}
