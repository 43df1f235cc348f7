//! Tests of the source's and the target's steps in a live migration.

use super::*;
use crate::{
    command::{HostCommand, MigrationCommand, RestartCause, VmCommand},
    fixture::endpoint,
    state::{MigrationOutcome, MigrationPolicy, MigrationRecord, StopMode},
};
use types::Sequence;

struct Move {
    pool: Pool,
    source: HostId,
    target: HostId,
    vm: VmId,
    id: MigrationId,
}

impl Move {
    fn started() -> Self {
        let (mut pool, source, vm) = with_vm(HaPolicy::Restart);
        let target = pool.hosts()[1];
        let (id, _) = pool.start_migration(vm, Some(target));
        Self { pool, source, target, vm, id }
    }

    fn source_ready(&mut self) {
        let fingerprint = CertificateFingerprint([3; 32]);
        self.pool.accept(Command::Migration(MigrationCommand::MigrationSourceReady {
            migration: self.id,
            fingerprint,
        }));
    }

    fn prepared() -> Self {
        let mut step = Self::started();
        step.source_ready();
        step.pool.accept(Command::Migration(MigrationCommand::MigrationPrepared {
            migration: step.id,
            endpoint: endpoint(),
        }));
        step
    }

    /// The guest runs on the target, and lacks pages.
    fn filling() -> Self {
        let mut step = Self::committed();
        step.pool.state.migrations.get_mut(&step.id).unwrap().options.policy = MigrationPolicy::PostCopy;
        step.pool.runs(step.vm);
        step
    }

    fn copying() -> Self {
        let mut step = Self::prepared();
        step.pool.accept(Command::Migration(MigrationCommand::MigrationCopying { migration: step.id }));
        step
    }

    fn committed() -> Self {
        let mut step = Self::copying();
        let commit = step.pool.commit(step.id);
        step.pool.accept(commit);
        step
    }

    fn sends(&self, phase: SourcePhase) -> ObservedProcess {
        let state = match phase {
            SourcePhase::Copying | SourcePhase::Aborted => ProcessState::Running,
            _ => ProcessState::Paused,
        };
        let migration = ObservedMigration::Source {
            migration: self.id,
            phase,
            error: "slow link".into(),
            last_sequences: self.last_sequences(),
            record: Some(Box::new(MigrationRecord::default())),
        };
        ObservedProcess {
            key: ProcessKey::vm(self.vm, self.pool.migration(self.id).from_epoch),
            migration: Some(migration),
            ..process(&self.pool, self.vm, state)
        }
    }

    fn receives(&self, phase: TargetPhase) -> ObservedProcess {
        let migration = ObservedMigration::Target { migration: self.id, phase, error: "no memory".into() };
        let state = match phase {
            TargetPhase::Resumed | TargetPhase::Filling => ProcessState::Running,
            TargetPhase::Starved => ProcessState::Paused,
            _ => ProcessState::Incoming,
        };
        ObservedProcess {
            key: ProcessKey::vm(self.vm, self.pool.migration(self.id).to_epoch()),
            migration: Some(migration),
            ..process(&self.pool, self.vm, state)
        }
    }

    fn last_sequences(&self) -> Vec<LastSequence> {
        let disks = self.pool.vm(self.vm).running_spec().volumes();
        disks.map(|volume| LastSequence { volume, sequence: Sequence(41) }).collect()
    }

    fn at_source(&self, observed: ObservedProcess) -> Vec<HostAction> {
        actions(&self.pool, self.source, &[observed])
    }

    fn at_target(&self, observed: ObservedProcess) -> Vec<HostAction> {
        actions(&self.pool, self.target, &[observed])
    }

    fn destroyed(&self, reason: DestroyReason) -> [HostAction; 1] {
        let epoch = match reason {
            DestroyReason::MigrationEnded => self.pool.migration(self.id).to_epoch(),
            _ => self.pool.migration(self.id).from_epoch,
        };
        [HostAction::Destroy { process: ProcessKey::vm(self.vm, epoch), reason }]
    }
}

fn is_abort(actions: &[HostAction]) -> bool {
    matches!(actions, [HostAction::Report(Command::Migration(MigrationCommand::MigrationAbort { .. }))])
}

