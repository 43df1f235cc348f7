//! Decides from the other hosts' answers whether a host may start.
//!
//! | a peer reports | the start |
//! |---|---|
//! | more starts than the data directory has counted | is refused: the directory is a stale copy |
//! | that this host is not a member, and no peer with a leader says otherwise | is refused: the host was removed, or the pool was recovered without it |
//! | anything else, or nothing | proceeds |

use super::OwnStarts;
use proto::HostId;
use std::time::Duration;

/// Time to wait for the remaining answers to a start counter query once half the hosts have answered. Hosts that are up
/// answer at about the same time.
const GRACE: Duration = Duration::from_millis(200);

/// A peer's answer when a host asks which of its daemon starts the peer has recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerAnswer {
    /// The peer tracks how often each daemon has started, and reports what it knows about the asking host.
    Knows {
        /// The highest start count that the peer has recorded for the asking host's daemon.
        start: u64,
        /// Whether the asking host is a member of the peer's pool; `None` if the peer can't tell.
        is_member: Option<bool>,
        /// Whether the peer's pool has had a leader recently.
        has_leader: bool,
        /// Whether the asking host is a voter in the peer's pool.
        is_voter: bool,
    },
    /// The peer can't say how often this host's daemon has started, for example because it was removed.
    NoInformation,
}

/// The combined answers of all peers that were asked about this host's daemon starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RoundResult {
    /// The highest daemon start counter that any peer has recorded for this host.
    pub known: u64,
    /// The peers that answered this host's query for its daemon start counter.
    pub answered: Vec<HostId>,
    /// A peer that follows a Raft leader and confirms that this host is a member, which shows that this host's pool is
    /// running.
    pub home: Option<HostId>,
    /// A peer that has a Raft leader and confirms that this host is a voter in the peer's pool, if any.
    pub votes_with: Option<HostId>,
}

/// The reason why a peer refused the start of this host's daemon.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartRefused {
    /// The data directory is stale: the pool knows of a later start of the host.
    #[error("{by} has recorded start {known} of this host, but this data directory only start {own}")]
    OldCopy {
        /// The peer that has recorded a later daemon start of this host.
        by: HostId,
        /// The highest daemon start counter that the peer has recorded for this host.
        known: u64,
        /// Number of daemon starts recorded in this host's data directory.
        own: u64,
    },
    /// The host is no longer a member of the pool.
    #[error("{by} says that this host is no member of the pool any more")]
    NoMember {
        /// The peer that reported that this host is not a member.
        by: HostId,
    },
}

/// Collects the other hosts' answers when a starting daemon asks them about its start counter.
#[derive(Debug)]
pub struct Round {
    own: OwnStarts,
    others: usize,
    finding: RoundResult,
    knower: Option<HostId>,
    /// A peer, if any, that has replied that this host is not a member of the pool.
    without: Option<HostId>,
}

impl Round {
    /// Creates a check that compares `own`, the daemon start counter in this data directory, with the values that the
    /// peers have recorded. `others` is the number of peers.
    #[must_use]
    pub fn new(own: OwnStarts, others: usize) -> Self {
        let finding = RoundResult::default();
        Self { own, others, finding, knower: None, without: None }
    }

    /// Records a peer's answer to the query about this host's start count. Returns how much longer to wait for the
    /// remaining peers, or `None` to keep the original deadline.
    pub fn record(&mut self, host: HostId, word: PeerAnswer) -> Option<Duration> {
        self.finding.answered.push(host);
        if let PeerAnswer::Knows { start, is_member, has_leader, is_voter } = word {
            if start > self.finding.known {
                (self.finding.known, self.knower) = (start, Some(host));
            }
            match is_member {
                Some(true) if has_leader => {
                    self.finding.home = Some(host);
                    self.finding.votes_with = self.finding.votes_with.or(is_voter.then_some(host));
                }
                Some(false) => self.without = Some(host),
                Some(true) | None => {}
            }
        }
        let answered = self.finding.answered.len();
        match self.others.saturating_sub(answered) {
            0 => Some(Duration::ZERO),
            left if left <= answered => Some(GRACE),
            _ => None,
        }
    }

