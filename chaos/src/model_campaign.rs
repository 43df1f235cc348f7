//! `chaos model`: runs the model workload on its own, without VMs, while hosts are killed.

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tests::Pool;
use tests::wait::wait_for;

use crate::campaign::{Config, run_watched, run_watched_on};
use crate::fault::{Fault, Victim};
use crate::model::{Estate, HEALED_DEADLINE, Model, OtherLoad};
use crate::observation::{ModelEvent, Part, Recorder, Seen};
use crate::report::Report;
use crate::{finale, nemesis, pace};

/// Runs the workload and checks the result.
///
/// # Errors
/// Fails if the pool can't be set up, or is unreachable at the end.
pub fn run(config: &Config) -> Result<Report> {
    run_watched(config, |pool, recorder| {
        recorder.add(Seen::Part { part: Part::Faults });
        let mut model = Model::new(pool, recorder, OtherLoad::Alone, config.seed);
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| pace::every(Duration::ZERO, &stop, || model.step()));
            kill_hosts(config, pool, recorder);
            stop.store(true, Ordering::Relaxed);
        });
        end_maintenance(pool)?;
        finale::run_beside(pool, recorder, &[], || model.finish())
    })
}

/// Runs the workload on backups, in whole rounds, and checks the result.
///
/// # Errors
/// Fails if the pool or its target can't be set up, or the pool is unreachable at the end.
pub fn run_backups(config: &Config) -> Result<Report> {
    let server = tests::s3::S3Server::garage();
    run_watched_on(Pool::builder().containers(), config, |pool, recorder| {
        let mut model = Estate::new(pool, recorder, server.add_to(pool)?, config.seed)?;
        recorder.add(Seen::Part { part: Part::Faults });
        let result = std::thread::scope(|scope| {
            let faults = scope.spawn(|| kill_hosts(config, pool, recorder));
            while !faults.is_finished() {
                model.round()?;
            }
            model.finish()
        });
        if let Err(error) = result {
            recorder.add(Seen::Model { event: ModelEvent::Unreachable { text: format!("{error:#}") } });
            return Ok(());
        }
        finale::run_beside(pool, recorder, &[], || {})
    })
}

/// Kills one host at a time, either briefly or for long enough that its replicas are replaced.
fn kill_hosts(config: &Config, pool: &Pool, recorder: &Recorder) {
    let mut random = StdRng::seed_from_u64(config.seed);
    let end = Instant::now() + config.duration;
    for number in 0.. {
        let gap = config.lost().mul_f64(random.random_range(2.0..6.0));
        pace::pause(gap.min(end.saturating_duration_since(Instant::now())));
        if Instant::now() >= end {
            return;
        }
        let away = config.lost().mul_f64([0.1, 0.1, 1.5, 5.0][random.random_range(0..4)]);
        let victim = Victim::Host(random.random_range(0..config.hosts));
        let away_ms = u64::try_from(away.as_millis()).unwrap_or(u64::MAX);
        let fault = match random.random_bool(0.5) {
            true => Fault::KillHost { victim, away_ms },
            false => Fault::KillDaemon { victim, away_ms },
        };
        let announce =
            |struck: &str| recorder.add(Seen::FaultBegins { number, fault, struck: struck.to_owned() });
        let undone = nemesis::strike(pool, &[], fault, announce).and_then(|struck| {
            pace::pause(away);
            nemesis::undo(pool, recorder, &struck)
        });
        if let Err(error) = undone {
            recorder.add(Seen::Note { text: format!("fault {number}: {error:#}") });
        }
        recorder.add(Seen::FaultEnds { number });
    }
}

/// Takes all hosts and disks out of maintenance, since an injected fault may have kept the test from doing so.
fn end_maintenance(pool: &Pool) -> Result<()> {
    wait_for(HEALED_DEADLINE, "all hosts and disks are in service", || {
        for host in pool.hosts() {
            pool.poolctl(&["host", "restore", host.name()])?;
            pool.poolctl(&["disk", "use", host.name()])?;
        }
        let all = [pool.items(&["host", "list"])?, pool.items(&["disk", "list"])?].concat();
        Ok(all.iter().all(|item| item["state"] == "up"))
    })
}
