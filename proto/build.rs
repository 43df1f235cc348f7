//! Compiles the `.proto` files in pure Rust, so that no `protoc` is needed on the build machine.

use prost::Message as _;
use std::{env, error::Error, fs, io, path::PathBuf};

/// Messages that `poolctl` prints as JSON. Scripts rely on their field names as keys, so a renamed field must keep its
/// key through an entry in [`KEYS`].
const JSON_MESSAGES: &[&str] = &[
    "AccessToken",
    "Alert",
    "AuditRecord",
    "Backup",
    "BackupDisk",
    "BackupFile",
    "BackupPlan",
    "BackupPlanSpec",
    "BackupRepository",
    "BackupRetention",
    "BackupTarget",
    "BackupTargetAtHost",
    "BlackoutParts",
    "BootInspection",
    "ByteRange",
    "CheckFinding",
    "Cluster",
    "Consequence",
    "ContainerArguments",
    "ContainerFile",
    "ContainerHealthCheck",
    "ContainerImage",
    "ContainerMount",
    "ContainerProcess",
    "ContainerSpec",
    "ContainerStatus",
    "Disk",
    "DroppedFrames",
    "Event",
    "Figures",
    "FiguresPoint",
    "Firewall",
    "FirewallExplanation",
    "Grant",
    "Group",
    "HaPlanResponse",
    "Host",
    "HostCheck",
    "HostInterface",
    "HostLink",
    "HostQemu",
    "HostSystem",
    "HostVerdict",
    "Image",
    "JoinToken",
    "LostFound",
    "MailSpec",
    "Metadata",
    "Migration",
    "MigrationPlan",
    "MigrationRecord",
    "Names",
    "Network",
    "NetworkAtHost",
    "NetworkRouter",
    "Nic",
    "NicFilterStats",
    "NicOptions",
    "NotificationChannel",
    "NotificationChannelSpec",
    "Oidc",
    "OidcMapping",
    "OidcSpec",
    "PageCounts",
    "PcSpec",
    "PlannedMove",
    "Pool",
    "PortForward",
    "Registry",
    "Replica",
    "ReplicaSync",
    "RoundRecord",
    "Secret",
    "Silence",
    "Snapshot",
    "SshKey",
    "StopPlan",
    "Task",
    "TaskProgress",
    "Template",
    "TemplateVersion",
    "TrashedVolume",
    "UnprotectedObject",
    "User",
    "Vm",
    "VmBackup",
    "VmExplanation",
    "VmGuest",
    "VmImport",
    "VmSeed",
    "VmSnapshot",
    "VmSpec",
    "Volume",
    "VolumeCopy",
    "VolumeDamage",
    "VolumeExplanation",
    "VolumeIo",
    "VolumeNbd",
    "VolumeRecovery",
    "VolumeScrub",
    "WebhookSpec",
];

