//! Tests of live migration and replication over a slow, lossy link with MTU 1500 and small socket buffer limits.

use anyhow::{Context as _, Result};
use std::collections::BTreeMap;
use std::path::Path;
use tests::fabric::in_namespace;
use tests::wait::{PATIENCE, wait_until};
use tests::{Ethernet, Pool, in_turn, output};

/// Returns the receive buffer size of each unconnected UDP socket of a host, by local address. The connected ones are
/// short-lived probes, such as those of the storage link.
fn receive_buffers(pool: &Pool, host: usize) -> Result<BTreeMap<String, u32>> {
    let mut list = in_namespace(&pool.namespaces(host)?.0, Path::new("ss"));
    let text = output::run(list.args(["-ulnmHO"]), PATIENCE)?.ok()?.stdout;
    let socket = |line: &str| {
        let bytes = line.split_once(",rb")?.1.split(',').next()?.parse().ok()?;
        Some((line.split_whitespace().nth(3)?.to_owned(), bytes))
    };
    text.lines()
        .map(|line| socket(line).with_context(|| format!("unexpected output of ss: {line}")))
        .collect()
}

#[test]
fn a_vm_migrates_over_a_slow_lossy_link_with_compression_and_large_buffers() -> Result<()> {
    let _turn = in_turn();
    let link = Ethernet { mbit_per_s: Some(100), loss_percent: 0.5, ..Ethernet::default() };
    let pool = Pool::builder().hosts(2).ethernet(link).start()?;
    pool.start_probe("web", "128MiB", "wss=64M light=1 disk=1", Some("h1"))?;
    pool.wait_probe("web", PATIENCE, "one pass over its memory", |now| now.pass >= 1)?;

    let target = pool.host(1).address();
    let is_migration =
        |local: &String| local.starts_with(&target.ip().to_string()) && *local != target.to_string();
    let (record, buffers) = std::thread::scope(|scope| {
        let migration =
            scope.spawn(|| pool.json(&["vm", "migrate", "web", "--to", "h2", "--policy", "must-finish"]));
        let buffers = wait_until(PATIENCE, "the target listens", || {
            Ok(Some(receive_buffers(&pool, 1)?).filter(|buffers| buffers.keys().any(is_migration)))
        });
        (migration.join().unwrap(), buffers)
    });
    let (record, buffers) = (record?, buffers?);
    assert!(record["outcome"] == "done" && record["memory_proved"] == true, "{record}");
    assert!(record["pages"]["compressed"].as_u64() > record["pages"]["raw"].as_u64(), "{record}");
    // The kernel reports twice the requested size.
    assert!(buffers.values().all(|bytes| *bytes > 2 * link.socket_buffer_bytes), "{buffers:?}");
    let before = pool.probe("web")?;
    pool.wait_probe("web", PATIENCE, "writes to its replicated disk", |now| now.acked > before.acked)?;
    Ok(())
}
