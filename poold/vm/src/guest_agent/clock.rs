//! The time of day of a guest that has stood still.

use super::{AgentError, AgentState, GuestAgent, Request};
use std::time::Duration;

/// How often an agent that is there is asked to set the clock, and how many times.
const INTERVAL: Duration = Duration::from_secs(2);
const ATTEMPTS_MAX: u32 = 15;

impl GuestAgent {
    /// Tells the guest what time it is as soon as its agent answers, which takes as long as the guest waits for its pages. Without an
    /// agent it learns that by NTP. A refusal stays in the [view](super::AgentView::clock_problem) until the clock is right.
    pub async fn set_clock(mut self) {
        for _ in 0..ATTEMPTS_MAX {
            if self.view.wait_for(|view| view.state == AgentState::Connected).await.is_err() {
                return;
            }
            match self.ask(Request::SetClock).await {
                // The task repeats it from now on.
                Err(error @ AgentError::Refused { .. }) => {
                    return tracing::warn!(%error, "the guest's clock is behind");
                }
                Ok(()) => return tracing::info!("the guest's clock is set by its agent"),
                Err(error) => tracing::info!(%error, "the guest's clock is not set"),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
