//! Tests of the guest agent in a real VM: guest information, commands, and thawing a frozen guest.

use crate::migration::{MIGRATION, Pair, wait_phase};
use crate::support::{Host, VOLUME, VmProcess, until};
use proto::v1::{self, change_guest_request::Change};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(600);

async fn agent_of(process: &VmProcess, state: &str) -> v1::GuestAgentStatus {
    until(state, || async { process.status().await.agent.filter(|agent| agent.state == state) }).await
}

async fn wait_said(process: &VmProcess, text: &str) {
    until(text, || async { process.console().await.contains(text).then_some(()) }).await;
}

fn snapshot(snapshot_id: u64) -> v1::SnapshotDisksRequest {
    let disk = v1::DiskSnapshot { volume_id: VOLUME.0, snapshot_id, at: None };
    v1::SnapshotDisksRequest { disks: vec![disk], freeze: true }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_tells_of_its_guest_stills_it_and_shuts_it_down() {
    let host = Host::new().await;
    let mut process = host.spawn("vm-7-e1").await;
    process.boot(host.config(1, "wss=4M rate=0 disk=1 agent=1"), LONG).await;
    let system = "Probe ?[2J";
    until("its system", || async {
        let agent = process.status().await.agent?;
        (agent.system == system && agent.version == "probe" && agent.host_name == "probe").then_some(())
    })
    .await;
    let mut client = process.client.clone();
    let password = v1::GuestPassword { user: "root".into(), password: "secret".into(), is_hash: false };
    client.change_guest(v1::ChangeGuestRequest { change: Some(Change::Password(password)) }).await.unwrap();
    wait_said(&process, "PROBE agent changed=1").await;
    let nobody = client.change_guest(v1::ChangeGuestRequest { change: None }).await.unwrap_err();
    assert_eq!(nobody.code(), tonic::Code::InvalidArgument);

    let taken = client.snapshot_disks(snapshot(5)).await.unwrap().into_inner();
    assert!(taken.was_frozen && taken.refused.is_empty() && taken.not_frozen.is_empty(), "{taken:?}");
    let at = taken.disks[0].at.unwrap();
    assert!(at.sequence > 0, "{taken:?}");
    wait_said(&process, "PROBE agent frozen=0").await;
    process.wait_beats(2).await;
    assert_eq!(client.snapshot_disks(snapshot(5)).await.unwrap().into_inner(), taken, "the same one");
    let next = client.snapshot_disks(snapshot(6)).await.unwrap().into_inner();
    assert!(next.disks[0].at.unwrap().sequence > at.sequence, "{next:?}");
    let other = v1::SnapshotDisksRequest { disks: Vec::new(), freeze: false };
    assert_eq!(client.snapshot_disks(other).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    assert!(!process.console().await.contains("PROBE ERROR"));

    // The probe guest has no power button, so only its agent can shut it down.
    let stop = v1::MachineStopRequest { power_button: true, ..Default::default() };
    let stopped = client.stop(stop).await.unwrap().into_inner();
    assert_eq!((stopped.state.as_str(), stopped.guest_exit.as_str()), ("stopped", "poweroff"), "{stopped:?}");
    assert!(process.wait_exit().await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_talks_nonsense_holds_nothing_up() {
    let host = Host::new().await;
    let process = host.spawn("vm-7-e1").await;
    process.boot(host.config(1, "wss=4M rate=0 disk=1 agent=3"), LONG).await;
    agent_of(&process, "silent").await;
    let taken = process.client.clone().snapshot_disks(snapshot(5)).await.unwrap().into_inner();
    assert!(taken.refused.is_empty() && taken.disks.len() == 1, "{taken:?}");
    assert!(taken.was_frozen || !taken.not_frozen.is_empty(), "{taken:?}");
    process.wait_beats(3).await;
    process.wait_state("running").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_moves_while_it_is_frozen_is_thawed_at_its_new_host() {
    let (pair, outgoing) = Pair::with_guest("wss=4M rate=0 disk=1 agent=2").await;
    agent_of(&pair.source, "connected").await;
    let mut client = pair.source.client.clone();
    // Start a snapshot. With `agent=2`, the guest agent freezes the file systems and then stops replying.
    let asked = tokio::spawn(async move { client.snapshot_disks(snapshot(5)).await });
    wait_said(&pair.source, "PROBE agent frozen=1").await;
    let (mut source, mut target) = (pair.source.client.clone(), pair.target.client.clone());
    source.start_outgoing(outgoing).await.unwrap();
    wait_phase(&pair.source, "paused").await;
    source.commit_proposed(v1::MigrationStepRequest { migration_id: MIGRATION }).await.unwrap();
    pair.host.next_epoch();
    source.migration_outcome(pair.outcome(true)).await.unwrap();
    target.migration_outcome(pair.outcome(true)).await.unwrap();
    assert!(!pair.source.console().await.contains("PROBE agent frozen=0"));
    wait_said(&pair.target, "PROBE agent frozen=0").await;
    pair.target.wait_beats(3).await;
    assert!(!pair.target.console().await.contains("PROBE ERROR"));
    asked.abort();
}
