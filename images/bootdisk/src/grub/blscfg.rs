//! Fedora's `blscfg` command, which inserts the Boot Loader Specification entries into the menu, newest first.
//!
//! Variables in an entry are expanded when the command runs; `$kernelopts` comes from the environment block or the
//! menu.

use super::entry::Entry;
use super::lexer::{Lexer, Token};
use super::outcome::{Halt, Status};
use super::paths::{FileLocation, clean, or_none};
use super::shell::Shell;
use super::syntax::{Statement, Word, is_hex_escape, literal, one_per_line};
use crate::loader::{self, LoaderEntry};
use crate::versions::compare_entries;

/// Paths of the Boot Loader Specification entries: the first on a separate `/boot` file system, the second on a root
/// file system.
const ENTRY_DIRS: [&str; 2] = ["/loader/entries", "/boot/loader/entries"];

/// Characters that are special in a GRUB script but literal in a loader entry.
const LITERAL_CHARS: [char; 8] = [';', '{', '}', '&', '|', '<', '>', '#'];

impl Shell<'_> {
    pub fn blscfg(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        self.has_loader_entries = true;
        for folder in self.entry_dirs(arguments)? {
            self.budget.lookup()?;
            let system = self.systems.get(&folder);
            let found = or_none(loader::entries(system, &folder.path).map(Some))?;
            let mut entries = found.unwrap_or_default();
            if entries.is_empty() {
                continue;
            }
            entries.sort_by(|a, b| compare_entries(&b.id, &a.id));
            for entry in &entries {
                self.add_loader_entry(entry, &folder)?;
            }
            return Ok(Status::TRUE);
        }
        Ok(Status::ERROR)
    }

    fn entry_dirs(&self, arguments: &[String]) -> Result<Vec<FileLocation>, Halt> {
        let named = arguments.first().filter(|path| path.starts_with(['/', '('])).map(String::as_str);
        let named = named.or_else(|| Some(self.get("blsdir")).filter(|folder| !folder.is_empty()));
        let mut places = Vec::new();
        for folder in named.into_iter().chain(ENTRY_DIRS) {
            places.extend(self.place(folder)?);
            let boot = self.get("boot");
            if !boot.is_empty() && folder.starts_with('/') {
                places.extend(self.place(&format!("({}){folder}", boot.trim_matches(['(', ')'])))?);
            }
        }
        Ok(places)
    }

    fn add_loader_entry(&mut self, entry: &LoaderEntry, folder: &FileLocation) -> Result<(), Halt> {
        let options = entry.options.as_deref().unwrap_or_else(|| self.get("default_kernelopts"));
        let options = self.expand_variables(options);
        let title = self.expand_variables(if entry.title.is_empty() { &entry.linux } else { &entry.title });
        let kernel = self.path_of(&self.expand_variables(&entry.linux), folder)?;
        let mut linux = vec![literal("linux"), literal(&kernel)];
        linux.extend(words_of(&options));
        let mut initrd = vec![literal("initrd")];
        for path in self.initrds_of(entry) {
            initrd.push(literal(&self.path_of(&path, folder)?));
        }
        self.budget.text(options.len() + title.len())?;
        let mut commands = Vec::new();
        if self.get("save_default") == "true" {
            commands.push(vec![literal("savedefault")]);
        }
        commands.push(linux);
        commands.extend(Some(initrd).filter(|initrd| initrd.len() > 1));
        let command = |words| Statement::Command { is_negated: false, words, body: None };
        let body = one_per_line(commands.into_iter().map(command));
        self.add_entry(Entry {
            arguments: vec![title.clone()],
            title,
            id: entry.id.clone(),
            body,
            is_submenu: false,
        })
    }

    /// Returns an entry's initrd paths. Those of `early_initrd`, such as microcode, come first and are in the same
    /// directory as the others.
    fn initrds_of(&self, entry: &LoaderEntry) -> Vec<String> {
        let beside = entry.initrds.first().unwrap_or(&entry.linux);
        let folder = beside.rsplit_once('/').map_or("", |(folder, _)| folder);
        let early = self.get("early_initrd").split_whitespace().map(|name| format!("{folder}/{name}"));
        let mut paths: Vec<String> = early.collect();
        for line in &entry.initrds {
            paths.extend(self.expand_variables(line).split_whitespace().map(str::to_owned));
        }
        paths
    }

    /// Resolves an entry's path on the device that holds the entries. Also tries below `/boot`, because some entries
    /// wrongly assume a separate `/boot` file system.
    fn path_of(&self, path: &str, folder: &FileLocation) -> Result<String, Halt> {
        let device = self.systems.get(folder).grub_names().into_iter().next().unwrap_or_default();
        let paths = [clean(path), clean(&format!("/boot/{path}"))].map(|path| format!("({device}){path}"));
        for path in &paths {
            if let Some(place) = self.place(path)?
                && self.systems.find(&place)?.is_some()
            {
                return Ok(path.clone());
            }
        }
        let [path, _] = paths;
        Ok(path)
    }

    /// Expands `$name` and `${name}` in `text`.
    fn expand_variables(&self, text: &str) -> String {
        let mut filled = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            filled.push_str(before);
            let braced = after.strip_prefix('{').and_then(|after| after.split_once('}'));
            let (name, after) = braced.unwrap_or_else(|| {
                let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
                after.split_at(after.find(|letter| !is_name(letter)).unwrap_or(after.len()))
            });
            filled.push_str(if name.is_empty() { "$" } else { self.get(name) });
            rest = after;
        }
        filled + rest
    }
}

/// Splits an entry's options into words as GRUB does, keeping quoted text together.
fn words_of(options: &str) -> Vec<Word> {
    let mut escaped = String::new();
    let mut quote = None;
    for (at, letter) in options.char_indices() {
        match quote {
            Some(end) if end == letter => quote = None,
            None if matches!(letter, '"' | '\'') => quote = Some(letter),
            _ => {}
        }
        let is_plain = LITERAL_CHARS.contains(&letter) || is_hex_escape(&options[at..]);
        if letter == '$' && quote != Some('\'') || quote.is_none() && is_plain {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    let mut lexer = Lexer::new(&escaped);
    let words = std::iter::from_fn(|| match lexer.next() {
        Token::Word(word) => Some(word),
        _ => None,
    });
    words.collect()
}
