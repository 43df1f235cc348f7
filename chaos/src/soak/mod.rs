//! The soak test: a campaign on an aged pool that uses all features at once.
//!
//! | module | adds to the load of a campaign |
//! |---|---|
//! | `bulk` | volumes that fill the disks and are overwritten |
//! | `services` | containers on a private network, plans, `apply` and balancing |
//! | `usage` | the samples for [`growth`] |

mod bulk;
mod services;
mod usage;

use crate::checkers::growth;
use crate::observation::{Recorder, Seen};
use crate::{pace, redundant};
use anyhow::Result;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tests::Pool;

/// Pause between two migrations. Automatic balancing starts only while there is none.
pub(crate) const MIGRATE_EVERY: Duration = Duration::from_secs(10);
const STEP_EVERY: Duration = Duration::from_secs(5);

/// Sets the zones. Before a run whose growth counts, it also fills the pool's bounded histories, as months of use would.
pub(crate) fn prepare(pool: &Pool, duration: Duration) -> Result<()> {
    const CLIENTS: usize = 4;
    pool.set_zones(redundant::ZONES.chars().cycle())?;
    if duration < growth::DURATION_MIN {
        return Ok(());
    }
    // Each call leaves a task, an event, a request and an audit record.
    let fill = || {
        (0..proto::limits::pool::EVENTS_MAX / CLIENTS)
            .try_for_each(|_| pool.run("balance run --async").map(drop))
    };
    std::thread::scope(|scope| {
        let clients = [(); CLIENTS].map(|()| scope.spawn(fill));
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
    })
}

/// Runs the additional load while `disturb` runs, and then verifies and removes it.
pub(crate) fn run(pool: &Pool, recorder: &Recorder, seed: u64, disturb: impl FnOnce()) -> Result<()> {
    let mut services = services::Services::start(pool, recorder)?;
    let mut bulk = bulk::Bulk::fill(pool, recorder, seed)?;
    let (mut sampler, stop) = (usage::Sampler::new(pool, recorder), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| pace::every(STEP_EVERY, &stop, || bulk.step()));
        scope.spawn(|| pace::every(STEP_EVERY, &stop, || services.step()));
        scope.spawn(|| pace::every(usage::INTERVAL, &stop, || sampler.sample()));
        disturb();
        stop.store(true, Ordering::Relaxed);
    });
    let results = [pool.wait_hosts_up(), bulk.verify(), services.verify(), services.remove()];
    for error in results.into_iter().filter_map(Result::err) {
        recorder.add(Seen::Stuck { what: format!("after the last fault: {error:#}") });
    }
    Ok(())
}

/// Tolerates the failures of a periodic job, as long as it succeeds now and then.
struct Job {
    name: &'static str,
    succeeded_ms: Option<u64>,
}

impl Job {
    /// Covers several faults in a row, each with a reboot of an emulated guest.
    const FAILING_MS_MAX: u64 = 360_000;

    fn new(name: &'static str) -> Self {
        Self { name, succeeded_ms: None }
    }

    fn record(&mut self, recorder: &Recorder, result: Result<()>) {
        let (name, now_ms) = (self.name, recorder.now_ms());
        let failing_ms = now_ms - *self.succeeded_ms.get_or_insert(now_ms);
        match result {
            Err(error) if failing_ms <= Self::FAILING_MS_MAX => {
                return recorder.add(Seen::Note { text: format!("{name} failed: {error:#}") });
            }
            Err(error) => recorder
                .add(Seen::Stuck { what: format!("{name} has failed for {failing_ms} ms: {error:#}") }),
            Ok(()) => recorder.add(Seen::Note { text: format!("{name} succeeded") }),
        }
        self.succeeded_ms = Some(now_ms);
    }
}
