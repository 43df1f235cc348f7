//! The `poolctl migration` and `poolctl vm migrate` commands: start, plan, show and cancel live migrations.

use crate::{
    batch,
    cells::{bytes, timestamp, words},
    client::{call, new_meta},
    commands::labels::VmSelection,
    failure::{Exit, Failure},
    idempotent::{self, RequestOutcome},
    output::Object,
    reference,
    session::Session,
    wait,
};
use clap::{Args, Subcommand, ValueEnum};
use proto::{
    ByteCount, MigrationId, TaskId,
    limits::pool::MIGRATION_CONNECTIONS_MAX,
    v1::{
        self, CancelMigrationRequest, ListMigrationsRequest, MigrationRef, StartMigrationRequest,
        host_service_client::HostServiceClient, migration_service_client::MigrationServiceClient,
        vm_service_client::VmServiceClient,
    },
};
use std::time::Duration;

/// `poolctl migration …`
#[derive(Debug, Subcommand)]
pub enum MigrationCommand {
    /// List recent migrations
    List,
    /// Show migrations
    Show {
        /// ID of each migration, such as mig-21
        #[arg(required = true, value_name = "MIGRATION", value_parser = reference::migration)]
        ids: Vec<MigrationId>,
    },
    /// Cancel a migration that has not been committed
    Cancel {
        /// ID of each migration, such as mig-21
        #[arg(required = true, value_name = "MIGRATION", value_parser = reference::migration)]
        ids: Vec<MigrationId>,
    },
    /// Show what a migration would do and everything that blocks it
    Plan {
        /// Name or ID of the VM
        #[arg(value_parser = reference::name)]
        vm: String,
        /// Target host [default: chosen by the pool]
        #[arg(long, value_name = "HOST", value_parser = reference::name)]
        to: Option<String>,
    },
}

/// Arguments of `poolctl vm migrate`.
#[derive(Debug, Args)]
pub struct MigrateArguments {
    #[command(flatten)]
    pub vms: VmSelection,
    /// Target host [default: chosen by the pool]
    #[arg(long, alias = "host", value_name = "HOST", value_parser = reference::name)]
    pub to: Option<String>,
    /// Convergence policy for a guest that dirties its memory quickly [default: default]
    #[arg(long, value_enum)]
    pub policy: Option<Policy>,
    /// Bandwidth limit in bytes per second, such as 500MiB
    #[arg(long, value_parser = reference::some_rate, value_name = "SIZE")]
    pub bandwidth: Option<ByteCount>,
    /// Number of connections for memory pages, 1 to 4 [default: depends on the CPUs of the source]
    #[arg(long, value_name = "NUMBER", value_parser = reference::whole(1, MIGRATION_CONNECTIONS_MAX))]
    pub connections: Option<u8>,
    /// Target downtime, such as 30ms
    #[arg(long, value_parser = reference::duration_ms, value_name = "DURATION")]
    pub downtime: Option<Duration>,
    /// Print the task and return without waiting
    #[arg(long = "async", conflicts_with = "dry_run")]
    pub detach: bool,
    /// Show the plan and everything that blocks it, without migrating
    #[arg(long)]
    pub dry_run: bool,
}

/// Convergence policy of a live migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Policy {
    /// Abort the migration rather than throttle the guest
    Gentle,
    /// Throttle a guest that dirties memory faster than the network transfers it
    Default,
    /// Resume the guest on the target before all of its memory has arrived
    PostCopy,
    /// Always complete, regardless of the downtime
    MustFinish,
}

/// Runs a `poolctl migration` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or the plan has blockers.
pub async fn run(command: MigrationCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        MigrationCommand::List => {
            let list =
                call!(session.client, MigrationServiceClient, list, ListMigrationsRequest::default()).await?;
            session.output.list(list.revision, &list.migrations)
        }
        MigrationCommand::Show { ids } => {
            let show = async |session: &mut Session, MigrationId(id): MigrationId| {
                let request = MigrationRef { id };
                let migration = call!(session.client, MigrationServiceClient, show, request).await?;
                session.output.show(&migration)
            };
            batch::each(session, ids, show).await
        }
        MigrationCommand::Cancel { ids } => batch::each(session, ids, cancel).await,
        MigrationCommand::Plan { vm, to } => {
            let request = StartMigrationRequest { vm, target: to.unwrap_or_default(), ..Default::default() };
            plan(request, session).await
        }
    }
}

