//! The API calls that a selector-limited role may make. The test expects every other call to be refused.
//!
//! Each line has a call, a text that the answer must contain, and a request. `$` stands for the prefix of a team's
//! objects, and `#` for the ID of its migration and task. The lines run in order, and the tasks of each must succeed.

pub const CALLS: &str = r#"
AlertService/List              OK               {}
BackupTargetService/List       nas              {}
ClusterService/List            ours-vm          {}
ClusterService/Show            ours-vm          {"ref": "default"}
DryRunService/Run              NOT_STOPPED      {"calls": [{"method": "VmService/Delete", "request": "EgdvdXJzLXZt"}]}
EventService/List              ours-vm          {}
EventService/Watch             ours             {}
GroupService/List              ours-group       {}
HostService/List               ours-vm          {}
HostService/Show               ours-vm          {"ref": "h2"}
HostService/Watch              ours-vm          {}
ImageService/List              probe            {}
LiveService/Watch              OK               {}
MigrationService/List          ours-vm          {}
NetworkService/List            ours-cold        {}
NetworkService/Show            ours-cold        {"ref": "lan"}
PoolService/Show               OK               {}
SnapshotService/List           ours-snap        {}
TaskService/List               ours-vm          {}
TemplateService/List           shared           {}
VmService/List                 ours-vm          {"selector": "team"}
VmService/ListSnapshots        ours-state       {}
VolumeService/List             ours-vm-disk     {}
BackupService/ListRepositories ours-cold        {}

UserService/WhoAmI             team=ours        {}
UserService/Renew              BAD_KEY          {}
UserService/SetPassword        ROLE_TOO_LOW     {"user": "admin", "password": "a long password"}
UserService/SetTotp            ROLE_TOO_LOW     {"user": "admin"}
SessionService/List            OK               {}
SessionService/End             NotFound         {"id": 1}
SessionService/Logout          OK               {}
ConfirmationService/Confirm    session          {}
SshKeyService/List             OK               {}
SshKeyService/Add              InvalidArgument  {"name": "laptop", "key": "none"}
SshKeyService/Delete           NotFound         {"name": "laptop"}
UploadService/ReadAppliance    needs            {"file": "a.ova", "size_bytes": 10240}
UploadService/Import           UPLOAD_NOT_FOUND {"upload": "of-the-admin", "volume": "taken"}
ContainerImageService/Import   UPLOAD_NOT_FOUND {"upload": "of-the-admin"}
ContainerImageService/Pull     BAD_IMAGE_REFERENCE {"reference": "(hidden)"}
UploadService/ImportAppliance  UPLOAD_NOT_FOUND {"upload": "of-the-admin"}

