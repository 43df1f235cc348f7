//! Workloads that run in a guest during live migrations, and checks that they are not disturbed.

use anyhow::{Context as _, Result, ensure};
use std::time::Instant;
use tests::guest::serial::{Guest, PATIENCE};

/// Names and scripts of the workloads. Each writes its iteration count to `/run/NAME` and its errors to `/run/wrong`.
/// All sleep between iterations, because on one emulated CPU a busy guest would starve the migration's memory copy.
/// The sleeps are long because starting a program such as `sleep` is itself slow in a nested, emulated guest.
const LOADS: [(&str, &str); 4] = [
    // Run a sleep loop on each vCPU, to exercise its timer interrupt.
    ("timer0", "exec taskset 1 sh -c 'while :; do sleep 0.5; i=$((i+1)); echo $i > /run/timer0; done'"),
    ("timer1", "exec taskset 2 sh -c 'while :; do sleep 0.5; i=$((i+1)); echo $i > /run/timer1; done'"),
    // Neither the uptime nor the wall clock may go backwards.
    (
        "clock",
        "while :; do read a b < /proc/uptime; n=${a%.*}${a#*.}; [ $n -ge ${last:-0} ] || \
         echo clock $last $n >> /run/wrong; last=$n; w=$(date +%s); [ $w -ge ${wall:-0} ] || \
         echo wall $wall $w >> /run/wrong; wall=$w; i=$((i+1)); echo $i > /run/clock; sleep 1; done",
    ),
    (
        "disk",
        "while :; do seq $i $((i+20000)) > /root/block; sync /root/block; sum=$(md5sum < /root/block); \
         echo 1 > /proc/sys/vm/drop_caches; [ \"$sum\" = \"$(md5sum < /root/block)\" ] || echo disk >> /run/wrong; \
         i=$((i+1)); echo $i > /run/disk; sleep 2; done",
    ),
];

/// Starts all workloads in the guest.
pub fn start(guest: &mut Guest<'_>) -> Result<()> {
    guest.run("dmesg -n 1; : > /run/wrong")?;
    for (name, script) in LOADS {
        guest.run(&format!("cat > /run/{name}.sh <<'EOF'\n{script}\nEOF\ntrue"))?;
        guest.leave_running(&format!("sh /run/{name}.sh"))?;
    }
    Ok(())
}

/// Checks that every workload makes progress and none has reported an error.
pub fn check(guest: &mut Guest<'_>) -> Result<()> {
    let before = counts(guest)?;
    let deadline = Instant::now() + PATIENCE;
    loop {
        let now = counts(guest)?;
        if before.iter().zip(&now).all(|(before, now)| now > before) {
            break;
        }
        ensure!(Instant::now() < deadline, "a load stands still: {before:?}, {now:?}\n{}", guest.tail());
    }
    let wrong = guest.run("cat /run/wrong")?;
    ensure!(wrong.is_empty(), "the guest has found:\n{wrong}");
    Ok(())
}

/// Returns the iteration count of each workload.
fn counts(guest: &mut Guest<'_>) -> Result<Vec<u64>> {
    let names: Vec<_> = LOADS.iter().map(|(name, _)| format!("/run/{name}")).collect();
    // Count an empty counter file as 0: it is briefly empty between its truncation and the workload's next write.
    let text = guest.run(&format!("for f in {}; do read n < $f || n=0; echo $n; done", names.join(" ")))?;
    text.lines().map(|line| line.trim().parse().with_context(|| format!("{line:?} in {text:?}"))).collect()
}
