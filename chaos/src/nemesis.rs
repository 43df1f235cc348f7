//! The nemesis: injects faults into the pool and undoes them.

use crate::{fault::Redundant, redundant};
use anyhow::{Context, Result, bail};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tests::cuts::QueueFiller;
use tests::process::Signal;
use tests::wait::wait_for;
use tests::{Host, Pool, ProcessId};

use crate::fault::{Child, DiskPart, Fault, Gray, Kept, Victim};
use crate::observation::{Recorder, Seen};
use crate::pressure::{self, Squeezed};
use crate::{disk_faults, pace};

/// The messages that a daemon logs when the disk of its block store or its Raft log fails.
const DISK_FAILED: [&str; 2] = ["the block store has failed", "the Raft log can't be made durable"];

/// Time within which a daemon exits after its disk has failed.
const ENDS_WITHIN: Duration = Duration::from_secs(2);

/// An injected fault that has yet to be undone.
#[derive(Debug)]
pub struct ActiveFault {
    /// Duration of the fault in milliseconds.
    pub away_ms: u64,
    undo: Undo,
}

impl ActiveFault {
    /// Whether the daemon of `host` may be down while this fault is active.
    #[must_use]
    pub fn takes_daemon(&self, host: usize) -> bool {
        match &self.undo {
            Undo::StartDaemons(hosts) => hosts.contains(&host),
            // Disk and memory faults can end the daemon: it exits if its Raft log or block store can't be synced, and
            // the OOM killer may end it under a memory limit.
            Undo::EmptyDisk { host: ill, .. } | Undo::HealDisk(ill) | Undo::Release { host: ill, .. } => {
                *ill == host
            }
            _ => false,
        }
    }
}