    /// Ends the start counter query, and decides from the peers' answers whether this host's daemon may start.
    ///
    /// # Errors
    /// The data directory is stale, or the host is no longer a member.
    pub fn end(self) -> Result<RoundResult, StartRefused> {
        if let Some(by) = self.without.filter(|_| self.finding.home.is_none()) {
            return Err(StartRefused::NoMember { by });
        }
        match (self.own, self.knower) {
            (OwnStarts::Counted(own), Some(by)) if self.finding.known > own => {
                Err(StartRefused::OldCopy { by, known: self.finding.known, own })
            }
            _ => Ok(self.finding),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: HostId = HostId(2);
    const B: HostId = HostId(3);

    fn knows(start: u64) -> PeerAnswer {
        PeerAnswer::Knows { start, is_member: Some(true), has_leader: true, is_voter: false }
    }

    fn end(own: OwnStarts, words: &[(HostId, PeerAnswer)]) -> Result<RoundResult, StartRefused> {
        let mut round = Round::new(own, 2);
        for (host, word) in words {
            round.record(*host, *word);
        }
        round.end()
    }

    #[test]
    fn a_folder_that_knows_fewer_starts_than_anybody_is_an_old_copy() {
        let own = OwnStarts::Counted(4);
        assert!(end(own, &[(A, knows(4)), (B, knows(3))]).is_ok());
        let old = StartRefused::OldCopy { by: B, known: 5, own: 4 };
        assert_eq!(end(own, &[(A, knows(4)), (B, knows(5))]), Err(old));
        assert_eq!(
            end(OwnStarts::Unknown, &[(A, knows(5))]),
            Ok(RoundResult { known: 5, answered: vec![A], home: Some(A), votes_with: None })
        );
        assert!(end(own, &[]).is_ok(), "nobody is there");
        assert!(
            end(own, &[(A, PeerAnswer::NoInformation), (B, PeerAnswer::NoInformation)]).is_ok(),
            "hosts that do not count"
        );
    }

    #[test]
    fn a_host_that_the_pool_was_recovered_without_stays_away_unless_its_own_pool_lives() {
        let without =
            PeerAnswer::Knows { start: 0, is_member: Some(false), has_leader: true, is_voter: false };
        let alone = PeerAnswer::Knows { start: 0, is_member: Some(true), has_leader: false, is_voter: true };
        let own = OwnStarts::Counted(4);
        assert_eq!(end(own, &[(A, without), (B, alone)]), Err(StartRefused::NoMember { by: A }));
        assert!(end(own, &[(A, without), (B, knows(4))]).is_ok(), "recovered by mistake");
    }

    #[test]
    fn a_host_has_a_vote_where_a_pool_with_a_leader_says_so() {
        let votes =
            |has_leader| PeerAnswer::Knows { start: 4, is_member: Some(true), has_leader, is_voter: true };
        let votes_with = |words: &[(HostId, PeerAnswer)]| end(OwnStarts::Unknown, words).unwrap().votes_with;
        assert_eq!(votes_with(&[(A, votes(true)), (B, knows(4))]), Some(A));
        assert_eq!(votes_with(&[(A, votes(false)), (B, knows(4))]), None, "its pool has ended");
    }

    #[test]
    fn half_of_the_others_are_enough_after_a_moment() {
        let mut round = Round::new(OwnStarts::Counted(1), 3);
        assert_eq!(round.record(A, knows(1)), None);
        assert_eq!(round.record(B, knows(1)), Some(GRACE));
        assert_eq!(round.record(HostId(4), knows(1)), Some(Duration::ZERO));
        assert_eq!(
            Round::new(OwnStarts::Counted(1), 2).record(A, knows(1)),
            Some(GRACE),
            "one of three is dead"
        );
    }
}
