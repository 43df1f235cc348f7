//! Interpreter for `grub.cfg`. It runs the menu as GRUB does without user input.
//!
//! ```text
//!  grub.cfg ──lexer──▶ parser ──▶ shell: variables, functions, conditions ──▶ menu ──▶ entry ──▶ kernel, initrds, arguments
//!                                   │ reads                       │ records
//!                                   ▼                             ▼
//!                              file systems              environment blocks to write
//! ```
//! Implemented from the GRUB manual. Behaviour that the manual leaves open was checked in GRUB's sources, and a test
//! compares both interpreters.
//!
//! Invariants: the interpreter never writes to the disk; every menu terminates, because its work is limited by a
//! [`Budget`]; no input causes a panic.
//!
//! Deliberately unsupported: passwords (the host is entitled to start its VMs), terminals, networking, and loaders
//! other than `linux`.

mod blscfg;
mod budget;
mod commands;
mod condition;
mod entry;
mod environment;
mod jumps;
mod lexer;
mod menu;
mod options;
mod outcome;
mod parser;
mod paths;
mod search;
mod shell;
mod syntax;
mod variables;
mod wildcards;
mod words;

pub use entry::LoadedKernel;
pub use paths::{FileLocation, clean, or_none};
pub use variables::block_list;

use crate::{DiskBootError, FileSystem};
use outcome::Halt;
use paths::FileSystems;
use shell::Shell;
use std::collections::BTreeMap;

/// The result of running a GRUB menu: the loaded kernel and pending environment block writes.
#[derive(Debug)]
pub struct MenuOutcome {
    pub loaded: LoadedKernel,
    /// New contents of the GRUB environment blocks that the menu script changed, by file.
    pub environments: BTreeMap<FileLocation, Vec<u8>>,
}

/// Runs a GRUB menu, and returns `None` if it boots nothing. If `text` is given, it is run instead of the file at
/// `menu`.
///
/// # Errors
/// The disk can't be read, or the menu doesn't terminate.
pub fn run(
    systems: &[&dyn FileSystem],
    menu: &FileLocation,
    text: Option<&str>,
) -> Result<Option<MenuOutcome>, DiskBootError> {
    let mut subvolumes = Vec::new();
    for system in systems {
        subvolumes.push(or_none(system.default_subvolume().map(Some))?.unwrap_or_default());
    }
    let mut shell = Shell::new(FileSystems { all: systems, subvolumes: &subvolumes }, menu);
    let result = match text {
        Some(text) => shell.run_menu_text(text),
        None => shell.run_menu(&menu.path, menu),
    };
    match result {
        Ok(()) | Err(Halt::Exit) => Ok(None),
        Err(Halt::Boot) => Ok(shell.into_outcome()),
        Err(Halt::Disk(error)) => Err(error),
        Err(Halt::LimitExceeded) => {
            Err(DiskBootError::EndlessMenu { place: systems[menu.system].place(), path: menu.path.clone() })
        }
    }
}