async fn cancel(session: &mut Session, MigrationId(id): MigrationId) -> Result<(), Failure> {
    let request = CancelMigrationRequest { meta: new_meta(), id };
    let migration = match call!(session.client, MigrationServiceClient, cancel, request).await {
        Err(refusal) if refusal.reason == "MIGRATION_ENDED" => {
            let migration = call!(session.client, MigrationServiceClient, show, MigrationRef { id }).await?;
            // Cancelling is idempotent only for a migration that was cancelled, not for one that failed or completed.
            if migration.outcome == "cancelled" { migration } else { return Err(refusal) }
        }
        answer => answer?,
    };
    let state = if migration.outcome == "cancelled" { "cancelled" } else { "being cancelled" };
    let sentence = format!("{} of vm {} is {state}", MigrationId(id), migration.vm);
    session.output.changed(&migration, &sentence)
}

/// Runs `poolctl vm migrate`.
///
/// # Errors
/// Fails if the pool rejects the request or the migration does not succeed.
pub async fn migrate(arguments: MigrateArguments, session: &mut Session) -> Result<(), Failure> {
    if arguments.to.is_none() {
        refuse_host_as_vm(&arguments.vms.vms, session).await?;
    }
    let vms = arguments.vms.names(session).await?;
    let begin = async |session: &mut Session, vm: String| {
        let request = request_of(&arguments, vm.clone());
        if arguments.dry_run {
            return plan(request, session).await.map(|()| None);
        }
        let answer = call!(session.client, MigrationServiceClient, start, request).await;
        match idempotent::vm(session, &vm, answer, "TARGET_IS_SOURCE", |_| true).await? {
            RequestOutcome::Applied(begun) => Ok(Some(begun)),
            RequestOutcome::Unchanged(vm) => {
                let sentence = format!("{} is already on {}", vm.name, vm.host);
                session.output.changed(&vm, &sentence).map(|()| None)
            }
        }
    };
    let end = async |session: &mut Session, begun: Option<v1::Migration>| match begun {
        Some(begun) => end_of_migration(session, begun, arguments.detach).await,
        None => Ok(()),
    };
    batch::together(session, vms, begin, end).await
}

