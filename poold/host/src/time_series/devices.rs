//! Counters of the machine's physical disks and network interfaces. Bonds, bridges, RAID and LVM would count the same
//! traffic again.

use proto::v1::Figures;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The unit of a disk's `stat` file, whatever its sector size.
const SECTOR_BYTES: u64 = 512;

/// Counters by device, so that one that appears or vanishes causes no jump.
type Counters<const N: usize> = BTreeMap<PathBuf, [u64; N]>;

#[derive(Debug, Clone)]
pub struct Devices {
    /// Bytes read and written, requests, and their total milliseconds.
    disks: Counters<4>,
    /// Bytes received and sent.
    links: Counters<2>,
}

fn physical<const N: usize>(class: &Path, read: impl Fn(&Path) -> Option<[u64; N]>) -> Counters<N> {
    let all = fs::read_dir(class).into_iter().flatten().flatten().map(|entry| entry.path());
    // The paths of an NVMe namespace are hidden devices beside it.
    let is_hidden = |dir: &Path| fs::read(dir.join("hidden")).is_ok_and(|flag| flag.starts_with(b"1"));
    all.filter(|dir| dir.join("device").exists() && !is_hidden(dir))
        .filter_map(|dir| read(&dir).map(|it| (dir, it)))
        .collect()
}

fn numbers(file: &Path) -> Option<Vec<u64>> {
    fs::read_to_string(file).ok()?.split_whitespace().map(|word| word.parse().ok()).collect()
}

fn increases<const N: usize>(now: &Counters<N>, before: &Counters<N>) -> Vec<[u64; N]> {
    let both = now.iter().filter_map(|(device, now)| Some((now, before.get(device)?)));
    both.map(|(now, before)| std::array::from_fn(|at| now[at].saturating_sub(before[at]))).collect()
}

impl Devices {
    /// Reads the counters from the sysfs at `sys`.
    pub fn read(sys: &Path) -> Self {
        let disks = physical(&sys.join("block"), |dir| {
            let [reads, _, read, read_ms, writes, _, written, write_ms] =
                *numbers(&dir.join("stat"))?.first_chunk()?;
            Some([read * SECTOR_BYTES, written * SECTOR_BYTES, reads + writes, read_ms + write_ms])
        });
        let links = physical(&sys.join("class/net"), |dir| {
            let count = |name| numbers(&dir.join("statistics").join(name))?.pop();
            Some([count("rx_bytes")?, count("tx_bytes")?])
        });
        Self { disks, links }
    }

    /// Adds the load in the `time` since `before` to a host's metrics.
    pub fn add_rates(&self, before: &Self, time: Duration, host: &mut Figures) {
        let rate = |bytes: u64| bytes.saturating_mul(1000) / poold_core::clock::milliseconds(time).max(1);
        for [read, written, requests, ms] in increases(&self.disks, &before.disks) {
            host.device_read_bytes_per_s += rate(read);
            host.device_written_bytes_per_s += rate(written);
            host.device_latency_us = host.device_latency_us.max(ms * 1000 / requests.max(1));
        }
        for [received, sent] in increases(&self.links, &before.links) {
            host.link_received_bytes_per_s += rate(received);
            host.link_sent_bytes_per_s += rate(sent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_physical_devices_count_and_a_new_one_causes_no_jump() {
        let sys = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = sys.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let sample = |disks: &[&str], stat, bytes| {
            disks.iter().for_each(|disk| write(&format!("block/{disk}/stat"), stat));
            for link in ["eth0", "bond0"] {
                write(&format!("class/net/{link}/statistics/rx_bytes"), bytes);
                write(&format!("class/net/{link}/statistics/tx_bytes"), "7");
            }
            Devices::read(sys.path())
        };
        ["block/sda", "block/sdb", "class/net/eth0"]
            .iter()
            .for_each(|dir| write(&format!("{dir}/device"), ""));
        let before = sample(&["sda", "dm-0"], "0 0 0 0 0 0 0 0 0", "100");
        let mut host = Figures::default();
        sample(&["sda", "sdb", "dm-0"], "1 0 4 2 3 0 8 10 0", "300").add_rates(
            &before,
            Duration::from_secs(2),
            &mut host,
        );
        assert_eq!((host.device_read_bytes_per_s, host.device_written_bytes_per_s), (1024, 2048));
        assert_eq!(
            (host.device_latency_us, host.link_received_bytes_per_s, host.link_sent_bytes_per_s),
            (3000, 100, 0)
        );
    }
}
