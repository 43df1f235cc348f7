//! Sets the clock of a guest that has been suspended.

use super::{AgentError, AgentState, GuestAgent, Request};
use std::time::Duration;

/// Interval between attempts to set the guest's clock through its agent, and the maximum number of attempts.
const INTERVAL: Duration = Duration::from_secs(2);
const ATTEMPTS_MAX: u32 = 15;

impl GuestAgent {
    /// Sets the guest's clock as soon as its agent replies, which may be delayed while the guest waits for missing
    /// memory pages. A guest without an agent must rely on NTP. If the agent refuses, the
    /// [view](super::AgentView::clock_problem) shows that until the clock is correct.
    pub async fn set_clock(mut self) {
        for _ in 0..ATTEMPTS_MAX {
            if self.view.wait_for(|view| view.state == AgentState::Connected).await.is_err() {
                return;
            }
            match self.ask(Request::SetClock).await {
                // Stop if the guest agent refuses: from now on, the task that polls the agent retries setting the
                // clock.
                Err(error @ AgentError::Refused { .. }) => {
                    return tracing::warn!(%error, "the guest's clock is behind");
                }
                Ok(()) => return tracing::info!("the guest's clock was set by the guest agent"),
                Err(error) => tracing::info!(%error, "can't set the guest's clock"),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
