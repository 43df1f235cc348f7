//! The `poolctl ha` commands: control high availability, the automatic recovery of VMs after a host failure.

use crate::{
    cells::words,
    client::{call, new_meta},
    failure::{Exit, Failure},
    output::{Object, warning},
    reference,
    session::Session,
};
use clap::Subcommand;
use proto::v1::{
    HaArmRequest, HaPlanRequest, HaPlanResponse, HaResumeRequest, Pool,
    pool_service_client::PoolServiceClient,
};
use proto::v1::{HostChangeRequest, HostRef, host_service_client::HostServiceClient};
use serde::Serialize;
use std::time::Duration;

/// Time limit of `ha arm` and `ha disarm`. The pool waits up to 10 s for its hosts to follow.
const ARM_LIMIT: Duration = Duration::from_secs(20);

/// `poolctl ha …`
#[derive(Debug, Subcommand)]
pub enum HaCommand {
    /// End the recovery hold
    ///
    /// If more than half of the hosts become unreachable at once, the pool suspects a network failure and puts recovery
    /// on hold. Check the hosts before you end the hold.
    Resume,
    /// Disable automatic recovery, for example during maintenance
    Disarm,
    /// Enable automatic recovery again
    Arm,
    /// Restart the VMs of an unmanaged host on other hosts
    ///
    /// VMs keep running while the daemon of their host is stopped or hangs. This command powers them off and waits until
    /// they run elsewhere, which takes the pool's recovery time. It changes nothing unless all of them fit.
    Recover {
        /// Full name or ID of the host
        #[arg(value_parser = reference::name)]
        host: String,
    },
    /// Show which VMs could not restart if hosts failed
    Plan {
        /// Number of hosts that fail at the same time
        #[arg(long, default_value_t = 1, value_name = "HOSTS", value_parser = reference::whole(0, u32::MAX))]
        fail: u32,
        /// Let all hosts of this zone fail, and also check the quorum and the volumes
        #[arg(long, value_name = "ZONE", conflicts_with = "fail", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        fail_zone: Option<String>,
    },
}

/// Runs a `poolctl ha` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request, or if `ha plan` finds VMs that could not restart or go on.
pub async fn run(command: HaCommand, session: &mut Session) -> Result<(), Failure> {
    let (pool, sentence) = match command {
        HaCommand::Plan { fail, fail_zone } => return ha_plan(fail, fail_zone, session).await,
        HaCommand::Recover { host } => return recover(host, session).await,
        HaCommand::Resume => {
            let request = HaResumeRequest { meta: new_meta() };
            let pool = call!(session.client, PoolServiceClient, ha_resume, request).await?;
            (pool, "recovery is active")
        }
        HaCommand::Disarm => (arm("disarmed", session).await?, "recovery is disabled until `poolctl ha arm`"),
        HaCommand::Arm => (arm("armed", session).await?, "recovery is enabled"),
    };
    session.output.changed(&pool, outcome(&pool).unwrap_or(sentence))
}

/// Returns a message if HA recovery is still inactive. The recovery hold and `ha disarm` each suspend it independently.
fn outcome(pool: &Pool) -> Option<&'static str> {
    match (pool.ha_disarmed, pool.ha_braked) {
        (true, _) => Some("recovery is disabled until `poolctl ha arm`"),
        (false, true) => Some("recovery is enabled, but on hold until `poolctl ha resume`"),
        (false, false) => None,
    }
}

