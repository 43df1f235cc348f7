//! `--watch`: repeats a list command, and prints its output when that has changed.
//!
//! The command is polled, because lists hold values that raise no event, such as progress and guest addresses. A
//! terminal is redrawn in place. Any other reader gets one complete list for each change.

pub mod screen;

use crate::{
    failure::{Exit, Failure},
    freshness,
    output::{
        self, Format,
        frame::{self, Frame},
    },
    session::Session,
};
use screen::Screen;
use std::time::Duration;

/// Pause between two polls, as in watch(1).
pub const INTERVAL: Duration = Duration::from_secs(2);

/// Returns whether a failure ends when the hosts answer again.
pub fn is_outage(failure: &Failure) -> bool {
    failure.exit == Exit::NoQuorum || failure.reason == "NO_ANSWER"
}

/// Returns the warning that is displayed during an outage.
pub fn outage_warning(failure: &Failure) -> String {
    format!("warning: {}; retrying", failure.headline())
}

/// Runs `list` until the command is interrupted.
///
/// # Errors
/// Fails if the first run fails, or a later one for any reason but an outage.
pub async fn run(
    session: &mut Session,
    list: impl AsyncFn(&mut Session) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut screen = Screen::open(&session.output);
    let mut last: Option<Frame> = None;
    loop {
        freshness::forget();
        let (result, mut frame) = frame::record(list(session)).await;
        match result {
            Err(failure) if last.is_some() && is_outage(&failure) => {
                frame.warnings.push(outage_warning(&failure))
            }
            result => result?,
        }
        if let Some(screen) = &mut screen {
            let lines = frame.warnings.iter().map(String::as_str).chain(frame.text.lines());
            screen.draw(&mut session.output, lines)?;
        } else {
            print_changes(session, &frame, &last.unwrap_or_default())?;
        }
        last = Some(frame);
        tokio::time::sleep(INTERVAL).await;
    }
}

fn print_changes(session: &mut Session, frame: &Frame, last: &Frame) -> Result<(), Failure> {
    frame.warnings.iter().filter(|text| !last.warnings.contains(text)).for_each(|text| output::warning(text));
    let text = match session.output.format() {
        Format::Json | Format::Yaml if frame.lists == last.lists || frame.lists.is_empty() => return Ok(()),
        Format::Json => frame.text.clone(),
        Format::Yaml => format!("---\n{}", frame.text),
        _ if frame.text == last.text => return Ok(()),
        _ => format!("{}\n", frame.text),
    };
    session.output.raw(text.as_bytes())
}
