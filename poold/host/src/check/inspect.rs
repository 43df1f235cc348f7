//! Self-tests of a host. They change nothing and finish within seconds, even if a disk hangs.

use super::{Grade, Topic, system};
use crate::{network, replica::memory_behind, supervisor::ability};
use kvm_host::speed;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, getsockopt, setsockopt, socket, sockopt};
use pool_state::state::Store;
use poold_core::{context::NodeContext, faults};
use proto::v1::{CheckFinding, Inspection};
use proto::{ByteCount, DiskFaults};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Timeout for each self-test.
const TEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Socket buffer size that both ends of a migration request.
const UDP_BUFFER_BYTES: usize = 4 << 20;

/// Maximum number of syncs in the disk latency test, which also ends after `SYNCS_TIME_MAX`.
const SYNCS_MAX: usize = 32;
const SYNCS_TIME_MAX: Duration = Duration::from_secs(1);

/// Warning and failure thresholds for the median sync latency. Every guest flush and every Raft entry waits for a sync;
/// from `SYNC_TOO_SLOW` on, heartbeats are late.
const SYNC_SLOW: Duration = Duration::from_millis(20);
const SYNC_TOO_SLOW: Duration = Duration::from_millis(250);

/// Runs all self-tests concurrently.
pub async fn run(context: &NodeContext) -> Inspection {
    let mut inspection =
        Inspection { system: blocking(system::describe).await.unwrap_or_default(), ..Inspection::default() };
    let state = context.consensus.local();
    let disks = state.stores_of(context.host).map(|store| disk(context, store));
    let disks = futures::future::join_all(disks);
    if context.witness {
        inspection.findings.extend(disks.await);
    } else {
        let ((kvm, is_slow), disks, firewall) = tokio::join!(kvm(), disks, firewall());
        inspection.kvm_is_slow = is_slow;
        inspection.findings.extend([kvm, udp_buffers()].into_iter().chain(disks).chain(firewall));
    }
    inspection.findings.push(clock_synchronisation());
    inspection
}

/// Runs one test of the host check on tokio's blocking pool. Returns `None` on a timeout.
async fn blocking<T: Send + 'static>(test: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::time::timeout(TEST_TIMEOUT, tokio::task::spawn_blocking(test)).await.ok()?.ok()
}

/// Checks that KVM works. Returns the host check's finding, and whether KVM emulates guest instructions in software.
async fn kvm() -> (CheckFinding, bool) {
    let topic = Topic::new("kvm");
    if let Err(problem) = ability::kvm() {
        return (topic.of_sentence(Grade::Failed, &problem, ""), false);
    }
    match blocking(speed::is_interpreted).await {
        Some(Ok(false)) => (topic.passed("KVM uses hardware virtualisation"), false),
        Some(Ok(true)) | None => {
            let message = "KVM interprets guest instructions, which is too slow to run Linux";
            let remedy =
                "use a physical server, or enable nested virtualisation (VT-x or AMD-V) for this machine";
            (topic.finding(Grade::Failed, message, remedy), true)
        }
        Some(Err(error)) => {
            let remedy = "stop other hypervisors on this host, and look for KVM messages in `dmesg`";
            (topic.finding(Grade::Failed, format!("KVM can't run a minimal guest: {error}"), remedy), false)
        }
    }
}

fn udp_buffers() -> CheckFinding {
    let topic = Topic::new("udp-buffers");
    // Measure the UDP buffer limits by requesting buffers as a VM process does. Older kernels don't expose the sysctl
    // files inside a network namespace.
    let granted = || -> nix::Result<[usize; 2]> {
        let socket = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
        setsockopt(&socket, sockopt::RcvBuf, &UDP_BUFFER_BYTES)?;
        setsockopt(&socket, sockopt::SndBuf, &UDP_BUFFER_BYTES)?;
        // Halve the values: the kernel reports twice the usable buffer size, to account for its bookkeeping overhead.
        Ok([getsockopt(&socket, sockopt::RcvBuf)? / 2, getsockopt(&socket, sockopt::SndBuf)? / 2])
    };
    let sizes = match granted() {
        Ok(sizes) => sizes,
        Err(error) => {
            return topic.finding(Grade::Skipped, format!("no UDP socket can be opened: {error}"), "");
        }
    };
    let [receive, send] = sizes.map(|bytes| ByteCount(bytes as u64));
    let message = format!("a socket gets {receive} to receive and {send} to send");
    let small =
        ["rmem_max", "wmem_max"].into_iter().zip(sizes).filter(|(_, bytes)| *bytes < UDP_BUFFER_BYTES);
    let settings: Vec<String> =
        small.map(|(name, _)| format!("net.core.{name}={UDP_BUFFER_BYTES}")).collect();
    if settings.is_empty() {
        return topic.passed(message);
    }
    let remedy = format!(
        "run `sysctl -w {}`, and add the same settings to a file in /etc/sysctl.d",
        settings.join(" ")
    );
    topic.finding(Grade::Warning, format!("{message}, so migrations lose packets and take longer"), remedy)
}

