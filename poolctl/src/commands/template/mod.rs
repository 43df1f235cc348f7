//! The `poolctl template` commands: import, create, update and delete the templates from which VMs are provisioned.

pub(crate) mod archive;
pub(crate) mod firmware;
pub(crate) mod image;
mod system;

use crate::{
    batch,
    cells::{bytes, timestamp, words},
    client::{call, new_meta},
    commands::labels::{self, Change, LabelArguments, LabelFilter, Labeled, NewMetadata, SetMetadata},
    commands::vm::{container, pc::PcSettings},
    commands::volume::{DiskFormat, upload},
    failure::Failure,
    output::Object,
    reference,
    session::Session,
    sizes, wait,
};
use clap::{Args, Subcommand, ValueEnum, ValueHint};
use proto::{
    ByteCount, TaskId, TemplateId,
    defaults::{TEMPLATE_MEMORY_DEFAULT, TEMPLATE_VCPUS_DEFAULT},
    v1::{
        self, CreateTemplateRequest, DeleteTemplateRequest, Metadata, NewTemplate, SetTemplateRequest, Task,
        Template, TemplateRef, template_service_client::TemplateServiceClient,
    },
};
use std::{path::PathBuf, time::Duration};
use system::OwnCatalogue;

/// Timeout for starting a template from a VM. A host first opens the VM's disk and checks that it is bootable.
const CREATE_LIMIT: Duration = Duration::from_secs(180);

/// `poolctl template …`
#[derive(Debug, Subcommand)]
pub enum TemplateCommand {
    /// Create a template, or its next version, from a disk image or an operating system in the catalogue
    ///
    /// For example, `poolctl template import debian-12` makes a host download Debian's official image; `poolctl
    /// template catalogue` lists the systems. Then create VMs with `poolctl vm create NAME --from TEMPLATE`.
    Import {
        /// Name of the template
        #[arg(value_parser = reference::name)]
        name: String,
        /// Disk image: raw, qcow2, vmdk, vhd, vhdx or vdi, optionally compressed with gzip, xz, zstd or bzip2 [default:
        /// the system's image from the catalogue]
        #[arg(value_hint = ValueHint::FilePath)]
        file: Option<PathBuf>,
        /// Root archive of a whole system, as for LXC or OpenVZ; the template's VMs are then containers
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        #[arg(conflicts_with_all = ["file", "system", "from", "catalogue", "format", "kernel"])]
        rootfs: Option<PathBuf>,
        /// Operating system in the catalogue [default: the name of the template]
        #[arg(long, value_name = "NAME", conflicts_with = "file", value_parser = reference::name)]
        system: Option<String>,
        /// Read the system's image from this directory, where `poolctl template fetch` has stored it
        #[arg(long, value_name = "DIR", conflicts_with_all = ["file", "catalogue"], value_hint = ValueHint::DirPath)]
        from: Option<PathBuf>,
        #[command(flatten)]
        own: OwnCatalogue,
        /// Format of the image; `raw` imports any file unchanged [default: detected from the content]
        #[arg(long, value_enum)]
        format: Option<DiskFormat>,
        /// Number of replicas of the template's disk and of its VMs' disks [default: the pool's replicas-default]
        #[arg(long, value_parser = reference::whole(1, u32::MAX))]
        replicas: Option<u32>,
        #[command(flatten)]
        settings: TemplateSettings,
    },
    /// Create a template, or its next version, from the disks of a VM
    ///
    /// A VM with one disk may keep running. First remove anything that must not be copied, such as SSH host keys and
    /// passwords.
    Create {
        /// Name of the template
        #[arg(value_parser = reference::name)]
        name: String,
        /// VM to copy
        #[arg(long, value_name = "VM", value_parser = reference::name)]
        from_vm: String,
        #[command(flatten)]
        settings: TemplateSettings,
    },
    /// List the operating systems that can be downloaded by name
    Catalogue {
        #[command(flatten)]
        own: OwnCatalogue,
    },
    /// Download the image of a system to this computer, for a pool without internet access
    ///
    /// Then import it with `poolctl template import SYSTEM --from DIR`.
    Fetch {
        /// Operating system in the catalogue
        #[arg(value_parser = reference::name)]
        system: String,
        /// Directory to store the image in
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
        to: PathBuf,
        #[command(flatten)]
        own: OwnCatalogue,
    },
    /// Download the latest image of a template and make it the next version
    ///
    /// Does nothing if the distributor has not published a new image. Existing VMs keep their version.
    Update {
        /// Name or ID of each template
        #[arg(required = true, value_name = "TEMPLATE", value_parser = reference::name)]
        templates: Vec<String>,
    },
    /// Change settings of a template
    Set {
        /// Name or ID of the template
        #[arg(value_parser = reference::name)]
        template: String,
        /// Schedule for automatic updates of the template's image
        #[arg(long, value_enum, value_name = "WHEN")]
        update: Option<Updates>,
        #[command(flatten)]
        metadata: SetMetadata,
    },
    /// Set or remove labels of a template
    Label {
        /// Name or ID of the template
        #[arg(value_parser = reference::name)]
        template: String,
        #[command(flatten)]
        changes: LabelArguments,
    },
    /// List templates
    List(LabelFilter),
    /// Show a template, its versions and the VMs that share data with it
    Show {
        /// Name or ID of each template, or NAME@VERSION for one version
        #[arg(required = true, value_name = "TEMPLATE", value_parser = reference::name)]
        templates: Vec<String>,
    },
    /// Delete a template, or one version of it; its VMs are not affected
    Delete {
        /// Full name or ID of each template, or NAME@VERSION for one version
        #[arg(required = true, value_name = "TEMPLATE", value_parser = reference::name)]
        templates: Vec<String>,
    },
}

