//! Confirmation prompts for irreversible operations.

use crate::{
    failure::{Exit, Failure},
    input::spawn_reader,
};
use std::io::{self, IsTerminal as _, Write as _};

/// Prompts for confirmation on the terminal. Scripts must pass `--yes` instead.
///
/// # Errors
/// Fails if the operator declines or standard input is not a terminal.
pub async fn confirm(object: &str, question: &str) -> Result<(), Failure> {
    if crate::client::dry_run::is_running() {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::new(
            Exit::Usage,
            "NOT_CONFIRMED",
            object,
            "nothing was changed: confirmation is required, but standard input is not a terminal",
        )
        .with_remedy("add --yes if you are sure"));
    }
    eprint!("{question} [y/N] ");
    let answer = spawn_reader(|| {
        io::stderr().flush()?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        io::Result::Ok(answer)
    });
    let answer = answer.await.map_err(|panic| Failure::local("the terminal", panic))?;
    let answer = answer.map_err(|error| Failure::local("the terminal", error))?;
    if ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, "NOT_CONFIRMED", object, "nothing was changed"))
}
