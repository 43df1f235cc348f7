//! GRUB menu selection: starts the default entry, and falls back to other entries if it doesn't boot.

use super::MenuOutcome;
use super::condition::unsigned;
use super::entry::Entry;
use super::outcome::{Halt, Status};
use super::paths::FileLocation;
use super::shell::Shell;

impl Shell<'_> {
    /// Runs a menu file and boots one of its entries. Returns `Ok` if the menu is empty or no entry boots.
    pub fn run_menu(&mut self, path: &str, menu: &FileLocation) -> Result<(), Halt> {
        self.read_and_show(|shell| shell.run_file(path, menu))
    }

    pub fn run_menu_text(&mut self, text: &str) -> Result<(), Halt> {
        self.read_and_show(|shell| shell.run_text(text))
    }

    fn read_and_show(&mut self, read: impl FnOnce(&mut Self) -> Result<(), Halt>) -> Result<(), Halt> {
        let outer = std::mem::take(&mut self.entries);
        let result = read(self).and_then(|()| self.show_menu());
        self.entries = outer;
        result
    }

    /// Starts the default entry and then the fallbacks, as GRUB does when the menu times out.
    fn show_menu(&mut self) -> Result<(), Halt> {
        let entries = std::mem::take(&mut self.entries);
        if entries.is_empty() {
            return Ok(());
        }
        let default = self.position(&entries, self.get("default")).unwrap_or(0);
        let mut tried = vec![default];
        self.start(&entries[default])?;
        while let Some(next) = self.next_fallback(&entries) {
            tried.push(next);
            self.start(&entries[next])?;
        }
        // The default and fallback entries have all failed, so GRUB would wait for the user. There is no user here, so
        // boot the first remaining entry that works.
        for (index, entry) in entries.iter().enumerate() {
            if !tried.contains(&index) {
                tracing::debug!(
                    entry = entry.title,
                    "the default menu entry doesn't boot; trying another entry"
                );
                self.start(entry)?;
            }
        }
        Ok(())
    }

    /// Runs a GRUB menu entry or submenu. Returns `Ok` if it finishes without booting a kernel.
    fn start(&mut self, entry: &Entry) -> Result<(), Halt> {
        self.budget.command(&entry.arguments)?;
        self.loaded = None;
        let outer = ["chosen", "default"].map(|name| (name, self.value_of(name)));
        // Set GRUB's `chosen` variable to the IDs of the enclosing submenus and of this entry, separated by `>`.
        let id = entry.id.replace('>', ">>");
        let chosen = if self.has("chosen") { format!("{}>{id}", self.get("chosen")) } else { id };
        let default = split_default(self.get("default")).1.map(str::to_owned);
        let result = if entry.is_submenu {
            self.in_scope(|shell| {
                shell.run_entry(entry, &chosen, default)?;
                shell.show_menu()
            })
        } else {
            self.run_entry(entry, &chosen, default)
        };
        for (name, value) in outer {
            self.restore(name, value);
        }
        match result {
            // An entry that reboots or exits GRUB counts as not booting.
            Err(Halt::Exit) => Ok(()),
            result => result,
        }
    }

    /// Runs the commands of a GRUB menu entry. If they open a submenu, `default` selects its default entry.
    fn run_entry(&mut self, entry: &Entry, chosen: &str, default: Option<String>) -> Result<(), Halt> {
        self.set("chosen", chosen);
        self.export("chosen");
        self.restore("default", default);
        let outer = self.parameters.replace(entry.arguments.clone());
        self.status = Status::TRUE;
        let result = entry.body.iter().try_for_each(|line| self.block(line));
        self.parameters = outer;
        result.and_then(|()| self.boot_if_loaded())
    }

    /// Boots the loaded kernel, if any. GRUB does so even if a later command of the entry failed.
    fn boot_if_loaded(&mut self) -> Result<(), Halt> {
        if self.loaded.is_some() { Err(Halt::Boot) } else { Ok(()) }
    }

    /// Removes the first item from the `fallback` variable and returns its entry's index. The variable holds a title or
    /// space-separated numbers.
    fn next_fallback(&mut self, entries: &[Entry]) -> Option<usize> {
        let fallback = self.get("fallback").trim_start().to_owned();
        if fallback.is_empty() {
            return None;
        }
        let (first, rest) = match entries.iter().any(|entry| is_named(entry, &fallback)) {
            true => (fallback.as_str(), ""),
            false => fallback.split_once(char::is_whitespace).unwrap_or((&fallback, "")),
        };
        self.set("fallback", rest);
        self.position(entries, first)
    }

    /// Returns the index of the entry that `default` names by position, title or ID.
    fn position(&self, entries: &[Entry], default: &str) -> Option<usize> {
        let (wanted, _) = split_default(default);
        let number = || unsigned(&wanted).and_then(|number| usize::try_from(number).ok());
        let named = || entries.iter().position(|entry| is_named(entry, &wanted));
        let at = if self.has_loader_entries {
            // Match by name first, and accept a position only if it is all digits. Boot loader entry IDs such as
            // `6f12-5.14` start with a digit, but Fedora's GRUB never reads them as positions, even if the entry no
            // longer exists.
            let is_number = wanted.trim().bytes().all(|letter| letter.is_ascii_digit());
            named().or_else(|| number().filter(|_| is_number))
        } else {
            number().or_else(named)
        };
        at.filter(|at| *at < entries.len())
    }

    pub fn boot(&mut self) -> Result<(), Halt> {
        self.status = Status::ERROR;
        self.boot_if_loaded()
    }

    /// Returns the result of running the menu: the kernel that it loaded, and the GRUB environment blocks that it
    /// changed. Returns `None` if no kernel was loaded.
    pub fn into_outcome(mut self) -> Option<MenuOutcome> {
        self.clear_next_entry();
        let loaded = self.loaded.take()?;
        let environments = self.environments.into_iter();
        let changed = environments.filter(|(_, environment)| environment.has_changed());
        Some(MenuOutcome { loaded, environments: changed.map(|(place, of)| (place, of.block())).collect() })
    }
}

/// Splits a `default` value such as `1>2` into the entry of this menu and the remainder for its submenu. `>>` is a
/// literal `>`.
fn split_default(default: &str) -> (String, Option<&str>) {
    let mut rest = default;
    let mut first = String::new();
    while let Some(at) = rest.find('>') {
        first.push_str(&rest[..at]);
        match rest[at + 1..].strip_prefix('>') {
            Some(after) => {
                first.push('>');
                rest = after;
            }
            None => return (first, Some(&rest[at + 1..])),
        }
    }
    first.push_str(rest);
    (first, None)
}

fn is_named(entry: &Entry, wanted: &str) -> bool {
    entry.title == wanted || entry.id == wanted
}
