//! Sends the host's time and the names of other VMs, whenever the guest runs again and whenever they are due.

use super::Container;
use super::link::CallError;
use guest_protocol::{Refusal, Request, Response};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::sleep;

/// A clock drifts by a few milliseconds at most in this time.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// A slower reading can leave as large an error, so it is repeated early.
const ROUND_TRIP_NS_MAX: i64 = 100_000_000;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Container {
    /// Starts keeping the guest's clock and its `/etc/hosts` current. `hosts` is `None` until the lines are known.
    pub fn follow_host(self: &Arc<Self>, hosts: watch::Receiver<Option<String>>) {
        tokio::spawn(self.clone().keep_clock());
        tokio::spawn(self.clone().keep_hosts(hosts));
    }

    async fn keep_clock(self: Arc<Self>) {
        loop {
            self.link.wait_until_open().await;
            let interruption = self.link.interruption();
            let pause =
                if must_repeat(&self.correct_clock().await) { RETRY_INTERVAL } else { CLOCK_INTERVAL };
            tokio::select! {
                () = interruption => {}
                () = sleep(pause) => {}
            }
            sleep(super::POLL_INTERVAL).await;
        }
    }

    async fn correct_clock(&self) -> Result<(), CallError> {
        let before_ns = now_ns();
        let (Response::Clock { time_ns }, _) = self.link.call(Request::ReadClock, Vec::new()).await? else {
            return Err(CallError::Invalid);
        };
        let after_ns = now_ns();
        // The guest read its clock between these two times. Only the certain error is corrected, so a delay adds none.
        let offset_ns = time_ns.max(before_ns).min(after_ns).saturating_sub(time_ns);
        self.link.call(Request::AdjustClock { time_ns, offset_ns }, Vec::new()).await?;
        if after_ns - before_ns > ROUND_TRIP_NS_MAX { Err(CallError::Late) } else { Ok(()) }
    }

    async fn keep_hosts(self: Arc<Self>, mut hosts: watch::Receiver<Option<String>>) {
        loop {
            self.link.wait_until_open().await;
            let interruption = self.link.interruption();
            let lines = hosts.borrow_and_update().clone();
            let has_failed = match lines {
                Some(lines) => must_repeat(&self.link.call(Request::SetHosts, lines.into_bytes()).await),
                None => false,
            };
            tokio::select! {
                () = interruption => {}
                Ok(()) = hosts.changed() => {}
                () = sleep(RETRY_INTERVAL), if has_failed => {}
            }
            sleep(super::RETRY_INTERVAL).await;
        }
    }
}

/// An agent that is too old for a request stays so until the next boot.
fn must_repeat<T>(result: &Result<T, CallError>) -> bool {
    !matches!(result, Ok(_) | Err(CallError::Refused { reason: Refusal::Unsupported, .. }))
}

fn now_ns() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as i64
}