#[test]
fn the_target_prepares_when_it_knows_the_certificate_of_the_source() {
    let mut step = Move::started();
    let fingerprint = CertificateFingerprint([3; 32]);
    let source = process(&step.pool, step.vm, ProcessState::Running);
    assert_eq!(actions(&step.pool, step.target, &[]), []);
    let ready =
        Command::Migration(MigrationCommand::MigrationSourceReady { migration: step.id, fingerprint });
    assert_eq!(step.at_source(source.clone()), [HostAction::Report(ready)]);
    step.source_ready();
    assert_eq!(step.at_source(source), []);
    let prepare = [HostAction::PrepareIncoming { migration: step.id }];
    assert_eq!(actions(&step.pool, step.target, &[]), prepare);
    assert_eq!(step.at_target(step.receives(TargetPhase::Listening)), prepare, "until it is in the state");
}

#[test]
fn the_source_starts_reports_and_proposes_the_commit() {
    let step = Move::prepared();
    let plain = process(&step.pool, step.vm, ProcessState::Running);
    assert_eq!(step.at_source(plain), [HostAction::StartOutgoing { migration: step.id }]);
    let copying =
        HostAction::Report(Command::Migration(MigrationCommand::MigrationCopying { migration: step.id }));
    assert_eq!(step.at_source(step.sends(SourcePhase::Copying)), std::slice::from_ref(&copying));
    let commit = HostAction::ProposeCommit { migration: step.id, last_sequences: step.last_sequences() };
    assert_eq!(step.at_source(step.sends(SourcePhase::Paused)), [copying, commit.clone()]);
    let step = Move::copying();
    assert_eq!(step.at_source(step.sends(SourcePhase::Copying)), []);
    let commit = match commit {
        HostAction::ProposeCommit { .. } => {
            HostAction::ProposeCommit { migration: step.id, last_sequences: step.last_sequences() }
        }
        other => other,
    };
    assert_eq!(step.at_source(step.sends(SourcePhase::Paused)), std::slice::from_ref(&commit));
    assert_eq!(
        step.at_source(step.sends(SourcePhase::CommitProposed)),
        [commit],
        "its daemon died meanwhile"
    );
    assert_eq!(step.at_target(step.receives(TargetPhase::Receiving)), []);
    let mut early = step.sends(SourcePhase::Paused);
    if let Some(ObservedMigration::Source { last_sequences, .. }) = &mut early.migration {
        last_sequences.clear();
    }
    assert_eq!(step.at_source(early), [], "the pool would refuse its commit, and that ends the move");
}

#[test]
fn a_side_that_gives_up_or_vanishes_aborts_before_the_commit() {
    let step = Move::copying();
    assert!(is_abort(&step.at_source(step.sends(SourcePhase::Aborted))));
    assert!(is_abort(&step.at_target(step.receives(TargetPhase::Failed))));
    assert!(is_abort(&actions(&step.pool, step.target, &[])), "the target's process vanished");
    let gone = ObservedProcess { state: GONE, migration: None, ..step.receives(TargetPhase::Ready) };
    assert!(is_abort(&step.at_target(gone)));
    let forgetful = process(&step.pool, step.vm, ProcessState::Running);
    assert!(is_abort(&step.at_source(forgetful)));
    let died = report(&step.pool, step.source, &[]);
    assert!(matches!(died, Command::Vm(VmCommand::RestartVm { cause: RestartCause::ProcessDied, .. })));
}

#[test]
fn an_aborted_migration_resumes_the_source_and_clears_the_target() {
    let mut step = Move::copying();
    step.pool.accept(Command::Migration(MigrationCommand::CancelMigration { migration: step.id }));
    let resume = [HostAction::ResumeAfterAbort { migration: step.id }];
    for phase in [SourcePhase::Copying, SourcePhase::Paused, SourcePhase::CommitProposed] {
        assert_eq!(step.at_source(step.sends(phase)), resume);
    }
    assert_eq!(step.at_source(step.sends(SourcePhase::Aborted)), []);
    let cleared = step.destroyed(DestroyReason::MigrationEnded);
    assert_eq!(step.at_target(step.receives(TargetPhase::Receiving)), cleared);
    step.pool.accept(Command::Vm(VmCommand::stop(step.vm, StopMode::Clean)));
    assert_eq!(step.at_source(step.sends(SourcePhase::Paused)), resume, "it resumes first");
}

