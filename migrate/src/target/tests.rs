use super::*;
use crate::{ResumedParts, wire::Kept};
use ::types::{MigrationId, PageIndex, VmId};

fn handle(target: &mut Target, event: TargetEvent) -> Vec<TargetCommand> {
    target.handle(Moment::default(), event)
}

fn hello() -> ToTarget {
    ToTarget::Hello {
        version: WireVersion::NEWEST.number(),
        migration: MigrationId(1),
        vm: VmId(2),
        page_count: 1024,
        streams: 2,
        connections: 1,
        proof: Some(crate::proof::Sample::ALL),
    }
}

fn new() -> Target {
    Target::new(TargetSettings {
        migration: MigrationId(1),
        vm: VmId(2),
        page_count: 1024,
        kept: Kept::Nothing,
    })
}

fn proof(byte: u8) -> MemoryProof {
    MemoryProof { root: [byte; 32], groups: vec![(1, [byte; 32])] }
}

/// Returns the final events that bring a migration target to its `Ready` phase. `theirs` fills the source's memory
/// hash.
fn last_events(theirs: u8) -> Vec<TargetEvent> {
    let stopped =
        ToTarget::Stopped { last_round: Round(2), last_sequences: Vec::new(), rest: FinalTransfer::Now };
    vec![
        TargetEvent::Message(stopped),
        TargetEvent::StateReceived(vec![1]),
        TargetEvent::StateLoaded,
        TargetEvent::Message(ToTarget::Proof(proof(theirs))),
        TargetEvent::RoundApplied { round: Round(2) },
        TargetEvent::MemoryHashed(proof(5)),
    ]
}

fn receiving() -> Target {
    let mut target = new();
    handle(&mut target, TargetEvent::Message(hello()));
    handle(&mut target, TargetEvent::RoundApplied { round: Round(1) });
    target
}

#[test]
fn ready_needs_everything() {
    for missing in 1..6 {
        let mut target = receiving();
        for (index, event) in last_events(5).into_iter().enumerate() {
            // Omit one event, and any event that depends on it: VM state that never arrived is not loaded, and
            // incomplete memory is not hashed.
            if index != missing && !(missing == 1 && index == 2) && !(missing == 4 && index == 5) {
                handle(&mut target, event);
            }
        }
        assert_eq!(target.phase(), TargetPhase::Receiving, "without event {missing}");
    }
    let mut target = receiving();
    let sent: Vec<_> = last_events(5).into_iter().flat_map(|event| handle(&mut target, event)).collect();
    assert_eq!(sent.last(), Some(&TargetCommand::Send(ToSource::Ready)));
    assert!(matches!(target.phase(), TargetPhase::Ready { memory_hash: Some(hash), .. } if hash == [5; 32]));
}

#[test]
fn without_a_proof_pages_and_state_make_it_ready() {
    let start = || {
        let mut target = new();
        let mut hello = hello();
        if let ToTarget::Hello { proof, .. } = &mut hello {
            *proof = None;
        }
        handle(&mut target, TargetEvent::Message(hello));
        let stopped =
            ToTarget::Stopped { last_round: Round(2), last_sequences: Vec::new(), rest: FinalTransfer::Now };
        handle(&mut target, TargetEvent::Message(stopped));
        target
    };
    let state = |target: &mut Target| {
        handle(target, TargetEvent::StateReceived(vec![1]));
        handle(target, TargetEvent::StateLoaded);
    };
    let mut state_first = start();
    state(&mut state_first);
    assert_eq!(state_first.phase(), TargetPhase::Receiving);
    handle(&mut state_first, TargetEvent::RoundApplied { round: Round(2) });
    let ready = TargetPhase::Ready { memory_hash: None, last_sequences: Vec::new() };
    assert_eq!(state_first.phase(), ready);
    let mut pages_first = start();
    handle(&mut pages_first, TargetEvent::RoundApplied { round: Round(2) });
    assert_eq!(pages_first.phase(), TargetPhase::Receiving);
    state(&mut pages_first);
    assert_eq!(pages_first.phase(), ready);
}

#[test]
fn state_and_pages_may_overtake_the_word_that_the_source_stopped() {
    let mut target = receiving();
    assert!(handle(&mut target, TargetEvent::StateReceived(vec![1])).is_empty());
    handle(&mut target, TargetEvent::RoundApplied { round: Round(2) });
    let commands = handle(&mut target, last_events(5).remove(0));
    assert_eq!(commands, [TargetCommand::LoadState(vec![1]), TargetCommand::HashMemory]);
}

