//! Tests of the phase transition table and of the strings that released processes use.

use super::ProcessPhase::{Configured, Empty, Ended, Ending, Failed, Incoming, Live, Starting, Stopped};
use super::*;

#[test]
fn exactly_the_steps_of_the_table_are_legal() {
    let table: [(ProcessPhase, &[ProcessPhase]); 9] = [
        (Empty, &[Configured, Ending, Ended]),
        (Configured, &[Starting, Incoming, Ending, Ended]),
        (Starting, &[Live, Stopped, Failed, Ending, Ended]),
        (Incoming, &[Live, Stopped, Failed, Ending, Ended]),
        (Live, &[Stopped, Failed, Ending, Ended]),
        (Stopped, &[Ended]),
        (Failed, &[Ended]),
        (Ending, &[Ended]),
        (Ended, &[]),
    ];
    assert_eq!(table.map(|(phase, _)| phase), ProcessPhase::ALL);
    for (phase, next) in table {
        for other in ProcessPhase::ALL {
            assert_eq!(phase.may_become(other), next.contains(&other), "{phase:?} to {other:?}");
        }
    }
}

#[test]
fn a_process_that_was_told_to_stop_never_runs_again() {
    let mut reached = vec![Ending];
    let mut index = 0;
    while let Some(phase) = reached.get(index).copied() {
        let next = ProcessPhase::ALL.into_iter().filter(|next| phase.may_become(*next));
        reached.extend(next);
        index += 1;
    }
    assert_eq!(reached, [Ending, Ended]);
}

/// The state and phase names must not change: running processes report them, and newer daemons must parse them.
#[test]
fn the_released_words_stay() {
    let words = |all: &[ProcessState]| all.iter().map(|it| it.word()).collect::<Vec<_>>();
    assert_eq!(
        words(ProcessState::ALL),
        ["empty", "configured", "starting", "incoming", "running", "paused", "fenced", "stopped", "failed"]
    );
    let source: Vec<_> = SourcePhase::ALL.iter().map(|phase| phase.word()).collect();
    assert_eq!(source, ["copying", "paused", "commit-proposed", "committed", "done", "aborted", "lost"]);
    let target: Vec<_> = TargetPhase::ALL.iter().map(|phase| phase.word()).collect();
    assert_eq!(
        target,
        ["listening", "receiving", "ready", "activating", "filling", "starved", "resumed", "failed"]
    );
    for state in ProcessState::ALL {
        assert_eq!(ProcessState::of_word(state.word()), *state);
    }
    assert_eq!(ProcessState::of_word(""), ProcessState::Empty, "a volume's process before its configuration");
    for part in [MigrationPart::Source(SourcePhase::Lost), MigrationPart::Target(TargetPhase::Starved)] {
        let (role, phase) = part.words();
        assert_eq!(MigrationPart::of_words(role, phase), Some(part));
    }
    for exit in [GuestExit::None, GuestExit::Poweroff, GuestExit::Reboot, GuestExit::Crash] {
        assert_eq!(GuestExit::of_word(exit.word()), exit);
    }
}

#[test]
fn a_word_of_a_later_release_is_unknown_and_never_taken_for_another() {
    for word in ["suspended", "unknown", "Running", "running "] {
        assert_eq!(ProcessState::of_word(word), ProcessState::Unknown, "{word}");
    }
    assert_eq!(MigrationPart::of_words("witness", "copying"), None);
    let later = MigrationPart::of_words("source", "compressing").unwrap();
    assert_eq!(later, MigrationPart::Source(SourcePhase::Unknown));
    assert!(!later.is_final(), "it may still need its daemon");
}