#[test]
fn a_pending_abort_delays_neither_new_replica_sets_nor_a_forced_stop() {
    let mut step = Move::copying();
    step.pool.accept(MigrationCommand::CancelMigration { migration: step.id }.into());
    let outdated = ObservedProcess { volumes: None, ..step.sends(SourcePhase::Copying) };
    let planned = step.at_source(outdated.clone());
    assert!(
        matches!(planned[..], [HostAction::ResumeAfterAbort { .. }, HostAction::UpdateVolumes { .. }]),
        "{planned:?}"
    );
    step.pool.accept(Command::Vm(VmCommand::stop(step.vm, StopMode::Force)));
    let stop = HostAction::Stop { process: outdated.key, mode: types::StopMode::Kill };
    assert_eq!(step.at_source(outdated), [stop]);
}

#[test]
fn what_an_attempt_left_is_cleared_before_the_next_one() {
    let mut step = Move::copying();
    let left = step.receives(TargetPhase::Receiving);
    let gone = ObservedProcess { state: GONE, migration: None, ..left.clone() };
    step.pool.accept(Command::Migration(MigrationCommand::CancelMigration { migration: step.id }));
    let (id, _) = step.pool.start_migration(step.vm, Some(step.target));
    step.id = id;
    step.source_ready();
    let cleared = step.destroyed(DestroyReason::MigrationEnded);
    assert_eq!(step.at_target(left), cleared);
    assert_eq!(step.at_target(gone), cleared);
}

#[test]
fn after_the_commit_the_target_activates_and_the_source_waits_for_the_end() {
    let mut step = Move::committed();
    let activate = [HostAction::ActivateIncoming { migration: step.id }];
    for phase in [TargetPhase::Receiving, TargetPhase::Ready] {
        assert_eq!(step.at_target(step.receives(phase)), activate);
    }
    assert_eq!(step.at_target(step.receives(TargetPhase::Activating)), []);
    let committed = [HostAction::ReportCommitted { migration: step.id }];
    assert_eq!(step.at_source(step.sends(SourcePhase::CommitProposed)), committed);
    assert_eq!(step.at_source(step.sends(SourcePhase::Committed)), []);
    assert_eq!(step.at_source(step.sends(SourcePhase::Done)), [], "the target may never run the VM");

    let resumed = step.receives(TargetPhase::Resumed);
    let epoch = step.pool.epoch(step.vm);
    let running = Command::Vm(VmCommand::VmRunning { vm: step.vm, epoch });
    assert_eq!(step.at_target(resumed.clone()), [HostAction::Report(running.clone())]);
    step.pool.accept(running);
    assert_eq!(step.at_target(resumed), []);

    let record = Some(Box::new(MigrationRecord::default()));
    let done = Command::Migration(MigrationCommand::MigrationDone { migration: step.id, record });
    assert_eq!(step.at_source(step.sends(SourcePhase::Done)), [HostAction::Report(done.clone())]);
    step.pool.accept(done);
    let cleared = step.destroyed(DestroyReason::NotPlacedHere);
    assert_eq!(step.at_source(step.sends(SourcePhase::Done)), cleared);
}

#[test]
fn a_source_that_died_after_the_commit_ends_the_migration_without_a_record() {
    let mut step = Move::committed();
    assert_eq!(actions(&step.pool, step.source, &[]), [], "the target has not arrived");
    step.pool.runs(step.vm);
    let done = Command::Migration(MigrationCommand::MigrationDone { migration: step.id, record: None });
    assert_eq!(report(&step.pool, step.source, &[]), done);
    let gone = ObservedProcess { state: GONE, ..step.sends(SourcePhase::Committed) };
    assert_eq!(report(&step.pool, step.source, &[gone]), done);
}

#[test]
fn a_target_that_failed_after_the_commit_starts_anew_where_the_source_is_gone() {
    let mut step = Move::committed();
    step.pool.accept(Command::Host(HostCommand::HostLost { host: step.source }));
    let restarts = |actions: Vec<HostAction>| {
        matches!(actions[..], [HostAction::Report(Command::Vm(VmCommand::RestartVm { .. }))])
    };
    assert!(restarts(step.at_target(step.receives(TargetPhase::Failed))));
    assert!(restarts(actions(&step.pool, step.target, &[])));
    let gone = ObservedProcess { state: GONE, ..step.receives(TargetPhase::Ready) };
    assert!(restarts(step.at_target(gone)));
}

