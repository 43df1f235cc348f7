//! Connects the client of a container's agent to the lifecycle of its VM.

use super::Process;
use crate::container::{Container, Presence};
use crate::frame::gate::Hold;
use crate::frame::{Run as _, Workload as _};
use crate::request::Refusal;
use prost::Message as _;
use proto::ProcessPhase;
use std::sync::Arc;

impl Process {
    pub(super) fn container(&self) -> Result<Arc<Container>, Refusal> {
        self.vm("Exec")?.container.clone().ok_or_else(|| self.wrong_state("Exec"))
    }

    /// Tells the client whether the guest runs in this process.
    pub(super) fn update_presence(&self) {
        let (Ok(container), Some(holds)) = (self.container(), self.holds()) else { return };
        container.link.set_presence(match self.frame.phase() {
            ProcessPhase::Stopped => Presence::Ended,
            ProcessPhase::Live if holds.is_empty() => Presence::Running,
            ProcessPhase::Live if holds.contains(&Hold::Operator) => Presence::Paused,
            ProcessPhase::Live if holds.contains(&Hold::Space) => Presence::OutOfSpace,
            _ => Presence::Away,
        });
    }

    /// Saves the container's last output for the daemon to collect, as a `ContainerOutput` message.
    pub(super) fn save_container_output(&self) {
        let Ok(container) = self.container() else { return };
        let path = self.views.own().join("output");
        if let Err(error) = std::fs::write(path, container.kept_output().encode_to_vec()) {
            tracing::warn!(%error, "can't save the container's last output");
        }
    }
}
