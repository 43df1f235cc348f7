//! Volume availability: which replicas of a volume are usable, and why a volume can't be opened.
//!
//! A replica is valid only in the store with which it joined the in-sync set, identified by the incarnation
//! `BOOT_ID:LOG_ID`:
//!
//! | replica's host | current store | data in the replica |
//! |---|---|---|
//! | up | the same, without a power loss | all writes |
//! | up | the same log after a reboot | flushed writes |
//! | down, or no report since a recovery | not known to differ | all writes, or flushed writes |
//! | any | another log, or the replica is missing from it | none |
//!
//! The flushed writes are enough for a booting guest. Other owners wait while a replica with all writes may return. For
//! a volume that has never been opened, every store is up to date, even one that was created later.
//!
//! After a pool recovery, no replica is usable until the replica inventory has found the most recent ones.

use crate::replay::OldRule;
use crate::{
    recovery::JUMP,
    rejection::{Rejection, VolumeRejection},
    state::{IsrMember, PoolState, Store, Volume},
};
use types::HostId;

/// Whether an in-sync replica is reachable, and which writes it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemberStatus {
    /// The replica is reachable and has all writes.
    Serves,
    /// The replica is reachable but has lost power, so it is only known to have the flushed writes.
    Flushed,
    /// The replica is unreachable and may hold writes that the other in-sync replicas lack.
    Away,
    /// The replica is unreachable, and its host has lost power, so it has at most the flushed writes.
    AwayFlushed,
    /// The replica's data is gone, because its host now has a different store from the one that held it.
    Gone,
}

impl PoolState {
    /// Returns the replicas from which the next owner may start: the in-sync set, plus those left out of an epoch that
    /// never started.
    pub(crate) fn admissible_members(&self, volume: &Volume) -> Vec<IsrMember> {
        let is_out = |member: &&IsrMember| {
            volume.replicas.contains(&member.store) && volume.isr_member(member.store).is_none()
        };
        let mut members: Vec<IsrMember> =
            volume.isr.iter().chain(volume.left_out.iter().filter(is_out)).cloned().collect();
        members.sort_unstable_by_key(|member| member.store);
        members
    }

    /// Returns whether a volume is known never to have been written. After a pool recovery this is unknown, because the
    /// restored state may predate the volume's first owner.
    pub(crate) fn is_blank(&self, volume: &Volume) -> bool {
        let was_denied = |member: &IsrMember| *member == IsrMember::gone(member.store);
        !self.replays(OldRule::UnprovedReplicas)
            && volume.epoch_history.iter().all(|epoch| epoch.start_seq.is_none())
            && volume.epoch.0 < JUMP
            && volume.origin.is_none()
            && volume.chosen.is_none()
            && volume.snapshots.is_empty()
            && volume.unclaimed_at.is_empty()
            && !volume.isr.iter().any(was_denied)
    }

    fn member_status(&self, volume: &Volume, member: &IsrMember) -> MemberStatus {
        let Some(store) = self.store(member.store).filter(|store| store.host.is_member()) else {
            return MemberStatus::Gone;
        };
        // After a pool recovery, a store has no incarnation until its host reports again. Until then, treat the member
        // as away with only its flushed writes.
        let Some(present) = store.incarnation() else { return MemberStatus::AwayFlushed };
        if store.is_up() && self.is_blank(volume) {
            return MemberStatus::Serves;
        }
        let is_same = member.after_power_loss(present).is_some();
        match (store.is_up(), self.is_current(member)) {
            (true, true) => MemberStatus::Serves,
            (false, true) => MemberStatus::Away,
            (true, false) if is_same => MemberStatus::Flushed,
            (false, false) if is_same => MemberStatus::AwayFlushed,
            (_, false) => MemberStatus::Gone,
        }
    }

    /// Returns whether an in-sync replica is unreachable but may come back. It may then hold newer data than a replica
    /// that an operator picks for volume recovery.
    pub(crate) fn may_return(&self, volume: &Volume, member: &IsrMember) -> bool {
        matches!(self.member_status(volume, member), MemberStatus::Away | MemberStatus::AwayFlushed)
    }

    /// Returns whether the store of an in-sync member is still the one that held the replica, even if it is unreachable
    /// now.
    pub(crate) fn still_holds_replica(&self, volume: &Volume, member: &IsrMember) -> bool {
        self.member_status(volume, member) != MemberStatus::Gone
    }

