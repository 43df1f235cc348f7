//! `poold recover`: disaster recovery of the pool after a permanent loss of quorum.
//!
//! ```text
//!  read the state ─▶ plan ─▶ print it ─▶ ask the other hosts, and at a terminal the operator ─▶ execute it
//!        └──── refused, or "no": nothing is changed ──────┘
//! ```

mod new_machine;
mod plan;

use super::serve::lock;
use super::{Failure, chain, quoted};
use pool_state::PoolState;
use poold_core::config::HostConfig;
use poold_core::config::values::{VmMemory, listen_address};
use poold_core::consensus::recover::{HostStores, RecoverError, RecoverySource, follow, held_state};
use poold_core::identity::{IdentityDir, SharedIdentity};
use poold_core::starts::{AskOptions, OwnStarts, RoundResult, Starts, ask};
use proto::HostId;
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for asking the other hosts whether the pool still works. Hosts that are up answer immediately.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `poold recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// Data directory of this host.
    #[arg(long, value_parser = crate::args::absolute)]
    pub data: PathBuf,
    /// Name or ID of another host that still works, such as h2 or host-12; may be repeated or a comma-separated list. All
    /// other hosts are removed from the pool.
    #[arg(long = "survivor", value_name = "HOST", value_delimiter = ',')]
    pub survivors: Vec<String>,
    /// Start from a backup that `poolctl pool backup` wrote, instead of the state on this host.
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
    /// Follow another host on which the pool was already recovered.
    #[arg(long, conflicts_with_all = ["survivors", "from", "host_name", "listen", "vm_memory"])]
    pub follow: bool,
    /// Confirm that the majority of hosts is permanently lost. Changes that only they stored are lost, too. Without this option, the plan is
    /// only printed.
    #[arg(long)]
    pub the_majority_is_gone: bool,
    /// Do not ask for confirmation, even if volumes have no replica left.
    #[arg(long)]
    pub yes: bool,
    /// Name of this host, if it is a new machine with an empty data directory.
    #[arg(long, value_name = "NAME", requires_all = ["from", "listen"])]
    pub host_name: Option<String>,
    /// Address of a new machine, at which other hosts will reach it.
    #[arg(long, value_name = "IP:PORT", value_parser = listen_address, requires = "host_name")]
    pub listen: Option<SocketAddr>,
    /// Memory for VMs on a new machine, such as 64GiB or 50% [default: 80% of its memory].
    #[arg(long, value_name = "SIZE", requires = "host_name")]
    pub vm_memory: Option<VmMemory>,
}

/// Runs `poold recover`.
pub async fn run(args: RecoverArgs) -> Result<(), Failure> {
    let data = args.data.as_path();
    let config = HostConfig::load(data).map_err(|error| Failure::of_config(&error))?;
    let backup = args.from.as_deref().map(read).transpose()?;
    match (config, &args.host_name, &args.listen, backup) {
        (None, Some(name), Some(listen), Some(backup)) => {
            new_machine::run(&args, (name, *listen), &backup).await
        }
        (None, ..) => Err(Failure::blocked(format!(
            "{} belongs to no pool. To recover a pool on a new machine, add --from FILE, --host-name NAME and --listen IP:PORT",
            data.display()
        ))),
        (Some(config), Some(_), ..) => Err(Failure::blocked(format!(
            "{} already belongs to host {}: leave out --host-name and --listen, or choose an empty directory",
            data.display(),
            config.host_name
        ))),
        (Some(config), None, _, backup) => recover(&args, &config, backup.as_deref()).await,
    }
}

/// Recovers the pool on a host that was a member.
async fn recover(args: &RecoverArgs, config: &HostConfig, backup: Option<&[u8]>) -> Result<(), Failure> {
    let data = args.data.as_path();
    let _lock = lock(data)?;
    let (pool_id, host, feature_level) = (config.pool_id.as_str(), config.host(), config.feature_level());
    let place = HostStores { data_dir: data, pool_id, host, feature_level };
    let next = format!("Next:\n  poold serve --data {}", quoted(data));
    if args.follow {
        eprintln!(
            "Host {} sets aside its copy of the pool's state, which is kept in {}, and adopts the state of the leading survivor.",
            config.host_name,
            quoted(data)
        );
        if args.the_majority_is_gone {
            check_has_no_vote(config, place).await?;
        }
        confirm(args)?;
        follow(place, &mark_recovered).await.map_err(refused)?;
        eprintln!("Host {} now follows the recovered pool.\n{next}", config.host_name);
        return Ok(());
    }
    let mut found = RecoverySource::read(place, backup).await.map_err(refused)?;
    if backup.is_some() {
        let states: Vec<&PoolState> = found.newest.iter().chain([&found.state]).collect();
        for inventory in poold_host::replica::inventories(data, host, &states) {
            match inventory {
                Ok(inventory) => found.stores.push(inventory),
                Err(error) => eprintln!("The plan does not compare this store with the backup: {error}"),
            }
        }
    }
    if let Some(error) = &found.unreadable {
        eprintln!(
            "The state on this host can't be read, so the backup is compared with its stores alone: {}",
            chain(error)
        );
    }
    if found.state.members().all(|member| member.id != host) {
        return Err(Failure::blocked(format!(
            "host {} is not a member of the pool in this state, so it can't lead the recovery: run this on a member ({}), or \
             with an empty data directory and --host-name",
            config.host_name,
            names(&found.state)
        )));
    }
    let mut survivors = vec![host];
    survivors.extend(resolve(&found.state, &args.survivors)?);
    let planned = found.plan(&survivors, None).map_err(refused)?;
    eprint!("{}", plan::describe(&found, &planned));
    check_losses(args, &planned.losses.lost_volumes)?;
    if args.the_majority_is_gone {
        check_is_needed(config, data, found.newest.as_ref().unwrap_or(&found.state)).await?;
    }
    confirm(args)?;
    planned.execute(data, feature_level, &mark_recovered).await.map_err(refused)?;
    eprintln!("The pool is recovered; host {} is its first member.", config.host_name);
    eprintln!("{}{next}", follow_instructions(host, &survivors));
    Ok(())
}

/// Returns the text that tells the operator what to run on the other surviving hosts; empty if there are none.
fn follow_instructions(leader: HostId, survivors: &[HostId]) -> &'static str {
    let has_others = survivors.iter().any(|survivor| *survivor != leader);
    if has_others {
        "On each other survivor:\n  poold recover --data DIR --follow --the-majority-is-gone\n"
    } else {
        ""
    }
}

/// Asks the other hosts about this host and the pool. Hosts that don't answer are ignored.
async fn ask_others(config: &HostConfig, data: &Path, state: &PoolState) -> RoundResult {
    let Ok(identity) = IdentityDir::open(data).and_then(|folder| folder.load()) else {
        return RoundResult::default();
    };
    let others = state.members().filter(|host| host.id != config.host());
    let others = others.map(|host| (host.id, host.address.clone())).collect();
    let options = AskOptions::before_start(SharedIdentity::new(identity), others, ASK_TIMEOUT);
    // Treat a refusal like no answer. It means that this host was removed, or that the pool was recovered without it.
    ask(&options, OwnStarts::Unknown).await.unwrap_or_default()
}

/// Fails if this host is a voter in a working pool, i.e. the pool was not recovered or this host already follows it.
/// Discarding its log would make it forget acknowledged entries, which the pool might then lose.
async fn check_has_no_vote(config: &HostConfig, place: HostStores<'_>) -> Result<(), Failure> {
    // Fall back to an empty state, with no hosts to ask: a host holds no pool state if it already follows the recovered
    // pool but has not started since.
    let state = held_state(place).await.unwrap_or_default();
    let Some(host) = ask_others(config, place.data_dir, &state).await.votes_with else { return Ok(()) };
    Err(Failure::blocked(format!(
        "the pool works and needs the vote of this host: host {} has had a leader within the last minute. Nothing was changed; start this \
         host again, and it follows: `poold serve --data {}`. If the pool was recovered on another host, first stop poold on all survivors \
         that do not follow it yet",
        state.host_name(host),
        quoted(place.data_dir)
    )))
}

/// Fails if the other hosts still have a leader. Recovering would then cause split brain: two pools using the same
/// volumes.
async fn check_is_needed(config: &HostConfig, data: &Path, state: &PoolState) -> Result<(), Failure> {
    let Some(host) = ask_others(config, data, state).await.home else { return Ok(()) };
    Err(Failure::blocked(format!(
        "the pool works: host {} has had a leader within the last minute. Nothing was changed; start this host again, and it \
         follows: `poold serve --data {}`. If most hosts really are lost, stop poold on all survivors first",
        state.host_name(host),
        quoted(data)
    )))
}

fn refused(error: RecoverError) -> Failure {
    Failure::blocked(chain(&error))
}

/// Prepares a data directory after a pool recovery: records that its block store may be newer than the recovered pool
/// state, and resets the daemon's start counter.
fn mark_recovered(data: &Path) -> io::Result<()> {
    poold_host::replica::note_recovery(data)?;
    Starts::reset_own_count(data)
}

fn names(state: &PoolState) -> String {
    state.members().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Resolves the `--survivor` arguments to host ids.
fn resolve(state: &PoolState, words: &[String]) -> Result<Vec<HostId>, Failure> {
    let host = |word: &String| {
        let found = state.resolve_host(word).ok().filter(|host| host.is_member());
        let unknown =
            || format!("--survivor {word}: the pool has no such host; its hosts are {}", names(state));
        found.map(|host| host.id).ok_or_else(|| Failure::blocked(unknown()))
    };
    words.iter().map(host).collect()
}

/// Refuses a non-interactive recovery that would lose volumes, unless `--yes` is given.
fn check_losses(args: &RecoverArgs, lost: &[(String, String)]) -> Result<(), Failure> {
    if lost.is_empty() || args.yes || !args.the_majority_is_gone || io::stdin().is_terminal() {
        return Ok(());
    }
    let names: Vec<&str> = lost.iter().map(|(name, _)| name.as_str()).collect();
    Err(Failure::blocked(format!(
        "no survivor has a replica of {}: name a host that has one with --survivor, or continue without them with --yes. \
         Nothing was changed",
        names.join(", ")
    )))
}

/// Requires the operator to confirm the recovery with `--the-majority-is-gone`, and also by typing "yes" if on a
/// terminal.
fn confirm(args: &RecoverArgs) -> Result<(), Failure> {
    if !args.the_majority_is_gone {
        return Err(Failure::usage(
            "nothing was changed: recovery discards changes that only the other hosts stored. If the majority is permanently lost, add \
             --the-majority-is-gone; otherwise start the other hosts again, and nothing is lost"
                .to_owned(),
        ));
    }
    if args.yes || !io::stdin().is_terminal() {
        return Ok(());
    }
    eprint!("Continue? Type yes: ");
    let failed = |error: io::Error| Failure::failed(format!("the answer can't be read: {error}"));
    io::stderr().flush().map_err(failed)?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).map_err(failed)?;
    match answer.trim().to_lowercase().as_str() {
        "yes" | "y" => Ok(()),
        _ => Err(Failure::blocked("not confirmed: nothing was changed".to_owned())),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    // A backup is a snapshot of the state with a short header.
    let bytes = proto::files::read(path, 2 * poold_core::consensus::snapshot_file::SNAPSHOT_BYTES_MAX);
    bytes.map_err(|error| Failure::failed(format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_others_are_told_to_follow() {
        assert_eq!(follow_instructions(HostId(1), &[HostId(1), HostId(1)]), "");
        // If the pool is recovered on a new machine, every surviving host differs from it and must be told to use
        // `--follow`.
        assert!(follow_instructions(HostId(9), &[HostId(2)]).contains("--follow"));
    }
}
