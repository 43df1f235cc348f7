//! The access table: the authorization that each call requires.

use super::Access;
use pool_state::state::Role;

const OPEN: Access = Access::Open;
const HOST: Access = Access::Host;
const VIEW: Access = Access::User(Role::Viewer);
pub(super) const OPERATE: Access = Access::User(Role::Operator);
const ADMIN: Access = Access::User(Role::Admin);

/// The methods of one service, each with the access that it requires.
type Methods = &'static [(&'static str, Access)];

/// Services whose methods all require the same access.
pub(super) const UNIFORM: &[(&str, Access)] = &[
    ("pool.v1.RaftService", HOST),
    ("pool.v1.StartService", HOST),
    ("pool.v1.LeaseService", HOST),
    ("pool.v1.AgentService", HOST),
    ("pool.v1.CheckAgentService", HOST),
    ("pool.v1.BackupAgentService", HOST),
    ("grpc.health.v1.Health", OPEN),
    ("grpc.reflection.v1.ServerReflection", OPEN),
    ("grpc.reflection.v1alpha.ServerReflection", OPEN),
];

/// The access required by each method of the public services.
pub(super) const PUBLIC: &[(&str, Methods)] = &[
    ("pool.v1.AlertService", &[("List", VIEW)]),
    (
        "pool.v1.NotificationService",
        &[("Create", ADMIN), ("Set", ADMIN), ("List", VIEW), ("Test", ADMIN), ("Delete", ADMIN)],
    ),
    ("pool.v1.SilenceService", &[("Create", OPERATE), ("List", VIEW), ("Delete", OPERATE)]),
    // Each of its calls is checked by itself.
    ("pool.v1.DryRunService", &[("Run", VIEW)]),
    ("pool.v1.LiveService", &[("Watch", VIEW)]),
    ("pool.v1.FiguresService", &[("History", VIEW)]),
    // `Login` and `Continue` need no credentials, because their caller has not logged in yet.
    (
        "pool.v1.SessionService",
        &[("Login", OPEN), ("Continue", OPEN), ("Logout", VIEW), ("List", VIEW), ("End", VIEW)],
    ),
    ("pool.v1.ConfirmationService", &[("Confirm", VIEW)]),
    (
        "pool.v1.OidcService",
        &[
            ("Set", ADMIN),
            ("Show", ADMIN),
            ("Disable", ADMIN),
            ("Provider", OPEN),
            ("Begin", OPEN),
            ("Finish", OPEN),
        ],
    ),
    (
        "pool.v1.PoolService",
        &[
            ("Show", VIEW),
            ("HaResume", OPERATE),
            ("HaArm", OPERATE),
            ("Shutdown", OPERATE),
            ("Start", OPERATE),
            ("HaPlan", VIEW),
            ("BalancePlan", VIEW),
            ("BalanceRun", OPERATE),
            ("Backup", ADMIN),
            ("Set", ADMIN),
            ("RotateCa", ADMIN),
            ("FinishCa", ADMIN),
        ],
    ),
    (
        "pool.v1.HostService",
        &[
            ("CreateJoinToken", ADMIN),
            ("ListJoinTokens", ADMIN),
            ("RevokeJoinToken", ADMIN),
            ("PreflightJoin", OPEN),
            ("Join", OPEN),
            ("Rekey", ADMIN),
            ("ReplaceKey", OPEN),
            ("Leave", ADMIN),
            ("Retire", ADMIN),
            ("List", VIEW),
            ("Show", VIEW),
            ("Watch", VIEW),
            ("SetLabels", OPERATE),
            ("Cordon", OPERATE),
            ("Uncordon", OPERATE),
            ("Drain", OPERATE),
            ("Restore", OPERATE),
            ("ConfirmDead", OPERATE),
            ("SetLink", ADMIN),
            ("RecoverVms", OPERATE),
            ("PlanDrain", VIEW),
            ("PlanStop", VIEW),
        ],
    ),
    (
        "pool.v1.VmService",
        &[
            ("Create", OPERATE),
            ("Start", OPERATE),
            ("Stop", OPERATE),
            ("Reboot", OPERATE),
            ("Pause", OPERATE),
            ("Resume", OPERATE),
            ("Delete", OPERATE),
            ("Set", OPERATE),
            ("CloneVm", OPERATE),
            ("List", VIEW),
            ("Show", VIEW),
            ("Where", VIEW),
            ("Explain", VIEW),
            ("Stats", VIEW),
            ("PlanCreate", VIEW),
            ("DescribeAppliance", OPERATE),
            ("Snapshot", OPERATE),
            ("ListSnapshots", VIEW),
            ("DeleteWithDisks", OPERATE),
            ("DeleteSnapshot", OPERATE),
            ("Revert", OPERATE),
            ("ChangeGuest", OPERATE),
            ("Suspend", OPERATE),
            ("Wake", OPERATE),
            ("UpdateImport", OPERATE),
            ("Import", OPERATE),
        ],
    ),
    (
        "pool.v1.VolumeService",
        &[
            ("Trash", OPERATE),
            ("ListTrash", VIEW),
            ("Untrash", OPERATE),
            ("Purge", OPERATE),
            ("Create", OPERATE),
            ("List", VIEW),
            ("Show", VIEW),
            ("Delete", OPERATE),
            ("RaiseReplicas", OPERATE),
            ("ServeNbd", OPERATE),
            ("StopNbd", OPERATE),
            ("Resize", OPERATE),
            ("Set", OPERATE),
            ("Revert", OPERATE),
            ("CloneSnapshot", OPERATE),
            ("Scrub", OPERATE),
            ("MoveReplica", OPERATE),
            ("Import", OPERATE),
            // `Export` needs more than view access, because it reveals the whole content of the volume.
            ("Export", OPERATE),
            ("Explain", VIEW),
        ],
    ),
    (
        "pool.v1.RecoveryService",
        &[("Plan", VIEW), ("Recover", OPERATE), ("List", VIEW), ("Restore", OPERATE), ("Delete", OPERATE)],
    ),
    (
        "pool.v1.TemplateService",
        &[
            ("Import", OPERATE),
            // Admin only: the next three calls make the host connect to an address that the user chooses.
            ("Fetch", ADMIN),
            ("Update", ADMIN),
            ("Set", ADMIN),
            ("Create", OPERATE),
            ("List", VIEW),
            ("Show", VIEW),
            ("Delete", OPERATE),
            ("CreateVm", OPERATE),
        ],
    ),
    ("pool.v1.ContainerImageService", &[("Pull", OPERATE), ("Import", OPERATE)]),
    ("pool.v1.RegistryService", &[("Share", ADMIN), ("Add", ADMIN), ("List", ADMIN), ("Delete", ADMIN)]),
    (
        "pool.v1.UploadService",
        &[("Import", OPERATE), ("ReadAppliance", OPERATE), ("ImportAppliance", OPERATE)],
    ),
    ("pool.v1.SnapshotService", &[("Create", OPERATE), ("List", VIEW), ("Show", VIEW), ("Delete", OPERATE)]),
    (
        "pool.v1.ImageService",
        &[
            ("Import", OPERATE),
            ("Fetch", OPERATE),
            ("ImportFirmware", OPERATE),
            ("List", VIEW),
            ("Delete", OPERATE),
        ],
    ),
    (
        "pool.v1.MigrationService",
        &[
            ("Start", OPERATE),
            ("List", VIEW),
            ("Show", VIEW),
            ("Watch", VIEW),
            ("Cancel", OPERATE),
            ("Plan", VIEW),
        ],
    ),
    ("pool.v1.ContainerService", &[("Update", OPERATE)]),
    (
        "pool.v1.SecretService",
        &[("Compare", OPERATE), ("Create", OPERATE), ("List", VIEW), ("Delete", OPERATE)],
    ),
    ("pool.v1.MetadataService", &[("Set", OPERATE), ("ShowSets", VIEW), ("UpdateSet", OPERATE)]),
    ("pool.v1.TaskService", &[("List", VIEW), ("Show", VIEW), ("Cancel", OPERATE), ("Watch", VIEW)]),
    ("pool.v1.EventService", &[("Watch", VIEW), ("List", VIEW), ("Audit", ADMIN)]),
    // Even reading a console requires `OPERATE`, because a guest's output may contain secrets.
    (
        "pool.v1.ConsoleService",
        &[
            ("Log", OPERATE),
            ("Previous", OPERATE),
            ("Follow", OPERATE),
            ("Type", OPERATE),
            ("Screen", OPERATE),
            ("ScreenInput", OPERATE),
        ],
    ),
    (
        "pool.v1.ExecService",
        &[("Logs", OPERATE), ("Start", OPERATE), ("Read", OPERATE), ("Write", OPERATE), ("Close", OPERATE)],
    ),
    (
        "pool.v1.GroupService",
        &[
            ("Create", OPERATE),
            ("List", VIEW),
            ("Show", VIEW),
            ("Change", OPERATE),
            ("Set", OPERATE),
            ("Delete", OPERATE),
        ],
    ),
    (
        "pool.v1.ClusterService",
        &[("Create", ADMIN), ("List", VIEW), ("Show", VIEW), ("Add", OPERATE), ("Delete", ADMIN)],
    ),
    (
        "pool.v1.DiskService",
        &[
            ("List", VIEW),
            ("Show", VIEW),
            ("Add", ADMIN),
            ("Remove", ADMIN),
            ("Replace", ADMIN),
            ("Use", ADMIN),
        ],
    ),
    // Support reports require `ADMIN`, because their logs reveal all activity in the pool.
    ("pool.v1.SupportService", &[("Reports", ADMIN)]),
    ("pool.v1.HostSystemService", &[("Show", VIEW), ("Log", ADMIN)]),
    // A viewer's token must not save a key that its user then gives to a new VM.
    ("pool.v1.SshKeyService", &[("Add", OPERATE), ("List", VIEW), ("Delete", OPERATE)]),
    (
        "pool.v1.BackupTargetService",
        &[
            ("Add", ADMIN),
            ("List", VIEW),
            ("Set", ADMIN),
            ("Check", OPERATE),
            ("TakeOver", ADMIN),
            ("Remove", ADMIN),
        ],
    ),
    // A plan's retention deletes backups, so only an admin may change plans.
    (
        "pool.v1.BackupPlanService",
        &[("Create", ADMIN), ("Set", ADMIN), ("List", VIEW), ("Run", ADMIN), ("Delete", ADMIN)],
    ),
    (
        "pool.v1.BackupService",
        &[
            ("Run", OPERATE),
            ("ListRepositories", VIEW),
            ("ListUnprotected", VIEW),
            ("List", VIEW),
            ("Show", VIEW),
            ("Restore", OPERATE),
            ("Test", OPERATE),
            ("Pin", ADMIN),
            ("Delete", ADMIN),
            ("Verify", OPERATE),
            ("Prune", ADMIN),
            ("Files", OPERATE),
        ],
    ),
    (
        "pool.v1.FirewallService",
        &[
            ("Create", OPERATE),
            ("List", VIEW),
            ("Show", VIEW),
            ("Set", OPERATE),
            ("Delete", OPERATE),
            ("Explain", VIEW),
        ],
    ),
    ("pool.v1.CheckService", &[("Run", ADMIN)]),
    (
        "pool.v1.NetworkService",
        &[("Create", OPERATE), ("List", VIEW), ("Show", VIEW), ("Set", OPERATE), ("Delete", OPERATE)],
    ),
    (
        "pool.v1.UserService",
        &[
            ("Create", ADMIN),
            ("List", ADMIN),
            ("SetRole", ADMIN),
            ("Rotate", ADMIN),
            ("Delete", ADMIN),
            ("WhoAmI", VIEW),
            ("Renew", VIEW),
            ("CreateToken", ADMIN),
            ("ListTokens", ADMIN),
            ("RevokeToken", ADMIN),
            // Every user may change their own credentials; the handlers check the caller's identity.
            ("SetPassword", VIEW),
            ("SetTotp", VIEW),
        ],
    ),
];
