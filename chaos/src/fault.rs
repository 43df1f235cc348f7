//! The faults that can be injected into a pool, as plain data.

use ::tests::{Link, Traffic};
use serde::{Deserialize, Serialize};

use crate::mistake::Mistake;

/// Selects the target host of a fault at the time of injection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Victim {
    /// The host with this index.
    Host(usize),
    /// The host that currently runs the VM with this index.
    HostOfVm(usize),
    /// The current Raft leader.
    Leader,
}

/// The kind of disk operation that fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskPart {
    /// Reads of the block store's segment files.
    Reads,
    /// Writes to the block store's segment files.
    Writes,
    /// Syncs of the block store's segment files or of the Raft log.
    Syncs,
}

/// A file in which a host persists the pool's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kept {
    /// The file that holds the Raft log.
    Log,
    /// The newest Raft snapshot of the pool state.
    Snapshot,
}

/// A process that a q35 VM has in addition to its VM process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Child {
    Keeper,
    Qemu,
    Swtpm,
}

impl Child {
    /// Returns the start of the process's name in `/proc`.
    #[must_use]
    pub fn process_name(self) -> &'static str {
        match self {
            Self::Keeper => "poold-keeper",
            Self::Qemu => "qemu",
            Self::Swtpm => "swtpm",
        }
    }
}

/// A fault of one host that [`Fault::Gray`] injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Gray {
    /// The host hangs while its kernel accepts connections, and is then reset without closing them.
    HangAndReset,
    /// The file system of its data directory is frozen.
    FreezeDisk,
    /// Its packets wait in a queue for about a second.
    FillQueue,
    /// A firewall drops the packets to its TCP port.
    ClosePort,
    /// All hosts lose power, and the others boot at once.
    Blackout,
}

/// A fault to inject into a pool. `away_ms` is its duration in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Fault {
    /// Kills the daemon with SIGKILL and restarts it after `away_ms`.
    KillDaemon { victim: Victim, away_ms: u64 },
    /// Kills a VM's process with SIGKILL.
    KillVm { vm: usize },
    /// Kills a host's daemon and all its VM processes with SIGKILL, and restarts the daemon after `away_ms`.
    KillHost { victim: Victim, away_ms: u64 },
    /// Suspends a host's daemon and all its VM processes with SIGSTOP for `away_ms`.
    StopHost { victim: Victim, away_ms: u64 },
    /// Suspends only the daemon with SIGSTOP for `away_ms`.
    StopDaemon { victim: Victim, away_ms: u64 },
    /// Partitions the host from all other hosts.
    CutHost { victim: Victim, away_ms: u64 },
    /// Kills all processes of all hosts at once, and restarts the daemons after `away_ms` in a random order seeded by
    /// `order`.
    ColdBoot { order: u64, away_ms: u64 },
    /// Cuts a host's power for `away_ms`: its processes die and its unsynced writes are lost.
    CutPower { victim: Victim, away_ms: u64 },
    /// Cuts the power of all hosts at once, and restarts them after `away_ms` in a random order seeded by `order`.
    CutAllPower { order: u64, away_ms: u64 },
    /// Suspends only a VM's process with SIGSTOP for `away_ms`.
    StopVm { vm: usize, away_ms: u64 },
    /// Kills one child process of a q35 VM with SIGKILL.
    KillChild { vm: usize, child: Child },
    /// Suspends one child process of a q35 VM with SIGSTOP for `away_ms`.
    StopChild { vm: usize, child: Child, away_ms: u64 },
    /// Partitions the pool in two: the hosts whose index bit is set in `side`, and the rest.
    CutHalves { side: u64, away_ms: u64 },
    /// Drops all packets from the host to the host `to`; the reverse direction works.
    CutOneWay { victim: Victim, to: usize, away_ms: u64 },
    /// Cuts the link between two hosts; all other hosts still reach both.
    CutPair { victim: Victim, other: usize, away_ms: u64 },
    /// Drops one kind of traffic between the host and all other hosts.
    CutTraffic { victim: Victim, traffic: Traffic, away_ms: u64 },
    /// Drops `percent` percent of the packets to and from the host.
    LosePackets { victim: Victim, percent: u32, away_ms: u64 },
    /// Fills the host's disk.
    FillDisk { victim: Victim, away_ms: u64 },
    /// Makes one kind of operation on the host's disk fail with EIO.
    FailDisk { victim: Victim, part: DiskPart, away_ms: u64 },
    /// Delays each sync on the host by `delay_ms`.
    SlowSyncs { victim: Victim, delay_ms: u64, away_ms: u64 },
    /// Limits the bandwidth of the host's network link.
    SlowLink { victim: Victim, kbit_per_s: u64, away_ms: u64 },
    /// Shifts the clock of the host's daemon by `seconds`, and back after `away_ms`.
    ShiftClock { victim: Victim, seconds: i64, away_ms: u64 },
    /// Delays `percent` percent of the calls to the host's daemon by up to `delay_ms`.
    DelayCalls { victim: Victim, delay_ms: u64, percent: u32, away_ms: u64 },
    /// Delivers `percent` percent of the calls to the host's daemon twice. The duplicate follows after up to
    /// `later_ms`.
    RepeatCalls { victim: Victim, later_ms: u64, percent: u32, away_ms: u64 },
    /// Limits further memory allocations of the host's processes to `mebibytes`.
    Squeeze { victim: Victim, mebibytes: u64, away_ms: u64 },
    /// Flips bits in the segment files of a host whose volumes all have another in-sync replica.
    FlipBits { victim: Victim, bits: u64 },
    /// Kills the daemon and flips bits in its persisted pool state before restarting it.
    FlipKept { victim: Victim, kept: Kept, bits: u64, away_ms: u64 },
    /// A gray failure, or an outage that ends unevenly.
    Gray { gray: Gray, victim: Victim, away_ms: u64 },
    /// Isolates all hosts for `away_ms`. They then return `apart_ms` apart, in a random order seeded by `order`.
    RebootSwitch { order: u64, apart_ms: u64, away_ms: u64 },
    /// An operator makes a mistake and recovers from it; `nth` selects the variant.
    Mistake { mistake: Mistake, nth: u64 },
    /// A fault or operation in a pool with two links and three zones.
    Redundant { case: Redundant, victim: Victim, away_ms: u64 },
    /// `host maintain` takes all hosts in turn.
    MaintainAll,
}

