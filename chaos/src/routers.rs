//! Gives each host the router of a private network, and watches the routers from their LAN.

use crate::model::HEALED_DEADLINE;
use crate::observation::{Recorder, Seen};
use crate::pace;
use anyhow::Result;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tests::fabric::{has_wireguard, sh};
use tests::{Pool, routers::RouterWatch, wait::wait_for};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

struct Router {
    network: String,
    watch: RouterWatch,
}

/// Records the routers' answers while `disturb` runs. Then all must work again, and leave nothing when they are deleted.
pub fn watch<T>(pool: &Pool, recorder: &Recorder, disturb: impl FnOnce() -> T) -> Result<T> {
    let (routers, stop) = (create(pool)?, AtomicBool::new(false));
    let record = || routers.iter().for_each(|router| router.record(recorder));
    let result = std::thread::scope(|scope| {
        scope.spawn(|| pace::every(SAMPLE_INTERVAL, &stop, record));
        let result = disturb();
        stop.store(true, Ordering::Relaxed);
        result
    });
    let removed = pool
        .wait_hosts_up()
        .and_then(|()| routers.iter().try_for_each(Router::wait_answer))
        .and_then(|()| remove(pool, &routers));
    if let Err(error) = removed {
        recorder.add(Seen::Stuck { what: format!("the routers after the last fault: {error:#}") });
    }
    record();
    Ok(result)
}

fn create(pool: &Pool) -> Result<Vec<Router>> {
    pool.connect_guests()?;
    pool.run("net create lan --bridge guest0 --subnet 10.7.0.0/24")?;
    let switch = pool.namespaces(0)?.1;
    let mode = if has_wireguard(&switch) { "--encrypted" } else { "--plain" };
    let routers = pool.hosts().iter().zip(100..).map(|(host, number)| {
        let (network, address) = (format!("back-{}", host.name()), Ipv4Addr::new(10, 7, 0, number));
        pool.run(&format!(
            "net create {network} --private {mode} --exit lan,ip={address} --router-host {}",
            host.name()
        ))?;
        let router = Router { network, watch: RouterWatch::start(&switch, "guests0", address)? };
        router.wait_answer().map(|()| router)
    });
    routers.collect()
}

fn remove(pool: &Pool, routers: &[Router]) -> Result<()> {
    routers.iter().try_for_each(|it| pool.run(&format!("net delete {}", it.network)).map(drop))?;
    pool.hosts().iter().try_for_each(|host| {
        wait_for(HEALED_DEADLINE, &format!("{} has no link of a private network", host.name()), || {
            Ok(!sh(&pool.namespaces(host.index())?.0, "ip link")?.contains("poold"))
        })
    })
}

impl Router {
    fn record(&self, recorder: &Recorder) {
        let answers = self.watch.answers();
        recorder.add(Seen::Router {
            network: self.network.clone(),
            answered: answers.once.len(),
            twice: answers.twice,
        });
    }

    fn wait_answer(&self) -> Result<()> {
        let before = self.watch.answers().once.len();
        wait_for(HEALED_DEADLINE, &format!("the router of {} answers", self.network), || {
            Ok(self.watch.answers().once.len() > before)
        })
    }
}
