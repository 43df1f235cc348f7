//! The description of one step of the repository's `cargo xtask` test run.

use anyhow::Result;

/// The smallest command that includes a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// `cargo xtask test`, which any user can run.
    Default,
    /// `--full`, which includes the default steps.
    Full,
    /// `--long`, which includes no other tier. A failure of such a step doesn't stop the run.
    Long,
}

/// A queue of steps that run one after the other, beside those of the other lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    Foreground,
    /// A long step gets its fair share of the CPUs. Any other has idle priority, and must have no real-time deadline.
    Background,
    /// A second background lane, for chaos campaigns and other steps that use at most half a CPU.
    Campaigns,
}

/// One step of the repository's `cargo xtask` test run.
#[derive(Debug)]
pub struct Step {
    /// The name that selects this test step on the `cargo xtask` command line.
    pub name: &'static str,
    pub about: &'static str,
    pub run: fn() -> Result<()>,
    /// The steps that build the programs that this step runs, including indirect ones. They always run first, so that a
    /// stale program is never tested.
    pub needs: &'static [&'static str],
    pub tier: Tier,
    /// Lists of the tools that are installed before the run.
    pub tools: &'static [&'static str],
    /// Whether a run with this step is refused without root.
    pub needs_root: bool,
    pub lane: Lane,
    /// Whether this test step starts only after all background steps have ended.
    pub is_exclusive: bool,
    /// Whether the test step is skipped on a machine without KVM.
    pub needs_kvm: bool,
}

impl Step {
    pub const fn new(name: &'static str, about: &'static str, run: fn() -> Result<()>) -> Self {
        let (needs_root, is_exclusive, needs_kvm) = (false, false, false);
        Self {
            name,
            about,
            run,
            needs: &[],
            tier: Tier::Default,
            tools: &[],
            needs_root,
            lane: Lane::Foreground,
            is_exclusive,
            needs_kvm,
        }
    }

    pub const fn needs(self, needs: &'static [&'static str]) -> Self {
        Self { needs, ..self }
    }

    pub const fn tools(self, tools: &'static [&'static str]) -> Self {
        Self { tools, ..self }
    }

    pub const fn only_as_root(self) -> Self {
        Self { needs_root: true, ..self }
    }

    pub const fn full(self) -> Self {
        Self { tier: Tier::Full, ..self }
    }

    pub const fn long(self) -> Self {
        Self { tier: Tier::Long, ..self.only_as_root() }
    }

    pub const fn background(self) -> Self {
        self.lane(Lane::Background)
    }

    pub const fn lane(self, lane: Lane) -> Self {
        Self { lane, ..self }
    }

    pub const fn exclusive(self) -> Self {
        Self { is_exclusive: true, ..self }
    }

    pub const fn only_with_kvm(self) -> Self {
        Self { needs_kvm: true, ..self }
    }

    pub fn is_background(&self) -> bool {
        self.lane != Lane::Foreground
    }

    /// Returns whether this step gets only the CPU time that other steps leave.
    pub fn is_idle(&self) -> bool {
        self.is_background() && self.tier != Tier::Long
    }

    /// Returns whether this step may start only after the step `earlier` has ended.
    pub fn waits_for(&self, earlier: &Self) -> bool {
        self.is_exclusive || self.lane == earlier.lane || self.needs.contains(&earlier.name)
    }

    /// Returns whether this test step is one of `steps`, comparing by name.
    pub fn is_in(&self, steps: &[&Self]) -> bool {
        steps.iter().any(|step| step.name == self.name)
    }
}
