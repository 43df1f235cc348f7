//! The GRUB script interpreter: conditionals, loops, functions and variables.

use super::budget::Budget;
use super::entry::{Entry, LoadedKernel};
use super::environment::Environment;
use super::jumps::Jumps;
use super::outcome::{Halt, Status};
use super::parser::Parser;
use super::paths::{FileLocation, FileSystems, Subvolume};
use super::syntax::{Block, Lines, Statement, Word, is_name};
use super::words::{self, Values};
use std::collections::BTreeMap;

/// Maximum nesting depth of conditionals, loops, calls, files and menus. GRUB itself is limited only by its stack size.
const DEPTH_MAX: u32 = 100;

#[derive(Debug, Clone, Default)]
struct Variable {
    value: String,
    /// Whether the variable is inherited by submenus and `configfile` menus.
    is_exported: bool,
}

type Scope = BTreeMap<String, Variable>;

pub struct Shell<'a> {
    pub systems: FileSystems<'a>,
    pub budget: Budget,
    /// Stack of variable scopes, innermost last. Each submenu and `configfile` gets a new scope.
    scopes: Vec<Scope>,
    functions: BTreeMap<String, Block>,
    /// Call stack: the names of the GRUB script functions being executed.
    calls: Vec<String>,
    /// Positional parameters of the running function or menu entry; `None` outside both.
    pub parameters: Option<Vec<String>>,
    pub jumps: Jumps,
    pub status: Status,
    /// The boot entries that the running GRUB script has defined so far.
    pub entries: Vec<Entry>,
    /// Whether `blscfg` has run, which means that the menu was written for Fedora's GRUB.
    pub has_loader_entries: bool,
    pub loaded: Option<LoadedKernel>,
    /// Current contents of the GRUB environment blocks that the menu script has loaded or saved, by file.
    pub environments: BTreeMap<FileLocation, Environment>,
    depth: u32,
}

impl Values for Shell<'_> {
    fn value(&self, name: &str) -> String {
        match name {
            "?" => self.status.0.to_string(),
            "#" => self.parameters.as_ref().map_or_else(String::new, |all| all.len().to_string()),
            _ => match name.parse::<usize>() {
                Ok(number) => {
                    let parameter = number.checked_sub(1).and_then(|at| self.parameters().get(at));
                    parameter.cloned().unwrap_or_default()
                }
                Err(_) => self.get(name).to_owned(),
            },
        }
    }

    fn parameters(&self) -> &[String] {
        self.parameters.as_deref().unwrap_or_default()
    }
}

impl<'a> Shell<'a> {
    /// Creates an interpreter with the variables that GRUB predefines for this menu.
    pub fn new(systems: FileSystems<'a>, menu: &FileLocation) -> Self {
        let system = systems.get(menu);
        let device = system.grub_names().into_iter().next().unwrap_or_default();
        let folder = menu.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        let prefix = format!("({device}){folder}");
        let mut scope = Scope::new();
        let mut set = |name: &str, value: &str| {
            scope.insert(name.to_owned(), Variable { value: value.to_owned(), is_exported: true });
        };
        set("prefix", &prefix);
        set("cmdpath", &prefix);
        set("root", &device);
        set("grub_platform", "pc");
        set("grub_cpu", "i386");
        for feature in FEATURES {
            set(feature, "y");
        }
        Self {
            systems,
            budget: Budget::new(),
            scopes: vec![scope],
            functions: BTreeMap::new(),
            calls: Vec::new(),
            parameters: None,
            jumps: Jumps::default(),
            status: Status::TRUE,
            entries: Vec::new(),
            has_loader_entries: false,
            loaded: None,
            environments: BTreeMap::new(),
            depth: 0,
        }
    }

    pub fn get(&self, name: &str) -> &str {
        let scope = self.scopes.last().expect("there is always one");
        scope.get(name).map_or("", |variable| &variable.value)
    }

    pub fn has(&self, name: &str) -> bool {
        self.scopes.last().is_some_and(|scope| scope.get(name).is_some())
    }

    pub fn set(&mut self, name: &str, value: &str) {
        // GRUB strips the parentheses from a device that is assigned to `root`.
        let device = value.strip_prefix('(').and_then(|value| value.strip_suffix(')'));
        device.filter(|_| name == "root").unwrap_or(value).clone_into(&mut self.variable(name).value);
    }

    pub fn unset(&mut self, name: &str) {
        self.scopes.last_mut().expect("there is always one").remove(name);
    }

