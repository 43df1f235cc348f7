//! Aliases and options that all commands of the same name share, whatever their noun.

use crate::output::table::Layout;
use clap::{Arg, ArgAction, ArgMatches, Command};

/// Help heading of the options that every list has.
pub const LIST_HEADING: &str = "Options of all lists";

/// Names of the commands that only print a list.
const LISTS: [&str; 3] = ["list", "snapshots", "silences"];

/// Verbs and their hidden aliases, for the nouns that have no command of that name.
const SYNONYMS: [(&str, &str); 6] = [
    ("create", "add"),
    ("add", "create"),
    ("delete", "remove"),
    ("remove", "delete"),
    ("revoke", "delete"),
    ("revert", "rollback"),
];

/// ID of the option `--dry-run` that the pool answers. Some other commands have one of their own.
const DRY_RUN: &str = "pool-dry-run";

/// The nouns, each with those of its commands that have that option.
const DRY_RUNS: &[(&str, &str)] = &[
    ("backup", "restore delete"),
    ("ca", "finish"),
    ("cluster", "delete"),
    ("container", "delete"),
    ("disk", "remove"),
    ("firewall", "set delete"),
    ("group", "delete"),
    ("host", "drain remove forget confirm-dead"),
    ("image", "delete"),
    ("lost-found", "delete"),
    ("net", "set delete"),
    ("notification", "delete"),
    ("oidc", "set disable"),
    ("plan", "set delete"),
    ("registry", "delete"),
    ("secret", "delete"),
    ("snapshot", "delete"),
    ("ssh-key", "delete"),
    ("target", "remove"),
    ("template", "create delete"),
    ("token", "revoke"),
    ("trash", "purge"),
    ("user", "rotate delete"),
    ("vm", "stop reboot resume revert delete delete-snapshot"),
    ("volume", "resize revert recover delete"),
];

/// Returns whether a command line has that option.
pub fn is_dry_run(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some((_, below)) => is_dry_run(below),
        None => matches!(matches.try_get_one(DRY_RUN), Ok(Some(true))),
    }
}

/// Adds the shared aliases and options to all commands below `noun`.
pub fn apply(noun: Command) -> Command {
    let tried =
        DRY_RUNS.iter().find(|(name, _)| *name == noun.get_name()).map_or("", |(_, commands)| commands);
    // A group has both commands, and its `remove` only removes members.
    let deletion = if noun.find_subcommand("delete").is_some() { "delete" } else { "remove" };
    // Where `add` stands beside `create`, it adds members, and `remove` must not delete the whole object.
    let has = |name| noun.find_subcommand(name).is_some();
    let is_free = |name| !has(name) && (name != "remove" || !(has("add") && has("create")));
    let synonyms: Vec<_> = SYNONYMS.into_iter().filter(|(_, alias)| is_free(*alias)).collect();
    noun.mut_subcommands(|command| {
        let aliases = Vec::from_iter(
            synonyms.iter().filter(|(verb, _)| *verb == command.get_name()).map(|(_, alias)| *alias),
        );
        let command = command.aliases(aliases);
        let command = match command.get_name() {
            "list" => command.visible_alias("ls"),
            name if name == deletion || name == "revoke" => command.visible_alias("rm"),
            _ => command,
        };
        if tried.split(' ').any(|name| name == command.get_name()) {
            let option = Arg::new(DRY_RUN).long("dry-run").action(ArgAction::SetTrue);
            return command.arg(option.help("Print the consequences, and change nothing"));
        }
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
                    layout: Layout { sort: list.get_one("sort").cloned(), columns, ..Layout::default() },
                    watch: list.get_flag("watch"),
                }
            }
            Some((_, below)) => Self::of(below),
            None => Self::default(),
        }
    }
}
