//! Shell completion of commands and of the names of the pool's objects, such as VMs, hosts and volumes.
//!
//! ```text
//!  TAB ─▶ shell ──POOLCTL_COMPLETE=bash poolctl -- WORDS──▶ clap ─▶ an argument for a VM ─▶ the pool's VMs
//! ```
//! An argument's value name determines which objects are offered. Any error silently yields no candidates, because the
//! operator is typing.

use crate::{cli::Cli, client::Client, config, failure::Failure, names::Kind};
use clap::{Arg, Command, CommandFactory as _};
use clap_complete::{
    ArgValueCandidates, CompletionCandidate, Shell,
    env::{CompleteEnv, Shells},
};
use std::{ffi::OsString, path::PathBuf, time::Duration};

/// Environment variable through which a shell requests completions.
const VARIABLE: &str = "POOLCTL_COMPLETE";

/// Timeout for fetching names from the pool during completion.
const LIMIT: Duration = Duration::from_secs(1);

/// Maps an argument's placeholder in the help text, such as `VM`, to the kind of object to complete.
fn kind_of(value: &str) -> Option<Kind> {
    Some(match value {
        "VM" | "CONTAINER" | "VM[@SNAPSHOT]" | "[USER@]VM" => Kind::Vm,
        "VM@SNAPSHOT" => Kind::VmSnapshot,
        "HOST" => Kind::Host,
        "DISK" => Kind::Disk,
        "VOLUME" | "VOLUME|SIZE" => Kind::Volume,
        "SNAPSHOT" => Kind::Snapshot { volume: String::new() },
        "IMAGE" => Kind::Image,
        "TEMPLATE" | "IMAGE|TEMPLATE" => Kind::Template,
        "SECRET" => Kind::Secret,
        "GROUP" => Kind::Group,
        "CHANNEL" => Kind::Channel,
        "CLUSTER" => Kind::Cluster,
        "NETWORK" | "NETWORK|MAC" => Kind::Network,
        "RULESET" => Kind::Firewall,
        "USER" => Kind::User,
        "TASK" => Kind::Task,
        "MIGRATION" => Kind::Migration,
        "TARGET" => Kind::BackupTarget,
        "PLAN" => Kind::BackupPlan,
        "SOURCE" => Kind::BackupSource,
        "BACKUP" => Kind::Backup,
        _ => return None,
    })
}

/// Returns the `--config` value on the line being completed, whose words this process receives after `--`.
fn config_in(words: impl Iterator<Item = OsString>) -> Option<PathBuf> {
    let words: Vec<OsString> = words.collect();
    let joined = |word: &OsString| word.to_str()?.strip_prefix("--config=").map(PathBuf::from);
    let apart = || words.windows(2).find(|pair| pair[0] == "--config").map(|pair| PathBuf::from(&pair[1]));
    words.iter().find_map(joined).or_else(apart)
}

fn candidates(kind: &Kind) -> Vec<CompletionCandidate> {
    let names = || {
        let path = config::path(config_in(std::env::args_os()), std::env::var_os("POOLCTL_CONFIG")).ok()?;
        let client = Client::new(&path, Some(LIMIT)).ok()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        runtime.block_on(kind.names(&client)).ok()
    };
    names().unwrap_or_default().into_iter().map(CompletionCandidate::new).collect()
}

/// Returns the clap command with name completion added to all arguments that refer to objects.
fn command() -> Command {
    with_names(Cli::command())
}

fn with_names(command: Command) -> Command {
    let add = |arg: Arg| {
        let kind = arg.get_value_names().and_then(|names| kind_of(names.first()?));
        match kind {
            Some(kind) if arg.get_value_parser().possible_values().is_none() => {
                arg.add(ArgValueCandidates::new(move || candidates(&kind)))
            }
            _ => arg,
        }
    };
    command.mut_args(add).mut_subcommands(with_names)
}

/// If a shell is requesting completions, prints them and exits the process.
pub fn answer_shell() {
    CompleteEnv::with_factory(command).var(VARIABLE).complete();
}

/// When zsh autoloads the script from a completion directory, the first TAB only defines the function. This suffix also
/// calls it.
const FIRST_TAB_OF_ZSH: &str =
    "if [ \"$funcstack[1]\" = _poolctl ]; then\n    _clap_dynamic_completer_poolctl \"$@\"\nfi\n";

/// Returns the script that registers completion with a shell.
///
/// # Errors
/// Fails if the shell is not supported.
pub fn script(shell: Shell) -> Result<Vec<u8>, Failure> {
    let mut script = Vec::new();
    let shell = shell.to_string();
    let written = match Shells::builtins().completer(&shell) {
        Some(known) => known.write_registration(VARIABLE, "poolctl", "poolctl", "poolctl", &mut script),
        None => Err(std::io::Error::other(format!("there is no script for {shell}"))),
    };
    if shell == "zsh" {
        script.extend(FIRST_TAB_OF_ZSH.as_bytes());
    }
    written.map(|()| script).map_err(|error| Failure::local("completion script", error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum as _;

    #[test]
    fn arguments_for_objects_take_names_and_those_for_new_ones_do_not() {
        let command = command();
        let kind = |path: &str, id: &str| {
            let mut found = &command;
            for word in path.split(' ') {
                found = found.find_subcommand(word).unwrap();
            }
            let arg = found.get_arguments().find(|arg| arg.get_id() == id).unwrap();
            arg.get::<ArgValueCandidates>().is_some()
        };
        for (path, id) in [
            ("vm start", "vms"),
            ("vm start", "host"),
            ("vm create", "disks"),
            ("vm revert", "snapshot"),
            ("backup run", "sources"),
            ("backup run", "target"),
            ("backup restore", "backup"),
            ("backup plan set", "plan"),
            ("disk use", "disks"),
            ("migration cancel", "ids"),
        ] {
            assert!(kind(path, id), "{path} {id}");
        }
        assert!(!kind("vm create", "name") && !kind("volume import", "file") && !kind("vm export", "target"));
    }

    #[test]
    fn every_shell_has_a_script_that_asks_this_program() {
        for shell in Shell::value_variants() {
            let script = String::from_utf8(script(*shell).unwrap()).unwrap();
            assert!(script.contains(VARIABLE) && script.contains("poolctl"), "{shell}");
        }
    }

    #[test]
    fn the_configuration_of_the_line_is_used() {
        let found = |line: &str| config_in(line.split(' ').map(OsString::from));
        assert_eq!(found("poolctl -- poolctl --config a.toml vm start"), Some("a.toml".into()));
        assert_eq!(found("poolctl -- poolctl vm --config=b.toml start"), Some("b.toml".into()));
        assert_eq!(found("poolctl -- poolctl vm start"), None);
    }
}