/// Refuses Proxmox's syntax `migrate VM HOST`, which would move the VM to a host of the pool's choice.
async fn refuse_host_as_vm(names: &[String], session: &Session) -> Result<(), Failure> {
    let Some((last, vms @ [_, ..])) = names.split_last() else { return Ok(()) };
    let host = call!(session.client, HostServiceClient, show, v1::HostRef { r#ref: last.clone() }).await;
    let Ok(host) = host else { return Ok(()) };
    match call!(session.client, VmServiceClient, show, v1::VmRef { r#ref: last.clone() }).await {
        // Hosts of 0.4 also match the prefix of a VM's name.
        Ok(vm) if vm.name == *last || host.name != *last => Ok(()),
        _ => {
            let failure = Failure::new(
                Exit::NotFound,
                "VM_NOT_FOUND",
                format!("vm {last}"),
                "this is a host, so nothing was migrated",
            );
            Err(failure.with_remedy(format!("poolctl vm migrate {} --to {}", vms.join(" "), host.name)))
        }
    }
}

async fn end_of_migration(session: &mut Session, begun: v1::Migration, detach: bool) -> Result<(), Failure> {
    if detach {
        let task = TaskId(begun.task).to_string();
        return session.output.changed(&begun, &task);
    }
    let ended = wait::migration(&session.client, begun).await?;
    let result = wait::migration_result(&ended);
    // Print the migration's record whether it succeeded or failed.
    session.output.changed(&ended, &sentence(&ended))?;
    result
}

fn request_of(arguments: &MigrateArguments, vm: String) -> StartMigrationRequest {
    let downtime_ms = arguments.downtime.map_or(0, |limit| limit.as_millis());
    StartMigrationRequest {
        meta: new_meta(),
        vm,
        target: arguments.to.clone().unwrap_or_default(),
        policy: arguments.policy.map(reference::word).unwrap_or_default(),
        bandwidth_bytes_per_s: arguments.bandwidth.map_or(0, |bandwidth| bandwidth.0),
        connections: arguments.connections.map_or(0, u32::from),
        downtime_ms: u32::try_from(downtime_ms).unwrap_or(u32::MAX),
    }
}

async fn plan(request: StartMigrationRequest, session: &mut Session) -> Result<(), Failure> {
    let plan = call!(session.client, MigrationServiceClient, plan, request).await?;
    session.output.show(&plan)?;
    blocked(&plan)
}

fn blocked(plan: &v1::MigrationPlan) -> Result<(), Failure> {
    match plan.blockers.as_slice() {
        [] => Ok(()),
        blockers => Err(Failure::new(Exit::Blocked, "MIGRATION_BLOCKED", "migration", blockers.join("; "))),
    }
}

/// Returns a one-line, human-readable summary of a migration.
pub fn sentence(migration: &v1::Migration) -> String {
    let v1::Migration { vm, source, target, .. } = migration;
    let id = MigrationId(migration.id);
    match migration.outcome.as_str() {
        "done" => {
            let record = migration.record.clone().unwrap_or_default();
            format!(
                "{vm} migrated from {source} to {target} in {:.0} ms: downtime {:.1} ms, {} sent in {} rounds{} ({id})",
                record.total_ms,
                record.blackout_ms,
                bytes(record.bytes_sent),
                record.rounds,
                match (record.memory_proved, record.memory_proved_fully) {
                    (true, true) => ", memory verified",
                    (true, false) => ", memory sample verified",
                    (false, _) => "",
                },
            )
        }
        "running" if migration.phase == "queued" => {
            format!("{vm} is queued to migrate from {source} to {target}: {} ({id})", migration.waits_for)
        }
        "running" => format!("{vm} is migrating from {source} to {target}: {} ({id})", migration.phase),
        outcome => format!("{vm} stayed on {source}: {outcome} ({id})"),
    }
}

impl Object for v1::Migration {
    const KIND: &'static str = "Migration";
    const COLUMNS: &'static [&'static str] =
        &["ID", "VM", "FROM", "TO", "OUTCOME", "PHASE", "TOTAL", "DOWNTIME", "SENT"];
    const WIDE: &'static [&'static str] =
        &["POLICY", "ROUNDS", "MEMORY", "VERIFIED", "TASK", "WAITS FOR", "ERROR", "STARTED", "ENDED"];

    fn name(&self) -> String {
        MigrationId(self.id).to_string()
    }

    fn cells(&self) -> Vec<String> {
        let record = self.record.clone().unwrap_or_default();
        // The pool keeps statistics only of a migration that has succeeded.
        let measured = |text| if self.record.is_some() { text } else { String::new() };
        let total_ms = self
            .record
            .as_ref()
            .map(|it| it.total_ms)
            .or(self.ended_ms.checked_sub(self.started_ms).map(|ms| ms as f64));
        vec![
            MigrationId(self.id).to_string(),
            self.vm.clone(),
            self.source.clone(),
            self.target.clone(),
            self.outcome.clone(),
            self.phase.clone(),
            total_ms.map(|ms| format!("{ms:.0} ms")).unwrap_or_default(),
            measured(format!("{:.1} ms", record.blackout_ms)),
            measured(bytes(record.bytes_sent)),
            self.policy.clone(),
            measured(record.rounds.to_string()),
            bytes(self.memory_bytes),
            match (record.memory_proved, record.memory_proved_fully) {
                (true, true) => "yes",
                (true, false) => "sample",
                (false, _) => "no",
            }
            .to_owned(),
            TaskId(self.task).to_string(),
            self.waits_for.clone(),
            self.error.clone(),
            timestamp(self.started_ms),
            timestamp(self.ended_ms),
        ]
    }
}

impl Object for v1::MigrationPlan {
    const KIND: &'static str = "MigrationPlan";
    const COLUMNS: &'static [&'static str] =
        &["VM", "FROM", "TO", "BLOCKERS", "WAITS FOR", "TAKES", "DOWNTIME"];
    const WIDE: &'static [&'static str] = &["MEMORY", "SENDS"];

    fn name(&self) -> String {
        self.vm.clone()
    }

    fn cells(&self) -> Vec<String> {
        let known = |text: String| if self.predicted_ms > 0.0 { text } else { "not known yet".to_owned() };
        vec![
            self.vm.clone(),
            self.source.clone(),
            self.target.clone(),
            words(&self.blockers),
            self.waits_for.clone(),
            known(format!("about {:.0} ms", self.predicted_ms)),
            known(format!("about {:.1} ms", self.predicted_blackout_ms)),
            bytes(self.memory_bytes),
            known(format!("about {}", bytes(self.predicted_bytes))),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::v1;

    #[test]
    fn a_sample_is_not_called_all_memory() {
        let told = |memory_proved_fully| {
            let record =
                v1::MigrationRecord { memory_proved: true, memory_proved_fully, ..Default::default() };
            sentence(&v1::Migration { outcome: "done".into(), record: Some(record), ..Default::default() })
        };
        assert!(told(true).contains("memory verified") && told(false).contains("memory sample verified"));
    }

    #[test]
    fn a_failed_migration_shows_its_duration_and_no_zero_statistics() {
        let failed = v1::Migration { started_ms: 1000, ended_ms: 31_000, ..Default::default() };
        assert_eq!(failed.cells()[6..9], ["30000 ms", "", ""]);
    }

    #[test]
    fn blockers_are_a_failure_that_names_all_of_them() {
        let plan = |blockers: &[&str]| {
            let blockers = blockers.iter().map(|text| (*text).to_owned()).collect();
            v1::MigrationPlan { vm: "a".into(), blockers, ..Default::default() }
        };
        assert_eq!(blocked(&plan(&[])), Ok(()));
        let failure = blocked(&plan(&["no memory", "same host"])).unwrap_err();
        assert_eq!((failure.exit, failure.cause.as_str()), (Exit::Blocked, "no memory; same host"));
    }
}
