//! The `poolctl top` command: the load of hosts and VMs, from the stream that also feeds the web console.

mod view;

use crate::{
    commands::labels::LabelFilter,
    failure::Failure,
    freshness,
    input::{RawModeGuard, spawn_reader},
    names::full_host_name,
    output::table::Layout,
    reference,
    session::Session,
    watch::{self, screen::Screen},
};
use clap::Args;
use crossterm::terminal;
use proto::v1::{LiveRequest, LiveUpdate, live_service_client::LiveServiceClient};
use std::{
    io::{self, IsTerminal as _, Read as _},
    ops::ControlFlow,
    time::Duration,
};
use view::LiveState;

/// The keys that end the command: q, Ctrl-C and Ctrl-D.
const QUIT_KEYS: [u8; 3] = [b'q', 3, 4];

/// Arguments of `poolctl top`.
#[derive(Debug, Args)]
pub struct TopArguments {
    #[command(flatten)]
    labels: LabelFilter,
    /// Show only this host and its VMs
    #[arg(long, value_parser = reference::name)]
    host: Option<String>,
    /// Sort the VMs by a column; a leading - sorts in descending order
    #[arg(long, value_name = "COLUMN", default_value = "-cpu", allow_hyphen_values = true)]
    sort: String,
    /// Print one sample and exit, as when the output is not a terminal
    #[arg(long)]
    once: bool,
}

/// Runs `poolctl top`.
pub async fn run(mut arguments: TopArguments, session: &mut Session) -> Result<(), Failure> {
    if let Some(host) = arguments.host {
        arguments.host = Some(full_host_name(host, &session.client).await?);
    }
    let mut screen = Screen::open(&session.output).filter(|_| !arguments.once);
    if screen.is_none() || !io::stdin().is_terminal() {
        return follow(&arguments, &mut screen, session).await;
    }
    terminal::enable_raw_mode().map_err(|error| Failure::local("the terminal", error))?;
    let _terminal = RawModeGuard;
    let quit =
        spawn_reader(|| io::stdin().lock().bytes().map_while(Result::ok).any(|key| QUIT_KEYS.contains(&key)));
    tokio::select! {
        result = follow(&arguments, &mut screen, session) => result,
        _ = quit => Ok(()),
    }
}

/// Draws every update, or without a screen prints the first complete sample.
async fn follow(
    arguments: &TopArguments,
    screen: &mut Option<Screen>,
    session: &mut Session,
) -> Result<(), Failure> {
    let Session { client, output, .. } = session;
    let layout = Layout { sort: Some(arguments.sort.clone()), ..Layout::default() };
    let mut state = LiveState::default();
    loop {
        let open = |channel| async { LiveServiceClient::new(channel).watch(LiveRequest {}).await };
        let show = |update: LiveUpdate| {
            let (is_partial, is_stale) = (update.more, update.state_age_ms > 0);
            freshness::forget();
            if is_stale {
                freshness::note(freshness::time_of(Duration::from_millis(update.state_age_ms)));
            }
            state.apply(update);
            if is_partial || (screen.is_none() && state.awaits_metrics()) {
                return Ok(ControlFlow::Continue(()));
            }
            let sample = state.sample(&arguments.labels, arguments.host.as_deref(), &layout)?;
            let text = sample.text()?;
            let Some(screen) = screen.as_mut() else {
                return output.explain(&sample, &text).map(ControlFlow::Break);
            };
            let notice = freshness::since_ms().map(freshness::sentence);
            screen.draw(output, notice.as_deref().into_iter().chain(text.lines()))?;
            // Reopening the stream finds a host that still has a quorum.
            Ok(if is_stale { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        let result = client.follow(open, show).await;
        let Some(screen) = screen.as_mut().filter(|_| state.has_begun()) else { return result };
        match result {
            Err(failure) if watch::is_outage(&failure) => {
                screen.draw(output, watch::outage_warning(&failure).lines())?
            }
            result => result?,
        }
        tokio::time::sleep(watch::INTERVAL).await;
    }
}
