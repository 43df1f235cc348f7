//! The gRPC service `FiguresService`: time series of host and VM metrics.
//!
//! A VM's metrics are stored on the hosts where it ran, so all hosts are queried and their points are merged by time.

use crate::agent::Agents;
use pool_state::PoolState;
use poold_core::auth::require_user;
use poold_core::clock::pool_ms;
use poold_core::context::NodeContext;
use poold_core::status::{detailed, found};
use poold_host::time_series::Aggregate;
use proto::HostId;
use proto::v1::{
    AgentHistory, AgentHistoryRequest, FiguresHistory, FiguresHistoryRequest, FiguresPoint,
    figures_service_server::FiguresService,
};
use std::collections::BTreeMap;
use tonic::{Code, Request, Response, Status};

/// Maximum number of points in a response, more than a graph can show.
const POINTS_MAX: u64 = 720;

/// The hosts' sampling interval, and thus the smallest step of a time series.
const STEP_MS_MIN: u64 = 5_000;

/// Default time span of a metrics query that gives no start time, in milliseconds.
const HOUR_MS: u64 = 60 * 60_000;

/// gRPC service `FiguresService`.
pub struct TimeSeriesApi {
    context: NodeContext,
    agents: Agents,
}

impl TimeSeriesApi {
    #[must_use]
    pub fn new(context: NodeContext, agents: Agents) -> Self {
        Self { context, agents }
    }
}

/// Resolves `object`, which is `vm NAME` or `host NAME`. Returns the VM's ID (0 for a host), the hosts that may hold
/// the object's metrics, and the object's full name.
fn subject(state: &PoolState, object: &str) -> Result<(u64, Vec<HostId>, String), Status> {
    match object.split_once(' ') {
        Some(("vm", name)) => {
            let vm = found(state.resolve_vm(name))?;
            let members = state.members().filter(|host| !host.is_witness()).map(|host| host.id);
            Ok((vm.id.0, members.collect(), format!("vm {}", vm.name)))
        }
        Some(("host", name)) => {
            let host = found(state.resolve_host(name))?;
            Ok((0, vec![host.id], format!("host {}", host.name)))
        }
        _ => Err(detailed(
            Code::InvalidArgument,
            "BAD_OBJECT",
            object,
            "write `vm NAME` or `host NAME`",
            "only hosts and VMs have metrics",
        )),
    }
}

/// Returns the time step between the points of a metrics time series: `wanted_ms`, widened if the response would exceed
/// `POINTS_MAX` points.
fn step_of(wanted_ms: u64, span_ms: u64) -> u64 {
    let least_ms = span_ms.div_ceil(POINTS_MAX).max(STEP_MS_MIN);
    wanted_ms.max(least_ms).div_ceil(STEP_MS_MIN) * STEP_MS_MIN
}

/// Merges the points of several hosts by time. A point reported by two hosts, as during a migration, is attributed to
/// the host with the later sample.
fn merged(state: &PoolState, answers: BTreeMap<HostId, AgentHistory>) -> Vec<FiguresPoint> {
    let mut points: BTreeMap<u64, (Aggregate, u64, HostId)> = BTreeMap::new();
    for (host, answer) in answers {
        for point in answer.points {
            let (fold, last_ms, at) = points.entry(point.time_ms).or_insert((Aggregate::default(), 0, host));
            fold.add(&point.mean.unwrap_or_default(), &point.peak.unwrap_or_default(), point.covered_ms);
            if point.last_ms > *last_ms {
                (*last_ms, *at) = (point.last_ms, host);
            }
        }
    }
    let point = |(time_ms, (fold, _, host)): (u64, (Aggregate, u64, HostId))| FiguresPoint {
        time_ms,
        host: state.host_name(host),
        mean: Some(fold.mean()),
        peak: Some(fold.peak()),
    };
    points.into_iter().map(point).collect()
}

#[tonic::async_trait]
impl FiguresService for TimeSeriesApi {
    async fn history(
        &self,
        request: Request<FiguresHistoryRequest>,
    ) -> Result<Response<FiguresHistory>, Status> {
        require_user(&request)?;
        let FiguresHistoryRequest { object, since_ms, step_ms } = request.into_inner();
        let state = self.context.fresh().await;
        let (vm_id, hosts, object) = subject(&state, &object)?;
        let now_ms = pool_ms();
        let since_ms = if since_ms == 0 { now_ms.saturating_sub(HOUR_MS) } else { since_ms };
        let step_ms = step_of(step_ms, now_ms.saturating_sub(since_ms));
        let asked = AgentHistoryRequest { vm_id, since_ms, step_ms };
        let answers = self.agents.history_of(hosts.iter().copied(), asked).await;
        let missing = hosts.iter().filter(|host| !answers.contains_key(host));
        let missing_hosts = missing.map(|host| state.host_name(*host)).collect();
        let points = merged(&state, answers);
        Ok(Response::new(FiguresHistory { object, step_ms, points, missing_hosts }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::v1::{AgentPoint, Figures};

    #[test]
    fn a_graph_never_gets_more_points_than_it_can_show() {
        assert_eq!(step_of(0, HOUR_MS), 5_000);
        assert_eq!(step_of(60_000, HOUR_MS), 60_000);
        let week_ms = 7 * 24 * HOUR_MS;
        assert!(week_ms.div_ceil(step_of(1, week_ms)) <= POINTS_MAX);
        assert_eq!(step_of(7_001, HOUR_MS) % STEP_MS_MIN, 0);
    }

    #[test]
    fn a_vm_that_moved_has_one_line() {
        let point = |time_ms, cpu_permille, covered_ms, last_ms| {
            let figures = Some(Figures { cpu_permille, ..Figures::default() });
            AgentPoint { time_ms, mean: figures, peak: figures, covered_ms, last_ms }
        };
        let answer = |points: &[AgentPoint]| AgentHistory { points: points.to_vec() };
        let before = answer(&[point(0, 100, 60_000, 60_000), point(60_000, 100, 45_000, 105_000)]);
        let after = answer(&[point(60_000, 500, 15_000, 120_000), point(120_000, 500, 60_000, 180_000)]);
        let answers = BTreeMap::from([(HostId(2), after), (HostId(5), before)]);
        let line = merged(&PoolState::default(), answers);
        let seen: Vec<_> = line.iter().map(|it| (it.host.as_str(), it.mean.unwrap().cpu_permille)).collect();
        assert_eq!(seen, [("host-5", 100), ("host-2", 200), ("host-2", 500)]);
        assert_eq!(line[1].peak.unwrap().cpu_permille, 500);
    }
}
