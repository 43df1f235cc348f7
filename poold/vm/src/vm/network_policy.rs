//! Changes the policies of a running VM's NICs, and reports their counters.

use super::{machine::Vm, spec::nics};
use crate::request::Refusal;
use proto::v1;
use std::{collections::HashMap, sync::PoisonError};

impl Vm {
    pub(super) fn set_network_policy(&self, request: v1::NetworkPolicy) -> Result<(), Refusal> {
        let mut known = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        // A NIC that is not plugged yet is read too, because the next request may refer to its addresses.
        let policies =
            request.nics.iter().map(|(mac, message)| Ok((mac, message, nics::policy(message, &known)?)));
        let policies = policies.collect::<Result<Vec<_>, Refusal>>()?;
        known.clear();
        for (mac, message, policy) in policies {
            for (sent, group) in message.firewall.iter().zip(&policy.firewall) {
                known.insert(sent.digest.clone(), group.addresses.clone());
            }
            if let Some(nic) = self.spec.nics.iter().find(|nic| nic.mac.to_string() == *mac) {
                nic.filter.set_policy(policy);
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
