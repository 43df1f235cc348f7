//! Tests of hosts that are temporarily starved of CPU time, and of many hosts failing at once.

use anyhow::Result;
use std::time::{Duration, Instant};
use tests::vms::PROBE_LIGHT;
use tests::wait::{wait_for, wait_until};
use tests::{Pool, VmSpec, alone, pool::Timing};

/// How long a host is starved. Default timing tolerates this, since it declares a host down after 15 seconds. Fast
/// timing would leave less than a second of margin on a busy machine.
const STARVED: Duration = Duration::from_secs(10);

/// Test timeout, several times longer than two Raft elections plus the new leader's grace period.
const SOON: Duration = Duration::from_secs(120);

/// Sleeps for `time`. Tests normally wait for a condition, but here elapsed time is the condition.
fn sleep_for(time: Duration) -> Result<()> {
    let end = Instant::now() + time;
    wait_for(time + SOON, "time passes", || Ok(Instant::now() > end))
}

#[test]
fn a_host_without_a_processor_for_ten_seconds_is_not_taken_for_dead_and_its_vms_go_on() -> Result<()> {
    let _turn = alone();
    let pool = Pool::builder().timing(Timing::Default).start()?;
    let leader = pool.leader()?;
    let starved = pool.host_besides(&[leader.name()])?;
    for (vm, host) in [("web", starved), ("other", leader)] {
        pool.start_probe(vm, "64MiB", PROBE_LIGHT, Some(host.name()))?;
    }
    let placed = |vm: &str| -> Result<_> {
        Ok((pool.vm_process(vm)?, pool.vm(vm)?["epoch"].clone(), pool.vm_host(vm)?))
    };
    let before = (placed("web")?, placed("other")?);
    // Starve a follower of CPU time, then the leader. A newly elected leader must not declare hosts down merely because
    // it has had no contact with them yet.
    for host in [starved, leader] {
        // Stop the daemon together with its VM process, as if another workload took all CPUs.
        host.stop_all()?;
        sleep_for(STARVED)?;
        host.cont_all()?;
        wait_for(SOON, "the pool takes changes again", || {
            Ok(pool.poolctl(&["host", "label", "h1", "seen=yes"])?.code == 0)
        })?;
        for vm in ["web", "other"] {
            let now = pool.wait_beats(vm, 5, SOON)?;
            assert_eq!(now.boots, 1, "{vm} was started anew: {now:?}");
        }
    }
    assert_eq!((placed("web")?, placed("other")?), before);
    nobody_was_lost(&pool)
}

fn nobody_was_lost(pool: &Pool) -> Result<()> {
    let path = pool.dir().join("bundle.json");
    pool.poolctl(&["support", "bundle", &path.to_string_lossy()])?.ok()?;
    let bundle = std::fs::read_to_string(path)?;
    assert!(!bundle.contains("host.lost"), "a host that lives was declared lost");
    Ok(())
}

#[test]
fn nothing_is_recovered_when_most_hosts_vanish_until_an_operator_says_so() -> Result<()> {
    let _turn = alone();
    // Use seven hosts, of which five vote, so that four hosts can fail without the pool losing its quorum.
    let pool = Pool::builder().hosts(7).timing(Timing::Fast).start()?;
    let voters = wait_until(SOON, "five hosts vote", || {
        let voters = pool.json(&["pool", "status"])?["voters"].clone();
        Ok(voters.as_array().filter(|voters| voters.len() == 5).cloned())
    })?;
    let leader = pool.leader()?.name().to_owned();
    let votes = |name: &str| voters.iter().any(|voter| voter == name);
    let (followers, learners): (Vec<_>, Vec<_>) =
        pool.hosts().iter().filter(|host| host.name() != leader).partition(|host| votes(host.name()));
    let victims: Vec<_> = learners.into_iter().chain(followers.into_iter().take(2)).collect();
    assert_eq!(victims.len(), 4);
    pool.import_probe()?;
    // Create the VM without a disk, so that nothing but the recovery hold can prevent its restart.
    let spec = VmSpec { name: "web", memory: "64MiB", disks: &[], cmdline: "wss=4M", ha: "restart" };
    pool.create_vm(&spec)?;
    pool.start_vm("web", Some(victims[0].name()))?;
    // Kill all daemons almost simultaneously, so that the recovery hold sees one mass failure.
    victims.iter().try_for_each(|host| host.kill9_daemon())?;
    victims.iter().try_for_each(|host| host.kill9_host())?;
    wait_for(SOON, "the brake is set", || Ok(pool.json(&["pool", "show"])?["ha_braked"] == true))?;
    for victim in &victims {
        pool.wait_host_state(victim.name(), "lost", SOON)?;
    }
    // Wait for another host failure timeout, to show that the VM is not restarted.
    sleep_for(Duration::from_secs(3))?;
    assert_eq!(pool.vm_host("web")?, victims[0].name(), "it was recovered under the brake");
    let why = pool.json(&["vm", "explain", "web"])?.to_string();
    assert!(why.contains("poolctl ha resume"), "{why}");
    pool.json(&["ha", "resume"])?;
    pool.wait_probe("web", SOON, "boots elsewhere", |now| now.beat > 2)?;
    assert!(victims.iter().all(|victim| pool.vm_host("web").is_ok_and(|host| host != victim.name())));
    Ok(())
}
