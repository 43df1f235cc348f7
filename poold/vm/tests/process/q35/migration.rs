//! Live migration of a q35 VM, with faults at each step.

use super::support::{PROBE, status_field};
use crate::migration::{LONG, prepare_as, wait_phase};
use crate::support::{Host, VmProcess, until};
use crate::suspend::save;
use futures::future::join_all;
use nix::sys::signal::{Signal, kill};
use proto::v1;
use std::time::Duration;

/// A bandwidth at which the first round outlasts the test's next step.
const SLOW_BYTES_PER_S: u64 = 64 << 10;

/// A probe guest with a TPM, and the process that runs it.
pub struct Guest {
    pub process: VmProcess,
    pub host: Host,
    /// Epoch of the newest process, and ID of the migration to it.
    pub epoch: u64,
    /// Returns the configuration of the process of an epoch.
    pub configure: fn(&Host, u64) -> v1::MachineConfig,
}

impl Guest {
    pub async fn boot(cmdline: &str, lease: Duration) -> Self {
        let host = Host::new().await;
        let configure = |host: &Host, epoch| host.q35_config_with(epoch, PROBE, |pc| pc.tpm = true);
        let guest = Self { process: host.spawn_q35(1).await, host, epoch: 1, configure };
        guest.process.boot(v1::MachineConfig { cmdline: cmdline.to_owned(), ..guest.config() }, lease).await;
        until("a pass over memory", || async {
            guest.process.extend_lease(lease, true).await;
            (guest.passes().await > 0).then_some(())
        })
        .await;
        guest
    }

    pub fn config(&self) -> v1::MachineConfig {
        (self.configure)(&self.host, self.epoch)
    }

    pub async fn next_process(&mut self) -> VmProcess {
        self.epoch += 1;
        self.host.spawn_q35(self.epoch).await
    }

    async fn passes(&self) -> u64 {
        let console = self.process.console().await;
        console.rsplit(" pass=").find_map(|rest| rest.split_once(' ')?.0.parse().ok()).unwrap_or(0)
    }

    /// Waits until the guest has checked all of its working set again, without an error or a reboot.
    pub async fn assert_intact(&self) {
        let before = self.passes().await;
        until("two more passes", || async { (self.passes().await >= before + 2).then_some(()) }).await;
        let console = self.process.console().await;
        assert!(!console.contains("PROBE ERROR") && console.matches("PROBE boot").count() <= 1, "{console}");
    }

    async fn prepare(&mut self, change: fn(&mut v1::MachineConfig)) -> (VmProcess, v1::StartOutgoingRequest) {
        let target = self.next_process().await;
        let mut config = self.config();
        change(&mut config);
        let request = prepare_as(self.epoch, &self.process, &target, config).await;
        (target, request)
    }

    async fn start(&mut self, change: impl FnOnce(&mut v1::StartOutgoingRequest)) -> VmProcess {
        let (target, mut request) = self.prepare(|_| {}).await;
        change(&mut request);
        self.process.client.start_outgoing(request).await.unwrap();
        target
    }

    /// Starts a migration, and returns its target once it has reached `step`.
    async fn reach(&mut self, step: Step) -> VmProcess {
        let bandwidth = match step {
            Step::PreCopy => SLOW_BYTES_PER_S,
            Step::Switchover => 8 * SLOW_BYTES_PER_S,
            Step::Proposed => 0,
        };
        // With an ample limit, the guest is paused after the first round, and its writes go slowly during the switchover.
        let downtime_ms = if step == Step::Switchover { 1_000_000 } else { 1 };
        let target =
            self.start(|it| (it.bandwidth_bytes_per_s, it.downtime_ms) = (bandwidth, downtime_ms)).await;
        until("the target's QEMU", || async { target.log().contains("QEMU is ready").then_some(()) }).await;
        match step {
            Step::PreCopy => {
                let record = || async { self.process.status().await.migration?.record };
                until("pre-copy", || async { record().await.filter(|it| it.pages_remaining > 0) }).await;
            }
            Step::Switchover => drop(self.process.wait_state("paused").await),
            Step::Proposed => self.propose().await,
        }
        target
    }

