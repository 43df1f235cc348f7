//! The `poolctl pool` commands: status, settings, CA rotation and backup of the pool's state.

use crate::{
    cells::{timestamp, words},
    client::{ATTEMPT_LIMIT, call, new_meta},
    failure::{Exit, Failure},
    output::{Object, hint, warning},
    reference::{self, Setting},
    session::Session,
    sink::Sink,
};
use clap::{Subcommand, ValueHint};
use proto::{
    ByteCount,
    units::duration::show_ms,
    v1::{
        self, BackupChunk, BackupRequest, FinishCaRequest, ListHostsRequest, Pool, PoolSetRequest,
        PoolShowRequest, RotateCaRequest, host_service_client::HostServiceClient,
        pool_service_client::PoolServiceClient,
    },
};
use std::{
    collections::BTreeSet,
    io::Write as _,
    path::{Path, PathBuf},
};

/// `poolctl pool …`
#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// Show a summary of the pool and its hosts
    Status,
    /// Show all properties of the pool
    Show,
    /// Change settings of the pool
    ///
    /// Settings:
    ///
    ///   name=NAME                Name of the pool
    ///   replicas-default=NUMBER  Replicas of volumes created without --replicas
    ///   cpu-overcommit=NUMBER    vCPUs to allow for each logical CPU of a host
    ///   cpu-profile=PROFILE      CPU features that guests see from their next boot on
    ///   scrub-interval=DURATION  Time between scrubs of a volume, such as 7d, or never
    ///   scrub-rate=SIZE          Bytes per second to read from each replica, such as 32MiB
    ///   unclaimed-keep=DURATION  Time after which data that no volume claims is deleted, such as 28d, or never
    ///   nbd-listen=DIR,PORTS     Where operators may serve NBD, such as /run/nbd,10809-10899, or any, or none
    ///   balance-interval=TIME    Time between runs of automatic balancing, such as 1h, or never
    ///   balance-threshold=NUMBER Difference in memory load between hosts above which it acts, in percent
    ///   resync-rate=SIZE         Bytes per second that rebuilds and moves write to each disk, or unlimited
    ///   recovery-time=TIME       Silence after which the VMs of a host restart elsewhere, from 5s to 5m
    ///   disk-balance=on|off      Whether replicas move from fuller disks to emptier ones
    #[command(verbatim_doc_comment)]
    Set {
        /// Setting to change, as KEY=VALUE; may be repeated
        #[arg(required = true, value_parser = reference::setting, value_name = "KEY=VALUE")]
        settings: Vec<reference::Setting>,
    },
    /// Replace the pool's certificate authority
    #[command(subcommand)]
    Ca(CaCommand),
    /// Back up the pool's state to a new file
    ///
    /// `poold recover` restores a pool from this file. It contains no volume data. Keep it secret: it contains the private key of
    /// the pool's certificate authority.
    Backup {
        /// File to create, or `-` for standard output; the file must not exist
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Stop all VMs in order before the hosts lose power
    ///
    /// The VMs start again once all hosts that are up have booted. Until then, or until `pool start`, no VM starts.
    Shutdown {
        /// Shell command to run for each host afterwards, with $HOST and $HOST_IP set, such as 'ssh $HOST poweroff'
        #[arg(long, value_name = "COMMAND")]
        run: Option<String>,
    },
    /// Start the VMs that `pool shutdown` has stopped, without a reboot of the hosts
    Start,
}

/// `poolctl pool ca …`
#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Create a new certificate authority, and trust both until `pool ca finish`
    Rotate,
    /// Stop trusting the old certificate authority
    ///
    /// Every host must have a new certificate first. Certificates that the old authority signed stop working.
    Finish,
}

/// Runs a `poolctl pool` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: PoolCommand, session: &mut Session) -> Result<(), Failure> {
    let command = match command {
        PoolCommand::Backup { file } => return backup(&file, session).await,
        PoolCommand::Set { settings } => return set(settings, session).await,
        PoolCommand::Shutdown { run } => return super::shutdown::shut_down(run, session).await,
        PoolCommand::Start => return super::shutdown::start(session).await,
        PoolCommand::Ca(command) => return ca(command, session).await,
        command => command,
    };
    let pool = call!(session.client, PoolServiceClient, show, PoolShowRequest {}).await?;
    match command {
        PoolCommand::Status if session.output.is_human_readable() => {
            let hosts = call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await?;
            let warnings = pool.warnings.clone();
            session.output.list(0, &[pool])?;
            session.output.raw(b"\n")?;
            session.output.list(0, &hosts.hosts)?;
            warnings.iter().for_each(|text| warning(&format!("warning: {text}")));
            Ok(())
        }
        _ => session.output.show(&pool),
    }
}