    /// Explains which missing hosts or disks keep a volume from being opened. Returns `None` if the volume is open or
    /// can be opened.
    #[must_use]
    pub fn why_unavailable(&self, volume: &Volume) -> Option<String> {
        if let Some(problem) = self.inventory_wait_reason(volume) {
            return Some(problem);
        }
        let members = self.admissible_members(volume);
        let standings: Vec<MemberStatus> =
            members.iter().map(|member| self.member_status(volume, member)).collect();
        let has = |standing| standings.contains(&standing);
        if has(MemberStatus::Serves) || (has(MemberStatus::Flushed) && !has(MemberStatus::Away)) {
            return None;
        }
        let missing = members.iter().zip(&standings).filter_map(|(member, standing)| {
            let store = self.store(member.store);
            let host = self.store_name(member.store);
            match standing {
                MemberStatus::Serves | MemberStatus::Flushed => None,
                MemberStatus::Away | MemberStatus::AwayFlushed if store.is_some_and(|it| it.problem().is_some()) => {
                    let problem = store.and_then(|it| it.problem()).map_or("", |problem| &problem.text);
                    Some(format!("disk {host} can't be used: {problem}"))
                }
                MemberStatus::Away if has(MemberStatus::Flushed) => Some(format!("host {host} is down and may have the only replica with the latest writes")),
                MemberStatus::AwayFlushed if store.is_some_and(|it| it.host.is_up()) => {
                    Some(format!("host {host} has not reported its block store yet"))
                }
                MemberStatus::Away | MemberStatus::AwayFlushed => {
                    let word = store.map_or("removed", |it| it.host.state_word());
                    Some(format!("host {host} is {word}"))
                }
                MemberStatus::Gone => Some(format!(
                    "the block store of host {host} is not the one with its {}: a disk is missing, was emptied or \
                     is damaged",
                    "replica"
                )),
            }
        });
        Some(missing.collect::<Vec<_>>().join("; "))
    }

    /// Returns whether the pool is still waiting for a running host to report a store that may hold a volume's replica.
    #[must_use]
    pub fn awaits_stores(&self) -> bool {
        let is_silent = |store: Store<'_>| store.is_up() && store.incarnation().is_none();
        let at_silent = |member: &IsrMember| self.store(member.store).is_some_and(is_silent);
        self.awaits_reports()
            || (self.stores().any(is_silent)
                && self.volumes.values().any(|volume| self.admissible_members(volume).iter().any(at_silent)))
    }

    /// Returns the hosts with a replica from which a volume can be opened now.
    #[must_use]
    pub fn hosts_to_open_at(&self, volume: &Volume) -> Vec<HostId> {
        if self.awaits_inventory(volume.id) {
            return Vec::new();
        }
        let members = self.admissible_members(volume);
        let at = |wanted| {
            let of = members.iter().filter(move |member| self.member_status(volume, member) == wanted);
            of.map(|member| self.host_of_store(member.store)).collect::<Vec<_>>()
        };
        let serving = at(MemberStatus::Serves);
        if serving.is_empty() && self.why_unavailable(volume).is_none() {
            at(MemberStatus::Flushed)
        } else {
            serving
        }
    }

    /// Returns whether the volume must be reopened because all its in-sync replicas have lost power, while their
    /// flushed data is still available.
    #[must_use]
    pub fn needs_reopen_after_power_loss(&self, volume: &Volume) -> bool {
        !volume.isr.iter().any(|member| self.is_current(member)) && self.why_unavailable(volume).is_none()
    }

    /// Returns whether only a booting guest may open the volume: the reachable replicas have lost power, and one that
    /// may have later, unflushed writes is down.
    pub(crate) fn has_only_flushed_writes(&self, volume: &Volume) -> bool {
        let members = self.admissible_members(volume);
        let has = |status| members.iter().any(|member| self.member_status(volume, member) == status);
        !self.replays(OldRule::WaitForDownReplicas)
            && self.inventory_wait_reason(volume).is_none()
            && has(MemberStatus::Flushed)
            && has(MemberStatus::Away)
            && !has(MemberStatus::Serves)
    }

    /// Checks that a volume has a replica from which a new owner can start.
    pub(crate) fn check_available(&self, volume: &Volume) -> Result<(), Rejection> {
        match self.why_unavailable(volume).filter(|_| !self.replays(OldRule::UnprovedReplicas)) {
            Some(problem) => {
                let volume = volume.name.clone();
                Err(Rejection::Volume(VolumeRejection::VolumeUnavailable { volume, problem }))
            }
            None => Ok(()),
        }
    }
}