    /// Returns a variable's value, or `None` if it is unset.
    pub fn value_of(&self, name: &str) -> Option<String> {
        self.has(name).then(|| self.get(name).to_owned())
    }

    /// Restores a variable to a value previously returned by [`Self::value_of`].
    pub fn restore(&mut self, name: &str, value: Option<String>) {
        match value {
            Some(value) => self.set(name, &value),
            None => self.unset(name),
        }
    }

    pub fn export(&mut self, name: &str) {
        self.variable(name).is_exported = true;
    }

    fn variable(&mut self, name: &str) -> &mut Variable {
        self.scopes.last_mut().expect("there is always one").entry(name.to_owned()).or_default()
    }

    /// Calls `run` in a temporary GRUB variable scope that inherits only the exported variables.
    pub fn in_scope<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Halt>) -> Result<T, Halt> {
        let mut scope = self.scopes.last().expect("there is always one").clone();
        scope.retain(|_, variable| variable.is_exported);
        self.budget.text(scope.iter().map(|(name, variable)| name.len() + variable.value.len()).sum())?;
        self.scopes.push(scope);
        // Count the new scope towards the nesting limit. Nested submenus would otherwise escape the limit, because a
        // submenu opens only after the commands that defined it have returned.
        let result = self.nested(run);
        self.scopes.pop();
        result
    }

    /// Resolves a GRUB path, or returns `None` if its device doesn't exist.
    pub fn place(&self, path: &str) -> Result<Option<FileLocation>, Halt> {
        let subvolume = Subvolume {
            is_relative: self.has("btrfs_relative_path"),
            named: self.get("btrfs_subvol").to_owned(),
        };
        Ok(self.systems.place(path, self.get("root"), &subvolume)?)
    }

    /// Runs a script file with `config_file` and `config_directory` set to its location.
    pub fn run_file(&mut self, path: &str, place: &FileLocation) -> Result<(), Halt> {
        let text = self.systems.text(place)?.unwrap_or_default();
        let device = if path.starts_with('(') { String::new() } else { format!("({})", self.get("root")) };
        let file = format!("{device}{path}");
        let folder = file.rsplit_once('/').map_or("", |(folder, _)| folder);
        let outer = [("config_file", file.as_str()), ("config_directory", folder)].map(|(name, value)| {
            let outer = self.value_of(name);
            self.set(name, value);
            self.export(name);
            (name, outer)
        });
        let result = self.run_text(&text);
        for (name, value) in outer {
            self.restore(name, value);
        }
        result
    }

    /// Runs a script line by line, so that a syntax error affects only one line.
    pub fn run_text(&mut self, text: &str) -> Result<(), Halt> {
        self.budget.text(text.len())?;
        let mut parser = Parser::new(text);
        while let Some(line) = parser.line() {
            self.define(&mut parser);
            match line {
                Ok(commands) if commands.is_empty() => {}
                Ok(commands) => self.block(&commands)?,
                Err(_) => self.budget.command(&[])?,
            }
        }
        Ok(())
    }

    /// Implements `eval`: runs `text` up to the first syntax error. Returns the status of the last line, which is
    /// success for a blank line.
    pub fn eval(&mut self, text: &str) -> Result<Status, Halt> {
        self.budget.text(text.len())?;
        let mut parser = Parser::new(text);
        let mut status = Status::TRUE;
        while let Some(line) = parser.line() {
            self.define(&mut parser);
            status = Status::TRUE;
            let Ok(commands) = line else { break };
            if !commands.is_empty() {
                self.block(&commands)?;
                status = self.status;
            }
        }
        Ok(status)
    }

    /// Registers the GRUB script functions that the parser has read, ignoring redefinitions of a function that is
    /// running.
    fn define(&mut self, parser: &mut Parser<'_>) {
        let functions = parser.functions.drain(..).filter(|(name, _)| !self.calls.contains(name));
        self.functions.extend(functions);
    }

    pub fn block(&mut self, commands: &[Statement]) -> Result<(), Halt> {
        self.nested(|shell| shell.commands(commands))
    }

    fn nested<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Halt>) -> Result<T, Halt> {
        // Limit the nesting depth, so that a guest's GRUB script can't overflow this process's stack.
        if self.depth == DEPTH_MAX {
            return Err(Halt::LimitExceeded);
        }
        self.depth += 1;
        let result = run(self);
        self.depth -= 1;
        result
    }

    fn commands(&mut self, commands: &[Statement]) -> Result<(), Halt> {
        if self.jumps.leaves() {
            self.status = Status::TRUE;
            return Ok(());
        }
        for command in commands {
            self.statement(command)?;
            if self.jumps.leaves() || self.jumps.returns {
                break;
            }
        }
        Ok(())
    }

    fn statement(&mut self, statement: &Statement) -> Result<(), Halt> {
        match statement {
            Statement::Command { is_negated, words, body } => self.command(*is_negated, words, body.as_ref()),
            Statement::If { branches, otherwise } => {
                for (condition, body) in branches {
                    self.block(condition)?;
                    if self.jumps.returns {
                        return Ok(());
                    }
                    if self.status == Status::TRUE {
                        return self.block(body);
                    }
                }
                if let Some(body) = otherwise {
                    return self.block(body);
                }
                self.status = Status::TRUE;
                Ok(())
            }
            Statement::While { is_until, condition, body } => {
                self.jumps.enter_loop();
                let result = self.repeat(*is_until, condition, body);
                self.jumps.end_loop();
                result
            }
            Statement::For { variable, words, body } => {
                let values = self.expand(words)?;
                self.jumps.enter_loop();
                let result = self.for_each(variable, &values, body);
                self.jumps.end_loop();
                result
            }
        }
    }

    fn for_each(&mut self, variable: &str, values: &[String], body: &Block) -> Result<(), Halt> {
        if values.is_empty() {
            self.status = Status::TRUE;
        }
        for value in values {
            self.budget.command(&[])?;
            self.set(variable, value);
            self.block(body)?;
            if self.jumps.returns || !self.jumps.has_next_iteration() {
                break;
            }
        }
        Ok(())
    }

    fn repeat(&mut self, is_until: bool, condition: &Block, body: &Block) -> Result<(), Halt> {
        loop {
            self.budget.command(&[])?;
            self.block(condition)?;
            if self.jumps.returns || (self.status == Status::TRUE) == is_until {
                return Ok(());
            }
            self.block(body)?;
            if self.jumps.returns || !self.jumps.has_next_iteration() {
                return Ok(());
            }
        }
    }

    /// Expands words into arguments by substituting variables and matching wildcards against files.
    fn expand(&mut self, words: &[Word]) -> Result<Vec<String>, Halt> {
        let arguments = words::expand(words, self).ok_or(Halt::LimitExceeded)?;
        let mut texts = Vec::with_capacity(arguments.len());
        for argument in arguments {
            let files = self.matching_files(&argument)?;
            if files.is_empty() {
                texts.push(argument.text);
            } else {
                texts.extend(files);
            }
        }
        Ok(texts)
    }

    /// Runs a built-in, a function or a `name=value` assignment, in this order of precedence. As in GRUB, an unknown
    /// command has a true status.
    fn command(&mut self, is_negated: bool, words: &[Word], body: Option<&Lines>) -> Result<(), Halt> {
        let words = self.expand(words)?;
        self.budget.command(&words)?;
        let Some((name, arguments)) = words.split_first() else {
            self.status = if is_negated { Status::ERROR } else { Status::TRUE };
            return Ok(());
        };
        if !self.built_in(name, arguments, body)? && !self.call(name, arguments)? {
            if let Some((name, value)) = name.split_once('=').filter(|(name, _)| is_name(name)) {
                self.set(name, value);
            }
            self.status = Status::TRUE;
            return Ok(());
        }
        if is_negated {
            self.status = Status::of(self.status != Status::TRUE);
        }
        Ok(())
    }

    /// Calls a script function. Returns `false` if no function has this name.
    fn call(&mut self, name: &str, arguments: &[String]) -> Result<bool, Halt> {
        let Some(function) = self.functions.get(name).cloned() else { return Ok(false) };
        let outer = self.parameters.replace(arguments.to_vec());
        let loops = self.jumps.enter_function();
        self.calls.push(name.to_owned());
        let result = self.block(&function);
        self.calls.pop();
        self.jumps.end_function(loops);
        self.parameters = outer;
        result.map(|()| true)
    }
}

/// Feature variables that GRUB 2.06 sets for menus.
const FEATURES: [&str; 10] = [
    "feature_200_final",
    "feature_all_video_module",
    "feature_chainloader_bpb",
    "feature_default_font_path",
    "feature_menuentry_id",
    "feature_menuentry_options",
    "feature_nativedisk_cmd",
    "feature_ntldr",
    "feature_platform_search_hint",
    "feature_timeout_style",
];