/// Changes settings of the pool.
async fn set(settings: Vec<Setting>, session: &mut Session) -> Result<(), Failure> {
    refuse_twice(&settings)?;
    let mut request = PoolSetRequest { meta: new_meta(), ..PoolSetRequest::default() };
    for setting in settings {
        match setting {
            Setting::Name(name) => request.name = name,
            Setting::ReplicasDefault(count) => request.replicas_default = count,
            Setting::CpuOvercommit(factor) => request.cpu_overcommit = factor,
            Setting::CpuProfile(profile) => request.cpu_profile = profile.to_string(),
            Setting::ScrubInterval(interval) => {
                request.scrub_interval_ms = Some(u64::try_from(interval.as_millis()).unwrap_or(u64::MAX));
            }
            Setting::BalanceInterval(interval) => {
                request.balance_interval_ms = Some(u64::try_from(interval.as_millis()).unwrap_or(u64::MAX));
            }
            Setting::BalanceThreshold(percent) => request.balance_threshold_percent = Some(percent),
            Setting::RecoveryTime(time) => {
                request.recovery_time_ms = Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
            }
            Setting::ResyncRate(rate) => request.resync_bytes_per_s = Some(rate.0),
            Setting::DiskBalance(is_on) => request.disk_balance = Some(is_on),
            Setting::NbdListen(policy) => request.nbd_listen = policy,
            Setting::ScrubRate(rate) => request.scrub_bytes_per_s = rate.0,
            Setting::UnclaimedKeep(time) => {
                request.unclaimed_keep_ms = Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
            }
        }
    }
    let sets_balancing = request.balance_interval_ms.is_some() || request.balance_threshold_percent.is_some();
    let sets_disks = request.disk_balance.is_some() || request.resync_bytes_per_s.is_some();
    let sets_recovery = request.recovery_time_ms.is_some();
    let pool = call!(session.client, PoolServiceClient, set, request).await?;
    let mut sentence = format!(
        "pool {}: replicas-default {}, cpu-overcommit {}, cpu-profile {}",
        pool.name, pool.replicas_default, pool.cpu_overcommit, pool.cpu_profile
    );
    if sets_balancing {
        sentence += &format!(", automatic balancing {}", balancing(&pool));
    }
    if sets_disks {
        sentence += &format!(", disk-balance {}, resync-rate {}", disk_balance(&pool), resync_rate(&pool));
    }
    if sets_recovery {
        sentence += &format!(", recovery-time {}", recovery_time(&pool));
    }
    session.output.changed(&pool, &sentence)
}

fn recovery_time(pool: &Pool) -> String {
    match (pool.recovery_time_ms, pool.effective_recovery_time_ms) {
        (0, _) => String::new(),
        (ms, old_ms) if ms < old_ms => {
            format!("{} ({} until older leases have expired)", show_ms(ms), show_ms(old_ms))
        }
        (ms, _) => show_ms(ms),
    }
}

fn resync_rate(pool: &Pool) -> String {
    match pool.resync_bytes_per_s {
        0 => "unlimited".to_owned(),
        rate => format!("{}/s", proto::ByteCount(rate)),
    }
}

fn disk_balance(pool: &Pool) -> &'static str {
    if pool.disk_balance { "on" } else { "off" }
}

fn balancing(pool: &Pool) -> String {
    match pool.balance_interval_ms {
        0 => "off".to_owned(),
        ms => format!("every {} above {} %", show_ms(ms), pool.balance_threshold_percent),
    }
}

/// Rejects a setting that is given twice, because the intended value is ambiguous.
fn refuse_twice(settings: &[Setting]) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    match settings.iter().find(|setting| !seen.insert(setting.key())) {
        Some(twice) => {
            let object = format!("setting {}", twice.key());
            Err(Failure::new(Exit::Usage, "USAGE", object, "the setting is given twice")
                .with_remedy("give each setting once"))
        }
        None => Ok(()),
    }
}