    async fn propose(&mut self) {
        wait_phase(&self.process, "paused").await;
        self.process
            .client
            .commit_proposed(v1::MigrationStepRequest { migration_id: self.epoch })
            .await
            .unwrap();
    }

    fn outcome(&self, committed: bool) -> v1::MigrationOutcomeRequest {
        let (migration_id, epoch, volumes) = (self.epoch, self.epoch, self.config().volumes);
        v1::MigrationOutcomeRequest {
            migration_id,
            committed,
            volumes,
            epoch,
            paused: false,
            ..Default::default()
        }
    }

    async fn abort(&mut self) {
        self.process.client.migration_outcome(self.outcome(false)).await.unwrap();
    }

    async fn abort_cause(&self) -> String {
        wait_phase(&self.process, "aborted").await.migration.unwrap().error
    }

    /// Runs a whole migration and returns its record.
    pub async fn migrate(
        &mut self,
        change: impl FnOnce(&mut v1::StartOutgoingRequest),
    ) -> v1::MigrationRecord {
        let paused = self.process.status().await.state == "paused";
        let mut target = self.start(change).await;
        self.propose().await;
        assert_eq!(target.console().await, self.process.console().await, "nothing runs before the commit");
        self.host.next_epoch();
        let outcome = v1::MigrationOutcomeRequest { paused, ..self.outcome(true) };
        self.process.client.migration_outcome(outcome.clone()).await.unwrap();
        target.client.migration_outcome(outcome).await.unwrap();
        let done = wait_phase(&std::mem::replace(&mut self.process, target), "done").await;
        assert_eq!(done.state, "paused");
        done.migration.unwrap().record.unwrap()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    PreCopy,
    /// The vCPUs are stopped, and the last pages are being sent.
    Switchover,
    /// Both QEMUs have completed.
    Proposed,
}

const STEPS: [Step; 3] = [Step::PreCopy, Step::Switchover, Step::Proposed];

fn signal_qemu(process: &VmProcess, signal: Signal) {
    kill(process.process("qemu"), signal).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_migrates_there_and_back_with_each_policy_of_pre_copy() {
    let mut guest = Guest::boot(&format!("{PROBE} tpm=1"), LONG).await;
    for (policy, connections) in [("default", 4), ("gentle", 1), ("must-finish", 2)] {
        let record = guest
            .migrate(|it| {
                (it.policy, it.downtime_ms, it.connections) = (policy.to_owned(), 2000, connections)
            })
            .await;
        assert_eq!(record.connections, connections);
        guest.assert_intact().await;
        assert!(record.memory_proved && record.blackout_parts.unwrap().last_pages > 0.0, "{record:?}");
        let pages = record.pages.unwrap();
        // Whether pages are compressed depends on the speed of the link, and so on the machine's load.
        assert!(record.bytes_sent > pages.raw * 4096 && pages.raw + pages.compressed > 1024, "{record:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_with_eight_vcpus_migrates_with_four_volume_threads_and_an_io_thread() {
    let host = Host::new().await;
    let configure = |host: &Host, epoch| v1::MachineConfig { vcpus: 8, ..host.q35_config(epoch, PROBE) };
    let mut guest = Guest { process: host.spawn_q35(1).await, host, epoch: 1, configure };
    guest.process.boot(guest.config(), LONG).await;
    guest.assert_intact().await;
    guest.migrate(|it| (it.connections, it.downtime_ms) = (4, 2000)).await;
    guest.assert_intact().await;
    let count = |program, name| {
        tests::process::ProcessId::of(guest.process.process(program).as_raw())
            .unwrap()
            .threads()
            .iter()
            .filter(|it| it.name == name)
            .count()
    };
    assert!(count("poold-vm", "volumes") >= 4);
    assert_eq!(count("qemu", "IO disks"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_at_any_step_resumes_the_source() {
    let mut guest = Guest::boot(PROBE, LONG).await;
    for step in STEPS {
        let mut target = guest.reach(step).await;
        guest.abort().await;
        assert_eq!(guest.abort_cause().await, "aborted by the pool", "{step:?}");
        guest.assert_intact().await;
        target.client.migration_outcome(guest.outcome(false)).await.unwrap();
        assert!(target.wait_exit().await.success() && !target.log().contains("Crash"), "{step:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_guest_stays_paused_through_migrations_and_aborts() {
    let mut guest = Guest::boot(PROBE, LONG).await;
    guest.process.client.pause(v1::MachineChangeRequest {}).await.unwrap();
    guest.migrate(|_| {}).await;
    let said = guest.process.console().await;
    let _aborted = guest.reach(Step::Proposed).await;
    guest.abort().await;
    guest.abort_cause().await;
    assert_eq!(guest.process.console().await, said);
    // QEMU refuses to send the state of a paused VM twice.
    guest.migrate(|_| {}).await;
    save(&guest.host, &guest.process).await;
    guest.process.client.end_save(v1::MachineChangeRequest {}).await.unwrap();
    guest.migrate(|_| {}).await;
    guest.process.wait_state("paused").await;
    guest.process.client.resume(v1::MachineChangeRequest {}).await.unwrap();
    guest.assert_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_cannot_load_or_dies_leaves_the_guest_on_the_source() {
    let mut guest = Guest::boot(PROBE, LONG).await;
    let (_target, request) = guest.prepare(|config| config.pc.as_mut().unwrap().tpm = false).await;
    guest.process.client.start_outgoing(request).await.unwrap();
    let cause = guest.abort_cause().await;
    assert!(cause.contains("the target failed") && cause.contains("load of migration failed"), "{cause}");
    guest.assert_intact().await;

    let mut target = guest.reach(Step::Proposed).await;
    signal_qemu(&target, Signal::SIGKILL);
    target.wait_state("stopped").await;
    guest.host.next_epoch();
    guest.process.client.migration_outcome(guest.outcome(true)).await.unwrap();
    target.client.migration_outcome(guest.outcome(true)).await.unwrap_err();
    guest.host.next_epoch();
    let (migration_id, volumes) = (guest.epoch, guest.config().volumes);
    guest
        .process
        .client
        .take_back(v1::TakeBackRequest { migration_id, volumes, epoch: guest.epoch + 1 })
        .await
        .unwrap();
    guest.assert_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "boots several guests and migrates them slowly: `cargo xtask test --long`"]
async fn a_killed_qemu_is_reported_at_any_step() {
    for step in STEPS {
        let mut guest = Guest::boot(PROBE, LONG).await;
        if step != Step::Proposed {
            let target = guest.reach(step).await;
            signal_qemu(&target, Signal::SIGKILL);
            let cause = guest.abort_cause().await;
            assert!(cause.contains("the target failed") && cause.contains("has exited"), "{step:?}: {cause}");
            guest.assert_intact().await;
        }
        let mut target = guest.reach(step).await;
        signal_qemu(&guest.process, Signal::SIGKILL);
        assert_eq!(guest.process.wait_state("stopped").await.guest_exit, "crash", "{step:?}");
        if step == Step::Proposed {
            guest.host.next_epoch();
            target.client.migration_outcome(guest.outcome(true)).await.unwrap();
            guest.process = target;
            guest.assert_intact().await;
        } else {
            wait_phase(&target, "failed").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "migrates a guest slowly: `cargo xtask test --long`"]
async fn a_killed_tpm_of_the_target_is_reported_at_any_step() {
    let mut guest = Guest::boot(&format!("{PROBE} tpm=1"), LONG).await;
    for step in STEPS {
        let target = guest.reach(step).await;
        kill(target.process("swtpm"), Signal::SIGKILL).unwrap();
        let cause = if step == Step::Proposed {
            let stopped = target.wait_state("stopped").await;
            guest.abort().await;
            guest.abort_cause().await;
            stopped.error
        } else {
            guest.abort_cause().await
        };
        assert!(cause.contains("swtpm"), "{step:?}: {cause}");
        guest.assert_intact().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for timeouts of up to 60 s: `cargo xtask test --long`"]
async fn a_hung_qemu_ends_the_migration_at_any_step() {
    let hung_target = |step| async move {
        let mut guest = Guest::boot(PROBE, LONG).await;
        let target = guest.reach(step).await;
        signal_qemu(&target, Signal::SIGSTOP);
        guest.abort().await;
        guest.abort_cause().await;
        guest.assert_intact().await;
    };
    let hung_source = |step| async move {
        let mut guest = Guest::boot(PROBE, LONG).await;
        let _target = guest.reach(step).await;
        signal_qemu(&guest.process, Signal::SIGSTOP);
        guest.abort().await;
        let status = guest.process.wait_state("stopped").await;
        assert!(status.error.contains("does not answer"), "{step:?}: {status:?}");
    };
    let unattended = async {
        let mut guest = Guest::boot(PROBE, LONG).await;
        let target =
            guest.start(|it| (it.policy, it.bandwidth_bytes_per_s) = ("default".to_owned(), 2 << 20)).await;
        until("pre-copy", || async {
            guest.process.status().await.migration?.record.filter(|it| it.rounds > 0)
        })
        .await;
        signal_qemu(&target, Signal::SIGSTOP);
        guest.abort_cause().await;
        guest.assert_intact().await;
    };
    tokio::join!(join_all(STEPS.map(hung_target)), join_all(STEPS.map(hung_source)), unattended);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for leases to expire: `cargo xtask test --long`"]
async fn an_abort_does_not_resume_a_guest_whose_lease_has_expired() {
    for step in STEPS {
        let mut guest = Guest::boot(PROBE, Duration::from_secs(5)).await;
        let _target = guest.reach(step).await;
        guest.process.wait_state("fenced").await;
        guest.abort().await;
        let qemu = guest.process.process("qemu");
        until("a frozen QEMU", || async { status_field(qemu, "State").filter(|it| it.starts_with('T')) })
            .await;
        assert_eq!(guest.process.status().await.state, "fenced", "{step:?}");
        guest.process.extend_lease(LONG, true).await;
        guest.abort_cause().await;
        guest.assert_intact().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs many slow rounds: `cargo xtask test --long`"]
async fn a_guest_that_outruns_the_link_is_throttled_and_must_finish_moves_it() {
    let mut guest = Guest::boot("wss=4M rate=0 disk=0", LONG).await;
    let slow = |it: &mut v1::StartOutgoingRequest| (it.bandwidth_bytes_per_s, it.downtime_ms) = (4 << 20, 1);
    let _target = guest
        .start(|it| {
            slow(it);
            it.policy.clear()
        })
        .await;
    until("throttling", || async {
        guest.process.status().await.migration?.record.filter(|it| it.throttle_percent == 80)
    })
    .await;
    assert!(guest.abort_cause().await.contains("dirties memory too fast"));
    // QEMU has applied each throttle; otherwise the policy would have waited for a minute.
    assert!(guest.process.status().await.migration.unwrap().record.unwrap().total_ms < 60_000.0);
    assert_eq!(guest.migrate(slow).await.rounds, 2);
    guest.assert_intact().await;
}

/// Commits a migration whose target reaches no replica for longer than the 30 s of an activation, and returns the
/// target's answer.
async fn migrate_into_outage(renews_lease: bool) -> Result<(), tonic::Status> {
    let mut guest = Guest::boot(PROBE, LONG).await;
    let (socket, hidden) = (guest.host.path("run/replica.sock"), guest.host.path("hidden.sock"));
    std::fs::rename(&socket, &hidden).unwrap();
    let target = guest.start(|_| {}).await;
    let mut client = target.client.clone();
    guest.propose().await;
    guest.host.next_epoch();
    let mut arrival = Box::pin(client.migration_outcome(guest.outcome(true)));
    for _ in 0..40 {
        if let Ok(early) = tokio::time::timeout(Duration::from_secs(1), &mut arrival).await {
            return Err(early.unwrap_err());
        }
        if renews_lease {
            target.extend_lease(LONG, true).await;
        }
    }
    std::fs::rename(&hidden, &socket).unwrap();
    arrival.await?;
    guest.process = target;
    guest.assert_intact().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for the timeout of 30 s: `cargo xtask test --long`"]
async fn a_target_gives_up_on_its_replicas_only_while_its_lease_is_renewed() {
    let (connected, cut_off) = tokio::join!(migrate_into_outage(true), migrate_into_outage(false));
    assert!(connected.unwrap_err().message().contains("no in-sync replica can be reached"));
    cut_off.unwrap();
}