#[derive(Debug)]
enum Undo {
    Nothing,
    StartDaemons(Vec<usize>),
    Continue(usize),
    ContinueDaemon(usize),
    ContinueVm(ProcessId),
    Heal,
    EmptyDisk {
        host: usize,
        ballast: PathBuf,
    },
    LiftLimit(usize),
    LiftFilter(String),
    HealDisk(usize),
    Reset(usize),
    Thaw(usize),
    EmptyQueue {
        host: usize,
        _filler: QueueFiller,
    },
    /// Lifts each host's filter in this order.
    ReturnPorts {
        filters: Vec<(usize, String)>,
        apart: Duration,
    },
    /// Clears a fault inside a host's daemon, if it is still active, by sending this fault injection command.
    Inject(usize, &'static str),
    Release {
        host: usize,
        squeezed: Squeezed,
    },
    Redundant(usize),
}

/// Injects a fault, calling `announce` with the victim just before.
///
/// # Errors
/// Fails without doing anything if the victim doesn't exist now, for example when there is no leader.
pub fn strike(pool: &Pool, vms: &[String], fault: Fault, announce: impl FnOnce(&str)) -> Result<ActiveFault> {
    let undo = match fault {
        Fault::KillVm { vm } | Fault::StopVm { vm, .. } => {
            let process = pool.vm_process(&vms[vm])?;
            announce(&format!("vm {} (pid {}, epoch {})", vms[vm], process.process.pid, process.epoch));
            strike_vm(process.process, fault)?
        }
        Fault::KillChild { vm, child } | Fault::StopChild { vm, child, .. } => {
            let process = find_child(pool, &vms[vm], child)?;
            announce(&format!("vm {} (pid {})", vms[vm], process.pid));
            strike_vm(process, fault)?
        }
        Fault::Mistake { mistake, .. } => bail!("{}: people make their mistakes themselves", mistake.name()),
        Fault::MaintainAll => {
            announce("all hosts");
            redundant::maintain(pool, &[]).map(|()| Undo::Nothing)?
        }
        Fault::ColdBoot { order, .. } => {
            announce("all hosts");
            cold_stop(pool, order, Host::kill9_host)?
        }
        Fault::CutAllPower { order, .. } => {
            announce("all hosts");
            cold_stop(pool, order, Host::cut_power)?
        }
        Fault::RebootSwitch { order, apart_ms, .. } => {
            announce("all hosts");
            let mut filters: Vec<_> = (0..pool.hosts().len()).map(|host| (host, filter_name())).collect();
            filters.shuffle(&mut StdRng::seed_from_u64(order));
            filters.iter().try_for_each(|(host, name)| pool.unplug(*host, name))?;
            Undo::ReturnPorts { filters, apart: Duration::from_millis(apart_ms) }
        }
        Fault::CutHalves { side, .. } => {
            let all = 0..pool.hosts().len();
            let (one, other): (Vec<usize>, Vec<usize>) = all.partition(|host| side >> host & 1 == 1);
            announce(&format!("hosts {one:?} from hosts {other:?} (by position)"));
            pool.cut(&[&other, &one])?;
            Undo::Heal
        }
        Fault::KillDaemon { victim, .. }
        | Fault::KillHost { victim, .. }
        | Fault::CutPower { victim, .. }
        | Fault::StopHost { victim, .. }
        | Fault::StopDaemon { victim, .. }
        | Fault::CutHost { victim, .. }
        | Fault::CutOneWay { victim, .. }
        | Fault::CutPair { victim, .. }
        | Fault::FillDisk { victim, .. }
        | Fault::SlowLink { victim, .. }
        | Fault::CutTraffic { victim, .. }
        | Fault::LosePackets { victim, .. }
        | Fault::FailDisk { victim, .. }
        | Fault::SlowSyncs { victim, .. }
        | Fault::ShiftClock { victim, .. }
        | Fault::DelayCalls { victim, .. }
        | Fault::RepeatCalls { victim, .. }
        | Fault::Squeeze { victim, .. }
        | Fault::FlipKept { victim, .. }
        | Fault::Gray { victim, .. }
        | Fault::Redundant { victim, .. }
        | Fault::FlipBits { victim, .. } => {
            let host = find(pool, vms, victim)?;
            check_victim(pool, host, fault)?;
            announce(&format!("host {}", host.name()));
            strike_host(pool, host, fault)?
        }
    };
    Ok(ActiveFault { away_ms: fault.away_ms(), undo })
}

fn find_child(pool: &Pool, vm: &str, child: Child) -> Result<ProcessId> {
    let name = child.process_name();
    let has_name = |it: &ProcessId| {
        std::fs::read_to_string(format!("/proc/{}/comm", it.pid)).is_ok_and(|own| own.starts_with(name))
    };
    pool.vm_process(vm)?
        .process
        .family()
        .into_iter()
        .find(has_name)
        .with_context(|| format!("vm {vm} has no {name}"))
}

fn strike_vm(process: ProcessId, fault: Fault) -> Result<Undo> {
    if matches!(fault, Fault::StopVm { .. } | Fault::StopChild { .. }) {
        process.signal(Signal::SIGSTOP)?;
        return Ok(Undo::ContinueVm(process));
    }
    process.kill9()?;
    Ok(Undo::Nothing)
}

/// Stops all hosts at once and picks the order in which they restart.
fn cold_stop(pool: &Pool, order: u64, stop: impl Fn(&Host) -> Result<()>) -> Result<Undo> {
    pool.hosts().iter().try_for_each(stop)?;
    let mut hosts: Vec<usize> = (0..pool.hosts().len()).collect();
    hosts.shuffle(&mut StdRng::seed_from_u64(order));
    Ok(Undo::StartDaemons(hosts))
}

/// Fails if injecting `fault` on `host` would be meaningless, or would lose data that the pool can't be expected to
/// save.
fn check_victim(pool: &Pool, host: &Host, fault: Fault) -> Result<()> {
    match fault {
        Fault::CutOneWay { to: other, .. } | Fault::CutPair { other, .. } if other == host.index() => {
            bail!("{} is not cut from itself", host.name())
        }
        Fault::FlipBits { .. } => disk_faults::check_others_in_sync(pool, host),
        _ => Ok(()),
    }
}

fn strike_host(pool: &Pool, host: &Host, fault: Fault) -> Result<Undo> {
    let index = host.index();
    Ok(match fault {
        Fault::KillDaemon { .. } => {
            host.kill9_daemon()?;
            Undo::StartDaemons(vec![index])
        }
        Fault::KillHost { .. } => {
            host.kill9_host()?;
            Undo::StartDaemons(vec![index])
        }
        Fault::CutPower { .. } => {
            host.cut_power()?;
            Undo::StartDaemons(vec![index])
        }
        Fault::StopHost { .. } => {
            host.stop_all()?;
            Undo::Continue(index)
        }
        Fault::StopDaemon { .. } => {
            host.daemon().context("its daemon does not run")?.signal(Signal::SIGSTOP)?;
            Undo::ContinueDaemon(index)
        }
        Fault::CutHost { .. } => {
            let others: Vec<usize> = (0..pool.hosts().len()).filter(|&other| other != index).collect();
            pool.cut(&[&others, &[index]])?;
            Undo::Heal
        }
        Fault::CutOneWay { to, .. } => {
            pool.cut_one_way(index, to)?;
            Undo::Heal
        }
        Fault::CutPair { other, .. } => {
            pool.cut_one_way(index, other)?;
            pool.cut_one_way(other, index)?;
            Undo::Heal
        }
        Fault::FillDisk { .. } => {
            Undo::EmptyDisk { host: index, ballast: disk_faults::fill_disk(host.data_dir())? }
        }
        Fault::SlowLink { kbit_per_s, .. } => {
            pool.limit_link(index, Some(kbit_per_s))?;
            Undo::LiftLimit(index)
        }
        Fault::CutTraffic { traffic, .. } => {
            let name = filter_name();
            pool.cut_traffic(index, traffic, &name)?;
            Undo::LiftFilter(name)
        }
        Fault::LosePackets { percent, .. } => {
            let name = filter_name();
            pool.lose_packets(index, percent, &name)?;
            Undo::LiftFilter(name)
        }
        Fault::FlipBits { bits, .. } => {
            disk_faults::flip_bits(host.data_dir(), bits)?;
            Undo::Nothing
        }
        Fault::FlipKept { kept, bits, .. } => {
            if kept == Kept::Snapshot {
                disk_faults::take_snapshot(host)?;
            }
            host.kill9_daemon()?;
            match kept {
                Kept::Log => disk_faults::flip_bits_of_log(host.data_dir(), bits)?,
                Kept::Snapshot => disk_faults::flip_bits_of_snapshot(host.data_dir(), bits)?,
            }
            Undo::StartDaemons(vec![index])
        }
        Fault::Squeeze { mebibytes, .. } => {
            Undo::Release { host: index, squeezed: pressure::squeeze(host, mebibytes)? }
        }
        Fault::Gray { gray, .. } => strike_gray(pool, host, gray)?,
        Fault::Redundant { case, .. } => strike_redundant(pool, host, case)?,
        Fault::FailDisk { .. }
        | Fault::SlowSyncs { .. }
        | Fault::ShiftClock { .. }
        | Fault::DelayCalls { .. }
        | Fault::RepeatCalls { .. } => inject_in_daemon(host, fault)?,
        Fault::KillVm { .. }
        | Fault::StopVm { .. }
        | Fault::KillChild { .. }
        | Fault::StopChild { .. }
        | Fault::ColdBoot { .. }
        | Fault::CutAllPower { .. }
        | Fault::Mistake { .. }
        | Fault::RebootSwitch { .. }
        | Fault::MaintainAll
        | Fault::CutHalves { .. } => unreachable!("strikes no single host"),
    })
}

fn strike_redundant(pool: &Pool, host: &Host, case: Redundant) -> Result<Undo> {
    if let Err(error) = redundant::strike(pool, host, case) {
        return redundant::undo(pool, host).and(Err(error));
    }
    Ok(match case {
        Redundant::KillZone => Undo::StartDaemons(redundant::zone_of(pool, host.index())),
        _ => Undo::Redundant(host.index()),
    })
}

fn strike_gray(pool: &Pool, host: &Host, gray: Gray) -> Result<Undo> {
    let index = host.index();
    Ok(match gray {
        Gray::HangAndReset => host.stop_all().map(|()| Undo::Reset(index))?,
        Gray::FreezeDisk => host.set_frozen(true).map(|()| Undo::Thaw(index))?,
        Gray::FillQueue => Undo::EmptyQueue { host: index, _filler: pool.fill_queue(index)? },
        Gray::ClosePort => {
            let name = filter_name();
            pool.close_port(index, &name)?;
            Undo::LiftFilter(name)
        }
        Gray::Blackout => {
            // No host may notice that another one has lost power.
            pool.hosts().iter().try_for_each(Host::stop_all)?;
            pool.hosts().iter().try_for_each(Host::cut_power)?;
            let mut others = pool.hosts().iter().filter(|other| other.index() != index && other.is_member());
            others.try_for_each(Host::start_daemon)?;
            Undo::StartDaemons(vec![index])
        }
    })
}

/// Injects a fault through the daemon's fault socket.
fn inject_in_daemon(host: &Host, fault: Fault) -> Result<Undo> {
    let index = host.index();
    Ok(match fault {
        Fault::FailDisk { part, .. } => {
            let fault = match part {
                DiskPart::Reads => "disk fail-reads",
                DiskPart::Writes => "disk fail-writes",
                DiskPart::Syncs => "disk fail-syncs",
            };
            send_injection(host, fault)?;
            Undo::HealDisk(index)
        }
        Fault::SlowSyncs { delay_ms, .. } => {
            send_injection(host, &format!("disk sync-delay {delay_ms}"))?;
            Undo::Inject(index, "disk clear")
        }
        Fault::ShiftClock { seconds, .. } => {
            send_injection(host, &format!("clock {seconds}"))?;
            Undo::Inject(index, "clock clear")
        }
        Fault::DelayCalls { delay_ms, percent, .. } => {
            send_injection(host, &format!("calls delay {delay_ms} {percent}"))?;
            Undo::Inject(index, "calls clear")
        }
        Fault::RepeatCalls { later_ms, percent, .. } => {
            send_injection(host, &format!("calls duplicate {later_ms} {percent}"))?;
            Undo::Inject(index, "calls clear")
        }
        _ => unreachable!("daemons are told of no other fault"),
    })
}

/// Sends a fault injection command to a daemon. A timeout counts as success, so that the fault is undone later: a
/// suspended daemon still executes the command when it resumes.
fn send_injection(host: &Host, fault: &str) -> Result<()> {
    let is_late = |error: &anyhow::Error| {
        let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        matches!(kind, Some(ErrorKind::WouldBlock | ErrorKind::TimedOut))
    };
    match host.inject(fault) {
        Err(error) if is_late(&error) => Ok(()),
        told => told,
    }
}

/// Waits for a daemon that hit a disk fault to exit, which may happen after the fault has been cleared.
fn wait_for_exit_after_disk_fault(host: &Host) {
    let tail = host.log_tail();
    if DISK_FAILED.iter().any(|said| tail.contains(said)) {
        // Ignore a timeout: the daemon keeps running if the disk failure in its log dates from before its last start.
        wait_for(ENDS_WITHIN, "the daemon ends", || Ok(host.daemon().is_none())).ok();
    }
}

/// Undoes a fault.
///
/// # Errors
/// Fails if a daemon can't be started or a link can't be restored.
pub fn undo(pool: &Pool, recorder: &Recorder, struck: &ActiveFault) -> Result<()> {
    let start = |index: usize| {
        let host = pool.host(index);
        if host.daemon().is_some() || !host.is_member() { Ok(()) } else { host.start_daemon() }
    };
    match &struck.undo {
        Undo::Nothing => Ok(()),
        Undo::StartDaemons(hosts) => {
            hosts.iter().for_each(|&host| record_promises(pool.host(host), recorder));
            hosts.iter().copied().try_for_each(start)
        }
        Undo::Continue(index) => pool.host(*index).cont_all(),
        Undo::ContinueDaemon(index) => {
            pool.host(*index).daemon().map_or(Ok(()), |daemon| daemon.signal(Signal::SIGCONT))
        }
        Undo::ContinueVm(process) => process.signal(Signal::SIGCONT),
        Undo::Heal => pool.heal(),
        Undo::Redundant(index) => redundant::undo(pool, pool.host(*index)),
        Undo::EmptyDisk { host, ballast } => {
            std::fs::remove_file(ballast).with_context(|| format!("remove {}", ballast.display()))?;
            let ill = pool.host(*host);
            // A daemon that could not sync its Raft log may still be waiting for its tasks.
            if let Some(daemon) = ill.daemon().filter(|_| ill.log_tail().contains("can't be made durable")) {
                daemon.wait_gone(Duration::from_secs(10)).ok();
            }
            start(*host)
        }
        Undo::Reset(index) => {
            let name = filter_name();
            pool.unplug(*index, &name)?;
            pool.host(*index).cut_power()?;
            pool.lift_filter(&name)?;
            start(*index)
        }
        Undo::Thaw(index) => pool.host(*index).set_frozen(false),
        Undo::ReturnPorts { filters, apart } => {
            filters.iter().enumerate().try_for_each(|(position, (host, name))| {
                // The first port is useless without the second.
                pace::pause(if position < 2 { Duration::ZERO } else { *apart });
                pool.lift_filter(name)?;
                recorder.add(Seen::PortReturned { host: pool.host(*host).name().to_owned() });
                Ok(())
            })
        }
        Undo::LiftLimit(index) | Undo::EmptyQueue { host: index, .. } => pool.limit_link(*index, None),
        Undo::LiftFilter(name) => pool.lift_filter(name),
        Undo::HealDisk(index) => {
            end_injection(pool.host(*index), "disk clear");
            wait_for_exit_after_disk_fault(pool.host(*index));
            start(*index)
        }
        Undo::Inject(index, command) => {
            end_injection(pool.host(*index), command);
            Ok(())
        }
        Undo::Release { host, squeezed } => {
            pressure::release(squeezed)?;
            start(*host)
        }
    }
}

/// Clears an injected fault. Errors are ignored, since a daemon that died or restarted has no faults.
fn end_injection(host: &Host, command: &str) {
    host.inject(command).ok();
}

/// Returns a unique name for a packet filter, since several may be active at once.
fn filter_name() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("lost{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Adds each volume's promised epoch, as found on a stopped host's disks, to the recording. Must run before the host's
/// daemon restarts and can change them.
fn record_promises(host: &Host, recorder: &Recorder) {
    let stores = [host.data_dir().join("store"), host.mount_point()];
    let entries = stores.iter().flat_map(|store| std::fs::read_dir(store.join("promises"))).flatten();
    let mut promises = Vec::new();
    for entry in entries.flatten() {
        let volume =
            entry.file_name().to_str().and_then(|name| name.strip_prefix("vol-")?.parse::<u64>().ok());
        let content = std::fs::read_to_string(entry.path()).unwrap_or_default();
        let epoch = content.split_ascii_whitespace().next().and_then(|epoch| epoch.parse().ok());
        if let Some(volume) = volume {
            promises.push((volume, epoch.unwrap_or(0)));
        }
    }
    recorder.add(Seen::Promises { host: host.name().to_owned(), promises });
}

fn find<'a>(pool: &'a Pool, vms: &[String], victim: Victim) -> Result<&'a Host> {
    match victim {
        Victim::Host(index) => Ok(pool.host(index)),
        Victim::Leader => pool.leader(),
        Victim::HostOfVm(vm) => pool.host_named(&pool.vm_host(&vms[vm])?),
    }
}
