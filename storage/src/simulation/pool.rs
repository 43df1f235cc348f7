//! A model of the pool's state for one volume, with the same volume and ownership rules as `pool-state`.

use crate::safety::Rule;
use crate::types::{
    AttachRefused, Attachment, EpochStart, IsrMember, ProposalError, ReplicaHistory, VolumeProposal,
    VolumeView,
};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{AttachmentSecret, ByteCount, Epoch, Incarnation, IsrVersion, Sequence, StoreId};

/// The committed pool state of the simulated volume.
#[derive(Debug, Clone)]
pub struct Pool {
    pub size: ByteCount,
    pub epoch: Epoch,
    pub isr_version: IsrVersion,
    pub isr: Vec<IsrMember>,
    /// The start of every epoch in which the volume was active. Unlike the real pool, this model never forgets old
    /// ones.
    pub history: Vec<EpochStart>,
    /// The last reported incarnation of each store.
    pub incarnations: BTreeMap<StoreId, Incarnation>,
    pub min_isr: u32,
    /// Each epoch with its start time, for simulating hosts with a stale view.
    epochs: Vec<(Duration, Epoch)>,
}

pub fn secret(epoch: Epoch) -> AttachmentSecret {
    let mut secret = [0; 32];
    secret[..8].copy_from_slice(&epoch.0.to_le_bytes());
    AttachmentSecret(secret)
}

/// Returns the log id of an incarnation, which survives a reboot but not a disk replacement.
fn log_of(incarnation: &Incarnation) -> &str {
    incarnation.0.split_once(':').map_or("", |(_, log)| log)
}

impl Pool {
    pub fn new(size: ByteCount, min_isr: u32) -> Self {
        Self {
            size,
            epoch: Epoch(0),
            isr_version: IsrVersion(1),
            isr: Vec::new(),
            history: Vec::new(),
            incarnations: BTreeMap::new(),
            min_isr,
            epochs: vec![(Duration::ZERO, Epoch(0))],
        }
    }

    pub fn view(&self) -> VolumeView {
        VolumeView {
            epoch: self.epoch,
            isr_version: self.isr_version,
            isr: self.isr.clone(),
            epoch_history: self.history.clone(),
        }
    }

    pub fn is_current(&self, member: &IsrMember) -> bool {
        self.incarnations.get(&member.store) == Some(&member.incarnation)
    }

    /// Returns whether every in-sync member has lost power.
    pub fn has_lost_all(&self) -> bool {
        !self.isr.iter().any(|member| self.is_current(member))
    }

    /// Starts the next epoch for a new owner; `start` is the epoch's starting sequence number in a handover. Returns
    /// whether all in-sync replicas had lost power and were readmitted to the in-sync set.
    pub fn raise(&mut self, now: Duration, start: Option<Sequence>) -> bool {
        let readmitted = self.has_lost_all();
        if readmitted {
            let lives = &self.incarnations;
            // Don't readmit a replica whose disk was replaced: it holds none of the writes that its host acknowledged.
            let is_same = |member: &IsrMember| log_of(&member.incarnation) == log_of(&lives[&member.store]);
            self.isr.retain(|member| is_same(member) || !Rule::MemberKeepsItsLog.holds());
            for member in &mut self.isr {
                member.incarnation = lives[&member.store].clone();
            }
            self.isr_version = self.isr_version.next();
        }
        if self.history.last().is_some_and(|last| last.start.is_none()) {
            self.history.pop();
        }
        self.epoch = self.epoch.next();
        self.history.push(EpochStart { epoch: self.epoch, start });
        self.epochs.push((now, self.epoch));
        readmitted
    }

    /// Decides whether an owner may attach to a replica. The replica's host knows the pool state as of time `seen`.
    pub fn attachment(
        &self,
        store: StoreId,
        epoch: Epoch,
        seen: Duration,
    ) -> Result<Attachment, AttachRefused> {
        let local =
            self.epochs.iter().rev().find(|(at, _)| *at <= seen).map_or(Epoch(0), |(_, epoch)| *epoch);
        let current = if local >= epoch { local } else { self.epoch };
        if current > epoch {
            return Err(AttachRefused::StaleEpoch { current });
        }
        if current < epoch {
            return Err(AttachRefused::Unavailable { cause: "not known".to_owned() });
        }
        let is_in_sync = self.isr.iter().any(|member| member.store == store);
        let was_opened = self.history.iter().any(|epoch| epoch.start.is_some());
        let history = if is_in_sync && was_opened { ReplicaHistory::Opened } else { ReplicaHistory::Blank };
        Ok(Attachment { epoch, secret: secret(epoch), size: self.size, history, is_read_once: false })
    }

    /// Applies an owner's proposal to start an epoch or change the in-sync set, and returns the volume's new state.
    pub fn propose(&mut self, proposal: &VolumeProposal) -> Result<VolumeView, ProposalError> {
        let refused = |cause: &str| Err(ProposalError::Refused { cause: cause.to_owned() });
        match proposal {
            VolumeProposal::RecordStart { epoch, start, .. } => {
                if *epoch != self.epoch {
                    return Err(ProposalError::Fenced { current: self.epoch });
                }
                let last = self.history.last_mut().expect("the present epoch is in it");
                match last.start {
                    None => last.start = Some(*start),
                    Some(known) if known == *start => {}
                    Some(_) => return refused("another start is recorded"),
                }
            }
            VolumeProposal::RemoveFromIsr { epoch, isr_version, store, incarnation, .. } => {
                self.check(*epoch, *isr_version)?;
                let leaving = IsrMember { store: *store, incarnation: incarnation.clone() };
                if !self.isr.contains(&leaving) {
                    return refused("not in the in-sync set");
                }
                if !self.isr.iter().any(|member| *member != leaving && self.is_current(member)) {
                    return refused("the in-sync set would be empty");
                }
                self.isr.retain(|member| *member != leaving);
                self.isr_version = self.isr_version.next();
            }
            VolumeProposal::AddToIsr { epoch, isr_version, store, incarnation, .. } => {
                self.check(*epoch, *isr_version)?;
                let entering = IsrMember { store: *store, incarnation: incarnation.clone() };
                if !self.is_current(&entering) {
                    return refused("stale incarnation");
                }
                if !self.isr.contains(&entering) {
                    self.isr.retain(|member| member.store != *store);
                    self.isr.push(entering);
                    self.isr.sort_unstable_by_key(|member| member.store);
                    self.isr_version = self.isr_version.next();
                }
            }
        }
        Ok(self.view())
    }

    fn check(&self, epoch: Epoch, isr_version: IsrVersion) -> Result<(), ProposalError> {
        if epoch != self.epoch {
            return Err(ProposalError::Fenced { current: self.epoch });
        }
        if isr_version != self.isr_version {
            return Err(ProposalError::Conflict { view: self.view() });
        }
        Ok(())
    }
}