/// Schedule for automatic updates of a template's image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Updates {
    /// Check once a week, from the pool's leader
    Weekly,
    /// Update only with `poolctl template update`
    Never,
}

/// Default settings for VMs that are created from a template.
#[derive(Debug, Args)]
pub struct TemplateSettings {
    /// Login user of the template's VMs, such as debian
    #[arg(long, value_name = "NAME", value_parser = reference::new_guest_user)]
    user: Option<String>,
    /// Default number of vCPUs [default: 2, or that of the VM]
    #[arg(long, value_parser = reference::whole(1, u32::MAX))]
    vcpus: Option<u32>,
    /// Default memory, such as 4GiB [default: 2GiB, or that of the VM]
    #[arg(long, value_parser = reference::size)]
    memory: Option<ByteCount>,
    /// CPU level that the system needs: x86-64-v2 or x86-64-v3 [default: that of the catalogue entry or the VM]
    #[arg(long, value_name = "LEVEL")]
    cpu_level: Option<proto::CpuLevel>,
    /// Kernel image [default: the kernel in /boot of the first disk]
    #[arg(long, value_name = "IMAGE", value_parser = reference::name)]
    kernel: Option<String>,
    /// Initrd image
    #[arg(long, value_name = "IMAGE", requires = "kernel", value_parser = reference::name)]
    initrd: Option<String>,
    /// Kernel command line; appended to the disk's own when VMs boot from their disk
    #[arg(long, allow_hyphen_values = true)]
    cmdline: Option<String>,
    #[command(flatten)]
    metadata: Box<NewMetadata>,
    #[command(flatten)]
    pc: Box<PcSettings>,
}

impl TemplateSettings {
    fn of(self, name: String) -> NewTemplate {
        let Self { user, vcpus, memory, cpu_level, kernel, initrd, cmdline, metadata: _, pc } = self;
        let cpu_level = cpu_level.map(|level| level.to_string());
        let memory_bytes = memory.map(|memory| sizes::whole("memory", memory));
        let spec = v1::VmSpec { vcpus, memory_bytes, cpu_level, kernel, initrd, cmdline, ..pc.into_spec() };
        NewTemplate { name, user: user.unwrap_or_default(), spec: Some(spec) }
    }
}

