//! The `poolctl console` commands for the screen of a q35 VM.
//!
//! - [`tunnel`]: one connection to the screen, through the pool's API.
//! - [`viewer`]: the loopback port for VNC and SPICE viewers.
//! - [`rfb`]: the parts of the VNC protocol that `poolctl` speaks itself. [`keys`] and [`picture`] are its input and output.

mod keys;
mod picture;
mod rfb;
mod tunnel;
mod viewer;

use crate::{
    client::Client,
    failure::{Exit, Failure},
    input, reference,
    session::Session,
    sink::Sink,
};
use clap::{Args, Subcommand, ValueHint, builder::PossibleValuesParser};
use keys::Combination;
use proto::pc::{DisplayProtocol, GuestOs};
use proto::v1::PcSpec;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use tunnel::{Screen, show};
use viewer::ViewerOptions;

/// Maximum length of a text to type, which takes a few minutes.
const TEXT_BYTES_MAX: usize = 4096;

/// The subcommands of `poolctl console` that use the screen.
#[derive(Debug, Subcommand)]
pub enum ScreenCommand {
    /// Show the screen of a q35 VM in a VNC viewer
    ///
    /// Opens a loopback port with a password that is valid until the command ends. Starts remote-viewer if it is
    /// installed, and again after a migration or reboot. Otherwise prints the address and the password.
    Vnc(ViewerArguments),
    /// Show the screen of a q35 VM in a SPICE viewer, with clipboard, sound and USB redirection
    ///
    /// Works like `console vnc`. The VM needs `--display spice`.
    Spice(ViewerArguments),
    /// Save the screen of a q35 VM as a PNG image
    Screenshot {
        /// Name or ID of the VM
        #[arg(value_parser = reference::name)]
        vm: String,
        /// File to create, or `-` for standard output
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Type text or press keys on the keyboard of a q35 VM
    Keys(KeysArguments),
}

/// `poolctl console vnc …` and `poolctl console spice …`
#[derive(Debug, Args)]
pub struct ViewerArguments {
    /// Name or ID of the VM
    #[arg(value_parser = reference::name)]
    vm: String,
    #[command(flatten)]
    options: ViewerOptions,
}

/// `poolctl console keys …`
#[derive(Debug, Args)]
pub struct KeysArguments {
    /// Name or ID of the VM
    #[arg(value_parser = reference::name)]
    vm: String,
    /// Keys or combinations to press after the text, such as `enter`, `ctrl-alt-del` or `win-r`
    #[arg(value_name = "KEY", required_unless_present = "text")]
    keys: Vec<String>,
    /// Text to type, or `-` to read it from standard input
    #[arg(long, allow_hyphen_values = true)]
    text: Option<String>,
    /// Keyboard layout that the guest uses
    #[arg(long, default_value = "us", value_parser = PossibleValuesParser::new(keys::layout_names()))]
    layout: String,
}

/// Runs a screen command.
///
/// # Errors
/// Fails if the VM has no screen or is not running, or if the pool is unreachable.
pub async fn run(command: ScreenCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        ScreenCommand::Vnc(it) => viewer::run(&it.vm, DisplayProtocol::Vnc, &it.options, session).await,
        ScreenCommand::Spice(it) => viewer::run(&it.vm, DisplayProtocol::Spice, &it.options, session).await,
        ScreenCommand::Screenshot { vm, file } => screenshot(&vm, &file, &session.client).await,
        ScreenCommand::Keys(arguments) => press_keys(arguments, &session.client).await,
    }
}

/// Shows a q35 VM's screen with the protocol of its `--display` setting.
pub(super) async fn view(vm: &str, pc: &PcSpec, session: &mut Session) -> Result<(), Failure> {
    viewer::run(vm, pc.display().parse().unwrap_or_default(), &ViewerOptions::default(), session).await
}

async fn screenshot(vm: &str, file: &Path, client: &Client) -> Result<(), Failure> {
    let sink = Sink::create(file)?;
    save(&capture(vm, client).await?, sink, file)
}

async fn capture(vm: &str, client: &Client) -> Result<picture::Picture, Failure> {
    let screen = Screen::new(client, &show(client, vm).await?.name, DisplayProtocol::Vnc);
    screen.converse(async |stream| rfb::Client::connect(stream).await?.capture().await).await
}

fn save(picture: &picture::Picture, mut sink: Sink, file: &Path) -> Result<(), Failure> {
    let written = picture.write_png(&mut sink).and_then(|()| sink.finish());
    written.map_err(|error| Failure::local(file.display().to_string(), error))
}

/// Saves the last screenshot of a VM that exists for only a part of `work`.
pub(crate) async fn last_screenshot(
    vm: &str,
    file: &Path,
    client: &Client,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let (sink, mut last) = (Sink::create(file)?, None);
    let watch = async {
        loop {
            if let Ok(picture) = capture(vm, client).await {
                last = Some(picture);
            }
            // Each screenshot leaves an audit record.
            tokio::time::sleep(std::time::Duration::from_secs(if last.is_some() { 30 } else { 2 })).await;
        }
    };
    let result = tokio::select! { result = work => result, never = watch => never };
    match last {
        Some(picture) => save(&picture, sink, file)?,
        None => crate::output::warning(&format!("no screenshot was saved, since vm {vm} showed no screen")),
    }
    result
}

async fn press_keys(arguments: KeysArguments, client: &Client) -> Result<(), Failure> {
    let KeysArguments { vm, keys, text, layout } = arguments;
    let text = match text {
        Some(text) if text == input::STANDARD => read_text().await?,
        text => text.unwrap_or_default(),
    };
    if text.len() > TEXT_BYTES_MAX {
        let cause = format!("it is longer than {TEXT_BYTES_MAX} bytes");
        return Err(Failure::new(Exit::Usage, "BAD_TEXT", "--text", cause).with_remedy("send it in parts"));
    }
    let combinations = |os| keys::translate(&layout, os, &text, &keys);
    // Refuse bad input before connecting. The guest's system only decides which keys are dead keys.
    combinations(GuestOs::default())?;
    let shown = show(client, &vm).await?;
    if shown.state == "paused" {
        return Err(Failure::new(
            Exit::Failed,
            "VM_PAUSED",
            format!("vm {vm}"),
            "it is paused, and would lose the keys",
        )
        .with_remedy(format!("poolctl vm resume {vm}")));
    }
    let pc = shown.pc.unwrap_or_default();
    let all: Vec<Combination> = combinations(pc.os().parse().unwrap_or_default())?;
    let screen = Screen::new(client, &vm, DisplayProtocol::Vnc);
    screen.converse(async |stream| rfb::Client::connect(stream).await?.press(&all).await).await
}

async fn read_text() -> Result<String, Failure> {
    let read = input::spawn_reader(|| io::read_to_string(io::stdin().take(TEXT_BYTES_MAX as u64 + 1))).await;
    read.unwrap_or_else(|error| Err(io::Error::other(error)))
        .map_err(|error| Failure::local("standard input", error))
}