#[test]
fn a_difference_is_named_and_fails() {
    let mut target = receiving();
    for event in last_events(6) {
        handle(&mut target, event);
    }
    let failure = TargetFailure::MemoryDiffers { first: PageIndex(512), end: PageIndex(1024) };
    assert_eq!(target.phase(), TargetPhase::Failed { failure });
}

#[test]
fn a_ready_target_outlives_its_link_and_everything_else_does_not() {
    let lost = || TargetEvent::LinkLost { error: "gone".to_owned() };
    let mut target = receiving();
    for event in last_events(5) {
        handle(&mut target, event);
    }
    assert!(handle(&mut target, lost()).is_empty());
    assert!(matches!(target.phase(), TargetPhase::Ready { .. }));
    handle(&mut target, TargetEvent::Resumed(ResumedParts::default()));
    assert_eq!(target.phase(), TargetPhase::Resumed);
    for mut target in [new(), receiving()] {
        handle(&mut target, lost());
        assert!(matches!(target.phase(), TargetPhase::Failed { .. }));
        assert!(handle(&mut target, TargetEvent::StateLoaded).is_empty());
        handle(&mut target, TargetEvent::Discard);
        assert_eq!(target.phase(), TargetPhase::Discarded);
    }
}

#[test]
fn a_target_says_why_its_source_gave_up() {
    let mut target = receiving();
    handle(&mut target, TargetEvent::LinkClosed { why: "cancelled".to_owned() });
    let TargetPhase::Failed { failure } = target.phase() else { panic!("{:?}", target.phase()) };
    assert_eq!(failure.to_string(), "the source aborted the migration: cancelled");
}

#[test]
fn a_source_that_does_not_fit_is_refused_with_the_reason() {
    let refusal = |change: fn(&mut ToTarget)| {
        let (mut target, mut hello) = (new(), hello());
        change(&mut hello);
        let mut commands = handle(&mut target, TargetEvent::Message(hello));
        assert!(matches!(target.phase(), TargetPhase::Failed { failure: TargetFailure::Refused { .. } }));
        match commands.pop() {
            Some(TargetCommand::Send(ToSource::Refused(refusal))) => refusal,
            other => panic!("{other:?}"),
        }
    };
    let changed = refusal(|hello| {
        if let ToTarget::Hello { version, .. } = hello {
            *version = WireVersion::NEWEST.number() + 1;
        }
    });
    assert!(matches!(changed, Refusal::Version { .. }));
    let changed = refusal(|hello| {
        if let ToTarget::Hello { vm, .. } = hello {
            *vm = VmId(3);
        }
    });
    assert!(matches!(changed, Refusal::OtherMigration { .. }));
    let changed = refusal(|hello| {
        if let ToTarget::Hello { page_count, .. } = hello {
            *page_count += 1;
        }
    });
    assert!(matches!(changed, Refusal::PageCount { .. }));
    let changed = refusal(|hello| {
        if let ToTarget::Hello { streams, .. } = hello {
            *streams = BULK_STREAMS_MAX + 1;
        }
    });
    assert!(matches!(changed, Refusal::Streams { .. }));
}

#[test]
fn messages_out_of_turn_fail_the_target() {
    for event in [
        TargetEvent::Message(ToTarget::Proof(proof(1))),
        TargetEvent::StateReceived(Vec::new()),
        TargetEvent::Message(ToTarget::Stopped {
            last_round: Round(1),
            last_sequences: Vec::new(),
            rest: FinalTransfer::Now,
        }),
    ] {
        let mut target = new();
        handle(&mut target, event);
        let phase = target.phase();
        assert!(
            matches!(phase, TargetPhase::Failed { failure: TargetFailure::Protocol { .. } }),
            "{phase:?}"
        );
    }
    let mut target = receiving();
    handle(&mut target, TargetEvent::Message(hello()));
    assert!(matches!(target.phase(), TargetPhase::Failed { .. }));
}

/// Returns a target that is ready for post-copy, with all pages missing.
fn ready_on_demand() -> Target {
    let mut target = receiving();
    let stopped =
        ToTarget::Stopped { last_round: Round(2), last_sequences: Vec::new(), rest: FinalTransfer::OnDemand };
    let mut missing = PageBitmap::new(1024);
    missing.fill();
    handle(&mut target, TargetEvent::Message(stopped));
    for words in crate::wire::PageWords::of(&missing) {
        handle(&mut target, TargetEvent::Message(ToTarget::Missing(words)));
    }
    handle(&mut target, TargetEvent::StateReceived(vec![1]));
    handle(&mut target, TargetEvent::OnDemandBegun);
    handle(&mut target, TargetEvent::StateLoaded);
    assert!(matches!(target.phase(), TargetPhase::Ready { .. }));
    target
}

