//! The `poolctl container` commands. A container is a VM, so the `vm` commands work for it too.

pub(crate) mod copy;
mod docker_options;
mod exec;
mod lifecycle;
mod logs;
mod options;
mod ports;
pub(crate) mod pull;
pub(crate) mod registry;
pub(crate) mod remote;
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
    /// Show the last MiB of a container's output, also after it has stopped
    Logs(logs::LogsArguments),
    /// Run a command in a container, and exit with its exit code
    ///
    /// The command continues when the container migrates, and ends when poolctl is interrupted.
    Exec(exec::ExecArguments),
    /// Copy a file or folder into or out of a running container
    ///
    /// If the destination is an existing folder, the copy is created in it. Symbolic links are copied as links.
    Cp(copy::CopyArguments),
    /// Download an image from a registry into a template, unless the pool has its current version
    ///
    /// Without --name, the template is deleted a week after its last container.
    Pull(pull::PullArguments),
    /// Import the output of `docker save`, or an OCI archive, as a template
    #[command(visible_alias = "load")]
    Import(pull::ImportArguments),
    #[command(flatten)]
    Lifecycle(lifecycle::LifecycleCommand),
}

/// Runs a `poolctl container` subcommand.
pub async fn run(command: ContainerCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        ContainerCommand::Run(arguments) => run::run(*arguments, session).await,
        ContainerCommand::Update(arguments) => update::run(*arguments, session).await,
        ContainerCommand::Logs(arguments) => logs::run(arguments, session).await,
        ContainerCommand::Exec(arguments) => exec::run(arguments, session).await,
        ContainerCommand::Cp(arguments) => copy::run(arguments, session).await,
        ContainerCommand::Pull(arguments) => pull::pull(arguments, session).await,
        ContainerCommand::Import(arguments) => pull::import(arguments, session).await,
        ContainerCommand::Lifecycle(command) => lifecycle::run(command, session).await,
    }
}
