//! Proposes the lease table's decisions in as few Raft commits as their order allows.
//!
//! A host that is recorded as silent gets no lease until that record is removed. After a switch reboot, that can be
//! nearly half of all hosts, and their guests stay paused for every commit that precedes the removal.

use futures::future::join_all;
use pool_state::{Command, command::HostCommand};
use proto::HostId;
use std::collections::BTreeSet;
use tokio::sync::mpsc;

/// Capacity of the queue of decisions: two for each host of the largest pool.
pub(super) const QUEUE_LEN: usize = 128;

/// A command from the lease table, with the Raft term in which this host decided it as leader.
pub(super) struct Decision {
    pub term: u64,
    pub command: Command,
}

impl Decision {
    /// Returns the host whose silence this decision records (`true`) or ends (`false`).
    fn silence(&self) -> Option<(HostId, bool)> {
        match self.command {
            Command::Host(HostCommand::HostSilent { host, .. }) => Some((host, true)),
            Command::Host(HostCommand::HostResponded { host }) => Some((host, false)),
            _ => None,
        }
    }

    /// `HostSilent` commands for the same host count as equal, even if they give different durations.
    fn repeats(&self, earlier: &Self) -> bool {
        let is_same_silence = self.silence().is_some() && self.silence() == earlier.silence();
        self.term == earlier.term && (self.command == earlier.command || is_same_silence)
    }
}

/// Empties the queue and returns each decision once, in order. The lease table repeats a decision at every tick until
/// it is committed, so slow commits would otherwise keep the queue full of repetitions.
pub(super) fn distinct(first: Decision, queue: &mut mpsc::Receiver<Decision>) -> Vec<Decision> {
    let mut distinct = vec![first];
    for next in std::iter::from_fn(|| queue.try_recv().ok()).take(QUEUE_LEN) {
        if !distinct.iter().any(|earlier| next.repeats(earlier)) {
            distinct.push(next);
        }
    }
    distinct
}

/// Proposes `decisions` in order, except that adjacent ones about silences are proposed concurrently. Those that the
/// pool state already reflects are dropped, so a host's silence is never recorded and ended in the same batch.
pub(super) async fn propose_all<F: Future>(
    decisions: &[Decision],
    silent_hosts: impl Fn() -> BTreeSet<HostId>,
    propose: impl Fn(u64, Command) -> F,
) {
    let batches: Vec<_> = decisions.chunk_by(|a, b| a.silence().is_some() && b.silence().is_some()).collect();
    for batch in batches {
        let silent = silent_hosts();
        let open =
            batch.iter().filter(|it| it.silence().is_none_or(|(host, goal)| silent.contains(&host) != goal));
        let proposals: Vec<_> = open.map(|it| propose(it.term, it.command.clone())).collect();
        join_all(proposals).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::{Cell, RefCell};

    fn lost(host: u64) -> Command {
        HostCommand::HostLost { host: HostId(host) }.into()
    }

    fn silent(host: u64, silent_ms: u64) -> Command {
        HostCommand::HostSilent { host: HostId(host), silent_ms }.into()
    }

    fn responded(host: u64) -> Command {
        HostCommand::HostResponded { host: HostId(host) }.into()
    }

    #[test]
    fn decisions_that_pile_up_during_a_slow_commit_are_proposed_once() {
        let (sender, mut queue) = mpsc::channel(QUEUE_LEN);
        for command in (1..=40).flat_map(|tick| [lost(1), lost(2), silent(3, tick)]) {
            assert!(sender.try_send(Decision { term: 1, command }).is_ok());
        }
        assert!(sender.try_send(Decision { term: 2, command: lost(1) }).is_ok());
        let distinct = distinct(Decision { term: 1, command: lost(1) }, &mut queue);
        let proposed: Vec<_> = distinct.into_iter().map(|it| (it.term, it.command)).collect();
        assert_eq!(proposed, [(1, lost(1)), (1, lost(2)), (1, silent(3, 1)), (2, lost(1))]);
        assert!(queue.is_empty());
    }

    #[tokio::test]
    async fn silences_share_a_commit_and_other_decisions_keep_their_order() {
        let commands = [
            silent(1, 0),
            silent(3, 0),
            responded(1),
            responded(2),
            responded(4),
            lost(5),
            lost(6),
            silent(7, 0),
        ];
        let (commits, log) = (&Cell::new(0), &RefCell::new(Vec::new()));
        let commit = |_, command| async move {
            let earlier = commits.get();
            log.borrow_mut().push((earlier, command));
            tokio::task::yield_now().await;
            commits.set(earlier + 1);
        };
        propose_all(
            &commands.map(|command| Decision { term: 1, command }),
            || [1, 2].map(HostId).into(),
            commit,
        )
        .await;
        assert_eq!(
            log.take(),
            [
                (0, silent(3, 0)),
                (0, responded(1)),
                (0, responded(2)),
                (1, lost(5)),
                (2, lost(6)),
                (3, silent(7, 0))
            ]
        );
    }
}
