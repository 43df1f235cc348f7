//! What all backup jobs of a host share.

use super::targets::Targets;
use crate::{images::ImageStore, lease::LeaseClient, transfers::VolumeTransfers};
use pool_state::{Command, Outcome};
use poold_core::{auth::Principal, context::NodeContext};
use proto::v1::RequestMeta;
use std::time::Duration;
use tonic::{Code, Status};

/// Pause before a proposal is repeated.
const PROPOSAL_PAUSE: Duration = Duration::from_secs(1);

/// The parts of a host that backup jobs use.
#[derive(Clone)]
pub struct Runner {
    pub targets: Targets,
    pub transfers: VolumeTransfers,
    pub images: ImageStore,
    pub lease: LeaseClient,
}

impl Runner {
    pub(super) fn context(&self) -> &NodeContext {
        &self.targets.context
    }

    /// Proposes a command until the pool accepts or rejects it, so that an election doesn't waste hours of work.
    pub(super) async fn commit(&self, command: Command) -> Result<Outcome, Status> {
        let context = self.context();
        let meta = RequestMeta { request_id: uuid::Uuid::new_v4().to_string() };
        loop {
            match context.change(&Principal::Host(context.host), Some(meta.clone()), command.clone()).await {
                Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
                    tokio::time::sleep(PROPOSAL_PAUSE).await;
                }
                result => return result.map(|(outcome, _)| outcome),
            }
        }
    }
}
