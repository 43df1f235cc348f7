//! Tests that an on-demand scrub finds, repairs and counts corruption on a replica, and that used space is reported
//! correctly.

use super::segments::flip_bits;
use anyhow::{Context, Result};
use serde_json::Value;
use tests::nbd::qemu_io;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

fn number(value: &Value, what: &str) -> Result<u64> {
    value.as_u64().with_context(|| format!("{what} is no number: {value}"))
}

#[test]
fn damage_is_found_on_demand_repaired_and_counted_and_used_space_is_known() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    pool.json(&["volume", "create", "data", "--size", "64MiB"])?;
    let uri = pool.serve_nbd("data", "h1")?;
    qemu_io(&uri, &["write -P 0x5a 0 8M", "flush"])?;
    let shown = pool.json(&["volume", "show", "data"])?;
    assert_eq!(shown["used_bytes"], 8 << 20, "{shown}");
    assert_eq!(shown["physical_bytes"], 3 * (8 << 20), "{shown}");
    wait_for(PATIENCE, "what its owner did", || {
        let shown = pool.json(&["volume", "show", "data"])?;
        Ok(shown["io"]["written_bytes"].as_u64().is_some_and(|bytes| bytes >= 8 << 20))
    })?;
    // A clone's used space counts only its own blocks, and discarded blocks are freed.
    pool.json(&["volume", "snapshot", "data", "gold"])?;
    pool.json(&["volume", "clone", "data@gold", "twin"])?;
    let twin = pool.serve_nbd("twin", "h2")?;
    qemu_io(&twin, &["write -P 0x33 1M 1M", "flush"])?;
    qemu_io(&uri, &["discard 0 4M", "flush"])?;
    wait_for(PATIENCE, "the clone's own megabyte, and what the snapshot keeps", || {
        let twin = pool.json(&["volume", "show", "twin"])?;
        let data = pool.json(&["volume", "show", "data"])?;
        Ok(twin["used_bytes"] == 1 << 20 && data["used_bytes"] == 8 << 20)
    })?;

    qemu_io(&twin, &["discard 1M 1M", "flush"])?;
    wait_for(PATIENCE, "what is trimmed takes nothing", || {
        Ok(pool.json(&["volume", "show", "twin"])?["used_bytes"] == 0)
    })?;

    // Corrupt three blocks of the replica on h3. No client reads them there, so only a scrub can find the damage.
    let victim = pool.host_named("h3")?;
    flip_bits(victim, 0x5a, 3)?;
    let alone = pool.json(&["volume", "scrub", "data", "--replica", "h2"])?;
    assert_eq!(alone["last_scrub"]["damaged"], 0, "{alone}");
    let found = pool.json(&["volume", "scrub", "data"])?;
    let last = &found["last_scrub"];
    assert_eq!((&last["damaged"], &last["repaired"]), (&3.into(), &3.into()), "{found}");
    // The scrub must have read at least the snapshot's 8 MiB on each of the three replicas. The layer above the
    // snapshot holds tombstones for 4 MiB.
    assert!(number(&last["checked"], "checked")? >= 3 * 2048, "{found}");
    let clean = pool.json(&["volume", "scrub", "data"])?;
    assert_eq!(clean["last_scrub"]["damaged"], 0, "{clean}");
    pool.poolctl(&["volume", "scrub", "data", "--replica", "h9"])?.expect_code(3)?;
    // A closed volume is opened for the scrub and closed again afterwards.
    pool.json(&["volume", "nbd", "data", "--stop"])?;
    pool.json(&["volume", "scrub", "data"])?;
    wait_for(PATIENCE, "it is closed again", || Ok(pool.json(&["volume", "show", "data"])?["owner"] == ""))
}

#[test]
fn what_is_damaged_everywhere_fails_the_scrub_and_is_said() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.json(&["volume", "create", "data", "--size", "16MiB"])?;
    let uri = pool.serve_nbd("data", "h1")?;
    qemu_io(&uri, &["write -P 0x5a 0 4k", "write -P 0x66 4k 4k", "flush"])?;
    pool.hosts().iter().try_for_each(|host| flip_bits(host, 0x5a, 1))?;
    let failed = pool.poolctl(&["volume", "scrub", "data"])?.expect_code(1)?;
    assert!(failed.stderr.contains("no in-sync replica has them intact"), "{}", failed.stderr);
    let shown = pool.json(&["volume", "show", "data"])?;
    assert_eq!((&shown["last_scrub"]["damaged"], &shown["last_scrub"]["repaired"]), (&2.into(), &0.into()));
    // Only the corrupted block is unreadable, and overwriting it repairs the volume.
    qemu_io(&uri, &["read -P 0x66 4k 4k"])?;
    assert!(qemu_io(&uri, &["read -P 0x5a 0 4k"]).is_err());
    qemu_io(&uri, &["write -P 0x77 0 4k", "flush", "read -P 0x77 0 4k"])?;
    pool.json(&["volume", "scrub", "data"])?;
    Ok(())
}

#[test]
fn a_scrub_continues_under_the_next_owner() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.create_volume("data", "24MiB", 2)?;
    qemu_io(
        &pool.serve_nbd("data", "h1")?,
        &["write -P 0x11 0 1M", "write -P 0x22 1M 22M", "write -P 0x33 23M 1M", "flush"],
    )?;
    flip_bits(pool.host(1), 0x11, 2)?;
    flip_bits(pool.host(1), 0x33, 1)?;
    pool.json(&["volume", "scrub", "data", "--rate", "2MiB", "--async"])?;
    let show = || pool.json(&["volume", "show", "data"]);
    wait_for(PATIENCE, "half of the scrub", || Ok(show()?["scrub"]["percent"].as_f64() >= Some(50.0)))?;
    pool.host(0).volume_processes().into_iter().try_for_each(|owner| owner.kill9())?;
    wait_for(PATIENCE, "the end of the scrub", || Ok(!show()?["last_scrub"].is_null()))?;
    // A scrub that started over would not know of the first two repairs.
    let last = &show()?["last_scrub"];
    assert_eq!((&last["checked"], &last["repaired"]), (&(2 * 24 * 256).into(), &3.into()));
    Ok(())
}
