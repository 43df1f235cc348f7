//! Bounds of the pool's state. Together they keep it far below the 128 MiB that a snapshot may have.

/// A limit as operators read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// Its name in the sources.
    pub name: &'static str,
    /// Its value in the unit that its name ends with.
    pub value: u64,
    /// What it bounds, and why there.
    pub reason: &'static str,
}

/// Defines the limits, and the list of them that `poold config check` prints: none can be left out of it.
macro_rules! limits {
    ($($(#[doc = $doc:literal])+ pub const $name:ident: $kind:ty = $value:expr;)+) => {
        $($(#[doc = $doc])+ pub const $name: $kind = $value;)+

        /// All of them.
        pub const ALL: &[Limit] = &[$(Limit {
            name: stringify!($name),
            value: $name as u64,
            reason: concat!($($doc),+),
        }),+];
    };
}

limits! {
    /// Hosts of one pool, removed ones not counted: full-mesh leases and a full log at each host stay cheap up to here.
    pub const HOSTS_MAX: usize = 64;
    /// Tombstones of removed hosts that are kept, so that a late one learns what happened to it.
    pub const REMOVED_HOSTS_MAX: usize = 256;
    /// Join tokens; one is small, but each is a secret that an operator should be able to survey.
    pub const TOKENS_MAX: usize = 256;
    /// Virtual machines: about 1 KiB each.
    pub const VMS_MAX: usize = 10_000;
    /// Volumes: about 400 bytes each with their history.
    pub const VOLUMES_MAX: usize = 20_000;
    /// Snapshots of all volumes: about 150 bytes each.
    pub const SNAPSHOTS_MAX: usize = 50_000;
    /// Snapshots of one volume: what a replica lists of them fits into one message. Below feature level 5 those of the volumes that it was
    /// cloned from count, too: stores of the first release look through all of them for a block.
    pub const VOLUME_DEPTH_MAX: usize = 128;
    /// Snapshots of one VM: those that a volume may have, but for some that others need.
    pub const VM_SNAPSHOTS_MAX: usize = 120;
    /// Snapshots of a disk above which the oldest automatic ones are deleted early: below the alert, with room for those being deleted.
    pub const AUTOMATIC_SNAPSHOTS_DEPTH_MAX: usize = 100;
    /// Attempts to keep all disks of a VM at one instant: it may start or move meanwhile, but hardly each time.
    pub const VM_SNAPSHOT_ATTEMPTS_MAX: u32 = 3;
    /// The state before a revert is kept this long, in milliseconds: a week, until which a mistake is noticed.
    pub const VM_REVERT_KEEP_MS: u64 = 7 * 24 * 3_600_000;
    /// A VM of a group in order waits for the one before it no longer than this, in milliseconds.
    pub const TURN_MS: u64 = 120_000;
    /// Images.
    pub const IMAGES_MAX: usize = 1_000;
    /// Tasks kept, ended ones included; the oldest ended ones go first.
    pub const TASKS_MAX: usize = 2_000;
    /// Migrations kept, ended ones included; the oldest ended ones go first.
    pub const MIGRATIONS_MAX: usize = 1_000;
    /// Events kept for watchers that reconnect: hours of a busy pool.
    pub const EVENTS_MAX: usize = 4_096;
    /// Audit records kept: who changed what in the last weeks of a quiet pool or hours of a busy one.
    pub const AUDIT_MAX: usize = 4_096;
    /// Clusters: as many as a pool has hosts.
    pub const CLUSTERS_MAX: usize = HOSTS_MAX;
    /// Groups: rules that a person can still survey.
    pub const GROUPS_MAX: usize = 1_000;
    /// VMs or hosts of one group: an entry that changes it must stay small.
    pub const GROUP_MEMBERS_MAX: usize = 1_000;
    /// Templates: as many as a person can still survey.
    pub const TEMPLATES_MAX: usize = 256;
    /// Versions of one template: the present one, and two to go back to. Each keeps its disks.
    pub const TEMPLATE_VERSIONS_MAX: usize = 3;
    /// Bytes that say where the image of a template came from: names, addresses and a checksum.
    pub const TEMPLATE_SOURCE_BYTES_MAX: u64 = 8 << 10;
    /// Hosts for which a template has one copy: as many as most volumes have replicas, so that every host is near one.
    pub const TEMPLATE_COPY_HOSTS: usize = 3;
    /// Alerts: the leader sums up those of one kind that are more than a person reads.
    pub const ALERTS_MAX: usize = 1_000;
    /// Users: certificates and roles that an administrator can still survey. Below feature level 5 deleted ones count, too.
    pub const USERS_MAX: usize = 1_000;
    /// Access tokens of all users together.
    pub const ACCESS_TOKENS_MAX: usize = 1_000;
    /// Lifetime of an access token in milliseconds at most: a year; whoever finds it can use it.
    pub const ACCESS_TOKEN_TTL_MS_MAX: u64 = 366 * 24 * 3_600_000;
    /// Sessions of one user: a few browsers at a few machines. The oldest one ends when there is another.
    pub const SESSIONS_PER_USER_MAX: usize = 20;
    /// Milliseconds after its last use at which a session ends: over night.
    pub const SESSION_IDLE_MS: u64 = 12 * 3_600_000;
    /// Milliseconds after its beginning at which a session ends, however much it is used.
    pub const SESSION_LIFE_MS: u64 = 7 * 24 * 3_600_000;
    /// Bytes of the hash of a password, with its salt and parameters.
    pub const PASSWORD_HASH_BYTES_MAX: usize = 256;
    /// Bytes of the secret of a second factor; apps use 20.
    pub const TOTP_SECRET_BYTES_MAX: usize = 64;
    /// Seconds that a guest has to shut itself down when nobody says otherwise: what init systems give their services by default, and less
    /// than the daemon gives the whole stop.
    pub const STOP_TIMEOUT_S_DEFAULT: u32 = 75;
    /// The longest such time in seconds: a database may write for so long, and an operator who waits longer has another problem.
    pub const STOP_TIMEOUT_S_MAX: u32 = 3_600;
    /// Seconds behind it in which devices and volumes come to rest before a stop counts as failed.
    pub const STOP_REST_S: u32 = 45;
    /// Longest version of a daemon in bytes.
    pub const VERSION_BYTES_MAX: usize = 64;
    /// Labels of one host.
    pub const LABELS_MAX: usize = 32;
    /// Longest value of a label in bytes.
    pub const LABEL_VALUE_BYTES_MAX: usize = 63;
    /// Request ids kept for retries: at 100 changes a second a client has 40 s to come back.
    pub const REQUESTS_MAX: usize = 4_096;
    /// Ids of refused requests kept, apart from the others: as long as a client may wait and try again, at 100 refusals a second.
    pub const REFUSALS_MAX: usize = 4_096;

    /// Longest request id in bytes, as the API promises.
    pub const REQUEST_ID_BYTES_MAX: usize = 64;
    /// Longest user data or network configuration for cloud-init, and all SSH keys of a VM, in bytes: together they fit into an entry.
    pub const SEED_TEXT_BYTES_MAX: u64 = 64 << 10;
    /// Replaced SSH keys of all users of a VM, in bytes: the entry of a change carries the VM's settings twice.
    pub const REPLACED_KEYS_BYTES_MAX: u64 = 32 << 10;
    /// User data and network configurations of all VMs, in bytes, equal ones counted once: a part of what a snapshot of the state may have.
    pub const SEED_TEXTS_BYTES_MAX: u64 = 16 << 20;
    /// Longest name of a user in a guest in bytes: what Linux accepts.
    pub const LOGIN_BYTES_MAX: u64 = 32;
    /// Longest principal in bytes: a certificate's common name.
    pub const PRINCIPAL_BYTES_MAX: usize = 128;
    /// Longest kernel command line in bytes: what x86 kernels accept.
    pub const CMDLINE_BYTES_MAX: usize = 2_047;
    /// Longest address in bytes: a DNS name and a port.
    pub const ADDRESS_BYTES_MAX: usize = 262;
    /// Longest free text that a reporter may store (a problem, a reason) in bytes; longer ones are cut.
    pub const TEXT_BYTES_MAX: usize = 512;
    /// Largest public key of a joining host in bytes: RSA-4096 in DER with room.
    pub const PUBLIC_KEY_BYTES_MAX: usize = 1_024;
    /// Largest PEM of the pool's CA certificate or key in bytes.
    pub const PEM_BYTES_MAX: usize = 16 << 10;
    /// Lifetime of a join token in milliseconds at most: a week; it is a key to the pool.
    pub const TOKEN_TTL_MS_MAX: u64 = 7 * 24 * 3_600_000;

    /// vCPUs of one VM.
    pub const VCPUS_MAX: u32 = 64;
    /// Smallest memory of a VM in bytes: a kernel that unpacks itself needs this much.
    pub const VM_MEMORY_BYTES_MIN: u64 = 16 << 20;
    /// Largest memory of a VM in bytes: 1 TiB.
    pub const VM_MEMORY_BYTES_MAX: u64 = 1 << 40;
    /// Disks of one VM on the PCI bus: one slot each.
    pub const VM_DISKS_MAX: usize = 16;
    /// Disks of one VM on virtio-mmio, where each needs an interrupt of its own, and of any VM below feature level 6.
    pub const VM_MMIO_DISKS_MAX: usize = 8;
    /// Network interfaces of one VM: one slot or interrupt each.
    pub const VM_NICS_MAX: usize = 8;
    /// Networks: each is a bridge at every host.
    pub const NETWORKS_MAX: usize = 256;
    /// Longest name of a network interface in bytes: the kernel's.
    pub const INTERFACE_BYTES_MAX: usize = 15;
    /// Name servers of one network: what fits into an answer of DHCP.
    pub const DNS_MAX: usize = 4;
    /// Ranges of addresses that no VM gets, of one network: more belong into a smaller range.
    pub const EXCLUSIONS_MAX: usize = 64;
    /// Opened addresses and ranges of one NAT network: each is a few firewall rules on every host.
    pub const OPEN_RANGES_MAX: usize = 32;
    /// Addresses of machines outside the pool that are remembered of one network; the oldest go first.
    pub const NEIGHBOURS_MAX: usize = 256;
    /// Addresses, routes, gateways and name servers that a host tells, each: a host with more has a container for each.
    pub const HOST_SUBNETS_MAX: usize = 128;
    /// Smallest volume in bytes.
    pub const VOLUME_BYTES_MIN: u64 = types::limits::VOLUME_BYTES_MIN;
    /// Largest volume in bytes: 64 TiB.
    pub const VOLUME_BYTES_MAX: u64 = 64 << 40;
    /// Largest limit of operations per second: beyond it a limit limits nothing.
    pub const OPERATIONS_PER_S_MAX: u64 = 10_000_000;
    /// Largest limit of bytes per second: 1 TiB; beyond it a limit limits nothing.
    pub const BANDWIDTH_MAX: u64 = 1 << 40;
    /// Volumes that a host brings up to date at a time: each is a process, and they share its disk and its link.
    pub const SERVICES_PER_HOST_MAX: usize = 4;
    /// A volume is scrubbed this long after its last scrub, in milliseconds: damage is found within a week, before a second disk has had
    /// long to fail.
    pub const SCRUB_INTERVAL_MS: u64 = 7 * 24 * 3_600_000;
    /// The longest that the settings may say: a year.
    pub const SCRUB_INTERVAL_MS_MAX: u64 = 365 * 24 * 3_600_000;
    /// Bytes per second that such a scrub reads of each replica: 32 MiB, a part of what any disk reads, and a terabyte in nine hours.
    pub const SCRUB_BYTES_PER_S: u64 = 32 << 20;
    /// The slowest scrub: what is slower never ends.
    pub const SCRUB_BYTES_PER_S_MIN: u64 = 1 << 20;
    /// How many times as long as its reads alone a scrub may take: its volume may have no owner for hours, and disks have other work.
    pub const SCRUB_PATIENCE: u64 = 4;
    /// Used share of a host's disk from which on it gets no further replica, in percent: those that are there have the rest to grow.
    pub const STORE_REPLICAS_PERCENT_MAX: u64 = 85;
    /// Steps of used share in which hosts count as equally full for a new replica, in percent: within a step the number of replicas
    /// decides, so that volumes which are still empty are spread, too.
    pub const STORE_STEP_PERCENT: u64 = 10;
    /// Data that no volume names is deleted after this long, in milliseconds, if the settings say nothing else: four weeks, the last of
    /// them after a warning.
    pub const UNCLAIMED_KEEP_MS: u64 = 28 * 24 * 3_600_000;
    /// The shortest that the settings may say: a day, so that a slip of the pen costs no data before anybody has read the warning.
    pub const UNCLAIMED_KEEP_MS_MIN: u64 = 24 * 3_600_000;
    /// The longest that the settings may say: ten years.
    pub const UNCLAIMED_KEEP_MS_MAX: u64 = 3_653 * 24 * 3_600_000;
    /// Disks of one host: each has threads and a log of its own.
    pub const DISKS_PER_HOST_MAX: usize = 32;
    /// Longest path of a disk's folder in bytes.
    pub const DISK_PATH_BYTES_MAX: usize = 512;
    /// Longest CPU summary, boot id or incarnation in bytes.
    pub const FACT_BYTES_MAX: usize = 256;
    /// Most replicas of a volume; one more while a host with one of them leaves.
    pub const REPLICAS_MAX: u32 = 5;
    /// Replicas of a volume whose creator names no number, if the pool has as many hosts and its settings say nothing else.
    pub const REPLICAS_DEFAULT: u32 = 3;
    /// Epoch starts kept for a volume. A replica that is behind the oldest copies everything anew.
    pub const EPOCH_HISTORY_MAX: usize = 64;
    /// Rounds kept in a migration's record; the first ones are dropped.
    pub const ROUNDS_MAX: usize = 64;

    /// Restarts in a row of a VM that does not stay up, before the pool gives up on it.
    pub const RESTARTS_MAX: u32 = 5;
    /// A VM that ran this long in milliseconds counts as up, and its restarts count from zero again.
    pub const RESTART_STABLE_MS: u64 = 60_000;

    /// VMs that move away from a host at a time, whoever asked for it: they share its link, and each keeps a core busy. One after the
    /// other is faster for each; a second one fills the time in which the first waits for the pool.
    pub const MOVES_OUT_MAX: usize = 2;
    /// VMs that move to a host at a time, for the same reason.
    pub const MOVES_IN_MAX: usize = 2;
    /// VMs of the pool that move at a time: what a switch between 64 hosts carries while it also carries their disks.
    pub const MOVES_OF_POOL_MAX: usize = 32;
    /// Connections of one migration: what the engine takes.
    pub const MIGRATION_CONNECTIONS_MAX: u8 = 4;
    /// Moves that wait for others to end: a host full of VMs, several times over. More are a mistake of the client.
    pub const MOVES_QUEUED_MAX: usize = 400;
    /// Longest wait of a move for its turn in milliseconds: as long as the longest planned work.
    pub const MOVE_QUEUED_MS: u64 = PLANNED_WORK_MS;
    /// Wait in milliseconds after a planned move that failed before the same VM is tried again.
    pub const PLANNED_MOVE_RETRY_MS: u64 = 10_000;
    /// Wait in milliseconds after a copy of a template that could not be made: disks are hardly emptied sooner.
    pub const TEMPLATE_COPY_RETRY_MS: u64 = 600_000;
    /// Time in milliseconds between two looks for a newer image: distributors publish one every few weeks.
    pub const TEMPLATE_UPDATE_MS: u64 = 7 * 24 * 3_600_000;
    /// Wait in milliseconds after a look that has failed: one event a day is enough.
    pub const TEMPLATE_UPDATE_RETRY_MS: u64 = 24 * 3_600_000;
    /// Time in milliseconds after which another leader looks, if it does not hear how the last look ended.
    pub const TEMPLATE_UPDATE_CLAIM_MS: u64 = 3_600_000;
    /// Time of a drain, restore or balance in milliseconds: a host full of large VMs over a slow link.
    pub const PLANNED_WORK_MS: u64 = 4 * 3_600_000;
    /// vCPUs that a logical CPU is counted for, unless the pool's settings say otherwise: most guests idle most of the time.
    pub const CPU_OVERCOMMIT: u32 = 4;
    /// The most that the settings may say: beyond it hosts are judged by memory alone anyway.
    pub const CPU_OVERCOMMIT_MAX: u32 = 64;
    /// Difference between the fullest and the emptiest host, in permille of their memory, that a balance leaves alone: less is not
    /// worth the moves.
    pub const BALANCE_SPREAD_PERMILLE: u64 = 100;
    /// Moves of one balance plan.
    pub const BALANCE_MOVES_MAX: usize = 64;

    /// Commands that one planning round proposes: the rest follows in the next round, a lost host of 500 VMs in eight.
    pub const PLAN_COMMANDS_MAX: usize = 64;
}

// Those that wait are never forgotten, and leave room for those that have ended.
const _: () = assert!(2 * (MOVES_QUEUED_MAX + MOVES_OF_POOL_MAX) <= MIGRATIONS_MAX);
const _: () = assert!(CMDLINE_BYTES_MAX + 4 * PEM_BYTES_MAX < types::limits::RAFT_ENTRY_BYTES_MAX);
const _: () = assert!(VM_MEMORY_BYTES_MIN <= VM_MEMORY_BYTES_MAX && VOLUME_BYTES_MIN <= VOLUME_BYTES_MAX);