ConsoleService/Log             data             {"ref": "$-vm"}
ConsoleService/Follow          OK               {"ref": "$-vm"}
ConsoleService/Type            OK               {"ref": "$-vm", "session": "1"}
ConsoleService/Screen          NO_SCREEN        {"ref": "$-vm", "protocol": "vnc", "viewer": "1"}
ConsoleService/ScreenInput     stopped          {"ref": "$-cold", "session": "1"}
ConsoleService/Previous        output           {"ref": "$-cold"}
ExecService/Logs               NOT_A_CONTAINER  {"vm": "$-vm"}
ExecService/Start              NOT_A_CONTAINER  {"vm": "$-vm", "session": "0123456789abcdef"}
ExecService/Read               NOT_A_CONTAINER  {"vm": "$-vm", "session": "0123456789abcdef"}
ExecService/Write              NOT_A_CONTAINER  {"vm": "$-vm", "session": "0123456789abcdef"}
ExecService/Close              NOT_A_CONTAINER  {"vm": "$-vm", "session": "0123456789abcdef"}
FiguresService/History         OK               {"object": "vm $-vm"}
GroupService/Show              OK               {"ref": "$-group"}
TaskService/Show               OK               {"id": #}
TaskService/Watch              OK               {"id": #}
TaskService/Cancel             ENDED            {"id": #}
MigrationService/Show          OK               {"id": #}
MigrationService/Watch         OK               {"id": #}
MigrationService/Cancel        FailedPrecondition {"id": #}
MigrationService/Plan          OK               {"vm": "$-vm"}
MigrationService/Start         OK               {"vm": "$-vm"}
VmService/Show                 OK               {"ref": "=$-vm"}
VmService/Where                OK               {"ref": "$-vm"}
VmService/Explain              OK               {"ref": "$-vm"}
VmService/Stats                OK               {"ref": "$-vm"}
VmService/Pause                OK               {"vm": "$-vm"}
VmService/Resume               OK               {"vm": "$-vm"}
VmService/Suspend              OK               {"vm": "$-vm"}
VmService/UpdateImport         VM_NOT_IMPORTING {"begin": {"vm": "$-vm"}}
VmService/Wake                 OK               {"vm": "$-vm"}
VmService/Reboot               OK               {"vm": "$-vm", "force": true}
VmService/Stop                 OK               {"vm": "$-vm", "force": true}
VmService/Start                OK               {"vm": "$-vm"}
VmService/ChangeGuest          FailedPrecondition {"vm": "$-cold", "password": {"user": "root", "password": "x"}}
VmService/Set                  OK               {"vm": "$-cold", "spec": {"vcpus": 2}}
VmService/Snapshot             OK               {"vm": "$-cold", "name": "second"}
VmService/ListSnapshots        second           {"vm": "$-cold"}
VmService/DescribeAppliance    Envelope         {"vm": "$-cold"}
VmService/DescribeAppliance    Envelope         {"vm": "$-cold@$-state"}
VmService/Revert               OK               {"snapshot": "$-cold@$-state"}
VmService/CloneVm              OK               {"vm": "$-cold", "name": "clone"}
VmService/CloneVm              OK               {"vm": "$-cold@$-state", "name": "old-clone", "full": true}
VmService/DeleteSnapshot       OK               {"snapshot": "$-cold@$-state"}
VmService/PlanCreate           OK               {"template": "$-template"}
MetadataService/Set            OK               {"vm": "$-vm", "labels": {"team": "ours", "env": "prod"}}
MetadataService/Set            OK               {"volume": "$-data", "description": "ours"}
MetadataService/Set            OK               {"template": "$-template", "labels": {"os": "none"}}
ContainerService/Update        NOT_A_CONTAINER  {"vm": "$-vm"}
SecretService/Create           team             {"name": "password", "content": "c2VzYW1l"}
SecretService/List             password         {}
SecretService/Compare          equal            {"name": "password", "content": "c2VzYW1l"}
FirewallService/Create         team             {"name": "rules", "inbound": ["tcp/80"]}
FirewallService/Set            tcp/81           {"name": "rules", "inbound": {"rules": ["tcp/81"]}}
FirewallService/Show           tcp/81           {"ref": "rules"}
FirewallService/List           rules            {}
FirewallService/Explain        reasons          {"from": "192.0.2.1", "to": "192.0.2.2", "service": "icmp"}
FirewallService/Delete         OK               {"name": "rules"}
NetworkService/Create          private          {"name": "back", "private": {"exit": "none"}}
NetworkService/Set             ula              {"network": "back", "ipv6": "ula"}
NetworkService/Delete          OK               {"network": "back"}
SecretService/Delete           OK               {"name": "password"}

TemplateService/Show           OK               {"ref": "$-template@1"}
TemplateService/CreateVm       OK               {"template": "$-template", "name": "instance", "no_start": true}
TemplateService/CreateVm       OK               {"template": "shared", "name": "common", "no_start": true, "new_disk_bytes": [1048576]}
TemplateService/Create         OK               {"vm": "$-cold", "template": {"name": "golden"}}
TemplateService/Import         OK               {"header": {"size_bytes": 1048576, "template": {"name": "sent", "spec": {"kernel": "probe", "vcpus": 1, "memory_bytes": 67108864}}}} {"end": {}}
TemplateService/Delete         OK               {"template": "$-template"}

VolumeService/Create           OK               {"name": "new", "size_bytes": 1048576}
VolumeService/Import           OK               {"header": {"name": "imported", "size_bytes": 1048576}} {"end": {}}
VolumeService/Show             OK               {"ref": "$-vm-disk"}
VolumeService/Explain          OK               {"ref": "$-data"}
VolumeService/Set              OK               {"volume": "$-data", "operations_per_s_max": 1000}
VolumeService/Scrub            OK               {"volume": "$-data"}
VolumeService/Export           OK               {"volume": "$-data", "snapshot": "$-snap"}
VolumeService/ServeNbd         OK               {"volume": "$-data", "listen": "127.0.0.1:0"}
VolumeService/StopNbd          OK               {"volume": "$-data"}
VolumeService/CloneSnapshot    OK               {"snapshot": "$-snap", "name": "copy", "full": true}
VolumeService/Revert           OK               {"snapshot": "$-data@$-snap"}
VolumeService/Resize           OK               {"volume": "$-data", "size_bytes": 2097152}
SnapshotService/Create         OK               {"volume": "$-data", "name": "second"}
SnapshotService/List           second           {"volume": "$-data"}
SnapshotService/Show           OK               {"ref": "$-snap"}
SnapshotService/Delete         OK               {"snapshot": "$-snap"}
VmService/Set                  OK               {"vm": "instance", "spec": {"disks": ["$-data"]}}
VmService/Delete               OK               {"vm": "instance"}
VmService/Create               OK               {"name": "made", "vcpus": 1, "memory_bytes": 67108864, "kernel": "probe", "disks": ["$-data"], "disk_size_bytes": 1048576}
VmService/Delete               OK               {"vm": "made"}
VmService/Import               OK               {"header": {"vms": {"vms": [{"vm": {"name": "appliance", "vcpus": 1, "memory_bytes": 67108864, "kernel": "probe", "disks": ["$-data"]}, "disks": [{"name": "root", "size_bytes": 1048576}]}]}}} {"end": {}}
VolumeService/Delete           VOLUME_IN_USE    {"volume": "$-data"}
VolumeService/Trash            VOLUME_IN_USE    {"volume": "$-data"}
VolumeService/ListTrash        OK               {}
VolumeService/Untrash          VOLUME_NOT_FOUND {"volume": "$-data"}
VolumeService/Purge            VOLUME_NOT_FOUND {"volume": "$-data"}
MetadataService/UpdateSet      ours-vm          {"name": "files", "add": ["vm ours-vm", "vm secret-vm"]}
MetadataService/ShowSets       ours-vm          {}
VmService/Delete               NOT_STOPPED      {"vm": "$-vm"}

BackupService/Run              OK               {"source": "$-cold"}
BackupService/List             OK               {"source": "$-cold"}
BackupService/Show             OK               {"backup": "$-cold@latest"}
BackupService/Verify           OK               {"source": "$-cold"}
BackupService/Verify           ours-cold        {}
BackupService/Test             such             {"backup": "$-cold@2001-01-01"}
BackupService/Files            OK               {"backup": "$-cold@latest"}
VmService/DeleteWithDisks      OK               {"vm": "$-cold"}
BackupService/Restore          OK               {"backup": "$-cold@latest", "name": "restored"}
BackupService/Restore          OK               {"backup": "$-cold@latest", "name": "one-disk", "disk": "0"}

MetadataService/Set            OUTSIDE_SELECTOR {"vm": "ours-vm", "labels": {"team": "other"}}
MetadataService/Set            OUTSIDE_SELECTOR {"volume": "new", "remove_labels": ["team"]}
MetadataService/Set            OUTSIDE_SELECTOR {"template": "shared", "labels": {"team": "ours"}}
TemplateService/Delete         OUTSIDE_SELECTOR {"template": "shared@1"}
TemplateService/Create         OUTSIDE_SELECTOR {"vm": "clone", "template": {"name": "shared"}}
VolumeService/Create           OUTSIDE_SELECTOR {"name": "gift", "size_bytes": 1048576, "metadata": {"labels": {"team": "other"}}}
BackupService/Run              OUTSIDE_SELECTOR {"source": "pool/"}
VmService/Show                 NOT_FOUND        {"ref": "(hidden)"}
VmService/Start                NOT_FOUND        {"vm": "secrte-vm"}
VmService/Set                  clone-disk0      {"vm": "clone", "name": "clone", "meta": {"request_id": "of-the-admin"}}
"#;

/// The calls that need no credentials, so that no selector applies.
pub const OPEN: [&str; 8] = [
    "HostService/Join",
    "HostService/PreflightJoin",
    "HostService/ReplaceKey",
    "OidcService/Begin",
    "OidcService/Finish",
    "OidcService/Provider",
    "SessionService/Continue",
    "SessionService/Login",
];

/// Returns the call, the expected text and the request of each line.
pub fn lines() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    CALLS.lines().filter_map(|line| {
        let (call, rest) = line.split_once(' ')?;
        let (expected, request) = rest.trim_start().split_once(' ')?;
        Some((call, expected, request.trim_start()))
    })
}