async fn disk(context: &NodeContext, store: Store<'_>) -> CheckFinding {
    let name = store.name();
    let topic = Topic::of("disk-sync", &name);
    if let Some(problem) = store.problem() {
        return topic.finding(
            Grade::Failed,
            &problem.text,
            format!("repair the disk, or run `poolctl disk replace {name}`"),
        );
    }
    let folder = store.disk.map_or_else(|| context.data_dir.clone(), |disk| PathBuf::from(&disk.path));
    let faults = faults::present().map(|faults| match store.disk {
        Some(_) => faults.disk_at(&folder),
        None => faults.disk.clone(),
    });
    let broken = "check the free space of the disk, `dmesg` and `smartctl`";
    let measure =
        move || sync_times(&folder, &faults.unwrap_or_default()).map(|times| (times, memory_behind(&folder)));
    let (times, memory) = match blocking(measure).await {
        Some(Ok(found)) => found,
        Some(Err(error)) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
            return topic.finding(
                Grade::Skipped,
                "its file system has no unnamed temporary files",
                "use ext4 or XFS",
            );
        }
        Some(Err(error)) => {
            return topic.finding(Grade::Failed, format!("a write or sync failed: {error}"), broken);
        }
        None => {
            return topic.finding(
                Grade::Failed,
                format!("a sync did not complete within {TEST_TIMEOUT:?}"),
                broken,
            );
        }
    };
    let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
    let message = format!("a sync takes {median:.1?} (median of {}, at most {longest:.1?})", times.len());
    let remedy = "use an SSD with power-loss protection, or take other load off this disk";
    if median >= SYNC_TOO_SLOW {
        topic.finding(Grade::Failed, format!("{message}, which stalls guests and the pool"), remedy)
    } else if median >= SYNC_SLOW {
        topic.finding(Grade::Warning, format!("{message}, and every guest flush waits that long"), remedy)
    } else if let Some(kind) = memory {
        let message = format!("it is in memory ({kind}) and loses its data at a reboot");
        topic.finding(Grade::Warning, message, "use a disk, unless this pool is only a test")
    } else {
        topic.passed(message)
    }
}

/// Measures the latency of writing and syncing one block. Returns at least one sample, sorted. The file is unnamed, so
/// a crash leaves nothing behind.
fn sync_times(folder: &Path, faults: &DiskFaults) -> io::Result<Vec<Duration>> {
    let file = File::options().write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(folder)?;
    let block = [0x5a; 4096];
    // Write the whole file first, so that the timed writes go to allocated space, as the block store's do.
    file.write_all_at(&block.repeat(SYNCS_MAX), 0)?;
    file.sync_all()?;
    let (began, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || times.len() < SYNCS_MAX && began.elapsed() < SYNCS_TIME_MAX {
        let start = Instant::now();
        file.write_all_at(&block, (times.len() * block.len()) as u64)?;
        faults.around_sync(|| file.sync_data())?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(times)
}

async fn firewall() -> Vec<CheckFinding> {
    let topic = Topic::new("firewall");
    let unread = |cause: String| {
        let message = format!("the firewall rules can't be read: {cause}");
        vec![topic.finding(Grade::Skipped, message, "install nftables, and run poold as root")]
    };
    match blocking(network::forward_drops).await {
        Some(Ok(drops)) if drops.is_empty() => vec![topic.passed("no firewall rule drops forwarded frames")],
        Some(Ok(drops)) => {
            let remedy = "allow forwarding for the bridges of the pool";
            drops.iter().map(|sentence| topic.of_sentence(Grade::Failed, sentence, remedy)).collect()
        }
        Some(Err(error)) => unread(error.to_string()),
        None => unread(format!("no answer within {TEST_TIMEOUT:?}")),
    }
}

fn clock_synchronisation() -> CheckFinding {
    let topic = Topic::of("clock", "synchronisation");
    match poold_core::clock::is_synchronised() {
        Err(error) => topic.finding(Grade::Skipped, format!("its state can't be read: {error}"), ""),
        Ok(false) => {
            let remedy = "enable chrony or systemd-timesyncd (`timedatectl set-ntp true`)";
            topic.finding(Grade::Warning, "the clock is not synchronised by a time service", remedy)
        }
        Ok(true) => topic.passed("the clock is synchronised by a time service"),
    }
}
