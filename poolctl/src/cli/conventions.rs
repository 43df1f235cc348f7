//! Aliases and options that all commands of the same name share, whatever their noun.

use crate::output::table::Layout;
use clap::{Arg, ArgAction, ArgMatches, Command};

/// Help heading of the options that every list has.
pub const LIST_HEADING: &str = "Options of all lists";

/// Names of the commands that only print a list.
const LISTS: [&str; 3] = ["list", "snapshots", "silences"];

/// Adds the shared aliases and options to all commands below `noun`.
pub fn apply(noun: Command) -> Command {
    // A group has both commands, and its `remove` only removes members.
    let deletion = if noun.find_subcommand("delete").is_some() { "delete" } else { "remove" };
    noun.mut_subcommands(|command| {
        let command = match command.get_name() {
            "list" => command.visible_alias("ls"),
            name if name == deletion || name == "revoke" => command.visible_alias("rm"),
            _ => command,
        };
        if LISTS.contains(&command.get_name()) { command.args(list_arguments()) } else { apply(command) }
    })
}

/// Returns the options that every list has.
pub fn list_arguments() -> [Arg; 3] {
    let option = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).help(help).help_heading(LIST_HEADING)
    };
    [
        option("sort", "Sort by a column of `-o wide`, such as name; -name sorts in descending order")
            .value_name("COLUMN")
            .allow_hyphen_values(true),
        option("columns", "Columns of the table, such as name,id").value_name("COLUMNS").value_delimiter(','),
        option("watch", "Print the list again whenever it changes, until interrupted")
            .short('w')
            .action(ArgAction::SetTrue),
    ]
}

/// The values of [`list_arguments`].
#[derive(Debug, Default)]
pub struct ListOptions {
    pub layout: Layout,
    pub watch: bool,
}

impl ListOptions {
    /// Reads the options from a parsed command line. Commands other than lists get the defaults.
    pub fn of(matches: &ArgMatches) -> Self {
        match matches.subcommand() {
            Some((name, list)) if LISTS.contains(&name) => {
                let columns = list.get_many("columns").into_iter().flatten().cloned().collect();
                Self {
                    layout: Layout { sort: list.get_one("sort").cloned(), columns },
                    watch: list.get_flag("watch"),
                }
            }
            Some((_, below)) => Self::of(below),
            None => Self::default(),
        }
    }
}
