//! GRUB's built-in commands. Commands for display or hardware are no-ops, but are still recognised so that they aren't
//! treated as functions or assignments.

use super::condition::{self, FileTest};
use super::entry::{ENTRIES_MAX, Entry, LoadedKernel};
use super::jumps::decimal;
use super::options::{Arguments, NO_LETTER, OptionArity, OptionSpec};
use super::outcome::{Halt, Status};
use super::paths::FileLocation;
use super::shell::Shell;
use super::syntax::{Lines, Statement, is_hex_escape, is_name, literal, one_per_line};
use crate::PathKind;

/// GRUB commands that don't affect the choice of boot entry and always succeed.
const WITHOUT_EFFECT: &[&str] = &[
    "acpi",
    "all_functional_test",
    "background_color",
    "background_image",
    "badram",
    "boottime",
    "cat",
    "clear",
    "cmosclean",
    "cmosdump",
    "cmosset",
    "cmp",
    "cutmem",
    "date",
    "distrust",
    "drivemap",
    "dump",
    "echo",
    "gettext",
    "gptsync",
    "hashsum",
    "hdparm",
    "hello",
    "help",
    "insmod",
    "keymap",
    "list_env",
    "list_trusted",
    "loadfont",
    "loopback",
    "ls",
    "lsacpi",
    "lsapm",
    "lsfonts",
    "lsmmap",
    "lsmod",
    "lspci",
    "md5sum",
    "nativedisk",
    "net_add_addr",
    "net_bootp",
    "parttool",
    "password",
    "password_pbkdf2",
    "play",
    "pxe_unload",
    "read",
    "rmmod",
    "sendkey",
    "serial",
    "sha1sum",
    "sha256sum",
    "sha512sum",
    "sleep",
    "terminal_input",
    "terminal_output",
    "terminfo",
    "true",
    "trust",
    "usb",
    "vbeinfo",
    "verify_detached",
    "videoinfo",
    "btrfs-mount-subvol",
    "authenticate",
    "cpuid",
    "videotest",
    "time",
    "stall",
];

/// Loader commands that the VMM doesn't support. An entry that uses one doesn't boot.
const OTHER_LOADERS: &[&str] = &[
    "chainloader",
    "freedos",
    "kfreebsd",
    "kfreebsd_loadenv",
    "kfreebsd_module",
    "knetbsd",
    "kopenbsd",
    "linux_xen",
    "module",
    "module2",
    "multiboot",
    "multiboot2",
    "ntldr",
    "plan9",
    "truecrypt",
    "xen_hypervisor",
    "xen_module",
    "xnu_kernel",
    "legacy_kernel",
    "legacy_initrd",
    "pxechainloader",
    "appleloader",
];

const MENUENTRY: [OptionSpec; 6] = [
    ("class", NO_LETTER, OptionArity::Value),
    ("users", NO_LETTER, OptionArity::Value),
    ("hotkey", NO_LETTER, OptionArity::Value),
    ("source", NO_LETTER, OptionArity::Value),
    ("id", NO_LETTER, OptionArity::Value),
    ("unrestricted", NO_LETTER, OptionArity::Nothing),
];

const REGEXP: [OptionSpec; 1] = [("set", 's', OptionArity::Value)];

/// Maximum size of a compiled regular expression, in bytes.
const REGEXP_BYTES_MAX: usize = 64 << 10;

