//! The `poolctl container` commands. A container is a VM, so the `vm` commands work for it too.

mod lifecycle;
mod options;
pub(crate) mod pull;
mod run;
pub(crate) mod secret;
pub(crate) mod source;
pub(crate) mod startup;
mod update;
pub(crate) mod values;

use crate::{failure::Failure, session::Session};
use clap::Subcommand;

/// `poolctl container …`
#[derive(Debug, Subcommand)]
pub enum ContainerCommand {
    /// Create a container from an image, and wait until its process runs
    ///
    /// If the process fails at once, the command prints its exit code and last output, and fails. The container is kept.
    Run(Box<run::RunArguments>),
    /// Change the image or settings of a container, and restart it if it runs
    ///
    /// A new image replaces the root disk; volumes and addresses stay. `vm set` changes networks and other VM settings.
    Update(Box<update::UpdateArguments>),
    #[command(flatten)]
    Lifecycle(lifecycle::LifecycleCommand),
}

/// Runs a `poolctl container` subcommand.
pub async fn run(command: ContainerCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        ContainerCommand::Run(arguments) => run::run(*arguments, session).await,
        ContainerCommand::Update(arguments) => update::run(*arguments, session).await,
        ContainerCommand::Lifecycle(command) => lifecycle::run(command, session).await,
    }
}
