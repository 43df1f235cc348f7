//! Fencing notifications: tells connected owners that an owner with a newer epoch has attached.
//!
//! A replica rejects an old owner's requests once it has promised a newer epoch, but an idle owner would never notice.
//! Since a fenced owner stops its VM, every replica that the new owner reaches notifies the old one immediately. Safety
//! does not depend on this: an owner that misses the notification is still rejected.

use crate::replica::{Refused, Watermark};
use crate::safety::Rule;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::watch;
use types::{Epoch, VolumeId};

/// The channel that tells an owner's connection of the replica's write progress, and that the owner has been fenced.
type Marks = watch::Sender<Watermark>;

/// The owners attached to one volume: each owner's epoch and the channel to its connection.
type Owners = Vec<(Epoch, Weak<Marks>)>;

/// Registry of the connected owners, by volume.
#[derive(Debug, Default)]
pub(super) struct Attachments {
    owners: Mutex<BTreeMap<VolumeId, Owners>>,
}

impl Attachments {
    /// Registers a newly attached owner and fences the volume's owners with older epochs.
    pub(super) fn add(&self, volume: VolumeId, epoch: Epoch, marks: &Arc<Marks>) {
        let mut owners = self.owners.lock().unwrap_or_else(PoisonError::into_inner);
        // Remove owners whose connections have closed, so that the registry doesn't grow beyond the open connections.
        owners.retain(|_, of_volume| {
            of_volume.retain(|(_, marks)| marks.strong_count() > 0);
            !of_volume.is_empty()
        });
        let of_volume = owners.entry(volume).or_default();
        if Rule::EpochIsChecked.holds() {
            let older = of_volume.iter().filter(|(older, _)| *older < epoch);
            for marks in older.filter_map(|(_, marks)| marks.upgrade()) {
                marks.send_modify(|mark| mark.refused = Some(Refused::Fenced { promised: epoch }));
            }
        }
        of_volume.push((epoch, Arc::downgrade(marks)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_owners_of_the_volume_are_told_and_nobody_else() {
        let attachments = Attachments::default();
        let owner = || Arc::new(watch::channel(Watermark::default()).0);
        let (old, new, other, gone) = (owner(), owner(), owner(), owner());
        attachments.add(VolumeId(1), Epoch(2), &gone);
        drop(gone);
        attachments.add(VolumeId(1), Epoch(3), &old);
        attachments.add(VolumeId(2), Epoch(1), &other);
        attachments.add(VolumeId(1), Epoch(4), &new);
        assert_eq!(old.borrow().refused, Some(Refused::Fenced { promised: Epoch(4) }));
        assert!(new.borrow().refused.is_none() && other.borrow().refused.is_none());
        assert_eq!(attachments.owners.lock().unwrap()[&VolumeId(1)].len(), 2, "who has gone is forgotten");
    }
}
