//! Generates `docs/cli.md` from the clap definition and checks that it is up to date.

use super::{
    Cli,
    conventions::{LIST_HEADING, list_arguments},
};
use clap::{Arg, Command, CommandFactory as _, builder::StyledStr};
use std::fmt::Write as _;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/cli.md");

#[test]
fn the_page_of_commands_is_what_the_program_says() {
    let page = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(PATH, &page).unwrap();
    }
    let committed = std::fs::read_to_string(PATH).unwrap_or_default();
    assert!(
        committed == page,
        "docs/cli.md is out of date; regenerate it with `UPDATE_DOCS=1 cargo test -p poolctl page`"
    );
}

fn page() -> String {
    let mut command = Cli::command();
    command.build();
    let mut page = format!("# Commands of `poolctl`\n\n{}\n", about(&command));
    page += "\n<!-- Made from the program: `UPDATE_DOCS=1 cargo test -p poolctl page` renews it. -->\n";
    let nouns = || command.get_subcommands().filter(|noun| noun.get_name() != "help");
    page += "\n| command | purpose |\n|---|---|\n";
    for noun in nouns() {
        let (name, purpose) = (noun.get_name(), text(noun.get_about()));
        let _ = writeln!(page, "| [`{name}`](#poolctl-{name}) | {purpose} |");
    }
    page += "\n## Options of all commands\n";
    let global: Vec<&Arg> = command.get_arguments().filter(|arg| arg.is_global_set()).collect();
    arguments(&mut page, &global);
    let _ = write!(page, "\n{}\n", text(command.get_after_help()));
    let _ = write!(page, "\n## {LIST_HEADING}\n");
    arguments(&mut page, &list_arguments().each_ref());
    for noun in nouns() {
        section(&mut page, &command, noun, "##");
    }
    page
}

/// Appends the section for a command and, recursively, its subcommands.
fn section(page: &mut String, parent: &Command, command: &Command, level: &str) {
    let name = command.get_bin_name().unwrap_or_default();
    let _ = write!(page, "\n{level} `{name}`\n\n{}\n", about(command));
    for alias in command.get_visible_aliases() {
        let _ = write!(page, "\nAlias: `{alias}`\n");
    }
    let below: Vec<&Command> =
        command.get_subcommands().filter(|command| command.get_name() != "help").collect();
    let own = |arg: &&Arg| {
        let is_inherited = parent.get_arguments().any(|it| it.is_global_set() && it.get_id() == arg.get_id());
        let is_shared = is_inherited || arg.get_help_heading() == Some(LIST_HEADING);
        !is_shared && !matches!(arg.get_id().as_str(), "help" | "version")
    };
    let own: Vec<&Arg> = command.get_arguments().filter(own).collect();
    if !own.is_empty() {
        let usage = command.clone().render_usage().to_string();
        let _ = write!(page, "\n```text\n{}\n```\n", usage.trim_start_matches("Usage: "));
        arguments(page, &own);
    }
    for child in below {
        section(page, command, child, "###");
    }
}

fn arguments(page: &mut String, arguments: &[&Arg]) {
    if arguments.is_empty() {
        return;
    }
    *page += "\n| argument | meaning |\n|---|---|\n";
    for arg in arguments {
        let values: Vec<String> =
            arg.get_value_names().unwrap_or_default().iter().map(ToString::to_string).collect();
        let value = if arg.get_action().takes_values() { values.join(" ") } else { String::new() };
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        let name = match arg.get_long() {
            Some(long) => format!("{short}--{long} {value}"),
            None => value,
        };
        let mut meaning = text(arg.get_help());
        let defaults: Vec<String> =
            arg.get_default_values().iter().map(|value| value.to_string_lossy().into_owned()).collect();
        if !defaults.is_empty() && arg.get_action().takes_values() {
            let _ = write!(meaning, " [default: {}]", defaults.join(" "));
        }
        // A placeholder such as `on|off` already names the values.
        let lists_values = arg.get_action().takes_values() && !name.contains('|');
        for value in arg.get_possible_values().iter().filter(|_| lists_values) {
            let _ = write!(meaning, "<br>`{}`", value.get_name());
            if let Some(help) = value.get_help() {
                let _ = write!(meaning, ": {help}");
            }
        }
        let _ = writeln!(page, "| `{}` | {} |", name.trim_end(), meaning.replace('|', "\\|"));
    }
}

/// Returns a command's description, with indented paragraphs as code blocks.
fn about(command: &Command) -> String {
    let about = text(command.get_long_about().or(command.get_about()));
    let parts = about
        .split("\n\n")
        .map(|part| if part.starts_with("  ") { format!("```text\n{part}\n```") } else { part.to_owned() });
    parts.collect::<Vec<_>>().join("\n\n")
}

fn text(styled: Option<&StyledStr>) -> String {
    styled.map(ToString::to_string).unwrap_or_default()
}