#[test]
fn a_guest_waits_for_its_memory_as_long_as_there_is_a_source_and_then_starts_anew() {
    let mut step = Move::committed();
    step.pool.runs(step.vm);
    for phase in [TargetPhase::Filling, TargetPhase::Starved] {
        assert_eq!(step.at_target(step.receives(phase)), [], "{phase:?}");
    }
    assert_eq!(step.at_source(step.sends(SourcePhase::Committed)), []);
    step.pool.accept(Command::Host(HostCommand::HostLost { host: step.source }));
    assert_eq!(step.at_target(step.receives(TargetPhase::Filling)), [], "it may be lost to the pool only");
    let starved = report(&step.pool, step.target, &[step.receives(TargetPhase::Starved)]);
    assert!(
        matches!(starved, Command::Vm(VmCommand::RestartVm { cause: RestartCause::Failed { .. }, .. })),
        "{starved:?}"
    );
    let failed = ObservedProcess { state: Some(ProcessState::Running), ..step.receives(TargetPhase::Failed) };
    assert!(matches!(report(&step.pool, step.target, &[failed]), Command::Vm(VmCommand::RestartVm { .. })));
    assert_eq!(step.at_target(step.receives(TargetPhase::Resumed)), [], "it has all of it");
}

/// If the source dies during post-copy, part of the guest's memory is lost for good, so the VM is restarted at once.
#[test]
fn a_guest_whose_source_died_before_it_came_is_reported_and_starts_anew_at_once() {
    for is_host_lost in [false, true] {
        let mut step = Move::committed();
        if is_host_lost {
            step.pool.accept(Command::Host(HostCommand::HostLost { host: step.source }));
        }
        let (vm, epoch) = (step.vm, step.pool.epoch(step.vm));
        let came = report(&step.pool, step.target, &[step.receives(TargetPhase::Starved)]);
        assert_eq!(came, Command::Vm(VmCommand::VmRunning { vm, epoch }), "host lost: {is_host_lost}");
        step.pool.accept(came);
        if !is_host_lost {
            assert_eq!(step.at_target(step.receives(TargetPhase::Starved)), [], "its source may be there");
            let ended = report(&step.pool, step.source, &[]);
            step.pool.accept(ended);
        }
        let restart = report(&step.pool, step.target, &[step.receives(TargetPhase::Starved)]);
        assert!(
            matches!(restart, Command::Vm(VmCommand::RestartVm { cause: RestartCause::Failed { .. }, .. })),
            "{restart:?}"
        );
        let old = step.receives(TargetPhase::Starved);
        step.pool.accept(restart);
        assert_eq!(step.pool.epoch(vm), epoch.next());
        let ended = HostAction::Destroy { process: old.key, reason: DestroyReason::NotPlacedHere };
        assert_eq!(step.at_target(old), [ended], "it ends before the next one starts");
    }
}

#[test]
fn a_target_that_returns_after_its_loss_activates_only_when_it_is_up_again() {
    let mut step = Move::committed();
    // Take the source host down first, so that the pool can't return the VM to it when the target fails.
    step.pool.accept(Command::Host(HostCommand::HostLost { host: step.source }));
    step.pool.accept(Command::Host(HostCommand::HostLost { host: step.target }));
    assert_eq!(step.at_target(step.receives(TargetPhase::Ready)), []);
    step.pool.accept(Command::Host(HostCommand::HostReturned { host: step.target }));
    let activate = [HostAction::ActivateIncoming { migration: step.id }];
    assert_eq!(step.at_target(step.receives(TargetPhase::Ready)), activate);
}

#[test]
fn an_image_of_an_aborted_migration_is_never_run_at_the_epoch_of_a_recovery() {
    let mut step = Move::copying();
    let left = step.receives(TargetPhase::Ready);
    let expect_epoch = step.pool.epoch(step.vm);
    step.pool.accept(Command::Host(HostCommand::HostLost { host: step.source }));
    step.pool.accept(Command::Vm(VmCommand::RecoverVm { vm: step.vm, expect_epoch, host: step.target }));
    assert_eq!(step.pool.epoch(step.vm), left.key.epoch, "both have the epoch after the lost one");
    assert_eq!(step.at_target(left), step.destroyed(DestroyReason::MigrationEnded));
    let start = HostAction::Start { process: ProcessKey::vm(step.vm, step.pool.epoch(step.vm)) };
    assert_eq!(actions(&step.pool, step.target, &[]), [start]);
}

