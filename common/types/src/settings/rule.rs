//! A row of the table of settings.

use std::fmt;

/// The time at which a changed setting takes effect on a running VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakesEffect {
    /// The change applies immediately, whatever the VM's state.
    Now,
    /// Turning the setting off applies immediately, and turning it on at the next boot.
    NowIfOff,
    /// The change is hot-plugged if the VM's hardware allows that, and otherwise applies at the next boot.
    HotPlug,
    /// The change applies at the guest's next boot.
    NextBoot,
    /// The change is allowed only while the VM is stopped.
    WhileStopped,
}

/// The inclusive bounds of a number, in the unit of its key. A 0 that means "none" or "default" lies outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    pub min: u64,
    pub max: u64,
}

impl Range {
    /// The range of a setting that is not a number, or whose bounds depend on other settings.
    pub const ANY: Self = Self { min: 0, max: u64::MAX };

    #[must_use]
    pub fn contains(self, value: u64) -> bool {
        (self.min..=self.max).contains(&value)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

/// The rule of one setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The path of the setting in `poolctl`'s JSON, without `spec`.
    pub key: &'static str,
    pub effect: TakesEffect,
    pub range: Range,
}

impl Rule {
    /// Finds the rule for a key, or for a part of a setting such as `seed.user`.
    #[must_use]
    pub fn find(rules: &[Self], key: &str) -> Option<Self> {
        let is_part = |rest: &str| rest.is_empty() || rest.starts_with('.');
        rules.iter().copied().find(|rule| key.strip_prefix(rule.key).is_some_and(is_part))
    }

    /// Returns the last part of the key, which is how `Vm.pending` lists the setting.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.key.rsplit_once('.').map_or(self.key, |(_, name)| name)
    }
}
