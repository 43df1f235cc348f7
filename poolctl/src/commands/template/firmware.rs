//! The `poolctl firmware` commands: import and list the firmware images of q35 VMs.

use crate::{
    cells::{bytes, timestamp, words},
    client::{call, new_meta},
    failure::{Exit, Failure},
    output::{Object, warning},
    reference,
    session::Session,
};
use clap::{Subcommand, ValueHint};
use proto::v1::{Image, ImportFirmwareRequest, ListImagesRequest, image_service_client::ImageServiceClient};
use serde::Serialize;
use std::{path::PathBuf, time::Duration};

/// Timeout for a host to collect and replicate the files.
const IMPORT_LIMIT: Duration = Duration::from_secs(120);

/// Maximum size of a UEFI variable store. OVMF's has 528 KiB.
const VARIABLES_BYTES_MAX: u64 = 2 << 20;

/// `poolctl firmware …`
#[derive(Debug, Subcommand)]
pub enum FirmwareCommand {
    /// Import the SeaBIOS, OVMF and boot ROMs of a host's packages as the firmware of new q35 VMs
    Import {
        /// Name of the new image [default: derived from its content]
        #[arg(long, value_parser = reference::name)]
        name: Option<String>,
        /// Host whose packages are read [default: one that has QEMU]
        #[arg(long, value_parser = reference::name)]
        host: Option<String>,
        /// UEFI variable store with the Secure Boot keys for new VMs [default: the package's]
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        vars: Option<PathBuf>,
    },
    /// List firmware images, oldest first
    List,
}

/// Runs a `poolctl firmware` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or the file can't be read.
pub async fn run(command: FirmwareCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        FirmwareCommand::Import { name, host, vars } => {
            let read = |path: PathBuf| {
                proto::files::read(&path, VARIABLES_BYTES_MAX).map_err(|error| {
                    Failure::new(
                        Exit::Failed,
                        "BAD_FILE",
                        format!("file {}", path.display()),
                        error.to_string(),
                    )
                })
            };
            let variables = vars.map(read).transpose()?;
            let (name, host) = (name.unwrap_or_default(), host.unwrap_or_default());
            let request = ImportFirmwareRequest { meta: new_meta(), name, host, variables };
            let imported =
                call!(session.client, ImageServiceClient, import_firmware, request, transfer within IMPORT_LIMIT)
                    .await?;
            for text in &imported.warnings {
                warning(&format!("warning: {text}"));
            }
            let image = imported.image.unwrap_or_default();
            let sentence = match imported.unchanged {
                true => format!("image {} already has this firmware", image.name),
                false => format!(
                    "image {} imported; new q35 VMs get it, and existing ones keep theirs",
                    image.name
                ),
            };
            session.output.changed(&image, &sentence)
        }
        FirmwareCommand::List => {
            let all = call!(session.client, ImageServiceClient, list, ListImagesRequest::default()).await?;
            let images = all.images.into_iter().filter(|image| !image.firmware.is_empty());
            session.output.list(all.revision, &images.map(FirmwareRow).collect::<Vec<_>>())
        }
    }
}

/// An image in the table of `poolctl firmware list`.
#[derive(Serialize)]
#[serde(transparent)]
struct FirmwareRow(Image);

impl Object for FirmwareRow {
    const KIND: &'static str = Image::KIND;
    const COLUMNS: &'static [&'static str] = &["NAME", "FIRMWARE", "CREATED"];
    const WIDE: &'static [&'static str] = &["SIZE", "HOSTS"];

    fn name(&self) -> String {
        self.0.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let Image { name, firmware, created_ms, size_bytes, hosts, .. } = &self.0;
        vec![name.clone(), words(firmware), timestamp(*created_ms), bytes(*size_bytes), words(hosts)]
    }
}
