//! `poolctl container exec`: runs a command in a container.

use super::remote::{self, Input, Remote};
use crate::{
    failure::{Exit, Failure},
    output::raw_terminal::RawTerminal,
    reference,
    session::Session,
};
use clap::Args;
use proto::v1;
use std::io::{self, IsTerminal as _};

/// `poolctl container exec …`
#[derive(Debug, Args)]
pub struct ExecArguments {
    /// Send standard input to the command
    #[arg(long, short)]
    interactive: bool,
    /// Give the command a terminal
    #[arg(long, short)]
    tty: bool,
    /// Set an environment variable; a name alone takes the local value
    #[arg(long, short, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Run as this user [default: the container's]
    #[arg(long, short, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory [default: the container's]
    #[arg(long, short, value_name = "PATH")]
    workdir: Option<String>,
    /// Name or ID of the container
    #[arg(value_parser = reference::name)]
    container: String,
    /// The program and its arguments [default with --interactive: a shell]
    #[arg(trailing_var_arg = true, required_unless_present = "interactive")]
    command: Vec<String>,
}

/// Runs the command, and exits with its exit code if that is not 0.
pub async fn run(arguments: ExecArguments, session: &Session) -> Result<(), Failure> {
    let ExecArguments { interactive, tty, env, user, workdir, container, command } = arguments;
    if interactive && tty && !io::stdin().is_terminal() {
        return Err(Failure::new(Exit::Usage, "NO_TERMINAL", "standard input", "it is not a terminal")
            .with_remedy("leave out --tty, which would alter the data"));
    }
    let variable = |text: String| match text.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => std::env::var(&text).ok().map(|value| (text, value)),
    };
    let request = v1::StartExecRequest {
        vm: container,
        command,
        env: env.into_iter().filter_map(variable).collect(),
        user: user.unwrap_or_default(),
        workdir: workdir.unwrap_or_default(),
        terminal: tty.then(remote::terminal_size),
        ..Default::default()
    };
    let remote = Remote::start(session, request).await?;
    let terminal = (interactive && tty).then(RawTerminal::enter).transpose()?;
    let input = if interactive { Some(Input::standard()) } else { (!tty).then(Input::empty) };
    let code = remote.run(input, remote::print).await?;
    drop(terminal);
    if code != 0 {
        session.client.finish().await;
        std::process::exit(u8::try_from(code).unwrap_or(u8::MAX).into());
    }
    Ok(())
}
