//! Prometheus metrics and `/healthz`, served in plain HTTP on a separate port for scrapers and load balancers on the
//! management network, which have no certificate. The endpoints are read-only and expose no secrets.
//!
//! Every metric is listed in `docs/metrics.md`; a test checks that the list is complete.

mod http;
mod page;
mod refusals;
mod render;
mod volumes;

pub use http::serve;

use crate::agent::LocalFacts;
use poold_core::consensus::Consensus;
use poold_core::context::NodeContext;
use poold_host::supervisor::Supervisor;
use refusals::Refusals;

/// The components from which the Prometheus metrics are read.
#[derive(Clone)]
pub struct Sources {
    /// The daemon's shared context.
    pub context: NodeContext,
    /// The supervisor of this host's VM processes.
    pub supervisor: Supervisor,
    /// Provides the volume statistics that are local to this host and not in the pool state.
    pub facts: LocalFacts,
}

/// The health of this host, as reported by `/healthz`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// The host is a working member of a pool with quorum.
    Serving,
    /// The host is unhealthy for the given reason.
    Failing(String),
}

impl Health {
    /// Evaluates the health of this host.
    #[must_use]
    pub fn of(consensus: &Consensus) -> Self {
        let failing = |why: &str| Self::Failing(why.to_owned());
        if consensus.is_removed(consensus.host_id()) {
            failing("this host was removed from the pool")
        } else if !consensus.is_in_contact() {
            let seconds = consensus.silence().as_secs();
            Self::Failing(format!("no quorum of the pool's voters has been reached for {seconds} s"))
        } else if consensus.leader().is_none() {
            failing("no leader: there may be no quorum")
        } else if !consensus.local().settings.is_initialised() {
            failing("this host has not caught up with the pool yet")
        } else {
            Self::Serving
        }
    }
}

impl Sources {
    /// Returns the health that `/healthz` reports.
    #[must_use]
    pub fn health(&self) -> Health {
        Health::of(&self.context.consensus)
    }

    /// Renders all metrics in the Prometheus text format.
    #[must_use]
    pub fn text(&self) -> String {
        self.text_with(&mut Refusals::default())
    }

    /// Renders all metrics, accumulating the count of refused NBD connections in `refusals`.
    fn text_with(&self, refusals: &mut Refusals) -> String {
        render::render(&self.observe(refusals))
    }

    /// Returns the number of NBD clients connected to the volumes served by this host.
    fn nbd_clients(&self) -> u64 {
        let statuses = self.supervisor.processes().into_iter().filter_map(|process| process.status);
        statuses.filter_map(|status| status.nbd).map(|nbd| u64::from(nbd.connections)).sum()
    }

    fn observe(&self, refusals: &mut Refusals) -> render::Observation {
        let consensus = &self.context.consensus;
        render::Observation {
            state: consensus.local(),
            host: self.context.host,
            leads: consensus.is_leader(),
            has_leader: consensus.confirmed_leader().is_some(),
            silence: consensus.silence(),
            voters: consensus.voters().len(),
            term: consensus.term(),
            vm_processes: self.supervisor.processes().len(),
            resident_bytes: resident_bytes(),
            filters: self.facts.meter.filters(),
            load: self.facts.metrics().host.unwrap_or_default(),
            facts: self.facts.now(),
            nbd: (self.nbd_clients(), refusals.count(&self.supervisor.processes())),
        }
    }
}

/// Returns the resident memory of this daemon in bytes, or 0 if it is unknown.
fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split_whitespace().nth(1).and_then(|pages| pages.parse::<u64>().ok());
    // SAFETY: `sysconf` has no preconditions and touches no memory of ours.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    pages.unwrap_or(0).saturating_mul(u64::try_from(page).unwrap_or(0))
}
