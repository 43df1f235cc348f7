//! The `poolctl volume recover` command: lists a volume's remaining replicas and lets the operator choose one when no
//! in-sync replica is left.

use crate::{
    cells::{bytes, timestamp, words},
    client::{call, new_meta},
    confirm::confirm,
    failure::Failure,
    output::{Object, warning},
    reference,
    session::Session,
};
use proto::v1::{
    HostRef, RecoverVolumeRequest, VolumeCopy, VolumeRecovery, VolumeRef,
    host_service_client::HostServiceClient, recovery_service_client::RecoveryServiceClient,
    volume_service_client::VolumeServiceClient,
};
use std::time::Duration;

/// Timeout for the recovery plan. It covers comparing the replicas, and querying the hosts before and after.
const PLAN_LIMIT: Duration = Duration::from_secs(45);

/// Arguments of `poolctl volume recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArguments {
    /// Full name or ID of the volume
    #[arg(value_parser = reference::name)]
    volume: String,
    /// Host whose replica to use; if omitted, only list the replicas
    #[arg(long, value_name = "HOST", value_parser = reference::name)]
    from: Option<String>,
    /// Unreachable host whose replica is permanently lost, or the --from host if part of its replica is missing; may be
    /// repeated
    #[arg(long, value_name = "HOST", requires = "from", value_parser = reference::name)]
    give_up: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, requires = "from")]
    yes: bool,
}

/// Runs `poolctl volume recover`.
///
/// # Errors
/// Fails if the pool rejects the request or the operator declines.
pub async fn run(arguments: RecoverArguments, session: &mut Session) -> Result<(), Failure> {
    let RecoverArguments { volume, from, give_up, yes } = arguments;
    if let Some(host) = &from {
        check_host(host, session).await?;
    }
    if !yes {
        let request = VolumeRef { r#ref: volume.clone() };
        let plan = call!(session.client, RecoveryServiceClient, plan, request, within PLAN_LIMIT).await?;
        let is_for_people = session.output.is_human_readable();
        if from.is_none() && !is_for_people {
            return session.output.show(&plan);
        }
        if plan.problem.is_empty() {
            return session.output.changed(&plan, &nothing_lost(&plan.volume));
        }
        // List the replicas only in human-readable output. Machine-readable output must be one object: the volume,
        // printed after the recovery is confirmed.
        if is_for_people {
            session.output.list(0, &plan.copies)?;
        }
        warn_of_plan(&plan);
    }
    let Some(host) = from else { return Ok(()) };
    let object = format!("volume {volume}");
    if !yes {
        let question = format!("Replace all other replicas of {object} with the one on host {host}?");
        confirm(&object, &question).await?;
    }
    let request =
        RecoverVolumeRequest { meta: new_meta(), volume: volume.clone(), host: host.clone(), give_up };
    let (volume, sentence) = match call!(session.client, RecoveryServiceClient, recover, request).await {
        Err(refusal) if refusal.reason == "VOLUME_NOT_LOST" => {
            let request = VolumeRef { r#ref: volume };
            let volume = call!(session.client, VolumeServiceClient, show, request).await?;
            let sentence = nothing_lost(&volume.name);
            (volume, sentence)
        }
        answer => {
            let volume = answer?;
            let sentence = format!("volume {} continues with the replica on host {host}", volume.name);
            (volume, sentence)
        }
    };
    session.output.changed(&volume, &sentence)
}

fn nothing_lost(volume: &str) -> String {
    format!("volume {volume} is available; there is nothing to recover")
}

/// Rejects an unknown host before the slow comparison of replicas. `host` may have the form `HOST:PATH`.
async fn check_host(host: &str, session: &Session) -> Result<(), Failure> {
    let name = host.split_once(':').map_or(host, |(host, _)| host).to_owned();
    call!(session.client, HostServiceClient, show, HostRef { r#ref: name }).await.map(drop)
}

/// Prints the warnings of a recovery plan that its table does not show.
fn warn_of_plan(plan: &VolumeRecovery) {
    warning(&format!("volume {} is unavailable: {}", plan.volume, plan.problem));
    if !plan.away.is_empty() {
        let hosts = plan.away.join(", ");
        warning(&format!(
            "bring these hosts or disks back if you can, since they may have a better replica; otherwise --give-up: {hosts}"
        ));
    }
    for VolumeCopy { host, missing, .. } in plan.copies.iter().filter(|copy| !copy.missing.is_empty()) {
        warning(&format!(
            "part of the replica on host {host} is missing and reads as older data or zeros: {missing}; to use it anyway, \
             add --give-up {host}"
        ));
    }
}

impl Object for VolumeRecovery {
    const KIND: &'static str = "VolumeRecovery";
    const COLUMNS: &'static [&'static str] = &["VOLUME", "PROBLEM", "COPIES", "AWAY"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.volume.clone()
    }

    fn cells(&self) -> Vec<String> {
        let copies: Vec<String> = self.copies.iter().map(Object::name).collect();
        vec![self.volume.clone(), self.problem.clone(), words(&copies), words(&self.away)]
    }
}

impl Object for VolumeCopy {
    const KIND: &'static str = "VolumeCopy";
    const COLUMNS: &'static [&'static str] = &["HOST", "COPY", "LAST WRITE", "DIFFERS", "USED", "SNAPSHOTS"];
    const WIDE: &'static [&'static str] = &["EPOCH", "SEQUENCE", "COMPARED"];

    fn name(&self) -> String {
        self.host.clone()
    }

    fn cells(&self) -> Vec<String> {
        let written = if self.written_ms == 0 { "unknown".to_owned() } else { timestamp(self.written_ms) };
        vec![
            self.host.clone(),
            self.state.clone(),
            written,
            self.differs_bytes.map(bytes).unwrap_or_default(),
            bytes(self.used_bytes),
            self.snapshots.to_string(),
            self.epoch.to_string(),
            self.sequence.to_string(),
            bytes(self.compared_bytes),
        ]
    }
}
