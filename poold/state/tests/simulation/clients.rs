//! Simulated clients that create and delete the same few objects, and whose calls may be delivered twice.
//!
//! ```text
//!  call ─▶ a host reads and decides ─▶ the log ─▶ answer          the same call once more, earlier or later, at another host
//! ```
//! As in the daemon, a host resolves names by a read, and logs the rejection of an unknown name before it answers.
//! Checked (I3): a call takes effect at most once; if its client saw success it took effect, and if its client saw a
//! rejection it never does.

use super::world::{Event, World};
use pool_state::{
    Command, Rejection,
    command::{ClusterCommand, Govern},
};
use sim_core::random::Random;
use types::CpuProfile;

/// Number of object names that the clients compete for.
const NAMES: u64 = 3;
/// Probability in percent that a simulated client makes a call in a tick.
const CALLS_PERCENT: u64 = 20;
/// Probability in percent that a call is delivered twice.
const REPEATED_PERCENT: u64 = 60;
/// Maximum delay in milliseconds before the duplicate of a client call is delivered.
const REPEATED_MS: u64 = 3_000;
/// Maximum network delay of a simulated client message, in milliseconds.
const MESSAGE_MS: u64 = 40;

/// One API call of a simulated client, with its effects on the pool state and the response that the client saw.
struct Call {
    name: String,
    deletes: bool,
    /// Number of times that this client call took effect in the pool state.
    effects: u32,
    /// Whether the response reported success to the client; `None` until the client gets a response.
    told: Option<bool>,
}

/// All clients of a simulation. They have their own random generator, so histories are the same with and without them.
pub struct Clients {
    rng: Random,
    calls: Vec<Call>,
    /// Whether the clients are currently making calls.
    pub are_at_work: bool,
}

/// When the simulation duplicates a client's call, identifies which of the two deliveries this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The original delivery, whose response reaches the client.
    Heard,
    /// A duplicate delivery, whose answer the client no longer waits for.
    Unheard,
}

impl Clients {
    pub fn new(seed: u64) -> Self {
        Self { rng: Random::new(seed ^ 0xCA11), calls: Vec::new(), are_at_work: false }
    }

    /// Returns the number of calls whose clients saw a rejection.
    pub fn refused(&self) -> usize {
        self.calls.iter().filter(|call| call.told == Some(false)).count()
    }
}

impl World {
    /// With a fixed probability per tick, starts a simulated client request that creates or deletes an object.
    pub fn call(&mut self) {
        if !self.clients.are_at_work || !self.clients.rng.percent(CALLS_PERCENT) {
            return;
        }
        let rng = &mut self.clients.rng;
        let (name, deletes) = (format!("raced{}", rng.below(NAMES)), rng.percent(50));
        let comes_again = rng.percent(REPEATED_PERCENT).then(|| rng.below(REPEATED_MS));
        let first = rng.range(1, MESSAGE_MS);
        let number = self.clients.calls.len();
        self.clients.calls.push(Call { name, deletes, effects: 0, told: None });
        self.after(first, Event::Call { call: number, delivery: Delivery::Heard });
        if let Some(later) = comes_again {
            self.after(later, Event::Call { call: number, delivery: Delivery::Unheard });
        }
    }

    /// Serves a simulated client request on a random host, which reads the pool state, builds a command and proposes
    /// it.
    pub fn serve_call(&mut self, call: usize, delivery: Delivery) {
        let host = self.clients.rng.below(self.size.hosts as u64) as usize;
        // Without a quorum the host can't read the state, so the client's call gets no answer.
        let Some(state) = self.read(host) else { return };
        let asked = &self.clients.calls[call];
        let found = state.clusters.values().find(|cluster| cluster.name == asked.name).map(|it| it.id);
        let command = match (asked.deletes, found) {
            (true, Some(cluster)) => ClusterCommand::DeleteCluster { cluster }.into(),
            (true, None) => Command::Govern(Govern::RefuseRequest),
            (false, _) => {
                let (name, cpu_profile) = (asked.name.clone(), CpuProfile::Host);
                ClusterCommand::CreateCluster { name, cpu_profile }.into()
            }
        };
        let delay = self.clients.rng.range(1, MESSAGE_MS);
        self.after(delay, Event::Decided { call, delivery, command });
    }

    /// Commits the command that a host proposed for a simulated client call, and checks how often the call has taken
    /// effect.
    pub fn decide_call(&mut self, call: usize, delivery: Delivery, command: Command) {
        if !self.has_quorum() {
            return;
        }
        let before = self.committed.clusters.clone();
        let refuses = command == Command::Govern(Govern::RefuseRequest);
        let result = self.try_commit_as(Some(format!("call-{call}")), command);
        let is_done = match result {
            Ok(_) => !refuses,
            // A reused request ID means that an earlier delivery of this call already took effect.
            Err(Rejection::RequestIdReused { .. }) => true,
            Err(_) => false,
        };
        let changed = before != self.committed.clusters;
        let asked = &mut self.clients.calls[call];
        asked.effects += u32::from(changed);
        if delivery == Delivery::Heard {
            asked.told = Some(is_done);
        }
        let (effects, told) = (asked.effects, asked.told);
        let what = format!("{} {}", if asked.deletes { "delete" } else { "create" }, asked.name);
        match (told, effects) {
            (None | Some(true), 1) | (None | Some(false), 0) => {}
            _ => self.violate(format!(
                "I3: call {call} ({what}), whose client was told {told:?}, was done {effects} times"
            )),
        }
    }
}
