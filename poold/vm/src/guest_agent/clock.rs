//! The time of day of a guest that has stood still.

use super::{AgentState, Change, GuestAgent};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How often an agent that is there is asked to set the clock, and how many times.
const INTERVAL: Duration = Duration::from_secs(2);
const ATTEMPTS_MAX: u32 = 15;

impl GuestAgent {
    /// Tells the guest what time it is as soon as its agent answers, which takes as long as the guest waits for its pages. Without an
    /// agent it learns that by NTP.
    pub async fn set_clock(mut self) {
        for _ in 0..ATTEMPTS_MAX {
            if self.view.wait_for(|view| view.state == AgentState::Connected).await.is_err() {
                return;
            }
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let ns = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
            match self.change(Change::Time { ns }).await {
                Ok(()) => return tracing::info!("the guest's clock is set by its agent"),
                Err(error) => tracing::info!(%error, "the guest's clock is not set"),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
