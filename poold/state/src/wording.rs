//! The wording of texts that `apply` stores, such as event messages and task errors.
//!
//! Below feature level 6, hosts of released versions apply the same entries and must reach an identical state. A stored
//! text that has been reworded therefore keeps its released form, which must never be edited. Texts that are only
//! returned, computed for a view or carried by a command are free to change.
//!
//! Most rejections are only returned. But when a step of a clone, revert, VM snapshot or provisioning task is rejected,
//! the text becomes the task's error, so a reworded rejection that such a step can return needs an arm in
//! `released_text`.

use crate::{
    features::Feature,
    rejection::{Rejection, VmRejection, VolumeRejection},
    state::PoolState,
};

impl PoolState {
    /// Chooses between two wordings of a message: `current` if the pool's feature level allows it, otherwise
    /// `released`, which older releases use.
    pub(crate) fn wording<T>(&self, released: T, current: T) -> T {
        if self.has_feature(Feature::StandardWording) { current } else { released }
    }

    /// Returns the error of an operation that ended because a host went down.
    pub(crate) fn host_down_text(&self, host: &str) -> String {
        format!("host {host} {}", self.wording("was lost", "went down"))
    }

    /// Returns the text of a rejection in the wording of the pool's feature level.
    pub(crate) fn rejection_text(&self, rejection: &Rejection) -> String {
        self.wording(released_text(rejection), None).unwrap_or_else(|| rejection.to_string())
    }
}

/// Returns the text that feature levels 4 and 5 store, for rejections that have been reworded since.
fn released_text(rejection: &Rejection) -> Option<String> {
    Some(match rejection {
        Rejection::NotEnoughHosts { wanted, up } => {
            format!("{wanted} replicas need {wanted} hosts, but only {up} are up")
        }
        Rejection::HostOutOfService { host, duty } => format!("host {host} is {duty} and accepts no VMs"),
        Rejection::Volume(VolumeRejection::NoHostHasSpace { wanted, with_space }) => {
            format!("{wanted} replicas need {wanted} hosts with free space, but only {with_space} have it")
        }
        Rejection::Volume(VolumeRejection::VolumeHasSnapshots { volume, count, example }) => {
            format!("volume {volume} has {count} snapshots, for example {example}")
        }
        Rejection::Vm(VmRejection::MemoryBusy { vm }) => {
            format!("the memory of vm {vm} is being written or read, or its disks are being kept")
        }
        Rejection::Vm(VmRejection::DisksBusy { vm, task }) => {
            format!("the disks of vm {vm} are being kept for a snapshot, or go back to one ({task})")
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_rejection_keeps_its_released_text_below_level_6() {
        let text = |level, rejection: &Rejection| {
            let mut state = PoolState::default();
            state.settings.feature_level = level;
            state.rejection_text(rejection)
        };
        let few = Rejection::NotEnoughHosts { wanted: 3, up: 1 };
        assert_eq!(text(5, &few), "3 replicas need 3 hosts, but only 1 are up");
        assert_eq!(text(6, &few), "3 replicas need 3 hosts, but only 1 is up");
        let none = Rejection::NotEnoughHosts { wanted: 1, up: 0 };
        assert_eq!(text(6, &none), "1 replica needs 1 host, but only 0 are up");
        let drained = Rejection::HostOutOfService { host: "h2".into(), duty: "maintenance".into() };
        assert_eq!(text(5, &drained), "host h2 is maintenance and accepts no VMs");
        assert_eq!(text(6, &drained), "host h2 is in maintenance and accepts no VMs");
    }
}
