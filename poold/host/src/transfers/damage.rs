//! Asks volume owners to check for blocks that no replica can read, and reports the results to the pool.
//!
//! A background loop checks each open volume whose damage record is out of date. That can be too late: the owner may
//! exit first, or an operator may query the record right after a command. So scrubs, exports, snapshot operations and
//! the closing of a volume each wait for a check of their own.

use super::VolumeTransfers;
use pool_state::{
    Command, PoolState,
    command::{RecordDamage, VolumeCommand},
    state::{BlockRange, DamageFindings, Volume},
};
use poold_core::polling;
use proto::{
    Epoch, SnapshotId, TaskId, VolumeId,
    v1::{self, VolumeCheckRequest, VolumeChecked, VolumeStatus},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::{task::JoinHandle, time::Instant};

/// Polling interval for outdated damage records.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum time that an operation on a volume waits for a check of its damaged blocks. A longer check continues in the
/// background while the volume is open.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// After a damage check, the next check of that volume is delayed by this multiple of the check's duration. This limits
/// the load on a slow, failing disk.
const REST_FACTOR: u32 = 4;

impl VolumeTransfers {
    /// Keeps the damage records of the volumes open on this host up to date, until the daemon stops.
    pub async fn watch_damage(self) {
        let mut checks: BTreeMap<(VolumeId, Epoch), JoinHandle<()>> = BTreeMap::new();
        while self.context.shutdown.run_until_cancelled(polling::next(POLL_INTERVAL)).await.is_some() {
            checks.retain(|_, check| !check.is_finished());
            let state = self.context.consensus.local();
            let statuses = self.supervisor.processes().into_iter().filter_map(|process| process.status);
            for due in statuses.flat_map(|status| status.volumes).filter_map(|open| due(&state, &open)) {
                let copies = self.clone();
                let check = async move {
                    let begun = Instant::now();
                    copies.check(due, None).await;
                    tokio::time::sleep(begun.elapsed() * REST_FACTOR).await;
                };
                checks.entry(due).or_insert_with(|| tokio::spawn(check));
            }
        }
        checks.values().for_each(JoinHandle::abort);
    }

    /// Checks a volume for damaged blocks through its owner, which must run on this host at the given epoch. `scrub` is
    /// the scrub task that the owner has just completed, if any.
    pub(crate) async fn check_damage(&self, owner: (VolumeId, Epoch), scrub: Option<TaskId>) {
        if tokio::time::timeout(WAIT_MAX, self.check(owner, scrub)).await.is_err() {
            tracing::warn!(volume = %owner.0, "the check for damaged blocks timed out");
        }
    }

    /// Checks a volume for damaged blocks and reports the result. A failure leaves the volume's damage record
    /// unchanged, so the check is retried.
    async fn check(&self, (id, epoch): (VolumeId, Epoch), scrub: Option<TaskId>) {
        let state = self.context.consensus.local();
        let owner = state.owner_process(id, epoch);
        let (Some(key), Some(volume)) = (owner, state.volumes.get(&id)) else { return };
        let Some(machine) = self.supervisor.machine(key) else { return };
        let status = self.supervisor.process(key).and_then(|process| process.status);
        let open = status.into_iter().flat_map(|status| status.volumes).find(|open| open.volume_id == id.0);
        let known = open.and_then(|open| open.faults).map_or(0, |faults| faults.damage_digest);
        let stamp = state.damage_stamp(volume, known);
        let findings = match machine.volume_check(request(&state, volume)).await {
            Ok(checked) => findings(checked),
            Err(error) => return tracing::debug!(volume = %id, %error, "can't check for damaged blocks"),
        };
        // Report to the pool only if the volume has or had damaged blocks, so that undamaged volumes add no Raft log
        // entry.
        if !findings.is_empty() || state.needs_damage_check(volume, known) || has_findings(volume) {
            let report = RecordDamage { volume: id, epoch, findings, stamp, scrub };
            self.context.report(Command::Volume(VolumeCommand::RecordDamage(report))).await;
        }
    }
}

fn has_findings(volume: &Volume) -> bool {
    volume.damage.as_ref().is_some_and(|record| !record.findings.is_empty())
}

/// Returns the volume and epoch if an open volume needs a damage check.
fn due(state: &PoolState, open: &VolumeStatus) -> Option<(VolumeId, Epoch)> {
    let volume = state.volumes.get(&VolumeId(open.volume_id)).filter(|it| it.epoch.0 == open.epoch)?;
    let is_open = matches!(open.state.as_str(), "active" | "stalled");
    let is_due = is_open && state.needs_damage_check(volume, open.faults.as_ref()?.damage_digest);
    is_due.then_some((volume.id, volume.epoch))
}

fn request(state: &PoolState, volume: &Volume) -> VolumeCheckRequest {
    let range = |BlockRange { first, count }| v1::BlockRange { first, count };
    let suspects = state.suspect_blocks(volume).into_iter().map(range).collect();
    VolumeCheckRequest { volume_id: volume.id.0, suspects }
}

fn findings(checked: VolumeChecked) -> DamageFindings {
    let range = |v1::BlockRange { first, count }| BlockRange { first, count };
    let snapshots = checked.snapshot_ids.into_iter().take(pool_state::limits::VOLUME_DEPTH_MAX);
    let findings = DamageFindings {
        ranges: checked.ranges.into_iter().map(range).collect(),
        unlisted: 0,
        snapshots: snapshots.map(SnapshotId).collect(),
        snapshot_ranges: checked.snapshot_ranges.into_iter().map(range).collect(),
        is_partial: checked.partial,
    };
    findings.bounded()
}
