//! The tests of a host check that need no VM: self-inspection, clock offsets to the other hosts, and network paths in
//! both directions.

use super::run::{Run, answer, unanswered};
use futures::StreamExt as _;
use pool_state::alerts::CLOCK_MS_MAX;
use pool_state::state::{Host, HostState, NetworkFault};
use poold_core::clock::{milliseconds, unix_ms};
use poold_core::mtu::{self, Verdict};
use poold_host::check::{Grade, Topic};
use proto::HostId;
use proto::v1::{CheckFinding, HostCheck, InspectRequest, MeasurePathsRequest, PathMtu, ReadClockRequest};
use std::collections::BTreeSet;
use tokio::time::Instant;
use tonic::Status;

/// Maximum number of peers tested concurrently, so that their probes don't interfere with each other.
const PEERS_AT_ONCE: usize = 16;

/// Number of readings of a remote clock; the one with the shortest round trip is used.
const CLOCK_READINGS: usize = 3;

/// Clock offset that causes a warning; NTP normally achieves far less.
const OFFSET_MS_NOTABLE: u64 = 1_000;

/// The results of a host check's inspection that determine how its later tests with a VM can run.
#[derive(Debug, Default)]
pub struct InspectionSummary {
    /// KVM emulates guest instructions instead of running them in hardware.
    pub kvm_is_slow: bool,
    /// Whether the checked host does not answer, or TCP stalls on one of its network paths. A test VM on it might then
    /// be impossible to delete.
    pub is_isolated: bool,
    /// Peers with a broken network path from or to the checked host.
    pub unreachable: BTreeSet<HostId>,
}

/// The offset of a host's clock from the clock of the host that coordinates the host check.
#[derive(Debug, Clone, Copy)]
struct Offset {
    ahead_ms: i64,
    error_ms: u64,
}

/// Runs the parts of a host check that need no VM, and reports their findings.
pub async fn run(run: &Run) -> InspectionSummary {
    let mut summary = InspectionSummary::default();
    membership(run).into_iter().for_each(|finding| run.report(finding));
    let inspected = answer(async { run.agent(run.host.id)?.inspect(InspectRequest {}).await }).await;
    let mut system = pool_facts(run);
    let findings = match inspected {
        Ok(inspection) => {
            summary.kvm_is_slow = inspection.kvm_is_slow;
            system.system.extend(inspection.system);
            inspection.findings
        }
        Err(status) => {
            summary.is_isolated = true;
            vec![unanswered(&Topic::of("host", "KVM, buffers, disks, firewall"), &run.host, &status)]
        }
    };
    run.send(HostCheck { findings, ..system });
    let own = offset(run, run.host.id).await;
    if own.as_ref().is_ok() {
        // The host answered a small request, so only the large inspection response was lost; the path tests will show
        // why.
        summary.is_isolated = false;
    } else if summary.is_isolated {
        return summary;
    }
    let peers: Vec<_> = run.peers.iter().map(|peer| with_peer(run, peer, &own)).collect();
    let mut results = futures::stream::iter(peers).buffered(PEERS_AT_ONCE);
    while let Some((findings, found)) = results.next().await {
        findings.into_iter().for_each(|finding| run.report(finding));
        summary.is_isolated |= found.is_isolated;
        summary.unreachable.extend(found.unreachable);
    }
    summary
}

/// Returns the system facts that come from the pool state and are known even if the host does not answer.
fn pool_facts(run: &Run) -> HostCheck {
    let state = run.context.consensus.local();
    let facts = [
        ("poold", run.host.version.clone()),
        ("feature_level", state.settings.feature_level.to_string()),
        ("cpu_profile", state.cluster_profile(run.host.cluster).to_string()),
        ("hosts", (run.peers.len() + 1).to_string()),
    ];
    HostCheck {
        system: facts.into_iter().map(|(key, fact)| (key.to_owned(), fact)).collect(),
        ..HostCheck::default()
    }
}

