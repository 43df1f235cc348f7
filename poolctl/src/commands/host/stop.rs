//! `poolctl host ok-to-stop`, and the same check as a warning after a drain.

use crate::failure::{Exit, Failure};
use crate::output::{Object, warning};
use crate::{client::call, session::Session};
use proto::v1::{PlanStopRequest, StopPlan, host_service_client::HostServiceClient};
use std::time::Duration;

/// A drained voter takes a moment to hand over its vote, so the warning is confirmed this often.
const RECHECKS: usize = 3;
const RECHECK_AFTER: Duration = Duration::from_millis(300);

async fn plan(hosts: &[String], session: &Session) -> Result<StopPlan, Failure> {
    call!(session.client, HostServiceClient, plan_stop, PlanStopRequest { hosts: hosts.to_vec() }).await
}

pub(super) async fn check(hosts: Vec<String>, session: &mut Session) -> Result<(), Failure> {
    let plan = plan(&hosts, session).await?;
    let object = format!("host {}", plan.hosts.join(", "));
    if !plan.obstacles.is_empty() {
        let remedy =
            "bring the missing hosts back and wait for `poolctl volume health`, or add hosts or replicas";
        return Err(Failure::new(Exit::Blocked, "NOT_OK_TO_STOP", object, plan.obstacles.join("; "))
            .with_remedy(remedy));
    }
    session.output.changed(&plan, &format!("{object} may be switched off"))
}

pub(super) async fn warn(hosts: Vec<String>, session: &Session) {
    for left in (0..=RECHECKS).rev() {
        // The drain has succeeded, so a failure of this call is no error.
        let Some(plan) = plan(&hosts, session).await.ok().filter(|it| !it.obstacles.is_empty()) else {
            return;
        };
        if left == 0 {
            return warning(&format!(
                "warning: don't switch off {}: {}",
                plan.hosts.join(", "),
                plan.obstacles.join("; ")
            ));
        }
        tokio::time::sleep(RECHECK_AFTER).await;
    }
}

impl Object for StopPlan {
    const KIND: &'static str = "StopPlan";
    const COLUMNS: &'static [&'static str] = &["HOSTS", "OBSTACLES"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.hosts.join(",")
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.obstacles.join("; ")]
    }
}

/// Returns the reasons why a host must not stop now.
pub(super) async fn obstacles(host: &str, session: &Session) -> Result<Vec<String>, Failure> {
    Ok(plan(&[host.to_owned()], session).await?.obstacles)
}