/// Runs a `poolctl template` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request, the image can't be read, or the awaited task fails.
pub async fn run(command: TemplateCommand, session: &mut Session) -> Result<(), Failure> {
    let mut metadata = None;
    if let TemplateCommand::Import { settings, .. } | TemplateCommand::Create { settings, .. } = &command {
        metadata = settings.metadata.check()?;
    }
    match command {
        TemplateCommand::Import { name, rootfs: Some(file), replicas, settings, .. } => {
            let task = archive::import_root(&file, settings.of(name.clone()), replicas, session).await?;
            wait_until_ready(session, &task, name, metadata).await
        }
        TemplateCommand::Import { name, file, system, from, own, format, replicas, mut settings, .. } => {
            settings.vcpus = settings.vcpus.or(Some(TEMPLATE_VCPUS_DEFAULT));
            settings.memory = settings.memory.or(Some(TEMPLATE_MEMORY_DEFAULT));
            let system = system.unwrap_or_else(|| name.clone());
            let file = match (file, from) {
                (Some(file), _) => file,
                (None, Some(folder)) => {
                    let kept = system::open_downloaded(&folder, &system)?;
                    own.warn_of(&system)?;
                    settings.user = settings.user.or(kept.user);
                    settings.cpu_level = settings.cpu_level.or(own.cpu_level(&system)?);
                    kept.path
                }
                (None, None) => {
                    let replicas = replicas.unwrap_or(0);
                    let task =
                        system::import(session, (name.clone(), system), replicas, settings, &own).await?;
                    return wait_until_ready(session, &task, name, metadata).await;
                }
            };
            let header = v1::ImportVolumeHeader {
                meta: new_meta(),
                replicas: replicas.unwrap_or(0),
                template: Some(Box::new(settings.of(name.clone()))),
                ..v1::ImportVolumeHeader::default()
            };
            let send =
                |channel, parts| async move { TemplateServiceClient::new(channel).import(parts).await };
            let task = upload(
                session,
                header,
                crate::commands::volume::source::Image::at(&file, format.map(Into::into)),
                send,
            )
            .await?;
            wait_until_ready(session, &task, name, metadata).await
        }
        TemplateCommand::Create { name, from_vm, settings } => {
            let template = Some(settings.of(name.clone()));
            let request = CreateTemplateRequest { meta: new_meta(), vm: from_vm.clone(), template };
            let task =
                call!(session.client, TemplateServiceClient, create, request, within CREATE_LIMIT).await?;
            crate::output::warning(&format!(
                "note: new VMs accept the SSH keys on the disks of {from_vm}, unless they are created with --replace-keys"
            ));
            wait_until_ready(session, &task, name, metadata).await
        }
        TemplateCommand::Catalogue { own } => system::list(session, &own),
        TemplateCommand::Fetch { system, to, own } => system::fetch(session, &system, &to, &own).await,
        TemplateCommand::Update { templates } => batch::each(session, templates, system::update).await,
        TemplateCommand::Label { template, changes } => {
            labels::label(Labeled::Template, template, changes, session).await
        }
        TemplateCommand::Set { template, update, metadata } => set(template, update, metadata, session).await,
        TemplateCommand::List(filter) => {
            let list = filter.templates(session).await?;
            session.output.list(list.revision, &list.templates)
        }
        TemplateCommand::Show { templates } => {
            let show = async |session: &mut Session, template: String| {
                let request = TemplateRef { r#ref: template };
                let template = call!(session.client, TemplateServiceClient, show, request).await?;
                session.output.show(&template)
            };
            batch::each(session, templates, show).await
        }
        TemplateCommand::Delete { templates } => {
            let delete = async |session: &mut Session, template: String| {
                let request = DeleteTemplateRequest { meta: new_meta(), template: template.clone() };
                let gone = call!(session.client, TemplateServiceClient, delete, request).await?;
                session.output.changed(&gone, &format!("template {template} deleted"))
            };
            batch::each(session, templates, delete).await
        }
    }
}

async fn set(
    template: String,
    update: Option<Updates>,
    metadata: SetMetadata,
    session: &mut Session,
) -> Result<(), Failure> {
    let metadata = metadata.check()?;
    let (word, sentence) = match update {
        Some(Updates::Weekly) => ("weekly", "is updated once a week"),
        Some(Updates::Never) => ("never", "is updated only by `poolctl template update`"),
        None => {
            let change = metadata.ok_or_else(|| Failure::no_change("template", &template))?;
            return change.run(Labeled::Template, template, session).await;
        }
    };
    let request = SetTemplateRequest { meta: new_meta(), template, update: word.to_owned() };
    let mut template = call!(session.client, TemplateServiceClient, set, request).await?;
    if let Some(change) = metadata {
        Metadata {
            labels: template.labels,
            description: template.description,
            protected: template.protected,
        } = change.follow_up(Labeled::Template, &template.name, session).await?;
    }
    session.output.changed(&template, &format!("template {} {sentence}", template.name))
}

/// Waits until a template is ready, and prints the command that creates a VM from it.
async fn wait_until_ready(
    session: &mut Session,
    task: &Task,
    name: String,
    metadata: Option<Change>,
) -> Result<(), Failure> {
    task.notes.iter().for_each(|note| crate::output::warning(&format!("template {name}: {note}")));
    wait::task(&session.client, TaskId(task.id), &format!("template {name}"), "creating the template")
        .await?;
    if let Some(change) = metadata {
        change.follow_up(Labeled::Template, &name, session).await?;
    }
    let template = call!(session.client, TemplateServiceClient, show, TemplateRef { r#ref: name }).await?;
    let (name, number) = (&template.name, template.versions.first().map_or(1, |version| version.number));
    let next = match archive::image_of(&template).kind.as_str() {
        "application" => format!("run it with `poolctl container run NAME {name}`"),
        _ => {
            format!("create a VM with `poolctl vm create NAME --from {name} --ssh-key ~/.ssh/id_ed25519.pub`")
        }
    };
    session.output.changed(&template, &format!("template {name}@{number} created; {next}"))
}

impl Object for Template {
    const KIND: &'static str = "Template";
    const COLUMNS: &'static [&'static str] = &["NAME", "VERSIONS", "DISKS", "USER", "CREATED", "VMS"];
    const WIDE: &'static [&'static str] = &[
        "ID",
        "VCPUS",
        "MEMORY",
        "KERNEL",
        "CMDLINE",
        "HOSTS",
        "SYSTEM",
        "UPDATE",
        "IMAGE",
        "LABELS",
        "PROTECTED",
        "DESCRIPTION",
    ];
    const WHEN_SET: &'static [&'static str] = &["IMAGE", "LABELS"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let newest = self.versions.first().cloned().unwrap_or_default();
        let spec = newest.spec.unwrap_or_default();
        let numbers = self.versions.iter().map(|version| version.number.to_string());
        let disks = newest.disk_bytes.iter().map(|size| bytes(*size));
        let row = vec![
            self.name.clone(),
            words(&numbers.collect::<Vec<_>>()),
            words(&disks.collect::<Vec<_>>()),
            newest.user,
            timestamp(newest.created_ms),
            words(&self.vms),
            TemplateId(self.id).to_string(),
            spec.vcpus().to_string(),
            bytes(spec.memory_bytes()),
            spec.kernel().to_owned(),
            spec.cmdline().to_owned(),
            words(&newest.hosts),
            newest.system,
            self.update.clone(),
            spec.container.as_deref().map(container::image).unwrap_or_default(),
        ];
        labels::with_cells(row, (&self.labels, self.protected, &self.description))
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let spec = self.versions.first().and_then(|newest| newest.spec.as_ref()?.container.as_deref());
        spec.map(container::process_rows).unwrap_or_default()
    }
}
