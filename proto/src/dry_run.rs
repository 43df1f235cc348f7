//! The methods that `DryRunService` accepts. Their handlers change nothing but the pool state, or skip all other work in a
//! dry run.

/// Services, each with its methods separated by spaces.
pub const DRY_RUN_METHODS: &[(&str, &str)] = &[
    ("BackupPlanService", "Set Delete"),
    ("BackupService", "Restore Delete"),
    ("BackupTargetService", "Remove"),
    ("ClusterService", "Delete"),
    ("ContainerService", "Update"),
    ("DiskService", "Remove"),
    ("FirewallService", "Set Delete"),
    ("GroupService", "Delete"),
    ("HostService", "Drain Retire ConfirmDead Leave RevokeJoinToken"),
    ("ImageService", "Delete"),
    ("NetworkService", "Create Set Delete"),
    ("NotificationService", "Delete"),
    ("OidcService", "Set Disable"),
    ("PoolService", "FinishCa"),
    ("RecoveryService", "Recover Delete"),
    ("RegistryService", "Delete"),
    ("SecretService", "Delete"),
    ("SnapshotService", "Delete"),
    ("SshKeyService", "Delete"),
    ("TemplateService", "Create Delete"),
    ("UserService", "Delete Rotate RevokeToken"),
    ("VmService", "Set Stop Reboot Wake Revert Delete DeleteWithDisks DeleteSnapshot"),
    ("VolumeService", "Set Resize Revert StopNbd Delete Trash Purge"),
];

/// Returns whether a method, such as `VmService/Delete`, has a dry run.
#[must_use]
pub fn has_dry_run(method: &str) -> bool {
    method.split_once('/').is_some_and(|(service, method)| {
        DRY_RUN_METHODS
            .iter()
            .any(|(name, methods)| *name == service && methods.split(' ').any(|it| it == method))
    })
}
