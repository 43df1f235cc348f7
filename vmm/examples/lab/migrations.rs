//! Migration scenario: a Linux guest with two vCPUs is live-migrated repeatedly under CPU, timer and disk load, and
//! must see no errors.

use crate::guest::{FileDisk, Guest, GuestSpec};
use crate::seed;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Timeout for a workload to make progress after a migration; exceeding it means a lost interrupt. An idle host needs a
/// few seconds.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Guest workloads. Each counts its iterations in `/tmp/NAME` and logs errors to `/tmp/wrong`. All sleep between
/// iterations, because one host CPU emulates everything and a busy guest would starve the memory copy.
const LOADS: [(&str, &str); 5] = [
    // One sleep loop pinned to each vCPU, to exercise that vCPU's timer interrupt.
    ("timer0", "taskset 1 sh -c 'while :; do usleep 20000; i=$((i+1)); echo $i > /tmp/timer0; done'"),
    ("timer1", "taskset 2 sh -c 'while :; do usleep 20000; i=$((i+1)); echo $i > /tmp/timer1; done'"),
    // Checks that the guest's clock never goes backwards.
    (
        "clock",
        "while :; do read a b < /proc/uptime; n=${a%.*}${a#*.}; [ $n -ge ${last:-0} ] || \
         echo clock $last $n >> /tmp/wrong; last=$n; i=$((i+1)); echo $i > /tmp/clock; \
         [ $((i % 50)) != 0 ] || usleep 50000; done",
    ),
    (
        "disk",
        "while :; do echo $i | cat - /tmp/pattern | head -c 262144 > /tmp/block; \
         dd if=/tmp/block of=/dev/vda bs=64k conv=fsync 2> /tmp/dd || echo write >> /tmp/wrong; \
         echo 1 > /proc/sys/vm/drop_caches; \
         head -c 262144 /dev/vda | cmp - /tmp/block || echo read >> /tmp/wrong; \
         i=$((i+1)); echo $i > /tmp/disk; usleep 50000; done",
    ),
    // This workload reads the cloud-init seed disk. Its reads keep reaching the device, because the `disk` workload
    // drops the page cache.
    (
        "seed",
        "while :; do usleep 200000; grep -q source /tmp/seed-files/meta-data || echo seed >> /tmp/wrong; \
         i=$((i+1)); echo $i > /tmp/seed; done",
    ),
];

/// Guest memory size. It is small because every migration copies and compares all of it.
const MEMORY_MIB: u64 = 128;

/// Runs the scenario with `hops` live migrations.
pub fn run(hops: u32) -> Result<Value> {
    let disks = vec![("disk".to_owned(), FileDisk::scratch(8)? as _)];
    let seed = Some(seed::disk("source"));
    let mut shape = GuestSpec { vcpus: 2, memory_mib: MEMORY_MIB, disks, seed, ..GuestSpec::default() };
    let mut guest = Guest::small(&shape)?;
    guest.command("dmesg -n 1; seq 1 200000 > /tmp/pattern; touch /tmp/wrong")?;
    guest.command("mkdir /tmp/seed-files; mount -t iso9660 -o ro /dev/vdb /tmp/seed-files")?;
    // Give the migration target a different seed disk, to check that the guest keeps the one that it booted with.
    shape.seed = Some(seed::disk("target"));
    for (name, script) in LOADS {
        guest.command(&format!("cat > /tmp/{name}.sh <<'EOF'\n{script}\nEOF\ntrue"))?;
        guest.command(&format!("(sh /tmp/{name}.sh < /dev/null > /dev/null 2>&1 &)"))?;
    }
    let (mut slowest, mut longest, mut pages, mut last_pages) = (Duration::ZERO, Duration::ZERO, 0, 0);
    for number in 1..=hops {
        let began = Instant::now();
        let hop = guest.migrate(&shape).with_context(|| format!("hop {number}"))?;
        (slowest, longest) = (slowest.max(hop.downtime), longest.max(hop.total));
        (pages, last_pages) = (pages + hop.pages, last_pages + hop.last_pages);
        let (proved, checking) = (began.elapsed(), Instant::now());
        check(&mut guest).with_context(|| format!("after hop {number}"))?;
        println!("hop {number}: {hop:?}, proved after {proved:.1?}, checked in {:.1?}", checking.elapsed());
    }
    let complaints = guest.kernel_errors()?;
    ensure!(complaints.is_empty(), "the kernel complains:\n{complaints}");
    Ok(json!({
        "hops": hops,
        "memory": "proved equal",
        "slowest_blackout_ms": slowest.as_millis() as u64,
        "longest_move_ms": longest.as_millis() as u64,
        "pages": pages,
        "pages_at_rest": last_pages,
        "rounds": counts(&mut guest)?,
    }))
}

/// Checks that every workload makes progress and that none has logged an error.
fn check(guest: &mut Guest) -> Result<()> {
    let before = counts(guest)?;
    let deadline = Instant::now() + PROGRESS_TIMEOUT;
    loop {
        let now = counts(guest)?;
        if before.iter().zip(&now).all(|(before, now)| now > before) {
            break;
        }
        ensure!(Instant::now() < deadline, "a load stands still: {before:?}, {now:?}\n{}", guest.text());
    }
    let wrong = guest.command("cat /tmp/wrong")?;
    ensure!(wrong.is_empty(), "the guest has found:\n{wrong}");
    Ok(())
}

/// Returns the iteration count of each workload.
fn counts(guest: &mut Guest) -> Result<Vec<u64>> {
    let names: Vec<_> = LOADS.iter().map(|(name, _)| format!("/tmp/{name}")).collect();
    // Read all counter files in one command of shell built-ins, because starting programs is slow under load. A file is
    // briefly empty while it is rewritten; count that as 0.
    let text = guest.command(&format!(
        "for f in {}; do {{ read n < $f; }} 2> /dev/null || n=0; echo $n; done",
        names.join(" ")
    ))?;
    text.lines().map(|line| line.trim().parse().with_context(|| format!("{line:?} in {text:?}"))).collect()
}