impl Fault {
    /// Returns whether this is planned work, which must succeed.
    #[must_use]
    pub fn is_maintenance(self) -> bool {
        matches!(self, Self::MaintainAll | Self::Redundant { case: Redundant::Maintain, .. })
    }

    /// Returns the name of the fault's kind, for the summary.
    #[must_use]
    pub fn kind(self) -> &'static str {
        match self {
            Self::KillDaemon { victim: Victim::Leader, .. } => "kill daemon of leader",
            Self::KillDaemon { .. } => "kill daemon",
            Self::KillVm { .. } => "kill vm process",
            Self::KillHost { victim: Victim::Leader, .. } => "kill host of leader",
            Self::KillHost { .. } => "kill host",
            Self::StopHost { .. } => "stop host",
            Self::StopDaemon { .. } => "stop daemon",
            Self::CutHost { .. } => "cut host",
            Self::ColdBoot { .. } => "cold boot",
            Self::CutPower { .. } => "cut power",
            Self::CutAllPower { .. } => "cut all power",
            Self::StopVm { .. } => "stop vm process",
            Self::KillChild { child: Child::Keeper, .. } => "kill keeper",
            Self::KillChild { child: Child::Qemu, .. } => "kill qemu",
            Self::KillChild { child: Child::Swtpm, .. } => "kill swtpm",
            Self::StopChild { child: Child::Keeper, .. } => "stop keeper",
            Self::StopChild { child: Child::Qemu, .. } => "stop qemu",
            Self::StopChild { child: Child::Swtpm, .. } => "stop swtpm",
            Self::CutHalves { .. } => "cut halves",
            Self::CutOneWay { .. } => "cut one way",
            Self::CutPair { .. } => "cut pair",
            Self::CutTraffic { traffic: Traffic::Control, .. } => "cut control",
            Self::CutTraffic { traffic: Traffic::Storage, .. } => "cut storage",
            Self::CutTraffic { traffic: Traffic::Migration, .. } => "cut migration",
            Self::LosePackets { .. } => "lose packets",
            Self::FillDisk { .. } => "fill disk",
            Self::FailDisk { part: DiskPart::Reads, .. } => "EIO on reads",
            Self::FailDisk { part: DiskPart::Writes, .. } => "EIO on writes",
            Self::FailDisk { part: DiskPart::Syncs, .. } => "EIO on syncs",
            Self::SlowSyncs { .. } => "slow syncs",
            Self::SlowLink { .. } => "slow link",
            Self::ShiftClock { .. } => "shift clock",
            Self::DelayCalls { .. } => "delay calls",
            Self::RepeatCalls { .. } => "repeat calls",
            Self::Squeeze { .. } => "squeeze memory",
            Self::FlipBits { .. } => "flip bits",
            Self::FlipKept { kept: Kept::Log, .. } => "flip bits of log",
            Self::FlipKept { kept: Kept::Snapshot, .. } => "flip bits of snapshot",
            Self::Gray { gray: Gray::HangAndReset, .. } => "hang and reset",
            Self::Gray { gray: Gray::FreezeDisk, .. } => "freeze disk",
            Self::Gray { gray: Gray::FillQueue, .. } => "fill queue",
            Self::Gray { gray: Gray::ClosePort, .. } => "close port",
            Self::Gray { gray: Gray::Blackout, .. } => "blackout",
            Self::RebootSwitch { .. } => "reboot switch",
            Self::Redundant { case: Redundant::CutLink(_), .. } => "cut link",
            Self::Redundant { case: Redundant::KillZone, .. } => "kill zone",
            Self::Redundant { case: Redundant::ShortenRecovery, .. } => "shorten recovery time",
            Self::Redundant { case: Redundant::Maintain, .. } => "maintain host",
            Self::MaintainAll => "rolling maintenance",
            Self::Mistake { mistake, .. } => mistake.name(),
        }
    }

    /// Returns how long the injected fault lasts, in milliseconds, or 0 for a fault that is never undone.
    #[must_use]
    pub fn away_ms(self) -> u64 {
        match self {
            Self::MaintainAll
            | Self::KillVm { .. }
            | Self::KillChild { .. }
            | Self::FlipBits { .. }
            | Self::Mistake { .. } => 0,
            Self::KillDaemon { away_ms, .. }
            | Self::KillHost { away_ms, .. }
            | Self::StopHost { away_ms, .. }
            | Self::StopDaemon { away_ms, .. }
            | Self::CutHost { away_ms, .. }
            | Self::ColdBoot { away_ms, .. }
            | Self::CutPower { away_ms, .. }
            | Self::CutAllPower { away_ms, .. }
            | Self::StopVm { away_ms, .. }
            | Self::StopChild { away_ms, .. }
            | Self::CutHalves { away_ms, .. }
            | Self::CutOneWay { away_ms, .. }
            | Self::CutPair { away_ms, .. }
            | Self::CutTraffic { away_ms, .. }
            | Self::LosePackets { away_ms, .. }
            | Self::FillDisk { away_ms, .. }
            | Self::FailDisk { away_ms, .. }
            | Self::SlowSyncs { away_ms, .. }
            | Self::SlowLink { away_ms, .. }
            | Self::ShiftClock { away_ms, .. }
            | Self::DelayCalls { away_ms, .. }
            | Self::RepeatCalls { away_ms, .. }
            | Self::Squeeze { away_ms, .. }
            | Self::Gray { away_ms, .. }
            | Self::Redundant { away_ms, .. }
            | Self::RebootSwitch { away_ms, .. }
            | Self::FlipKept { away_ms, .. } => away_ms,
        }
    }
}

/// The faults of `--redundant` besides those of daemons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Redundant {
    /// One link of the host drops all frames.
    CutLink(Link),
    /// All hosts in its zone die.
    KillZone,
    /// The host is cut off with a long lease, and the recovery time is then set to its minimum.
    ShortenRecovery,
    /// `host maintain` takes the host through a command that stops its daemon for a while.
    Maintain,
}
