//! Plan of one simulation run: the injected faults and the pool's decision.

use migrate::Proof;
use std::time::Duration;

/// A fault that is injected at one step of the simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    None,
    /// The link breaks, and both sides notice immediately.
    LinkCut,
    /// The source process dies; the target notices.
    SourceDies,
    /// The migration's target process dies, and the source detects it.
    TargetDies,
    /// The operator cancels the migration.
    Cancel,
    /// The pool's leader dies, so nothing commits until a new one is elected.
    LeaderDies,
}

/// Kind of fault that hits a single message in transit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MishapKind {
    /// The message never arrives, and the link later times out.
    Lost,
    /// The message arrives twice.
    Doubled,
    /// The message is reordered: it arrives after messages that were sent later.
    Overtaken,
}

/// A network fault injected into one migration message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mishap {
    pub kind: MishapKind,
    /// Index of the migration message into which the fault is injected, counted from 1.
    pub message: usize,
}

/// The simulated pool's response to the proposal to commit the migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Commit,
    Abort,
    /// The pool withholds its decision until the simulation is otherwise idle, and then commits the migration only if
    /// `at_last_committed` is set.
    Unknown {
        at_last_committed: bool,
    },
}

/// Which side of the migration first learns whether the pool committed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstToHear {
    Source,
    Target,
}

/// Parameters of one simulation run.
#[derive(Debug, Clone)]
pub struct Plan {
    pub seed: u64,
    pub fault: Fault,
    /// Number of events handled before the fault is injected.
    pub fault_step: usize,
    /// With [`Fault::LinkCut`]: number of events between the first cut and a second one.
    pub second_cut_after: Option<usize>,
    /// Optional fault to inject into a single migration message.
    pub mishap: Option<Mishap>,
    /// How long the migration link stays down after it is cut.
    pub outage: Duration,
    pub decision: Decision,
    pub first_to_hear: FirstToHear,
    /// Delay between the source's `Paused` phase and the commit proposal.
    pub proposal_delay: Duration,
    /// Maximum simulated latency of a message between the migration's source and target.
    pub message_delay_max: Duration,
    /// Number of pages that the simulated guest dirties in each simulation step.
    pub writes_per_step: usize,
    pub pages: usize,
    pub streams: u8,
    pub downtime_limit: Duration,
    pub policy: migrate::Policy,
    pub proof: Proof,
}

impl Plan {
    pub fn calm() -> Self {
        Self {
            seed: 1,
            fault: Fault::None,
            fault_step: usize::MAX,
            second_cut_after: None,
            mishap: None,
            outage: Duration::from_millis(700),
            decision: Decision::Commit,
            first_to_hear: FirstToHear::Source,
            proposal_delay: Duration::from_millis(5),
            message_delay_max: Duration::from_millis(2),
            writes_per_step: 8,
            pages: 200,
            streams: 2,
            downtime_limit: Duration::from_millis(10),
            policy: migrate::Policy::Default,
            proof: Proof::Sampled,
        }
    }

    /// Returns a test plan whose guest dirties memory too fast for pre-copy, so that the migration uses post-copy.
    pub fn on_demand() -> Self {
        Self {
            policy: migrate::Policy::PostCopy,
            downtime_limit: Duration::from_micros(100),
            writes_per_step: 20,
            // The target learns the migration's outcome first, so that it runs the VM while most pages are still
            // missing.
            first_to_hear: FirstToHear::Target,
            ..Self::calm()
        }
    }
}
