//! Changes the policies of a running VM's NICs, and reports their counters.

use super::{machine::Vm, spec::nics};
use crate::request::Refusal;
use proto::v1;
use std::collections::HashMap;

impl Vm {
    pub(super) fn set_network_policy(&self, request: v1::NetworkPolicy) -> Result<(), Refusal> {
        for nic in &self.spec.nics {
            if let Some(policy) = request.nics.get(&nic.mac.to_string()) {
                nic.filter.set_policy(nics::policy(policy)?);
            }
        }
        self.hosts.send_if_modified(|hosts| hosts.replace(request.hosts) != *hosts);
        Ok(())
    }

    pub(super) fn filter_stats(&self) -> HashMap<String, v1::NicFilterStats> {
        let stats = self.spec.nics.iter().map(|nic| {
            let report = nic.filter.report();
            let dropped = report.dropped.into_iter().map(|(reason, frames)| {
                let (reason, allowed_by) = reason.describe();
                v1::DroppedFrames { reason: reason.to_owned(), frames, allowed_by: allowed_by.to_owned() }
            });
            (
                nic.mac.to_string(),
                v1::NicFilterStats {
                    dropped: dropped.collect(),
                    refused: report.refused,
                    connections: report.connections as u32,
                },
            )
        });
        stats.collect()
    }
}
