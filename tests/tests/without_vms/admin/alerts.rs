//! Tests that alerts are raised and ended exactly once, across a leader failure.

use anyhow::{Context as _, Result};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use tests::wait::wait_for;
use tests::{Host, Pool, in_turn, pool::Timing};

/// Timeout that covers a host failure, an election and several alert checks by the leader, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

/// Returns one string per call of the event command, with the alert, its object and its state.
fn calls(log: &Path) -> Vec<String> {
    let text = fs::read_to_string(log).unwrap_or_default();
    let told = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let word = |told: &Value, key: &str| told[key].as_str().unwrap_or_default().to_owned();
    told.map(|told| format!("{} {} {}", word(&told, "alert"), word(&told, "object"), word(&told, "state")))
        .collect()
}

#[test]
fn a_lost_host_is_told_once_with_its_end_though_the_leader_changes() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(5).timing(Timing::Fast).start()?;
    let (program, log) = (pool.dir().join("tell"), pool.dir().join("told"));
    fs::write(&program, "#!/bin/sh\ncat >> \"$1\"\n")?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    for host in pool.hosts() {
        host.configure("event_command", vec![program.to_string_lossy(), log.to_string_lossy()])?;
        host.restart_daemon()?;
    }
    wait_for(SOON, "five hosts vote, so that two may be lost", || {
        Ok(pool.json(&["pool", "status"])?["voters"].as_array().is_some_and(|voters| voters.len() == 5))
    })?;
    let about = |host: &Host, word: &str| format!("host-lost host {} {word}", host.name());
    let count =
        |host: &Host, word: &str| calls(&log).iter().filter(|call| **call == about(host, word)).count();
    let told = |host: &Host| calls(&log).iter().position(|call| *call == about(host, "raised"));
    let listed = || -> Result<bool> {
        Ok(pool.items(&["alert", "list"])?.iter().any(|alert| alert["alert"] == "host-lost"))
    };
    // On a busy machine, a host may have been declared down during the pool's startup. Wait until any such alert has
    // ended.
    wait_for(SOON, "no host is lost, and the program knows it", || {
        let calls = calls(&log);
        let of_hosts = |word: &str| {
            calls.iter().filter(|call| call.starts_with("host-lost ") && call.ends_with(word)).count()
        };
        Ok(!listed()? && of_hosts(" raised") == of_hosts(" ended"))
    })?;
    fs::write(&log, "")?;
    let leader = pool.leader()?;
    let one = pool.host_besides(&[leader.name()])?;
    let other = pool.host_besides(&[leader.name(), one.name()])?;
    one.kill9_host()?;
    other.kill9_host()?;
    wait_for(SOON, "the program is told of both", || Ok(told(one).is_some() && told(other).is_some()))?;
    // Keep the host whose alert came first down, and restart the other. The first alert is certainly recorded as
    // delivered, because the alert program is only then called for the second.
    let (lost, back) = if told(one) < told(other) { (one, other) } else { (other, one) };
    let alerts = pool.items(&["alert", "list"])?;
    let alert = alerts.iter().find(|alert| alert["alert"] == "host-lost").context("it is listed")?;
    assert!(
        alert["since_ms"].as_u64() > Some(0) && alert["remedy"].to_string().contains("poolctl host"),
        "{alert}"
    );
    back.start_daemon()?;
    pool.wait_host_state(back.name(), "up", SOON)?;

    let leader = pool.leader()?;
    leader.kill9_host()?;
    // Wait for the alert about the killed leader. Alerts are delivered oldest first, so a duplicate of an earlier alert
    // would have arrived by then.
    wait_for(SOON, "the next leader tells of the last one", || Ok(told(leader).is_some()))?;
    assert_eq!((count(lost, "raised"), count(lost, "ended")), (1, 0), "{:?}", calls(&log));
    lost.start_daemon()?;
    leader.start_daemon()?;
    wait_for(SOON, "the program is told of the end", || Ok(count(lost, "ended") == 1))?;
    assert_eq!(count(lost, "raised"), 1, "{:?}", calls(&log));
    wait_for(SOON, "no alert is left", || Ok(!listed()?))?;

    fs::remove_file(&program)?;
    wait_for(SOON, "the missing program is named", || {
        let alerts = pool.items(&["alert", "list"])?;
        let failed = alerts.iter().find(|alert| alert["alert"] == "event-command-failed");
        Ok(failed.is_some_and(|alert| alert["message"].to_string().contains("tell")))
    })
}