/// Starts or finishes the rotation of the pool's certificate authority.
async fn ca(command: CaCommand, session: &mut Session) -> Result<(), Failure> {
    let (pool, sentence): (Pool, _) = match command {
        CaCommand::Rotate => {
            let request = RotateCaRequest { meta: new_meta() };
            let pool = call!(session.client, PoolServiceClient, rotate_ca, request).await?;
            hint(
                "next: run `poolctl user renew` with the configuration of every user, then `poolctl pool ca finish`",
            );
            (
                pool,
                "a new certificate authority is active; the old one is trusted until `poolctl pool ca finish`",
            )
        }
        CaCommand::Finish => {
            let request = FinishCaRequest { meta: new_meta() };
            let pool = match call!(session.client, PoolServiceClient, finish_ca, request).await {
                // No CA rotation is in progress, so the pool already trusts only one CA; treat that as success.
                Err(refusal) if refusal.reason == "NO_CA_ROTATION" => {
                    call!(session.client, PoolServiceClient, show, PoolShowRequest {}).await?
                }
                answer => answer?,
            };
            (pool, "the old certificate authority is no longer trusted")
        }
    };
    session.output.changed(&pool, sentence)
}

/// Writes the pool's state to a new file that only its owner can read, because it contains the CA's private key.
async fn backup(file: &Path, session: &mut Session) -> Result<(), Failure> {
    let object = file.display().to_string();
    // `Sink` ensures that no partial backup file remains if a later step fails.
    let mut out = Sink::create(file)?;
    let mut stream =
        call!(session.client, PoolServiceClient, backup, BackupRequest {}, transfer within ATTEMPT_LIMIT)
            .await?;
    let mut count = 0;
    loop {
        match stream.message().await {
            Ok(Some(BackupChunk { data })) => {
                out.write_all(&data).map_err(|error| Failure::local(&object, error))?;
                count += data.len() as u64;
            }
            Ok(None) => break,
            Err(status) => return Err(status.into()),
        }
    }
    out.finish().map_err(|error| Failure::local(&object, error))?;
    hint(&format!(
        "{object} written ({}); keep it secret: it contains the private key of the pool's certificate authority",
        ByteCount(count)
    ));
    Ok(())
}

impl Object for v1::Pool {
    const KIND: &'static str = "Pool";
    const COLUMNS: &'static [&'static str] = &["NAME", "LEADER", "HOSTS", "VOTERS", "RECOVERY", "REVISION"];
    const WIDE: &'static [&'static str] = &[
        "ID",
        "CA",
        "FEATURE LEVEL",
        "REPLICAS",
        "CPU OVERCOMMIT",
        "OLD CERTIFICATES",
        "CPU PROFILE",
        "CA ENDS",
        "BALANCING",
        "DISK BALANCE",
        "RESYNC RATE",
        "RECOVERY TIME",
        "USABLE SPACE",
    ];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let leader = if self.leader.is_empty() { "none (no quorum?)" } else { &self.leader };
        let recovery = match (self.ha_braked, self.ha_disarmed) {
            (true, _) => "on hold; see `poolctl ha resume`",
            (false, true) => "disabled; see `poolctl ha arm`",
            (false, false) => "on",
        };
        vec![
            self.name.clone(),
            leader.to_owned(),
            self.hosts.to_string(),
            words(&self.voters),
            recovery.to_owned(),
            self.revision.to_string(),
            self.id.clone(),
            self.ca_fingerprint.clone(),
            self.feature_level.to_string(),
            self.replicas_default.to_string(),
            self.cpu_overcommit.to_string(),
            words(&self.ca_pending),
            self.cpu_profile.clone(),
            timestamp(self.ca_ends_ms),
            balancing(self),
            disk_balance(self).to_owned(),
            resync_rate(self),
            recovery_time(self),
            match self.usable_bytes {
                0 => String::new(),
                all => {
                    format!("{} of {} free", proto::ByteCount(self.usable_free_bytes), proto::ByteCount(all))
                }
            },
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_is_given_twice_is_refused() {
        let name = |text: &str| Setting::Name(text.to_owned());
        assert_eq!(refuse_twice(&[name("lab"), Setting::CpuOvercommit(2)]), Ok(()));
        let failure = refuse_twice(&[name("lab"), Setting::CpuOvercommit(2), name("lab")]).unwrap_err();
        assert_eq!((failure.exit, failure.object.as_str()), (Exit::Usage, "setting name"));
    }
}