/// Returns findings for the host and network problems that the pool state already records.
fn membership(run: &Run) -> Vec<CheckFinding> {
    let (host, topic) = (&run.host, Topic::new("host"));
    let start = "start poold on the host; if poold is already running, check its log";
    let mut findings = Vec::from_iter(match host.state {
        HostState::Up => {
            let problem = host.problem().filter(|_| !host.is_witness());
            problem.map(|problem| {
                topic.of_sentence(Grade::Failed, problem, "read the log of poold on this host")
            })
        }
        HostState::Joining => {
            Some(topic.finding(Grade::Failed, "it has joined the pool, but has never served", start))
        }
        HostState::Lost | HostState::Removed => {
            Some(topic.finding(Grade::Failed, format!("it is {}", host.state), start))
        }
    });
    let state = run.context.consensus.local();
    for (network, unready) in &host.network.unready {
        // Only warn if a network is missing on this host, since the operator may have set it up on some hosts only.
        let grade = if unready.fault == NetworkFault::Missing { Grade::Warning } else { Grade::Failed };
        let name = state.network_name(*network);
        let sentence = format!("it is {} on this host, since {}", unready.fault.as_str(), unready.reason);
        findings.push(Topic::of("network", &name).of_sentence(
            grade,
            &sentence,
            &format!("see `poolctl net show {name}`"),
        ));
    }
    findings
}

/// Compares the clocks of the checked host and a peer, and measures the network paths between them.
async fn with_peer(
    run: &Run,
    peer: &Host,
    own: &Result<Offset, Status>,
) -> (Vec<CheckFinding>, InspectionSummary) {
    let mut summary = InspectionSummary::default();
    if !peer.is_up() {
        let topic = Topic::of("path", format!("{} to {}", run.host.name, peer.name));
        let (message, remedy) = (
            format!("host {} is {}", peer.name, peer.state),
            format!("run `poolctl host check {}`", peer.name),
        );
        return (vec![topic.finding(Grade::Skipped, message, remedy)], summary);
    }
    let (theirs, out, back) =
        tokio::join!(offset(run, peer.id), paths(run, &run.host, peer), paths(run, peer, &run.host));
    let topic = Topic::of("clock", format!("against {}", peer.name));
    let mut findings = vec![match (own, &theirs) {
        (Ok(own), Ok(theirs)) => clock(&topic, *own, *theirs),
        (Err(status), _) => unanswered(&topic, &run.host, status),
        (_, Err(status)) => unanswered(&topic, peer, status),
    }];
    for (from, to, measured) in [(&run.host, peer, out), (peer, &run.host, back)] {
        let topic = Topic::of("path", format!("{} to {}", from.name, to.name));
        let found = match measured {
            Ok(paths) => {
                summary.is_isolated |= paths.iter().any(|(_, path)| mtu::verdict(path) == Verdict::Stalls);
                judge_paths(&topic, (from, to), &paths)
            }
            Err(status) => vec![unanswered(&topic, from, &status)],
        };
        summary
            .unreachable
            .extend(found.iter().any(|finding| Grade::Failed.is_of(finding)).then_some(peer.id));
        findings.extend(found);
    }
    (findings, summary)
}

async fn offset(run: &Run, host: HostId) -> Result<Offset, Status> {
    let mut agent = run.agent(host)?;
    let mut best = Offset { ahead_ms: 0, error_ms: u64::MAX };
    for _ in 0..CLOCK_READINGS {
        let (sent, sent_ms) = (Instant::now(), unix_ms());
        let theirs = answer(agent.read_clock(ReadClockRequest {})).await?.unix_ms;
        let error_ms = milliseconds(sent.elapsed()).div_ceil(2);
        if error_ms < best.error_ms {
            best = Offset { ahead_ms: theirs.wrapping_sub(sent_ms + error_ms).cast_signed(), error_ms };
        }
    }
    Ok(best)
}

fn clock(topic: &Topic, own: Offset, theirs: Offset) -> CheckFinding {
    let (apart_ms, error_ms) = (own.ahead_ms.abs_diff(theirs.ahead_ms), own.error_ms + theirs.error_ms);
    let side = if own.ahead_ms < theirs.ahead_ms { "behind" } else { "ahead" };
    let message = format!("the clock is {:.3} s {side} (±{error_ms} ms)", apart_ms as f64 / 1e3);
    let remedy = "synchronise both hosts with the same time servers";
    match apart_ms.saturating_sub(error_ms) {
        CLOCK_MS_MAX.. => topic.finding(Grade::Failed, message, remedy),
        OFFSET_MS_NOTABLE.. => topic.finding(Grade::Warning, message, remedy),
        _ => topic.passed(message),
    }
}

