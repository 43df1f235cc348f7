//! PostgreSQL migrates and then loses its host, while a client inserts rows. Every committed row must survive.

use super::postgres::Session;
use super::testbed::{PATIENCE, Testbed};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::net::{Ipv4Addr, Shutdown};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use tests::containers::Image;
use tests::guest::migrations::MigrationStats;
use tests::wait::{wait_for, wait_until};

const OPTIONS: &str = "--memory 256MiB --cmdline norandmaps --volume db-data:/var/lib/postgresql/data";

/// Minimum number of commits before each step.
const ROWS: u64 = 50;

/// Runs the scenario and returns its measurements.
pub fn run(testbed: &Testbed) -> Result<Value> {
    let address = testbed.run("db", Image::Postgres, OPTIONS)?;
    let mut migrations = MigrationStats::default();
    let committed = disturb_writer(testbed, &connect(testbed, address)?, &mut migrations)?;
    let session = connect(testbed, address)?;
    let count = format!("SELECT count(*) FROM rows WHERE id <= {committed} AND hash = md5(id::text)");
    let found: u64 = session.query(&count)?.parse()?;
    ensure!(found == committed, "{found} of {committed} committed rows are left");
    insert(&session, 0)?;
    wait_for(PATIENCE, "the log shows a crash recovery", || {
        Ok(testbed
            .pool
            .poolctl(&["container", "logs", "db"])?
            .stderr
            .contains("automatic recovery in progress"))
    })?;
    Ok(json!({
        "committed_rows": committed,
        "found_rows": found,
        "downtime_ms": migrations.max_downtime_ms,
        "retries": migrations.tried_again,
    }))
}

/// Migrates the container and kills its host while one session writes. Returns the number of acknowledged commits.
fn disturb_writer(testbed: &Testbed, session: &Session, migrations: &mut MigrationStats) -> Result<u64> {
    session.query("CREATE TABLE rows (id bigint PRIMARY KEY, hash text)")?;
    let committed = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let ended = (1..).try_for_each(|id| insert(session, id).map(|()| committed.store(id, SeqCst)));
            ended.unwrap_or_else(|error| testbed.say(&format!("the client has stopped: {error:#}")));
        });
        let wait_for_commits = || {
            let wanted = committed.load(SeqCst) + ROWS;
            wait_for(PATIENCE, "rows are committed", || {
                Ok(writer.is_finished() || committed.load(SeqCst) >= wanted)
            })?;
            ensure!(!writer.is_finished(), "the client lost its session");
            testbed.say(&format!("{wanted} rows are committed"));
            Ok(())
        };
        let disturbed = wait_for_commits()
            .and_then(|()| migrations.migrate(&testbed.pool, "db"))
            .and_then(|()| wait_for_commits())
            .and_then(|()| testbed.kill_host_of("db"));
        // A dead host closes no connection. This fails only if the restarted guest has reset it already.
        session.0.shutdown(Shutdown::Both).ok();
        disturbed
    })?;
    Ok(committed.into_inner())
}

fn connect(testbed: &Testbed, address: Ipv4Addr) -> Result<Session> {
    wait_until(PATIENCE, "PostgreSQL accepts a login", || {
        Session::open(testbed.connect(address, 5432)?).map(Some)
    })
}

fn insert(session: &Session, id: u64) -> Result<()> {
    session.query(&format!("INSERT INTO rows VALUES ({id}, md5('{id}'))")).map(drop)
}