async fn recover(host: String, session: &mut Session) -> Result<(), Failure> {
    let request = HostChangeRequest { meta: new_meta(), host, partial: false };
    let host = call!(session.client, HostServiceClient, recover_vms, request).await?;
    crate::wait::vms_started(&session.client, &host.vms).await?;
    let host = call!(session.client, HostServiceClient, show, HostRef { r#ref: host.name }).await?;
    session.output.changed(&host, &format!("the VMs of host {} are managed again", host.name))
}

async fn arm(mode: &str, session: &Session) -> Result<Pool, Failure> {
    let request = HaArmRequest { meta: new_meta(), mode: mode.to_owned() };
    call!(session.client, PoolServiceClient, ha_arm, request, within ARM_LIMIT).await
}

async fn ha_plan(fail: u32, zone: Option<String>, session: &mut Session) -> Result<(), Failure> {
    let request = HaPlanRequest { fail, fail_zone: zone.clone().unwrap_or_default() };
    let plan = call!(session.client, PoolServiceClient, ha_plan, request).await?;
    let fail = if zone.is_some() { plan.worst.len() as u32 } else { fail };
    let view = HaPlanView { fail, plan };
    session.output.show(&view)?;
    view.plan.warnings.iter().for_each(|text| warning(&format!("warning: {text}")));
    let HaPlanResponse { unplaced, reasons, no_restart, loses_quorum, halted, worst, .. } = &view.plan;
    if let Some(zone) = zone.filter(|_| *loses_quorum || !view.plan.stalled_volumes.is_empty()) {
        let (cause, remedy) = match loses_quorum {
            true => ("the pool would lose its quorum".to_owned(), "add a host or witness in a third zone"),
            false => (
                format!("writes to these volumes would stop: {}", view.plan.stalled_volumes.join(", ")),
                "with two zones, run `poolctl volume set NAME --replicas 4`",
            ),
        };
        return Err(
            Failure::new(Exit::Blocked, "ZONE_AT_RISK", format!("zone {zone}"), cause).with_remedy(remedy)
        );
    }
    if *loses_quorum && fail > 1 {
        warning(&format!("warning: if {fail} voters fail, the pool loses its quorum and restarts no VM"));
    }
    if !no_restart.is_empty() {
        let vms = no_restart.join(", ");
        warning(&format!(
            "warning: these VMs stay down if their host fails, since they have `--ha none`: {vms}"
        ));
    }
    if unplaced.is_empty() && !halted.is_empty() {
        let stalls = !view.plan.stalled_volumes.is_empty();
        let effect = if stalls { "stop writing" } else { "pause" };
        let cause = format!(
            "without {}, these VMs on other hosts would {effect}: {}",
            worst.join(", "),
            halted.join(", ")
        );
        // Every pool of two hosts depends on its voter, and scripts rely on exit code 0 there.
        if stalls {
            let remedy = "give their disks more replicas with `poolctl volume set`";
            return Err(Failure::new(Exit::Blocked, "GUESTS_AT_RISK", "pool", cause).with_remedy(remedy));
        }
        warning(&format!("warning: {cause}"));
    }
    if unplaced.is_empty() {
        return Ok(());
    }
    let why = unplaced.iter().zip(reasons).next();
    let why = why.map(|(vm, reason)| format!("; vm {vm}: {reason}")).unwrap_or_default();
    let cause = format!("{} of {} VMs could not restart{why}", unplaced.len(), view.plan.vms);
    let failure = Failure::new(Exit::Blocked, "NOT_ENOUGH_CAPACITY", "pool", cause);
    Err(failure.with_remedy("fix the cause, add a host, or stop VMs that are not needed"))
}

/// Output of `poolctl ha plan`: the effect of simultaneous host failures.
#[derive(Debug, Serialize)]
pub struct HaPlanView {
    /// Number of hosts that fail at the same time.
    pub fail: u32,
    /// The pool's plan for the worst combination of failed hosts.
    #[serde(flatten)]
    pub plan: HaPlanResponse,
}

impl Object for HaPlanView {
    const KIND: &'static str = "HaPlan";
    const COLUMNS: &'static [&'static str] =
        &["FAIL", "WORST CASE", "VMS TO RESTART", "WITHOUT A PLACE", "NO RESTART"];
    const WIDE: &'static [&'static str] = &["REASONS"];

    fn name(&self) -> String {
        self.fail.to_string()
    }

    fn cells(&self) -> Vec<String> {
        let HaPlanResponse { vms, unplaced, worst, reasons, no_restart, .. } = &self.plan;
        vec![
            self.fail.to_string(),
            words(worst),
            vms.to_string(),
            words(unplaced),
            words(no_restart),
            reasons.join("; "),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::shape;
    use serde_json::json;

    #[test]
    fn recovery_is_called_active_only_if_it_is_enabled_and_not_on_hold() {
        let of = |ha_disarmed, ha_braked| outcome(&Pool { ha_disarmed, ha_braked, ..Pool::default() });
        assert_eq!(of(false, false), None);
        assert!(
            of(true, false).unwrap().contains("ha arm") && of(false, true).unwrap().contains("ha resume")
        );
    }

    #[test]
    fn a_plan_is_one_flat_record() {
        let plan = HaPlanResponse {
            halted: Vec::new(),
            stalled_volumes: Vec::new(),
            vms: 3,
            unplaced: vec!["a".into()],
            worst: vec!["h1".into()],
            revision: 2,
            reasons: vec!["full".into()],
            warnings: vec!["one voter".into()],
            no_restart: vec!["b".into()],
            loses_quorum: true,
        };
        assert_eq!(
            shape(&HaPlanView { fail: 1, plan }),
            json!({"fail": 1, "worst": ["h1"], "vms": 3, "unplaced": ["a"], "revision": 2, "reasons": ["full"],
                "warnings": ["one voter"], "no_restart": ["b"], "stalled_volumes": [], "loses_quorum": true,
                "halted": []})
        );
    }
}
