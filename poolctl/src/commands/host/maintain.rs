//! `poolctl host maintain`: rolling maintenance.
//!
//! The progress is kept in host labels.

use super::{change, stop};
use crate::client::{call, new_meta};
use crate::failure::{Exit, Failure};
use crate::{commands::hook, freshness, output::warning, reference, session::Session, wait};
use proto::TaskId;
use proto::v1::{
    Host, HostRef, ListHostsRequest, ListHostsResponse, ListVolumesRequest, SetHostLabelsRequest, Volume,
};
use proto::v1::{
    host_service_client::HostServiceClient, host_system_service_client::HostSystemServiceClient,
    volume_service_client::VolumeServiceClient,
};
use std::time::{Duration, Instant, UNIX_EPOCH};

const LABEL: &str = "rolling-maintenance";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A condition must hold this often in a row, because a daemon reports its stores only after it has begun to answer.
const CONFIRMATIONS: u32 = 3;
/// Time for a drained voter to hand over its vote, and for replicas to rejoin after a migration.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time until a wait reports its cause, and the shortest time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub struct MaintainArgs {
    /// Name or ID of each host [default: all, the leader last]
    #[arg(value_name = "HOST", value_parser = reference::name)]
    hosts: Vec<String>,
    /// Shell command to run on this machine for each host, with $HOST and $HOST_IP set
    #[arg(long, value_name = "COMMAND", required_unless_present = "abort")]
    run: Option<String>,
    /// Don't wait for a reboot, because the command at most restarts the daemon
    #[arg(long)]
    no_reboot: bool,
    /// Longest wait for a host to return, and then for its replicas
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = reference::duration_s)]
    wait: Duration,
    /// Forget an unfinished run. A drained host stays drained until `host restore`
    #[arg(long, conflicts_with_all = ["run", "hosts"])]
    abort: bool,
}

/// How far the maintenance of a host has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Draining,
    /// The command was started at this Unix time.
    Running(u64),
    Returning,
    Done,
}

impl Stage {
    fn of(host: &Host) -> Option<Self> {
        Some(match host.labels.get(LABEL)?.as_str() {
            "done" => Self::Done,
            "returning" => Self::Returning,
            other => other
                .strip_prefix("running-")
                .and_then(|it| it.parse().ok())
                .map_or(Self::Draining, Self::Running),
        })
    }

    fn label(self) -> String {
        match self {
            Self::Draining => "draining".to_owned(),
            Self::Running(since_s) => format!("running-{since_s}"),
            Self::Returning => "returning".to_owned(),
            Self::Done => "done".to_owned(),
        }
    }
}

async fn list(session: &Session) -> Result<ListHostsResponse, Failure> {
    call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await
}