#[test]
fn a_paused_vm_arrives_paused_and_is_reported() {
    let (mut pool, _, vm) = with_vm(HaPolicy::Restart);
    pool.accept(Command::Vm(VmCommand::PauseVm { vm }));
    let target = pool.hosts()[1];
    let migration = pool.committed(vm, target);
    let mut arrived = process(&pool, vm, ProcessState::Paused);
    let resumed = TargetPhase::Resumed;
    arrived.migration = Some(ObservedMigration::Target { migration, phase: resumed, error: String::new() });
    let epoch = pool.epoch(vm);
    assert_eq!(report(&pool, target, &[arrived]), Command::Vm(VmCommand::VmRunning { vm, epoch }));
}

#[test]
fn a_target_that_dies_before_it_ran_gives_the_vm_back_to_its_source() {
    let mut step = Move::committed();
    let migration = step.id;
    let reclaim = Command::Migration(MigrationCommand::MigrationReclaim { migration });
    let gone = ObservedProcess { state: GONE, ..step.receives(TargetPhase::Ready) };
    let failed = ObservedProcess { state: Some(ProcessState::Failed), ..step.receives(TargetPhase::Failed) };
    for observed in [&[][..], &[gone], &[failed]] {
        assert_eq!(report(&step.pool, step.target, observed), reclaim);
    }
    step.pool.accept(reclaim);
    let back = [HostAction::TakeBack { migration }];
    for phase in [SourcePhase::CommitProposed, SourcePhase::Committed, SourcePhase::Done] {
        assert_eq!(step.at_source(step.sends(phase)), back, "{phase:?}");
    }
    let runs = ObservedProcess { state: Some(ProcessState::Running), ..step.sends(SourcePhase::Aborted) };
    let (vm, epoch) = (step.vm, step.pool.epoch(step.vm));
    let reported = actions(&step.pool, step.source, &[runs]);
    assert!(
        reported.contains(&HostAction::Report(Command::Vm(VmCommand::VmRunning { vm, epoch }))),
        "{reported:?}"
    );
    assert_eq!(
        step.at_target(step.receives(TargetPhase::Ready)),
        step.destroyed(DestroyReason::MigrationEnded)
    );
    // Check that the VM is restarted in a new epoch if the migration's source process fails to take it back or is gone.
    let failed = ObservedProcess { state: Some(ProcessState::Failed), ..step.sends(SourcePhase::Committed) };
    assert!(matches!(report(&step.pool, step.source, &[failed]), Command::Vm(VmCommand::RestartVm { .. })));
    assert!(matches!(report(&step.pool, step.source, &[]), Command::Vm(VmCommand::RestartVm { .. })));
}

#[test]
fn a_vm_that_was_given_back_moves_again_from_its_old_process() {
    let mut step = Move::committed();
    let process_epoch = step.pool.migration(step.id).source_process;
    step.pool.accept(Command::Migration(MigrationCommand::MigrationReclaim { migration: step.id }));
    step.pool.runs(step.vm);
    let again = step.pool.committed(step.vm, step.target);
    let migration = step.pool.migration(again);
    assert_eq!(
        (migration.source_process, migration.from_epoch),
        (process_epoch, process_epoch.next().next())
    );
    // The source VM process must be kept until the second migration ends, although its epoch is two behind the one that
    // the migration started from.
    let source = ObservedMigration::Source {
        migration: again,
        phase: SourcePhase::Committed,
        error: String::new(),
        last_sequences: Vec::new(),
        record: None,
    };
    let kept = ObservedProcess { migration: Some(source), ..step.sends(SourcePhase::Committed) };
    assert_eq!(step.at_source(kept), []);
}

#[test]
fn a_vm_that_was_given_back_is_stopped_in_its_old_process() {
    let mut step = Move::committed();
    let (vm, epoch) = (step.vm, step.pool.migration(step.id).source_process);
    step.pool.accept(Command::Migration(MigrationCommand::MigrationReclaim { migration: step.id }));
    step.pool.runs(vm);
    step.pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Force)));
    let runs = ObservedProcess { state: Some(ProcessState::Running), ..step.sends(SourcePhase::Aborted) };
    let stops = |action: &HostAction| matches!(action, HostAction::Stop { process, .. } if *process == ProcessKey::vm(vm, epoch));
    let actions = step.at_source(runs);
    assert!(actions.iter().any(stops), "{actions:?}");
}

