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

use crate::campaign::{self, Config};
use crate::checkers::growth;
use crate::fault::{Fault, Gray, Victim};
use crate::observation::{Recorder, Seen};
use crate::plan::{FaultMix, Scale, Step};
use crate::{pace, redundant};
use anyhow::Result;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{path::PathBuf, time::Duration};
use tests::{Pool, Timing};

/// Pause between two migrations. Automatic balancing starts only while there is none.
pub(crate) const MIGRATE_EVERY: Duration = Duration::from_secs(10);
const STEP_EVERY: Duration = Duration::from_secs(5);
const FAULTS_PER_MAINTENANCE: usize = 9;

/// Returns the parameters of a soak test.
#[must_use]
pub fn config(seed: u64, duration: Duration, dir: PathBuf) -> Config {
    Config {
        seed,
        duration,
        course: FaultMix::Soak,
        hosts: 5,
        spares: 0,
        vms: 2,
        q35_vms: campaign::q35_vms(1, 2),
        routers: true,
        ha: "restart".to_owned(),
        timing: Timing::Default,
        dir,
    }
}

/// Adds maintenance to a plan of gray faults. A restart would hide a daemon's leaks, so only the last host is reset.
pub(crate) fn steps(gray: impl Iterator<Item = Step>, scale: Scale) -> impl Iterator<Item = Step> {
    let gray = gray.filter(|step| !matches!(step.fault, Fault::Gray { gray: Gray::Blackout, .. }));
    gray.enumerate().flat_map(move |(number, mut step)| {
        if let Fault::Gray { gray: Gray::HangAndReset, victim, .. } = &mut step.fault {
            *victim = Victim::Host(scale.hosts - 1);
        }
        let maintenance = Step { fault: Fault::MaintainAll, settle: true, ..step };
        (number % FAULTS_PER_MAINTENANCE == 1).then_some(maintenance).into_iter().chain([step])
    })
}

/// Sets the zones. Before a run whose growth counts, it also fills the pool's bounded histories, as months of use would.
pub(crate) fn prepare(config: &Config, pool: &Pool) -> Result<()> {
    const CLIENTS: usize = 4;
    pool.set_zones(redundant::ZONES.chars().cycle())?;
    if config.duration < growth::DURATION_MIN {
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
pub(crate) fn run(config: &Config, pool: &Pool, recorder: &Recorder, disturb: impl FnOnce()) -> Result<()> {
    let mut services = services::Services::start(pool, recorder)?;
    let mut bulk = bulk::Bulk::fill(pool, recorder, config.seed)?;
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

#[cfg(test)]
mod unit_tests {
    use super::*;

    #[test]
    fn the_plan_repeats_maintenance_and_resets_only_the_last_host() {
        let scale = Scale { hosts: 5, vms: 2, q35_vms: 1, lost_ms: 15_000, disk: tests::DiskKind::Volatile };
        let faults = || FaultMix::Soak.steps(1, scale).take(30).map(|step| step.fault);
        assert_eq!(faults().filter(|fault| *fault == Fault::MaintainAll).count(), 3);
        let reset = faults().filter_map(|fault| match fault {
            Fault::Gray { gray: Gray::HangAndReset | Gray::Blackout, victim, .. } => Some(victim),
            _ => None,
        });
        assert_eq!(Vec::from_iter(reset), [Victim::Host(4); 3]);
    }
}