/// Fields that need a custom JSON key or encoding, each with its serde attribute. The functions that the attributes
/// name are in `src/json.rs`.
const KEYS: &[(&str, &str)] = &[
    ("AccessToken.id", "serialize_with = \"crate::json::token\""),
    ("AccessToken.token", "skip_serializing_if = \"String::is_empty\""),
    ("AccessToken.ca_pem", "skip"),
    ("AccessToken.addresses", "skip"),
    ("BackupPlan.id", "serialize_with = \"crate::json::backup_plan\""),
    ("BackupTarget.id", "serialize_with = \"crate::json::backup_target\""),
    ("BackupTarget.has_pool_backup", "skip"),
    ("Cluster.id", "serialize_with = \"crate::json::cluster\""),
    ("ContainerFile.content", "skip"),
    ("ContainerMount.folder_digest", "skip_serializing_if = \"String::is_empty\""),
    ("ContainerMount.size_bytes", "skip"),
    ("Disk.id", "serialize_with = \"crate::json::disk\""),
    // Rename this field, because the JSON key `kind` is reserved for the object's type.
    ("Event.kind", "rename = \"event\""),
    ("Event.user", "skip_serializing_if = \"String::is_empty\""),
    ("Event.changes", "skip_serializing_if = \"Vec::is_empty\""),
    ("Firewall.hidden_vms", "skip"),
    ("Firewall.foreign", "skip"),
    ("FiguresPoint.mean", "serialize_with = \"crate::json::or_default\""),
    ("FiguresPoint.peak", "serialize_with = \"crate::json::or_default\""),
    ("Group.id", "serialize_with = \"crate::json::group\""),
    ("Host.id", "serialize_with = \"crate::json::host\""),
    ("Host.labels", "serialize_with = \"crate::json::ordered\""),
    ("HostCheck.system", "serialize_with = \"crate::json::ordered\""),
    ("Image.firmware", "skip_serializing_if = \"Vec::is_empty\""),
    ("Image.id", "serialize_with = \"crate::json::image\""),
    ("Image.is_cd", "skip"),
    ("JoinToken.id", "serialize_with = \"crate::json::token\""),
    ("LostFound.id", "serialize_with = \"crate::json::volume\""),
    ("MailSpec.password", "skip"),
    ("Migration.id", "serialize_with = \"crate::json::migration\""),
    ("Migration.task", "serialize_with = \"crate::json::task\""),
    ("Migration.revision", "skip"),
    // Flatten `record` into the migration's JSON object, with default values while there is no record yet.
    ("Migration.record", "flatten, serialize_with = \"crate::json::or_default\""),
    ("MigrationRecord.blackout_parts", "serialize_with = \"crate::json::or_default\""),
    ("MigrationRecord.pages", "serialize_with = \"crate::json::or_default\""),
    ("RoundRecord.pages", "serialize_with = \"crate::json::or_default\""),
    ("Network.foreign", "skip"),
    ("Network.id", "serialize_with = \"crate::json::network\""),
    ("Network.router", "skip_serializing_if = \"Option::is_none\""),
    ("Nic.filter", "skip_serializing_if = \"Option::is_none\""),
    ("Nic.options", "skip_serializing_if = \"Option::is_none\""),
    ("OidcSpec.client_secret", "skip"),
    // Leave the supported feature level out of the pool's JSON; only `poolctl upgrade status` shows it.
    ("Pool.feature_level_supported", "skip"),
    ("PcSpec.disk_models", "serialize_with = \"crate::json::ordered\""),
    ("PcSpec.nic_models", "serialize_with = \"crate::json::ordered\""),
    ("ReplicaSync.permille", "rename = \"percent\", serialize_with = \"crate::json::percent_if_known\""),
    ("Replica.obstacle", "skip_serializing_if = \"String::is_empty\""),
    ("Silence.warning", "skip_serializing_if = \"String::is_empty\""),
    ("Snapshot.id", "serialize_with = \"crate::json::snapshot\""),
    ("Task.id", "serialize_with = \"crate::json::task\""),
    ("Task.kind", "rename = \"operation\""),
    ("Task.obstacle", "skip_serializing_if = \"String::is_empty\""),
    ("TaskProgress.permille", "rename = \"percent\", serialize_with = \"crate::json::percent\""),
    ("Template.id", "serialize_with = \"crate::json::template\""),
    // Omit `User.calls` when empty: it is filled only for the calling user.
    ("User.calls", "skip_serializing_if = \"Vec::is_empty\""),
    ("Vm.backup", "skip_serializing_if = \"Option::is_none\""),
    ("Vm.container", "skip_serializing_if = \"Option::is_none\""),
    ("Vm.id", "serialize_with = \"crate::json::vm\""),
    ("Vm.notes", "skip"),
    ("Vm.pending_on_guest", "skip_serializing_if = \"Vec::is_empty\""),
    ("Vm.undo_until_ms", "skip_serializing_if = \"Option::is_none\""),
    ("Vm.warm_import", "skip_serializing_if = \"Option::is_none\""),
    ("VmSpec.container", "skip_serializing_if = \"Option::is_none\""),
    ("VmSnapshot.id", "serialize_with = \"crate::json::vm_snapshot\""),
    ("Volume.backup_held_bytes", "skip_serializing_if = \"Option::is_none\""),
    ("TrashedVolume.id", "serialize_with = \"crate::json::volume\""),
    ("Volume.id", "serialize_with = \"crate::json::volume\""),
    // Omit `attached_to`, `vm_state` and `boot` from the JSON when empty; only an import sets `boot`.
    ("Volume.attached_to", "skip_serializing_if = \"String::is_empty\""),
    ("Volume.vm_state", "skip_serializing_if = \"String::is_empty\""),
    ("Volume.boot", "skip_serializing_if = \"Option::is_none\""),
    // Omit the warning fields `outgrows` and `damage` from the JSON when empty, as they are for almost all volumes.
    ("Volume.outgrows", "skip_serializing_if = \"String::is_empty\""),
    ("Volume.damage", "skip_serializing_if = \"Option::is_none\""),
    ("Volume.operations_per_s_max", "rename = \"iops_max\""),
    ("VolumeIo.read_latency_us", "skip_serializing_if = \"Option::is_none\""),
    ("VolumeIo.write_latency_us", "skip_serializing_if = \"Option::is_none\""),
    ("VolumeIo.flush_latency_us", "skip_serializing_if = \"Option::is_none\""),
    ("VolumeScrub.task", "serialize_with = \"crate::json::task\""),
    ("VolumeScrub.permille", "rename = \"percent\", serialize_with = \"crate::json::percent\""),
    ("WebhookSpec.token", "skip"),
    ("WebhookSpec.url", "skip"),
];

fn main() -> Result<(), Box<dyn Error>> {
    let mut files: Vec<_> =
        fs::read_dir("proto/pool/v1")?.map(|file| Ok(file?.path())).collect::<io::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|it| it == "proto"));
    files.sort();
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    // Save the protobuf descriptors for the gRPC reflection service.
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let mut builder = tonic_prost_build::configure();
    for message in JSON_MESSAGES {
        builder = builder.message_attribute(format!(".pool.v1.{message}"), "#[derive(serde::Serialize)]");
    }
    for (field, attribute) in KEYS {
        builder = builder.field_attribute(format!(".pool.v1.{field}"), format!("#[serde({attribute})]"));
    }
    // Box the large fields of the import header, which shares an enum with the data chunks and would inflate them.
    builder = builder.boxed(".pool.v1.ImportVolumeHeader.template");
    builder = builder.boxed(".pool.v1.ImportVolumeHeader.vms");
    builder = builder.boxed(".pool.v1.VmSpec.container");
    builder = builder.btree_map(".pool.v1.ContainerProcess.env").btree_map(".pool.v1.StartExecRequest.env");
    builder = builder.message_attribute(".pool.v1.ContainerArguments", "#[serde(transparent)]");
    builder = builder.bytes(".pool.v1.ReadRangeResponse.data").bytes(".pool.v1.VolumePiece.data");
    for message in ["Metadata", "Secret", "SetMetadataRequest", "Template", "Vm", "Volume"] {
        builder = builder.btree_map(format!(".pool.v1.{message}.labels"));
    }
    builder = builder
        .message_attribute(".pool.v1.Names", "#[serde(transparent)]")
        .btree_map(".pool.v1.ContainerStatus.used_percent");
    builder =
        builder.message_attribute(".pool.v1.NicOptions", "#[derive(serde::Deserialize)] #[serde(default)]");
    builder.compile_fds(descriptors)?;
    Ok(())
}
