//! `poolctl pool shutdown` and `pool start`. The leader does the work, so both go on without this command.

use crate::client::{call, new_meta};
use crate::failure::{Exit, Failure};
use crate::{commands::hook, output::hint, session::Session, wait};
use proto::v1::{ListHostsRequest, Pool, PoolPowerRequest, PoolShowRequest};
use proto::v1::{host_service_client::HostServiceClient, pool_service_client::PoolServiceClient};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

async fn wait_while(phase: &str, mut pool: Pool, session: &Session) -> Result<Pool, Failure> {
    let mut shown = 0;
    while pool.shutdown == phase {
        if std::mem::replace(&mut shown, pool.shutdown_vms.len()) != shown {
            hint(&format!("{phase} VMs: {shown} left"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        pool = call!(session.client, PoolServiceClient, show, PoolShowRequest {}).await?;
    }
    Ok(pool)
}

pub(super) async fn shut_down(command: Option<String>, session: &mut Session) -> Result<(), Failure> {
    let pool =
        call!(session.client, PoolServiceClient, shutdown, PoolPowerRequest { meta: new_meta() }).await?;
    let pool = wait_while("stopping", pool, session).await?;
    if pool.shutdown != "stopped" {
        return Err(Failure::new(
            Exit::Failed,
            "SHUTDOWN_CANCELLED",
            "pool",
            "it was started again meanwhile",
        ));
    }
    if let Some(command) = command {
        let mut hosts =
            call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await?.hosts;
        hosts.retain(|host| !host.witness && (host.state != "lost" || !host.vms.is_empty()));
        // All at once, because this command may run on one of them, and the battery does not wait for a failed one.
        let statuses = futures::future::join_all(hosts.iter().map(|host| hook::run(&command, host))).await;
        for (host, status) in hosts.iter().zip(statuses) {
            let status = status?;
            if !status.success() {
                return Err(hook::failure(host, status).with_remedy("check that the host is off"));
            }
        }
    }
    if !pool.shutdown_vms.is_empty() {
        let cause =
            format!("these VMs may still run on hosts that are down: {}", pool.shutdown_vms.join(", "));
        return Err(Failure::new(Exit::Failed, "MAY_STILL_RUN", "pool", cause)
            .with_remedy("run `poweroff` on those hosts"));
    }
    session.output.changed(&pool, "all VMs are stopped, and start again at the next power-on")
}

pub(super) async fn start(session: &mut Session) -> Result<(), Failure> {
    let pool = call!(session.client, PoolServiceClient, start, PoolPowerRequest { meta: new_meta() }).await?;
    let names = pool.shutdown_vms.clone();
    let pool = wait_while("starting", pool, session).await?;
    wait::vms_started(&session.client, &names).await?;
    session.output.changed(&pool, "the pool is running")
}