impl Shell<'_> {
    /// Runs a built-in command. Returns `false` if `name` is not a built-in.
    pub fn built_in(&mut self, name: &str, arguments: &[String], body: Option<&Lines>) -> Result<bool, Halt> {
        self.status = match name {
            "set" => self.assign(arguments),
            // GRUB's `unset` uses only its first argument.
            "unset" => self.each(&arguments[..arguments.len().min(1)], Self::unset),
            "export" => self.each(arguments, Self::export),
            "test" => self.test(arguments)?,
            "[" => self.test(arguments.strip_suffix(&["]".to_owned()]).unwrap_or(arguments))?,
            "break" | "continue" => self.jumps.leave(arguments, name == "continue"),
            "return" => self.return_from(arguments),
            "shift" => self.shift(arguments),
            "setparams" => self.set_parameters(arguments),
            "eval" => self.eval(&arguments.join(" "))?,
            "source" | "." => self.source(arguments)?,
            "configfile" | "normal" => self.configfile(arguments)?,
            "menuentry" | "submenu" => self.entry(name == "submenu", arguments, body)?,
            "linux" | "linux16" | "linuxefi" => self.linux(arguments)?,
            "initrd" | "initrd16" | "initrdefi" => self.initrd(arguments)?,
            "boot" => {
                self.boot()?;
                Status::ERROR
            }
            "exit" | "halt" | "reboot" => return Err(Halt::Exit),
            "load_env" => self.load_env(arguments)?,
            "save_env" => self.save_env(arguments)?,
            "increment" | "decrement" => self.count(name == "increment", arguments),
            "search" => self.search(arguments)?,
            "search.file" | "search.fs_label" | "search.fs_uuid" => {
                self.search_for(&name["search.".len()..], arguments)?
            }
            "probe" => self.probe(arguments),
            "regexp" => self.regexp(arguments)?,
            "blscfg" => self.blscfg(arguments)?,
            // `hwmatch` never matches, because the VM has no graphics adapter that could be on a hardware blocklist.
            "hwmatch" => {
                self.set("match", "0");
                Status::TRUE
            }
            // These commands always fail: no key or button is ever pressed, and encrypted volumes are never unlocked.
            "false" | "keystatus" | "cmostest" | "cryptomount" => Status::FALSE,
            name if WITHOUT_EFFECT.contains(&name) => Status::TRUE,
            name if OTHER_LOADERS.contains(&name) => Status::FALSE,
            _ => return Ok(false),
        };
        Ok(true)
    }

    fn each(&mut self, names: &[String], change: fn(&mut Self, &str)) -> Status {
        names.iter().for_each(|name| change(self, name));
        if names.is_empty() { Status::ERROR } else { Status::TRUE }
    }

    fn assign(&mut self, arguments: &[String]) -> Status {
        let Some(first) = arguments.first() else { return Status::TRUE };
        let Some((name, value)) = first.split_once('=') else { return Status::ERROR };
        if is_name(name) {
            self.set(name, value);
        }
        Status::TRUE
    }

    /// Implements GRUB's `return` command. For its effect in a menu entry, which is not a function, see
    /// [`super::jumps`].
    fn return_from(&mut self, arguments: &[String]) -> Status {
        let status = match (&self.parameters, arguments) {
            (Some(_), []) => Ok(self.status),
            (Some(_), [status]) => decimal(status).map(Status),
            _ => Err(Status::ERROR),
        };
        self.jumps.returns |= status.is_ok();
        status.unwrap_or_else(|error| error)
    }

    /// Implements GRUB's `shift` command. Outside functions and menu entries, it does nothing and succeeds.
    fn shift(&mut self, arguments: &[String]) -> Status {
        let Some(parameters) = &mut self.parameters else { return Status::TRUE };
        let count = match arguments {
            [] => Ok(1),
            // Treat an empty argument as 0, e.g. in `shift "$count"` with the variable unset.
            [count] if count.trim_ascii().is_empty() => Ok(0),
            [count] => decimal(count),
            _ => Err(Status::ERROR),
        };
        match count.map(|count| count as usize) {
            Ok(count) if count <= parameters.len() => {
                parameters.drain(..count);
                Status::TRUE
            }
            _ => Status::ERROR,
        }
    }

    fn set_parameters(&mut self, arguments: &[String]) -> Status {
        let Some(parameters) = &mut self.parameters else { return Status::MISPLACED };
        *parameters = arguments.to_vec();
        Status::TRUE
    }

    fn test(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        condition::evaluate(arguments, |test, path| {
            // A bare device such as `(hd0,gpt2)`, or an empty path, means the device's root directory.
            let is_device = path.is_empty() || path.starts_with('(') && path.ends_with(')');
            let found = if is_device { self.lookup(&format!("{path}/"))? } else { self.lookup(path)? };
            Ok(match (test, found) {
                (_, None) => false,
                (FileTest::Exists, Some(_)) => true,
                (FileTest::IsDirectory, Some(found)) => found.1 == PathKind::Directory,
                (FileTest::IsFile, Some(found)) => found.1 != PathKind::Directory,
                (FileTest::HasContent, Some(found)) => !matches!(found.1, PathKind::File { bytes: 0 }),
            })
        })
        .map(Status::of)
    }

    /// Resolves a GRUB path and returns its location and type, or `None` if it doesn't exist.
    pub fn lookup(&mut self, path: &str) -> Result<Option<(FileLocation, PathKind)>, Halt> {
        self.budget.lookup()?;
        let Some(place) = self.place(path)? else { return Ok(None) };
        Ok(self.systems.find(&place)?.map(|kind| (place, kind)))
    }

    fn lookup_file(&mut self, path: &str) -> Result<Option<FileLocation>, Halt> {
        Ok(self.lookup(path)?.filter(|(_, kind)| *kind != PathKind::Directory).map(|(place, _)| place))
    }

    /// Implements `source`: runs a script in the current scope. A missing file is not an error.
    fn source(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        let [path] = arguments else { return Ok(Status::ERROR) };
        let Some(place) = self.lookup_file(path)? else { return Ok(Status::TRUE) };
        self.run_file(path, &place)?;
        Ok(Status::TRUE)
    }

    /// Implements `configfile`: runs another menu in a new scope. A missing file is not an error.
    fn configfile(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        let path = arguments.first().cloned().unwrap_or_else(|| format!("{}/grub.cfg", self.get("prefix")));
        let Some(place) = self.lookup_file(&path)? else { return Ok(Status::TRUE) };
        self.in_scope(|shell| shell.run_menu(&path, &place))?;
        Ok(Status::TRUE)
    }

    fn entry(
        &mut self,
        is_submenu: bool,
        arguments: &[String],
        body: Option<&Lines>,
    ) -> Result<Status, Halt> {
        let Some(parsed) = Arguments::parse_all(arguments, &MENUENTRY) else { return Ok(Status::ERROR) };
        let body = match (body, parsed.value("source")) {
            (Some(body), None) => body.clone(),
            (None, Some(text)) => {
                let words = vec![literal("eval"), literal(text)];
                one_per_line([Statement::Command { is_negated: false, words, body: None }])
            }
            _ => return Ok(Status::ERROR),
        };
        let Some(title) = parsed.positional.first() else { return Ok(Status::ERROR) };
        self.add_entry(Entry {
            title: title.clone(),
            id: parsed.value("id").unwrap_or(title).to_owned(),
            arguments: parsed.positional.clone(),
            body,
            is_submenu,
        })?;
        Ok(Status::TRUE)
    }

    pub fn add_entry(&mut self, entry: Entry) -> Result<(), Halt> {
        if self.entries.len() == ENTRIES_MAX {
            return Err(Halt::LimitExceeded);
        }
        self.entries.push(entry);
        Ok(())
    }

    fn linux(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        self.loaded = None;
        let Some((path, arguments)) = arguments.split_first() else { return Ok(Status::ERROR) };
        let Some(kernel) = self.lookup_file(path)? else {
            tracing::debug!(path, "the boot menu names a kernel that does not exist");
            return Ok(Status::ERROR);
        };
        let arguments: Vec<String> = arguments.iter().map(|argument| quoted(argument)).collect();
        let arguments = arguments.join(" ");
        self.loaded = Some(LoadedKernel { kernel, initrds: Vec::new(), arguments, missing_initrd: None });
        Ok(Status::TRUE)
    }

    /// Implements `initrd`: replaces any previously loaded initrds, provided that all files exist.
    fn initrd(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        let mut initrds = Vec::new();
        for path in arguments {
            let Some(place) = self.lookup_file(path)? else {
                let missing = self.place(path)?;
                if let Some(loaded) = &mut self.loaded {
                    loaded.missing_initrd = missing;
                }
                return Ok(Status::ERROR);
            };
            initrds.push(place);
        }
        let Some(loaded) = &mut self.loaded else { return Ok(Status::ERROR) };
        (loaded.initrds, loaded.missing_initrd) = (initrds, None);
        Ok(Status::TRUE)
    }

    /// Implements Fedora's `increment` and `decrement`, which count boots, e.g. `increment boot_indeterminate`.
    fn count(&mut self, is_up: bool, arguments: &[String]) -> Status {
        let Some(name) = arguments.first().filter(|name| is_name(name)) else { return Status::ERROR };
        let value = condition::number(self.get(name));
        let value = if is_up { value.saturating_add(1) } else { value.saturating_sub(1) };
        self.set(name, &value.to_string());
        Status::TRUE
    }

    /// Implements `regexp`. For example, `regexp --set=2:name EXPRESSION TEXT` stores group 2 of the first match in
    /// `name`.
    fn regexp(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        let Some(parsed) = Arguments::parse(arguments, &REGEXP) else { return Ok(Status::ERROR) };
        let [expression, text] = parsed.positional.as_slice() else { return Ok(Status::ERROR) };
        self.budget.lookup()?;
        self.budget.text(expression.len().saturating_mul(text.len()))?;
        let regex = regex::RegexBuilder::new(expression).size_limit(REGEXP_BYTES_MAX).build();
        let Ok(regex) = regex else { return Ok(Status::ERROR) };
        let Some(found) = regex.captures(text) else { return Ok(Status::FALSE) };
        for set in parsed.values("set") {
            let (group, name) = match set.split_once(':') {
                Some((group, name)) => (condition::unsigned(group), name),
                None => (Some(1), set),
            };
            let group =
                group.and_then(|group| usize::try_from(group).ok()).and_then(|group| found.get(group));
            self.restore(name, group.map(|group| group.as_str().to_owned()));
        }
        Ok(Status::TRUE)
    }
}

/// Quotes an argument as GRUB does for the kernel, which splits the command line again.
fn quoted(argument: &str) -> String {
    let mut text = String::new();
    for (at, letter) in argument.char_indices() {
        if matches!(letter, '\'' | '"') || letter == '\\' && !is_hex_escape(&argument[at..]) {
            text.push('\\');
        }
        text.push(letter);
    }
    if argument.contains(' ') { format!("\"{text}\"") } else { text }
}

#[cfg(test)]
mod tests {
    use super::quoted;

    #[test]
    fn arguments_reach_the_kernel_in_one_piece() {
        for (argument, line) in [
            ("quiet", "quiet"),
            ("a=b c", "\"a=b c\""),
            ("a=\"b\"", "a=\\\"b\\\""),
            ("dev-disk\\x2dby", "dev-disk\\x2dby"),
            ("c:\\xen", "c:\\\\xen"),
        ] {
            assert_eq!(quoted(argument), line);
        }
    }
}