/// The kind of traffic that a network path carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Traffic {
    Control,
    /// Both control and storage traffic, when they share one address and port.
    ControlAndStorage,
    Storage,
    Migration,
}

impl Traffic {
    fn as_str(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::ControlAndStorage => "control and storage",
            Self::Storage => "storage",
            Self::Migration => "migration",
        }
    }
}

/// Measures the path MTU from one host to each of another's addresses: control, storage and migration. If either is a
/// witness, only the control path is measured.
async fn paths(run: &Run, from: &Host, to: &Host) -> Result<Vec<(Traffic, PathMtu)>, Status> {
    let (mut kinds, mut udp) = (vec![Traffic::Control], Vec::new());
    if !from.is_witness() && !to.is_witness() {
        if to.storage_address() == to.address {
            kinds[0] = Traffic::ControlAndStorage;
        } else {
            kinds.push(Traffic::Storage);
            udp.push(to.storage_address().to_owned());
        }
        if let Some(address) = run.agents.open_port(to.id).await {
            kinds.push(Traffic::Migration);
            udp.push(address);
        }
    }
    let request = MeasurePathsRequest { control: to.address.clone(), udp };
    let measured = answer(run.agent(from.id)?.measure_paths(request)).await?;
    Ok(kinds.into_iter().zip(measured.paths).collect())
}

/// Returns one finding for each problem with the network paths between two hosts, or a single passing finding if all
/// work.
fn judge_paths(topic: &Topic, (from, to): (&Host, &Host), paths: &[(Traffic, PathMtu)]) -> Vec<CheckFinding> {
    let (from, to) = (format!("host {}", from.name), format!("host {}", to.name));
    let (mut problems, mut working) = (Vec::new(), Vec::new());
    for (traffic, path) in paths {
        let (kind, address) = (traffic.as_str(), &path.address);
        let blocked = |protocol: &str| {
            let remedy = match traffic {
                Traffic::Migration => {
                    "allow it in the firewalls between them; `migration_ports` in poold.toml limits the ports"
                }
                _ => "allow it in the firewalls between them",
            };
            topic.finding(
                Grade::Failed,
                format!("{kind}: {protocol} from {from} to {address} of {to} gets no answer"),
                remedy,
            )
        };
        let loses = |grade| {
            topic.finding(grade, format!("{kind}: {}", mtu::loss(path, &from, &to)), mtu::remedy(path))
        };
        let has_tcp = matches!(traffic, Traffic::Control | Traffic::ControlAndStorage);
        match mtu::verdict(path) {
            _ if has_tcp && path.tcp_bytes == 0 => problems.push(blocked("TCP")),
            Verdict::Carries => working.push(format!("{kind}: MTU {}", path.carried_bytes)),
            // Unanswered UDP probes are not a problem here, because control traffic uses only TCP.
            Verdict::Silent if *traffic == Traffic::Control => {
                working.push(format!("{kind}: MTU not measured, no UDP"))
            }
            Verdict::Silent => problems.push(blocked("UDP")),
            Verdict::Limited => problems.push(loses(Grade::Warning)),
            Verdict::Stalls => problems.push(loses(Grade::Failed)),
        }
    }
    if problems.is_empty() { vec![topic.passed(working.join("; "))] } else { problems }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_is_not_taken_for_a_wrong_clock() {
        let status = |ahead_ms, error_ms| {
            let exact = Offset { ahead_ms: 500, error_ms: 0 };
            clock(&Topic::new("clock"), Offset { ahead_ms, error_ms }, exact).status
        };
        assert_eq!(status(2_500, 1), "warning");
        assert_eq!(status(2_500, 1_500), "passed");
        assert_eq!(status(-60_000, 1_500), "failed");
    }
}
