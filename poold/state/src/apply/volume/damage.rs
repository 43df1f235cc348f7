//! Records the blocks that no replica can read, as the owner of a volume reports them.

use crate::{
    apply::{Applied, Change},
    command::RecordDamage,
    outcome::Outcome,
    rejection::Rejection,
    state::{DamageFindings, DamageRecord},
};

impl Change<'_> {
    pub(crate) fn record_damage(&mut self, report: &RecordDamage) -> Applied {
        let volume = self.state.volume(report.volume)?;
        if volume.epoch != report.epoch {
            let (volume, isr_version) = (volume.name.clone(), volume.isr_version);
            return Err(Rejection::StaleVolume { volume, epoch: report.epoch, isr_version });
        }
        let before = volume.damage.clone().unwrap_or_default();
        let snapshots = volume.snapshots.iter().filter(|id| report.findings.snapshots.contains(id));
        let snapshots = snapshots.copied().collect();
        let mut findings = DamageFindings { snapshots, ..report.findings.clone() }.bounded();
        // If the previous owner's list of damaged blocks overflowed, a new owner learns the full set only from a scrub.
        let knows_all =
            !before.findings.overflows() || before.counted_epoch == report.epoch || report.scrub.is_some();
        findings.is_partial |= !knows_all;
        let counted_epoch = if knows_all { report.epoch } else { before.counted_epoch };
        // Replace the recorded scrub task only if this report found damage. A scrub can also fail because of a failed
        // repair, in which case the findings are empty.
        let scrub = report.scrub.filter(|_| !findings.is_empty()).or(before.scrub);
        let record = DamageRecord { findings, stamp: report.stamp, counted_epoch, scrub };
        self.volume_mut(report.volume)?.damage = Some(Box::new(record));
        Ok(Outcome::Volume(report.volume))
    }
}