/// In post-copy, the vCPUs run briefly before the VM process reports that they do. A page fault in that window must be
/// requested at once, not left to the background transfer.
#[test]
fn a_page_that_is_touched_before_the_machine_is_said_to_run_is_asked_for() {
    let need = |page| TargetCommand::Send(ToSource::Need { page });
    let mut target = ready_on_demand();
    assert_eq!(handle(&mut target, TargetEvent::Fault { page: PageIndex(9) }), [need(PageIndex(9))]);
    // A page that faults while the link is down is requested after the source reconnects.
    let mut target = ready_on_demand();
    handle(&mut target, TargetEvent::LinkLost { error: "gone".to_owned() });
    assert!(handle(&mut target, TargetEvent::Fault { page: PageIndex(9) }).is_empty());
    let rejoin = ToTarget::Rejoin { migration: MigrationId(1), vm: VmId(2) };
    assert_eq!(handle(&mut target, TargetEvent::Message(rejoin)), [TargetCommand::ListMissing]);
    let mut missing = PageBitmap::new(1024);
    missing.fill();
    let listed = handle(&mut target, TargetEvent::MissingListed(missing));
    assert_eq!(listed.last(), Some(&need(PageIndex(9))));
}

/// A post-copy target that has all pages keeps running if the source dies before acknowledging completion.
#[test]
fn a_machine_with_all_of_its_pages_needs_no_source() {
    let mut target = ready_on_demand();
    handle(&mut target, TargetEvent::Resumed(ResumedParts::default()));
    assert_eq!(target.phase(), TargetPhase::Filling { supply: PageSupply::Flows });
    handle(&mut target, TargetEvent::Filled);
    assert!(handle(&mut target, TargetEvent::LinkLost { error: "gone".to_owned() }).is_empty());
    assert_eq!((target.phase(), target.phase().name()), (TargetPhase::Filled, "resumed"));
    assert!(!target.phase().is_final(), "the source may come back to ask");
}

/// Returns the target of a hypervisor after its first round of pages.
fn sharing_memory() -> Target {
    let mut target = Target::of_hypervisor(new().settings, 512);
    let launch = handle(&mut target, TargetEvent::Message(ToTarget::Launch(vec![9])));
    assert_eq!(launch, [TargetCommand::Launch(vec![9])]);
    handle(&mut target, TargetEvent::Message(hello()));
    handle(&mut target, TargetEvent::RoundApplied { round: Round(1) });
    target
}

/// Pauses the source. The state overtakes the last pages.
fn stop_with_early_state(target: &mut Target, rest: FinalTransfer) {
    let stopped = ToTarget::Stopped { last_round: Round(2), last_sequences: Vec::new(), rest };
    handle(target, TargetEvent::Message(stopped));
    assert_eq!(handle(target, TargetEvent::StateReceived(vec![1])), []);
}

#[test]
fn a_hypervisor_loads_its_state_only_after_the_last_pages() {
    let mut target = sharing_memory();
    stop_with_early_state(&mut target, FinalTransfer::Now);
    let commands = handle(&mut target, TargetEvent::RoundApplied { round: Round(2) });
    assert_eq!(commands[1..], [TargetCommand::LoadState(vec![1]), TargetCommand::HashMemory]);
    assert!(!target.start_again(), "the source has paused");
}

#[test]
fn post_copy_may_deliver_all_pages_while_a_hypervisor_loads_its_state() {
    let (mut target, page) = (sharing_memory(), PageIndex(3));
    stop_with_early_state(&mut target, FinalTransfer::OnDemand);
    assert_eq!(handle(&mut target, TargetEvent::OnDemandBegun), [TargetCommand::LoadState(vec![1])]);
    assert_eq!(
        handle(&mut target, TargetEvent::Fault { page }),
        [TargetCommand::Send(ToSource::Need { page })]
    );
    handle(&mut target, TargetEvent::Filled);
    handle(&mut target, TargetEvent::StateLoaded);
    let resumed = handle(&mut target, TargetEvent::Resumed(ResumedParts::default()));
    assert_eq!(resumed.last(), Some(&TargetCommand::Send(ToSource::Complete)));
}

#[test]
fn a_greeting_without_a_launch_is_that_of_a_stream() {
    let mut target = sharing_memory();
    assert!(target.start_again() && !new().start_again());
    let refusal = ToSource::Refused(Refusal::PageCount { page_count: 512 });
    assert_eq!(handle(&mut target, TargetEvent::Message(hello())), [TargetCommand::Send(refusal)]);
}
