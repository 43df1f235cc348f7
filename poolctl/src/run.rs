//! Runs a parsed command line: local checks, connection, dispatch to the noun's module, and final warnings.

use crate::{
    broken_pipe, cells,
    cli::{
        Cli, Noun,
        conventions::{self, ListOptions},
    },
    client::{Client, is_change, timed_out},
    commands::{
        admin::{oidc, pool, support, upgrade, user, version, web},
        apply::{self, edit},
        backup,
        container::{self, secret},
        host::{self, disk},
        inventory, migration,
        monitoring::{alert, event, notification, task, top},
        network,
        placement::{balance, cluster, group, ha},
        template::{self, firmware, image},
        vm::{self, console, ssh_keys},
        volume::{self, snapshot},
    },
    complete, config, deadline, dry_run,
    failure::{Exit, Failure},
    freshness, manual,
    output::{self, Format, Output, warning},
    session::Session,
    watch,
};
use clap::{ArgMatches, FromArgMatches as _};
use std::io::IsTerminal as _;
use std::time::Duration;

/// Runs the parsed command.
///
/// # Errors
/// Returns the failure to report to the operator.
pub async fn run(cli: Cli, matches: &ArgMatches) -> Result<(), Failure> {
    let Cli { global, noun } = cli;
    let list = ListOptions::of(matches);
    let mut output = Output::new(
        global.output,
        output::table::Layout { is_terminal: std::io::stdout().is_terminal(), ..list.layout },
    );
    if global.local_time {
        cells::use_local_time()?;
    }
    let config_path = config::path(global.config, std::env::var_os("POOLCTL_CONFIG"));
    match noun {
        Noun::Completion { shell } => return output.raw(&complete::script(shell)?),
        Noun::Man { dir: Some(dir), .. } => return manual::write_all(&dir),
        Noun::Man { command, .. } => return output.raw(&manual::page(&command)?),
        Noun::Apply(arguments) if arguments.render => return arguments.print(&mut output).await,
        Noun::Version { client: is_local } => {
            let client = (!is_local).then(|| Client::new(&config_path?, global.timeout));
            return version::run(client, &mut output).await;
        }
        _ => {}
    }
    let (made, creates_volumes) = (noun.made(), noun.creates_volumes() && !conventions::is_dry_run(matches));
    if let Some(made) = &made {
        made.check()?;
    }
    let config_path = config_path?;
    let client = Client::new(&config_path, global.timeout)?;
    let mut session = Session { client, output, config_path };
    let stuck = move |limit| end(limit, global.output);
    let again = async |session: &mut Session| {
        let noun = Noun::from_arg_matches(matches).map_err(|error| Failure::local("command line", error))?;
        Box::pin(dispatch(noun, session)).await
    };
    let command = async {
        match list.watch {
            true => broken_pipe::while_read(watch::run(&mut session, again)).await,
            false if conventions::is_dry_run(matches) => {
                dry_run::run(&mut session, async |session| Box::pin(dispatch(noun, session)).await).await
            }
            false => Box::pin(dispatch(noun, &mut session)).await,
        }
    };
    let result = deadline::bounded(global.timeout, command, stuck).await;
    // Warn of a stale pool state before making any further call, which might reach an up-to-date host and hide the
    // staleness. Skip the warning after a no-quorum failure, so that scripts see only that failure.
    let is_reported = result.as_ref().is_err_and(|failure| failure.exit == Exit::NoQuorum);
    if let Some(since_ms) = freshness::since_ms().filter(|_| is_change() && !is_reported) {
        warning(&format!("warning: {}", freshness::sentence(since_ms)));
    }
    let result = freshness::check_result(result, is_change());
    if let Some(made) = made.filter(|_| result.is_ok()) {
        made.warn_of_namesakes(&session.client).await;
    }
    if creates_volumes && result.is_ok() {
        volume::redundancy::warn_of_shortage(&session.client).await;
    }
    session.client.finish().await;
    result
}

/// Reports the timeout and exits `poolctl`. Used when a timed-out command is blocked and can't be cancelled.
fn end(limit: Duration, format: Format) {
    // Restore the terminal, which is in raw mode if the command was at a password prompt.
    let _ = crossterm::terminal::disable_raw_mode();
    let failure = timed_out(limit);
    let _ = output::report(&failure, format);
    std::process::exit(failure.exit as i32)
}

async fn dispatch(noun: Noun, session: &mut Session) -> Result<(), Failure> {
    match noun {
        Noun::Status => pool::run(pool::PoolCommand::Status, session).await,
        Noun::Top(arguments) => top::run(arguments, session).await,
        Noun::Pool(command) => pool::run(command, session).await,
        Noun::Ha(command) => ha::run(command, session).await,
        Noun::Host(command) => host::run(command, session).await,
        Noun::Disk(command) => disk::run(command, session).await,
        Noun::Volume(command) => volume::run(command, session).await,
        Noun::Snapshot(command) => snapshot::run(command, session).await,
        Noun::Backup(command) => backup::run(command, session).await,
        Noun::Image(command) => image::run(command, session).await,
        Noun::Firmware(command) => firmware::run(command, session).await,
        Noun::Template(command) => template::run(command, session).await,
        Noun::Vm(command) => vm::run(command, session).await,
        Noun::Container(command) => container::run(command, session).await,
        Noun::Secret(command) => secret::run(command, session).await,
        Noun::SshKey(command) => ssh_keys::run(command, session).await,
        Noun::Migration(command) => migration::run(command, session).await,
        Noun::Console(command) => console::run(command, session).await,
        Noun::Web(arguments) => web::run(arguments, session).await,
        Noun::Task(command) => task::run(command, session).await,
        Noun::Event(command) => event::run(command, session).await,
        Noun::Registry(command) => container::registry::run(command, session).await,
        Noun::Notification(command) => notification::run(command, session).await,
        Noun::Alert(command) => alert::run(command, session).await,
        Noun::Apply(arguments) => apply::run(arguments, session).await,
        Noun::Edit(arguments) => edit::run(arguments, session).await,
        Noun::Inventory(arguments) => inventory::run(arguments, session).await,
        Noun::Group(command) => group::run(command, session).await,
        Noun::Cluster(command) => cluster::run(command, session).await,
        Noun::Net(command) => network::run(command, session).await,
        Noun::Firewall(command) => network::firewall::run(command, session).await,
        Noun::Balance(command) => balance::run(command, session).await,
        Noun::User(command) => user::run(command, session).await,
        Noun::Oidc(command) => oidc::run(command, session).await,
        Noun::Upgrade(command) => upgrade::run(command, session).await,
        Noun::Support(command) => support::run(command, session).await,
        // Not reached: `run` handles these commands before it creates a session.
        Noun::Completion { .. } | Noun::Man { .. } | Noun::Version { .. } => Ok(()),
    }
}