async fn show(host: &str, session: &Session) -> Result<Host, Failure> {
    call!(session.client, HostServiceClient, show, HostRef { r#ref: host.to_owned() }).await
}

async fn record(host: &Host, stage: Option<Stage>, session: &Session) -> Result<(), Failure> {
    let set = stage.iter().map(|stage| (LABEL.to_owned(), stage.label())).collect();
    let remove = Vec::from_iter(stage.is_none().then(|| LABEL.to_owned()));
    let request = SetHostLabelsRequest { meta: new_meta(), host: host.name.clone(), set, remove };
    call!(session.client, HostServiceClient, set_labels, request).await.map(drop)
}

fn unix_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

pub(super) async fn run(arguments: MaintainArgs, session: &mut Session) -> Result<(), Failure> {
    let mut hosts = list(session).await?.hosts;
    if let Some(command) = &arguments.run {
        hosts = select(hosts, &arguments.hosts, session).await?;
        for host in &hosts {
            Maintenance { host, command, arguments: &arguments, session }.run().await.map_err(|failure| {
                let first = if failure.remedy.is_empty() { "remove the cause" } else { &failure.remedy };
                Failure { remedy: format!("{first}; then repeat this command to resume"), ..failure }
            })?;
        }
    }
    for host in &hosts {
        record(host, None, session).await?;
    }
    let list = list(session).await?;
    session.output.list(list.revision, &list.hosts)
}

/// Returns the hosts in their order. An interrupted one comes first, so that only one is ever out of service.
async fn select(all: Vec<Host>, names: &[String], session: &Session) -> Result<Vec<Host>, Failure> {
    let mut hosts = if names.is_empty() { all.clone() } else { Vec::new() };
    hosts.sort_by_key(|host| host.role == "leader");
    for name in names {
        let host = show(name, session).await?;
        hosts.extend(hosts.iter().all(|known| known.id != host.id).then_some(host));
    }
    hosts.sort_by_key(|host| Stage::of(host).is_none());
    for host in &all {
        match (Stage::of(host), hosts.iter().any(|chosen| chosen.id == host.id)) {
            (None, true) if host.state != "up" => {
                return blocked(
                    host,
                    format!("its state is {}", host.state),
                    "return it to service, or name only the other hosts",
                );
            }
            (Some(stage), false) if stage != Stage::Done => {
                return blocked(
                    host,
                    "its maintenance is unfinished".to_owned(),
                    "name it too, or run `poolctl host maintain --abort`",
                );
            }
            _ => {}
        }
    }
    Ok(hosts)
}

fn blocked<T>(host: &Host, cause: String, remedy: &str) -> Result<T, Failure> {
    Err(Failure::new(Exit::Blocked, "HOST_OUT_OF_SERVICE", format!("host {}", host.name), cause)
        .with_remedy(remedy))
}

/// The maintenance of one host.
struct Maintenance<'a> {
    host: &'a Host,
    command: &'a str,
    arguments: &'a MaintainArgs,
    session: &'a Session,
}

impl Maintenance<'_> {
    fn object(&self) -> String {
        format!("host {}", self.host.name)
    }

    fn report(&self, step: &str) {
        warning(&format!("{}: {step}", self.object()));
    }

    async fn run(&self) -> Result<(), Failure> {
        match Stage::of(self.host) {
            Some(Stage::Done) => {
                self.report("was finished by an earlier run");
                return Ok(());
            }
            Some(Stage::Returning) => {}
            // Only a reboot shows that an interrupted command has finished.
            Some(Stage::Running(since_s)) => {
                self.await_return(0).await?;
                if self.arguments.no_reboot || self.why_absent(since_s).await?.is_some() {
                    self.drain_and_run().await?;
                }
            }
            Some(Stage::Draining) | None => self.drain_and_run().await?,
        }
        record(self.host, Some(Stage::Returning), self.session).await?;
        self.report("waiting for its replicas");
        self.await_none("REPLICAS_OUT_OF_SYNC", self.arguments.wait, async || self.why_out_of_sync().await)
            .await?;
        self.report("migrating its VMs back");
        let task =
            call!(self.session.client, HostServiceClient, restore, change(self.host.name.clone())).await?;
        wait::task(&self.session.client, TaskId(task.id), &self.object(), "restoring").await?;
        record(self.host, Some(Stage::Done), self.session).await
    }

    async fn drain_and_run(&self) -> Result<(), Failure> {
        let Self { host, session, arguments, .. } = *self;
        // A sole voter may stop only after its drain has passed the vote on.
        if list(session).await?.hosts.iter().filter(|it| it.role != "learner").count() > 1 {
            self.await_ok_to_stop().await?;
        }
        record(host, Some(Stage::Draining), session).await?;
        // Each run sets its label before it looks for others, so at most one of two concurrent runs goes on.
        let is_busy =
            |other: &&Host| other.id != host.id && Stage::of(other).is_some_and(|it| it != Stage::Done);
        if Stage::of(host).is_none()
            && let Some(other) = list(session).await?.hosts.iter().find(is_busy)
        {
            record(host, None, session).await?;
            return blocked(
                other,
                "another run has begun its maintenance".to_owned(),
                "wait until that run has ended",
            );
        }
        self.report("draining");
        let task = call!(session.client, HostServiceClient, drain, change(host.name.clone())).await?;
        wait::task(&session.client, TaskId(task.id), &self.object(), "draining").await?;
        self.await_ok_to_stop().await?;
        let since_s = unix_s();
        record(host, Some(Stage::Running(since_s)), session).await?;
        self.report("running the command");
        let status = hook::run(self.command, host).await?;
        if !status.success() && (arguments.no_reboot || status.code() != Some(hook::DISCONNECTED)) {
            record(host, Some(Stage::Draining), session).await?;
            return Err(hook::failure(host, status));
        }
        self.await_return(if arguments.no_reboot { 0 } else { since_s }).await
    }

    async fn await_ok_to_stop(&self) -> Result<(), Failure> {
        let obstacle = async || Ok(stop::obstacles(&self.host.name, self.session).await?.into_iter().next());
        self.await_none("NOT_OK_TO_STOP", SETTLE_TIMEOUT.min(self.arguments.wait), obstacle).await
    }

    /// Waits until the host is up, and has booted since the Unix time `since_s`.
    async fn await_return(&self, since_s: u64) -> Result<(), Failure> {
        self.report(if since_s > 0 { "waiting for its reboot" } else { "waiting for its daemon" });
        self.await_none("HOST_NOT_BACK", self.arguments.wait, async || self.why_absent(since_s).await).await
    }

    async fn why_absent(&self, since_s: u64) -> Result<Option<String>, Failure> {
        let request = HostRef { r#ref: self.host.name.clone() };
        let system = call!(self.session.client, HostSystemServiceClient, show, request).await?;
        if unix_s().saturating_sub(system.uptime_s) < since_s {
            return Ok(Some(
                "it has not rebooted; if the command does not reboot it, add --no-reboot".to_owned(),
            ));
        }
        let host = show(&self.host.name, self.session).await?;
        let is_new = !host.problem.is_empty() && host.problem != self.host.problem;
        Ok(if host.state == "lost" { Some("it is down".to_owned()) } else { is_new.then_some(host.problem) })
    }

    async fn why_out_of_sync(&self) -> Result<Option<String>, Failure> {
        let list =
            call!(self.session.client, VolumeServiceClient, list, ListVolumesRequest::default()).await?;
        let behind = list.volumes.iter().find(|volume| {
            volume.replicas.iter().any(|it| it.host == self.host.name && it.state != "in-sync")
        });
        Ok(behind.map(|Volume { name, .. }| {
            format!("its replica of volume {name} is not in sync; `poolctl volume explain {name}` shows why")
        }))
    }

    /// Polls until there is no obstacle. Calls fail while a daemon restarts, so a failure is just another obstacle.
    async fn await_none(
        &self,
        reason: &str,
        timeout: Duration,
        obstacle: impl AsyncFn() -> Result<Option<String>, Failure>,
    ) -> Result<(), Failure> {
        let (began, mut confirmed) = (Instant::now(), 0);
        let (mut reported_at, mut reported) = (began, String::new());
        loop {
            freshness::forget();
            let found = obstacle().await.unwrap_or_else(|failure| Some(failure.cause));
            match found.or_else(|| freshness::since_ms().map(freshness::sentence)) {
                None if confirmed + 1 == CONFIRMATIONS => return Ok(()),
                None => confirmed += 1,
                Some(cause) if began.elapsed() >= timeout => {
                    return Err(Failure::new(Exit::Blocked, reason, self.object(), cause));
                }
                Some(cause) => {
                    confirmed = 0;
                    if cause != reported && reported_at.elapsed() >= REPORT_INTERVAL {
                        self.report(&format!("still waiting: {cause}"));
                        (reported_at, reported) = (Instant::now(), cause);
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
