//! Opens a pool that was stored below the [oldest running level](OLDEST).
//!
//! ```text
//!  log of level 4 to 6 ──replay under old rules──▶ state ──quorum──▶ conversion ──▶ level 7 ──▶ snapshot, log purged
//! ```
//! A stored log must give the state that it gave to the release that wrote it, apart from wording. Wherever `apply` has
//! changed since, it asks whether it [replays](PoolState::replays) an [`OldRule`]. No new entry reaches such a rule: below
//! the oldest level, the leader appends only the commands of the [conversion](PoolState::conversion).

mod causes;
mod rules;
#[cfg(test)]
mod tests;

pub(crate) use rules::OldRule;

use crate::{
    command::{Command, Govern},
    features::OLDEST,
    form::named,
    state::PoolState,
};
use rmpv::Value;
use types::HostId;

/// The names of the stored fields that hold sentences for operators.
const TEXT_FIELDS: [&str; 4] = ["message", "problem", "error", "reason"];

/// The version of a host that has not reported since the conversion.
const UNREPORTED: &str = "unknown";

impl PoolState {
    /// Returns whether the entry that is being applied was written under `rule`.
    pub(crate) fn replays(&self, rule: OldRule) -> bool {
        let is_old = self.settings.feature_level < rule.ended_at();
        #[cfg(test)]
        let is_old = is_old && tests::is_kept(rule);
        is_old
    }

    /// Returns whether the pool is below the oldest running level, and so may do nothing but its conversion.
    #[must_use]
    pub fn awaits_conversion(&self) -> bool {
        self.settings.is_initialised() && self.settings.feature_level < OLDEST
    }

    /// Returns whether `command` has to wait for the pool's conversion.
    #[must_use]
    pub fn defers(&self, command: &Command) -> bool {
        self.awaits_conversion()
            && !matches!(
                command,
                Command::Govern(Govern::SetHostVersion { .. } | Govern::RaiseFeatureLevel { level: OLDEST })
            )
    }

    /// Returns whether a host's daemon may be unable to read this state. `supported` is the level that it names, or 0.
    #[must_use]
    pub fn is_too_old(&self, host: HostId, supported: u32) -> bool {
        let is_unreported = self.hosts.get(&host).is_some_and(|it| it.version == UNREPORTED);
        supported.max(OLDEST) < self.settings.feature_level || (supported == 0 && is_unreported)
    }

    fn outdated_members(&self) -> Vec<HostId> {
        self.members().filter(|host| host.feature_level < OLDEST).map(|host| host.id).collect()
    }

    /// Returns the commands that raise the pool to the oldest running level; the last one does it. The others speak for the
    /// hosts that have not reported a newer version, so that a quorum is enough. Such a host can't return with its old programs.
    #[must_use]
    pub fn conversion(&self) -> Vec<Command> {
        let report =
            |host| Govern::SetHostVersion { host, version: UNREPORTED.into(), feature_level: OLDEST };
        let reports = self.outdated_members().into_iter().map(report);
        reports.chain([Govern::RaiseFeatureLevel { level: OLDEST }]).map(Command::Govern).collect()
    }

    /// Converts a state without a log, as the recovery of a pool needs it.
    pub(crate) fn convert_offline(&mut self) {
        for id in self.outdated_members() {
            if let Some(host) = self.hosts.get_mut(&id) {
                (host.feature_level, host.version) = (OLDEST, UNREPORTED.into());
            }
        }
        self.settings.predates_pci |= self.replays(OldRule::NoPciBus);
        self.settings.feature_level = self.settings.feature_level.max(OLDEST);
    }

    /// Returns the stored form of the state without its sentences, to compare it with the state that an older release has
    /// derived from the same log.
    ///
    /// # Panics
    /// Never panics in practice: every type in a state can be serialised.
    #[must_use]
    pub fn without_wording(&self) -> Value {
        let mut bytes = Vec::new();
        named::append(&mut bytes, self).expect("a state can be written");
        let mut value = rmpv::decode::read_value(&mut bytes.as_slice()).expect("it was just written");
        clear_texts(&mut value);
        value
    }
}

fn clear_texts(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(clear_texts),
        Value::Map(fields) => {
            for (key, field) in fields {
                if field.is_str() && key.as_str().is_some_and(|key| TEXT_FIELDS.contains(&key)) {
                    *field = Value::from("");
                } else {
                    clear_texts(field);
                }
            }
        }
        _ => {}
    }
}
