//! Limits of the pool state. Together they keep it far below the 128 MiB maximum of a Raft snapshot.

/// A size or count limit of the pool state, as listed by `poold config check`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// Name of the constant that defines the limit.
    pub name: &'static str,
    /// Value of the limit, in the unit that `name` indicates.
    pub value: u64,
    /// Text that says what is limited, and why this value was chosen.
    pub reason: &'static str,
}

/// Defines the limit constants together with the list that `poold config check` prints, so that the list is always
/// complete.
macro_rules! limits {
    ($($(#[doc = $doc:literal])+ pub const $name:ident: $kind:ty = $value:expr;)+) => {
        $($(#[doc = $doc])+ pub const $name: $kind = $value;)+

        /// The name, value and documentation of every limit in this module, in order of definition.
        pub const ALL: &[Limit] = &[$(Limit {
            name: stringify!($name),
            value: $name as u64,
            reason: concat!($($doc),+),
        }),+];
    };
}

limits! {
    /// Maximum number of hosts per pool, excluding removed ones. Full-mesh leases and a full log on each host stay
    /// cheap up to this size.
    pub const HOSTS_MAX: usize = 64;
    /// Maximum number of tombstones for removed hosts, from which a host that returns late learns of its removal.
    pub const REMOVED_HOSTS_MAX: usize = 256;
    /// Maximum number of join tokens per pool. Each is a secret, so the list must be short enough to review.
    pub const TOKENS_MAX: usize = 256;
    /// VMs per pool; each takes about 1 KiB of state.
    pub const VMS_MAX: usize = 10_000;
    /// Maximum number of volumes per pool; each takes about 400 bytes of state, including its epoch history.
    pub const VOLUMES_MAX: usize = 20_000;
    /// Maximum number of volume snapshots per pool; each takes about 150 bytes of pool state.
    pub const SNAPSHOTS_MAX: usize = 50_000;
    /// Maximum number of snapshots per volume, so that a replica's snapshot list fits into one message. Below feature
    /// level 5, the snapshots of a clone's ancestors count too, because stores of release 0.1 search all of them for a
    /// block.
    pub const VOLUME_DEPTH_MAX: usize = 128;
    /// Maximum number of snapshots per VM. It is below the limit per volume, so that a VM's disks can still take other
    /// snapshots.
    pub const VM_SNAPSHOTS_MAX: usize = 120;
    /// Number of snapshots on a disk above which its oldest automatic snapshots are deleted before they expire. It is
    /// below the alert threshold, with a margin for snapshots that are still being deleted.
    pub const AUTOMATIC_SNAPSHOTS_DEPTH_MAX: usize = 100;
    /// Maximum number of attempts to snapshot all disks of a VM at one instant. A VM start or migration can invalidate
    /// one attempt, but is unlikely to invalidate all.
    pub const VM_SNAPSHOT_ATTEMPTS_MAX: u32 = 3;
    /// Retention of the automatic snapshot taken before a revert, in milliseconds: a week, enough to notice a mistake.
    pub const VM_REVERT_KEEP_MS: u64 = 7 * 24 * 3_600_000;
    /// Longest time that a VM waits for its predecessor in a group's start order, in milliseconds.
    pub const TURN_MS: u64 = 120_000;
    /// Maximum number of images per pool.
    pub const IMAGES_MAX: usize = 1_000;
    /// Maximum number of task records, including finished ones; the oldest finished ones are dropped first.
    pub const TASKS_MAX: usize = 2_000;
    /// Maximum number of migration records, including finished ones; the oldest finished ones are dropped first.
    pub const MIGRATIONS_MAX: usize = 1_000;
    /// Maximum number of events kept for watchers that reconnect; enough for several hours in a busy pool.
    pub const EVENTS_MAX: usize = 4_096;
    /// Maximum number of audit records kept: weeks of activity in a quiet pool, or hours in a busy one.
    pub const AUDIT_MAX: usize = 4_096;
    /// Maximum number of clusters per pool; equal to the maximum number of hosts.
    pub const CLUSTERS_MAX: usize = HOSTS_MAX;
    /// Maximum number of groups per pool; few enough for an operator to review.
    pub const GROUPS_MAX: usize = 1_000;
    /// Maximum number of VMs or hosts per group, so that a log entry that changes the group stays small.
    pub const GROUP_MEMBERS_MAX: usize = 1_000;
    /// Maximum number of templates per pool; few enough for an operator to review.
    pub const TEMPLATES_MAX: usize = 256;
    /// Maximum number of templates from feature level 6, where each container image is one.
    pub const TEMPLATES_WITH_IMAGES_MAX: usize = 1_024;
    /// Number of containers that share one copy of an image before it is copied to more hosts.
    pub const CONTAINERS_PER_IMAGE_COPY: usize = 10;
    /// How long the root disk from before a container's update is kept, and a pulled image after its last container.
    pub const CONTAINER_KEEP_MS: u64 = 7 * 24 * 3_600_000;
    /// Minimum memory of a container, which includes its kernel.
    pub const CONTAINER_MEMORY_BYTES_MIN: u64 = 64 << 20;
    /// Maximum size of a container's command and environment, and of its image's. A log entry holds both twice.
    pub const CONTAINER_TEXT_BYTES_MAX: u64 = 32 << 10;
    /// Maximum number of a container's files, and of its secrets.
    pub const CONTAINER_FILES_MAX: usize = 64;
    /// Maximum total size of a container's files, which arrive in one log entry.
    pub const CONTAINER_FILES_BYTES_MAX: u64 = 128 << 10;
    /// Maximum total size of a container's secrets, which reach its VM process in one message.
    pub const CONTAINER_SECRETS_BYTES_MAX: u64 = 512 << 10;
    /// Maximum number of secrets in a pool.
    pub const SECRETS_MAX: usize = 4_096;
    /// Maximum total size of all secrets, which every host keeps in memory.
    pub const SECRETS_BYTES_MAX: u64 = 8 << 20;
    /// Maximum number of versions per template: the current one and two for rollback. Each version keeps its disks.
    pub const TEMPLATE_VERSIONS_MAX: usize = 3;
    /// Largest description of a template image's source (names, URLs and checksum), in bytes.
    pub const TEMPLATE_SOURCE_BYTES_MAX: u64 = 8 << 10;
    /// Number of hosts per copy of a template. It equals the usual replica count, so that each host can hold a replica
    /// of some copy.
    pub const TEMPLATE_COPY_HOSTS: usize = 3;
    /// Maximum number of alerts per pool. When there are too many of one kind to read, the leader merges them into a
    /// summary.
    pub const ALERTS_MAX: usize = 1_000;
    /// Container registries per pool. Each has up to 32 KiB of credentials and CAs.
    pub const REGISTRIES_MAX: usize = 64;
    /// Notification channels per pool. Each keeps a copy of the raised alerts.
    pub const CHANNELS_MAX: usize = 16;
    /// Starts and ends of alerts in one notification, and in a channel's queue. Further ones wait for capacity.
    pub const CHANNEL_QUEUE_MAX: usize = 256;
    /// Active silences per pool. Each alert is compared with all of them.
    pub const SILENCES_MAX: usize = 256;
    /// Longest silence in milliseconds, so that a forgotten one ends.
    pub const SILENCE_MS_MAX: u64 = 90 * 24 * 3_600_000;
    /// Maximum number of users per pool; few enough for an administrator to review. Below feature level 5, deleted
    /// users count too.
    pub const USERS_MAX: usize = 1_000;
    /// Maximum number of access tokens in a pool, across all users.
    pub const ACCESS_TOKENS_MAX: usize = 1_000;
    /// Longest lifetime of an access token, in milliseconds: a year, because a leaked token works until it expires.
    pub const ACCESS_TOKEN_TTL_MS_MAX: u64 = 366 * 24 * 3_600_000;
    /// Maximum number of login sessions per user, enough for a few browsers on a few machines. A new session beyond the
    /// limit ends the oldest.
    pub const SESSIONS_PER_USER_MAX: usize = 20;
    /// Idle timeout of a session, in milliseconds: about one night.
    pub const SESSION_IDLE_MS: u64 = 12 * 3_600_000;
    /// Longest lifetime of a session regardless of use, in milliseconds.
    pub const SESSION_LIFE_MS: u64 = 7 * 24 * 3_600_000;
    /// Time for which a confirmed session may grant lasting access, in milliseconds.
    pub const CONFIRMATION_MS: u64 = 5 * 60_000;
    /// Lifetime of a session from an OpenID provider, in milliseconds. The pool learns of a lost group only at a login.
    pub const OIDC_SESSION_LIFE_MS: u64 = 12 * 3_600_000;
    /// Maximum number of users of an OpenID provider, which leaves places for local users.
    pub const OIDC_USERS_MAX: usize = USERS_MAX / 2;
    /// Maximum number of sessions from an OpenID provider, which leaves places for local logins and tokens.
    pub const OIDC_SESSIONS_MAX: usize = ACCESS_TOKENS_MAX / 2;
    /// Largest password hash in bytes, including its salt and parameters.
    pub const PASSWORD_HASH_BYTES_MAX: usize = 256;
    /// Largest TOTP secret in bytes; authenticator apps use 20.
    pub const TOTP_SECRET_BYTES_MAX: usize = 64;
    /// Default shutdown timeout of a guest, in seconds. It matches the time that init systems give their services to
    /// stop, and is below the daemon's timeout for the whole VM stop.
    pub const STOP_TIMEOUT_S_DEFAULT: u32 = 75;
    /// Longest shutdown timeout in seconds: an hour, enough for a database to write out its data.
    pub const STOP_TIMEOUT_S_MAX: u32 = 3_600;
    /// Seconds allowed after a VM's shutdown timeout for its devices and volumes to quiesce. After that, the stop
    /// counts as failed.
    pub const STOP_REST_S: u32 = 45;
    /// Longest version string of a daemon, in bytes.
    pub const VERSION_BYTES_MAX: usize = 64;
    /// Maximum number of labels per host.
    pub const LABELS_MAX: usize = 32;
    /// Longest value of a label in bytes.
    pub const LABEL_VALUE_BYTES_MAX: usize = 63;
    /// Maximum number of request ids kept for idempotent retries. At 100 changes per second, a client has 40 s to
    /// retry.
    pub const REQUESTS_MAX: usize = 4_096;
    /// Number of rejected request ids kept for retries, separately from accepted ones. Covers a client's retry period
    /// at 100 rejections per second.
    pub const REFUSALS_MAX: usize = 4_096;

    /// Longest request id in bytes, as the API promises.
    pub const REQUEST_ID_BYTES_MAX: usize = 64;
    /// Largest cloud-init user data, network configuration or set of SSH keys of a VM, in bytes. All three together fit
    /// into one entry.
    pub const SEED_TEXT_BYTES_MAX: u64 = 64 << 10;
    /// Maximum total size of the replaced SSH keys of a VM's users, in bytes. It is small because a log entry that
    /// changes a VM carries the VM's settings twice.
    pub const REPLACED_KEYS_BYTES_MAX: u64 = 32 << 10;
    /// Total size of the distinct cloud-init user data and network configurations of all VMs, in bytes; a fraction of
    /// the Raft snapshot limit.
    pub const SEED_TEXTS_BYTES_MAX: u64 = 16 << 20;
    /// Maximum number of SSH keys that a user can save; enough for each of a small team's devices.
    pub const SAVED_KEYS_MAX: usize = 32;
    /// Maximum total size of a user's saved SSH keys in bytes; about twenty RSA keys of 4,096 bits.
    pub const SAVED_KEYS_BYTES_MAX: u64 = 16 << 10;
    /// Longest guest user name in bytes, as in Linux.
    pub const LOGIN_BYTES_MAX: u64 = 32;
    /// Maximum length in bytes of a principal, the caller's name from its certificate's common name.
    pub const PRINCIPAL_BYTES_MAX: usize = 128;
    /// Longest kernel command line in bytes, as accepted by x86 kernels.
    pub const CMDLINE_BYTES_MAX: usize = 2_047;
    /// Maximum length of a network address in bytes: enough for a DNS name and a port.
    pub const ADDRESS_BYTES_MAX: usize = 262;
    /// Longest stored free text, such as a problem or a reason, in bytes; longer texts are truncated.
    pub const TEXT_BYTES_MAX: usize = 512;
    /// Largest public key of a joining host in bytes; fits RSA-4096 in DER with a margin.
    pub const PUBLIC_KEY_BYTES_MAX: usize = 1_024;
    /// Largest PEM of the pool's CA certificate or key in bytes.
    pub const PEM_BYTES_MAX: usize = 16 << 10;
    /// Longest lifetime of a join token, in milliseconds: a week, because a token grants access to the pool.
    pub const TOKEN_TTL_MS_MAX: u64 = 7 * 24 * 3_600_000;

    /// Maximum number of vCPUs per VM.
    pub const VCPUS_MAX: u32 = 64;
    /// Smallest memory of a VM in bytes; a self-decompressing kernel needs this much.
    pub const VM_MEMORY_BYTES_MIN: u64 = 16 << 20;
    /// Largest memory of a VM in bytes: 1 TiB.
    pub const VM_MEMORY_BYTES_MAX: u64 = 1 << 40;
    /// Maximum number of disks per VM on the PCI bus; each takes one slot.
    pub const VM_DISKS_MAX: usize = 16;
    /// Maximum number of disks per VM on virtio-mmio, where each needs its own interrupt. Below feature level 6, this
    /// limit applies to all VMs.
    pub const VM_MMIO_DISKS_MAX: usize = 8;
    /// NICs per VM; each takes one slot or interrupt.
    pub const VM_NICS_MAX: usize = 8;
    /// Maximum number of networks per pool; each is a bridge on every host.
    pub const NETWORKS_MAX: usize = 256;
    /// Longest name of a network interface in bytes, as in the kernel.
    pub const INTERFACE_BYTES_MAX: usize = 15;
    /// Maximum number of DNS servers per network, so that they fit into a DHCP reply.
    pub const DNS_MAX: usize = 4;
    /// Maximum number of excluded address ranges per network. A network that needs more should use a smaller range.
    pub const EXCLUSIONS_MAX: usize = 64;
    /// Maximum number of addresses and ranges opened in a NAT network's firewall; each adds a few rules on every host.
    pub const OPEN_RANGES_MAX: usize = 32;
    /// Maximum number of IP addresses of machines outside the pool that are remembered per network; the oldest are
    /// dropped first.
    pub const NEIGHBOURS_MAX: usize = 256;
    /// Maximum number of addresses, routes, gateways or name servers that a host reports; the limit applies to each
    /// kind. A host that exceeds it usually has one per container.
    pub const HOST_SUBNETS_MAX: usize = 128;
    /// Minimum size of a volume, in bytes.
    pub const VOLUME_BYTES_MIN: u64 = super::VOLUME_BYTES_MIN;
    /// Largest volume in bytes: 64 TiB.
    pub const VOLUME_BYTES_MAX: u64 = 64 << 40;
    /// Largest IOPS limit; a higher limit would have no effect.
    pub const OPERATIONS_PER_S_MAX: u64 = 10_000_000;
    /// Largest bandwidth limit in bytes per second: 1 TiB; a higher limit would have no effect.
    pub const BANDWIDTH_MAX: u64 = 1 << 40;
    /// Maximum number of volumes that a host resyncs concurrently. Each needs a process, and they share the host's disk
    /// and network link.
    pub const SERVICES_PER_HOST_MAX: usize = 4;
    /// Default interval between scrubs of a volume, in milliseconds. Damage is found within a week, before a second
    /// disk is likely to fail.
    pub const SCRUB_INTERVAL_MS: u64 = 7 * 24 * 3_600_000;
    /// Longest configurable scrub interval, in milliseconds: a year.
    pub const SCRUB_INTERVAL_MS_MAX: u64 = 365 * 24 * 3_600_000;
    /// Default rate at which a periodic scrub reads each replica: 32 MiB/s, a fraction of any disk's throughput, or a
    /// terabyte in nine hours.
    pub const SCRUB_BYTES_PER_S: u64 = 32 << 20;
    /// Lowest configurable scrub rate in bytes per second; a slower scrub would never finish.
    pub const SCRUB_BYTES_PER_S_MIN: u64 = 1 << 20;
    /// A scrub's timeout, as a multiple of its expected read time. The volume may have no owner for hours, and disks
    /// have other work.
    pub const SCRUB_PATIENCE: u64 = 4;
    /// Disk usage in percent at which a disk gets no new replicas; the rest is left for existing replicas to grow.
    pub const STORE_REPLICAS_PERCENT_MAX: u64 = 85;
    /// Replica placement compares disk usage in steps of this many percent. Among disks in the same step, the one with
    /// fewer replicas wins, so that empty volumes are spread too.
    pub const STORE_STEP_PERCENT: u64 = 10;
    /// Default retention of lost-found data, in milliseconds: four weeks, with a warning before the last week.
    pub const UNCLAIMED_KEEP_MS: u64 = 28 * 24 * 3_600_000;
    /// Shortest configurable retention of lost-found data: a day, so that a typo can't delete data before an operator
    /// has read the warning.
    pub const UNCLAIMED_KEEP_MS_MIN: u64 = 24 * 3_600_000;
    /// Longest configurable retention of lost-found data: ten years.
    pub const UNCLAIMED_KEEP_MS_MAX: u64 = 3_653 * 24 * 3_600_000;
    /// Shortest recovery time. Its lease still outlasts two lost renewals.
    pub const RECOVERY_TIME_MS_MIN: u64 = 5_000;
    /// Longest recovery time.
    pub const RECOVERY_TIME_MS_MAX: u64 = 300_000;
    /// Maximum number of disks per host; each disk has its own threads and log.
    pub const DISKS_PER_HOST_MAX: usize = 32;
    /// Longest path of a disk's directory in bytes.
    pub const DISK_PATH_BYTES_MAX: usize = 512;
    /// Maximum length in bytes of a host's CPU summary, boot id or store incarnation.
    pub const FACT_BYTES_MAX: usize = 256;
    /// Maximum number of replicas per volume. A volume may have one more while one of its hosts is being removed.
    pub const REPLICAS_MAX: u32 = 5;
    /// Default number of replicas of a new volume, if the pool has enough hosts and its settings don't override it.
    pub const REPLICAS_DEFAULT: u32 = 3;
    /// Epoch history entries kept per volume. A replica that is older than the oldest entry needs a full resync.
    pub const EPOCH_HISTORY_MAX: usize = 64;
    /// Maximum number of pre-copy rounds kept in a migration's record; the earliest are dropped.
    pub const ROUNDS_MAX: usize = 64;

    /// Consecutive restarts of a crashing VM before the pool gives up on it.
    pub const RESTARTS_MAX: u32 = 5;
    /// Uptime in milliseconds after which a VM counts as stable and its restart counter is reset.
    pub const RESTART_STABLE_MS: u64 = 60_000;

    /// Maximum number of concurrent outgoing migrations per host, whatever started them. They share the host's link and
    /// each keeps a core busy. One at a time is fastest per VM, but a second can transfer while the first waits for
    /// Raft.
    pub const MOVES_OUT_MAX: usize = 2;
    /// Maximum number of concurrent incoming migrations per host, which share the host's link and cores.
    pub const MOVES_IN_MAX: usize = 2;
    /// Maximum number of concurrent migrations per pool, sized for a switch that also carries the disk traffic of 64
    /// hosts.
    pub const MOVES_OF_POOL_MAX: usize = 32;
    /// Connections per migration, as supported by the migration engine.
    pub const MIGRATION_CONNECTIONS_MAX: u8 = 4;
    /// Maximum number of queued migrations per pool: several hosts' worth of VMs. More indicate a client error.
    pub const MOVES_QUEUED_MAX: usize = 400;
    /// Longest time that a migration stays queued, in milliseconds; equal to the timeout of a drain.
    pub const MOVE_QUEUED_MS: u64 = PLANNED_WORK_MS;
    /// Delay before a VM's failed drain, restore or balance migration is retried, in milliseconds.
    pub const PLANNED_MOVE_RETRY_MS: u64 = 10_000;
    /// Delay before a failed template copy is retried, in milliseconds; disk space is rarely freed sooner.
    pub const TEMPLATE_COPY_RETRY_MS: u64 = 600_000;
    /// Interval between checks for a newer template image, in milliseconds. Distributors publish one every few weeks.
    pub const TEMPLATE_UPDATE_MS: u64 = 7 * 24 * 3_600_000;
    /// Delay in milliseconds before a failed check for a newer template image is retried. It limits failure events to
    /// one a day.
    pub const TEMPLATE_UPDATE_RETRY_MS: u64 = 24 * 3_600_000;
    /// Time after which another leader repeats a template update check whose result was never reported, in
    /// milliseconds.
    pub const TEMPLATE_UPDATE_CLAIM_MS: u64 = 3_600_000;
    /// Timeout of a drain, restore or balance task, in milliseconds; enough for a host full of large VMs on a slow
    /// link.
    pub const PLANNED_WORK_MS: u64 = 4 * 3_600_000;
    /// Default CPU overcommit ratio, in vCPUs per logical CPU. Most guests are idle most of the time.
    pub const CPU_OVERCOMMIT: u32 = 4;
    /// Highest configurable CPU overcommit ratio; beyond it, placement depends on memory alone anyway.
    pub const CPU_OVERCOMMIT_MAX: u32 = 64;
    /// Difference in memory usage between the fullest and the emptiest host, in permille, below which balancing is not
    /// worth a migration.
    pub const BALANCE_SPREAD_PERMILLE: u64 = 100;
    /// Maximum number of migrations in one load-balancing plan.
    pub const BALANCE_MOVES_MAX: usize = 64;
    /// Default difference in memory load, in percentage points, above which automatic balancing acts.
    pub const BALANCE_THRESHOLD_PERCENT: u32 = 20;
    /// Shortest interval of automatic balancing in milliseconds, since each check reads all VMs.
    pub const BALANCE_INTERVAL_MS_MIN: u64 = 10_000;
    /// Longest interval of automatic balancing in milliseconds.
    pub const BALANCE_INTERVAL_MS_MAX: u64 = 7 * 24 * 3_600_000;
    /// Time in milliseconds before automatic balancing migrates a VM again, so that it doesn't follow a fluctuating load.
    pub const BALANCE_COOLDOWN_MS: u64 = 24 * 3_600_000;

    /// Maximum number of backup targets per pool.
    pub const BACKUP_TARGETS_MAX: usize = 16;
    /// Maximum number of targets per VM or volume. Each holds a snapshot, and a second one during a run.
    pub const BACKUP_TARGETS_PER_SOURCE_MAX: usize = 3;
    /// Maximum number of backup plans per pool.
    pub const BACKUP_PLANS_MAX: usize = 256;
    /// Maximum number of objects that a backup plan names; larger selections use groups or all VMs.
    pub const BACKUP_PLAN_MEMBERS_MAX: usize = 1_000;
    /// Maximum number of repositories on all targets, including those of deleted VMs.
    pub const BACKUP_REPOSITORIES_MAX: usize = 40_000;
    /// Maximum number of backups per repository, so that their IDs fit into one log entry twice.
    pub const BACKUPS_PER_REPOSITORY_MAX: usize = 10_000;
    /// Maximum number of queued and running backup tasks, which leaves room for the records of finished tasks.
    pub const BACKUP_JOBS_MAX: usize = 1_500;
    /// Backup tasks that a host runs at a time, so that guests keep its processors. Restores count separately.
    pub const BACKUP_JOBS_PER_HOST_MAX: usize = 2;
    /// Backup tasks that use a target at a time. Restores count separately.
    pub const BACKUP_JOBS_PER_TARGET_MAX: usize = 8;
    /// Number of daily verifications that together read all data of a repository.
    pub const VERIFY_SLICES: u32 = 30;
    /// Number of snapshots of a volume above which none is held between backups, so that users can reach the limit.
    pub const BACKUP_BASE_DEPTH_MAX: usize = VM_SNAPSHOTS_MAX + BACKUP_TARGETS_PER_SOURCE_MAX;
    /// Maximum number of snapshots that a plan keeps of a VM or volume, which leaves room for those of users.
    pub const PLAN_SNAPSHOTS_MAX: u64 = 100;

    /// Commands proposed per planning round; the rest follow in later rounds. Recovering a host with 500 VMs takes
    /// eight rounds.
    pub const PLAN_COMMANDS_MAX: usize = 64;
}

// Queued and running migrations are never evicted from the pool state, so their limits must leave space for the records
// of finished migrations.
const _: () = assert!(2 * (MOVES_QUEUED_MAX + MOVES_OF_POOL_MAX) <= MIGRATIONS_MAX);
const _: () = assert!(CMDLINE_BYTES_MAX + 4 * PEM_BYTES_MAX < super::RAFT_ENTRY_BYTES_MAX);
const _: () = assert!(VM_MEMORY_BYTES_MIN <= VM_MEMORY_BYTES_MAX && VOLUME_BYTES_MIN <= VOLUME_BYTES_MAX);
