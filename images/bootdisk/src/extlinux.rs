//! Parser for the boot menus of extlinux, syslinux and U-Boot: `extlinux.conf` and `syslinux.cfg`.

use crate::grub::clean;
use crate::{DiskBootError, FileSystem};

/// Maximum number of files read for one menu, including nested includes.
const FILES_MAX: u32 = 64;

/// Maximum number of labels read from one menu.
const LABELS_MAX: usize = 1024;

/// A boot entry (`LABEL`) of an extlinux menu.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Label {
    name: String,
    pub kernel: String,
    pub initrds: Vec<String>,
    pub arguments: String,
    /// The `APPEND` arguments of this extlinux label. If absent, the menu's global `APPEND` applies.
    append: Option<String>,
    is_menu_default: bool,
}

#[derive(Default)]
struct Menu {
    labels: Vec<Label>,
    /// Global `APPEND`, used by labels without their own.
    append: String,
    default: String,
    /// The menu's `ONTIMEOUT` command, which is run instead of the default entry when the menu's timeout expires.
    on_timeout: String,
    timeout: u32,
    /// Whether the extlinux menu shows a boot prompt. `timeout` takes effect only with a prompt or a UI module.
    has_prompt: bool,
    /// Whether a UI module displays the menu. Only UI modules honour `MENU DEFAULT`.
    has_program: bool,
    /// Nesting depth of `MENU BEGIN`. Defaults inside a submenu don't apply to the top-level menu.
    submenus: u32,
    files: u32,
}

/// Parses a menu and returns its labels, with the default label first.
///
/// # Errors
/// The disk can't be read.
pub fn menu(system: &dyn FileSystem, path: &str) -> Result<Vec<Label>, DiskBootError> {
    let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let mut menu = Menu::default();
    menu.read(system, folder, path)?;
    Ok(menu.into_labels(folder))
}

impl Menu {
    fn read(&mut self, system: &dyn FileSystem, folder: &str, path: &str) -> Result<(), DiskBootError> {
        self.files += 1;
        let Some(text) = system.text(path)?.filter(|_| self.files <= FILES_MAX) else { return Ok(()) };
        let mut is_help = false;
        for line in text.lines() {
            let (key, value) = split_word(line.trim());
            // Skip `TEXT HELP … ENDTEXT`: lines of help text may start with any keyword.
            if is_help || key.eq_ignore_ascii_case("text") {
                is_help = !key.eq_ignore_ascii_case("endtext");
                continue;
            }
            let (key, value) = match key.to_ascii_lowercase().as_str() {
                "menu" => {
                    let (key, value) = split_word(value);
                    (format!("menu {}", key.to_ascii_lowercase()), value)
                }
                key => (key.to_owned(), value),
            };
            match key.as_str() {
                "include" | "menu include" => {
                    let (file, _) = split_word(value);
                    self.read(system, folder, &absolute(folder, file))?;
                }
                key => self.line(key, value),
            }
        }
        Ok(())
    }

    fn line(&mut self, key: &str, value: &str) {
        let has_room = self.labels.len() < LABELS_MAX;
        match (key, self.labels.last_mut()) {
            ("label", _) if has_room => {
                self.labels.push(Label { name: value.to_owned(), ..Label::default() });
            }
            ("default", _) => value.clone_into(&mut self.default),
            ("ontimeout", _) => value.clone_into(&mut self.on_timeout),
            ("timeout", _) => self.timeout = value.parse().unwrap_or(0),
            ("prompt", _) => self.has_prompt = value != "0",
            ("ui", _) => self.has_program = true,
            ("menu begin", _) => self.submenus += 1,
            ("menu end", _) => self.submenus = self.submenus.saturating_sub(1),
            ("menu default", Some(label)) => label.is_menu_default = self.submenus == 0,
            ("kernel" | "linux", Some(label)) => value.clone_into(&mut label.kernel),
            ("initrd", Some(label)) => label.initrds = files(value),
            ("append", Some(label)) => label.append = Some(value.to_owned()),
            ("append", None) => value.clone_into(&mut self.append),
            _ => {}
        }
    }

    /// Resolves a boot command (a label name or a kernel, plus arguments) to a label index. Returns `None` if the
    /// command is empty or names a UI module.
    fn resolve_command(&mut self, command: &str) -> Option<usize> {
        let (name, more) = split_word(command);
        let at = self.labels.iter().position(|label| label.name == name);
        let Some(at) = at else {
            if name.is_empty() || is_program(name) {
                return None;
            }
            let (kernel, append) = (name.to_owned(), Some(more.to_owned()));
            self.labels.push(Label { kernel, append, ..Label::default() });
            return Some(self.labels.len() - 1);
        };
        if !more.is_empty() {
            let label = &mut self.labels[at];
            let own = label.append.take().unwrap_or_else(|| self.append.clone());
            label.append = Some(format!("{own} {more}"));
        }
        Some(at)
    }

    fn into_labels(mut self, folder: &str) -> Vec<Label> {
        let of_menu = self.labels.iter().rposition(|label| label.is_menu_default);
        let has_program = self.has_program || self.default.is_empty() || is_program(&self.default);
        let waits = self.timeout > 0 && (has_program || self.has_prompt);
        let command =
            if waits && !self.on_timeout.is_empty() { &self.on_timeout } else { &self.default }.clone();
        let default = match of_menu {
            Some(at) if has_program && command == self.default => at,
            _ => self.resolve_command(&command).unwrap_or(0),
        };
        for label in &mut self.labels {
            label.complete(folder, &self.append);
        }
        if default < self.labels.len() {
            self.labels[..=default].rotate_right(1);
        }
        // Drop labels that start a syslinux module (`.c32`) or another boot sector instead of a kernel.
        self.labels.retain(|label| !label.kernel.is_empty() && !is_program(&label.kernel));
        self.labels
    }
}

impl Label {
    fn complete(&mut self, folder: &str, append_of_all: &str) {
        let append = self.append.as_deref().unwrap_or(append_of_all).trim();
        // `APPEND -` cancels the global `APPEND`.
        let words = append.split(' ').filter(|_| append != "-");
        let mut arguments = Vec::new();
        for word in words {
            match word.strip_prefix("initrd=") {
                Some(initrds) if self.initrds.is_empty() => self.initrds = files(initrds),
                Some(_) => {}
                None => arguments.push(word),
            }
        }
        self.arguments = arguments.join(" ").trim().to_owned();
        // Arguments on the `KERNEL` line (`KERNEL /vmlinuz root=…`) precede those from `APPEND`.
        let (kernel, own) = split_word(&self.kernel);
        if !own.is_empty() {
            self.arguments = format!("{own} {}", self.arguments).trim_end().to_owned();
        }
        self.kernel = if kernel.is_empty() { String::new() } else { absolute(folder, kernel) };
        self.initrds = self.initrds.iter().map(|path| absolute(folder, path)).collect();
    }
}

/// Returns whether the command starts a syslinux module such as `menu.c32`, with or without arguments.
fn is_program(command: &str) -> bool {
    split_word(command).0.to_ascii_lowercase().ends_with(".c32")
}

fn split_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim()))
}

fn files(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|path| !path.is_empty()).map(str::to_owned).collect()
}

fn absolute(folder: &str, path: &str) -> String {
    clean(&if path.starts_with('/') { path.to_owned() } else { format!("{folder}/{path}") })
}
