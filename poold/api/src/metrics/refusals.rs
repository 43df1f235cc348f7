//! Counts refused NBD connections over the daemon's lifetime. The total must never decrease: Prometheus would take that
//! for a restart and count everything again.

use poold_host::supervisor::{ProcessKey, ProcessView};
use std::collections::BTreeMap;

/// Counts of refused NBD connections, for both running and exited volume processes.
#[derive(Debug, Default)]
pub struct Refusals {
    present: BTreeMap<ProcessKey, u64>,
    ended: u64,
}

impl Refusals {
    /// Updates the counts of refused NBD connections from the running processes, and returns the total.
    pub fn count(&mut self, processes: &[ProcessView]) -> u64 {
        for process in processes {
            let said = process.status.as_ref().and_then(|status| Some(status.nbd.as_ref()?.refused));
            let count = self.present.entry(process.key).or_default();
            // An exiting process no longer reports NBD status, so keep its last count.
            *count = said.unwrap_or(0).max(*count);
        }
        let is_gone = |key: &ProcessKey| !processes.iter().any(|process| process.key == *key);
        self.ended += self.present.extract_if(.., |key, _| is_gone(key)).map(|(_, count)| count).sum::<u64>();
        self.ended + self.present.values().sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        Epoch, VolumeId,
        v1::{MachineStatus, NbdStatus},
    };

    fn process(volume: u64, refused: Option<u64>) -> ProcessView {
        let nbd = refused.map(|refused| NbdStatus { refused, ..NbdStatus::default() });
        let status = Some(MachineStatus { nbd, ..MachineStatus::default() }.into());
        let key = ProcessKey::volume(VolumeId(volume), Epoch(1));
        ProcessView { key, pid: 1, status, responsive: true, ending: false, goes_with_host: false }
    }

    #[test]
    fn the_count_does_not_fall_when_an_export_ends() {
        let mut refusals = Refusals::default();
        assert_eq!(refusals.count(&[process(1, Some(3)), process(2, Some(1))]), 4);
        assert_eq!(refusals.count(&[process(1, None), process(2, Some(2))]), 5, "one is ending");
        assert_eq!(refusals.count(&[process(2, Some(2))]), 5);
        assert_eq!(refusals.count(&[process(2, Some(2)), process(3, Some(1))]), 6);
        assert_eq!(refusals.count(&[]), 6);
        assert!(refusals.present.is_empty(), "nothing is kept of each process that there ever was");
    }
}