/// Checks that no host acts on a migration that is still queued: none prepares, starts or aborts it.
#[test]
fn a_move_that_waits_is_nobodys_work() {
    let mut pool = Pool::new(3);
    let [source, target, third] = pool.hosts()[..] else { panic!("three hosts") };
    let moving: Vec<VmId> = (0..crate::limits::MOVES_OUT_MAX)
        .map(|number| pool.running_vm(&format!("vm{number}"), source, HaPolicy::Restart))
        .collect();
    moving.iter().for_each(|vm| _ = pool.start_migration(*vm, Some(third)));
    let vm = pool.running_vm("web", source, HaPolicy::Restart);
    let (id, _) = pool.start_migration(vm, Some(target));
    assert!(pool.migration(id).is_queued());
    let runs = process(&pool, vm, ProcessState::Running);
    let about_it = |action: &HostAction| {
        matches!(action, HostAction::Report(Command::Migration(MigrationCommand::MigrationAbort { .. })))
    };
    assert!(!actions(&pool, source, std::slice::from_ref(&runs)).iter().any(about_it));
    assert_eq!(actions(&pool, target, &[]), []);
}

#[test]
fn post_copy_outlasts_the_daemon_of_its_source_and_ends_as_the_target_reports() {
    for (phase, outcome) in
        [(TargetPhase::Resumed, MigrationOutcome::Done), (TargetPhase::Starved, MigrationOutcome::Failed)]
    {
        let mut step = Move::filling();
        step.pool.accept(HostCommand::HostLost { host: step.source }.into());
        assert_eq!(step.at_source(step.sends(SourcePhase::Committed)), [], "its pages are needed");
        assert_eq!(step.at_target(step.receives(TargetPhase::Filling)), []);
        let end = report(&step.pool, step.target, &[step.receives(phase)]);
        step.pool.accept(end);
        assert_eq!(step.pool.migration(step.id).outcome, outcome);
    }
}

#[test]
fn post_copy_whose_source_process_ended_is_done_only_if_all_pages_arrived() {
    for (phase, outcome) in
        [(TargetPhase::Resumed, MigrationOutcome::Done), (TargetPhase::Starved, MigrationOutcome::Failed)]
    {
        let mut step = Move::filling();
        let ended = report(&step.pool, step.source, &[]);
        step.pool.accept(ended);
        assert_eq!(actions(&step.pool, step.source, &[]), [], "it is reported once");
        assert_eq!(step.at_target(step.receives(TargetPhase::Filling)), []);
        let end = report(&step.pool, step.target, &[step.receives(phase)]);
        step.pool.accept(end);
        assert_eq!(step.pool.migration(step.id).outcome, outcome);
    }
}

#[test]
fn post_copy_outlasts_the_daemon_of_its_target_until_the_guest_is_fenced() {
    let mut step = Move::filling();
    let vms = [(step.vm, step.pool.epoch(step.vm))].into();
    step.pool.accept(HostCommand::BeginGuestLeases { vms }.into());
    let vms = [(step.vm, step.pool.state.revision)].into();
    step.pool.accept(HostCommand::HostLost { host: step.target }.into());
    assert_eq!(step.at_source(step.sends(SourcePhase::Committed)), [], "its pages are needed");
    step.pool.accept(HostCommand::EndGuestLeases { vms }.into());
    assert_eq!(step.pool.migration(step.id).outcome, MigrationOutcome::Failed);
    step.pool.plan();
    assert_ne!(step.pool.host_of(step.vm), Some(step.target));
}

#[test]
fn a_paused_vm_that_was_given_back_is_reported() {
    let mut step = Move::committed();
    step.pool.state.vms.get_mut(&step.vm).unwrap().desired = crate::state::Desired::Paused;
    step.pool.accept(MigrationCommand::MigrationReclaim { migration: step.id }.into());
    let paused = ObservedProcess { state: Some(ProcessState::Paused), ..step.sends(SourcePhase::Aborted) };
    let running = VmCommand::VmRunning { vm: step.vm, epoch: step.pool.epoch(step.vm) };
    assert!(step.at_source(paused).contains(&HostAction::Report(running.into())));
}
