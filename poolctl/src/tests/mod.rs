//! Tests of the JSON output of each object kind, field by field, because scripts rely on it.

mod migrations;

use crate::{
    commands::{
        admin::upgrade::{UpgradeView, VersionView},
        vm::{self, console::ConsoleView},
    },
    output::Object,
};
use proto::v1;
use serde_json::{Value, json};

/// Returns an object's JSON, after checking that it has a name and one table cell for each column.
pub fn shape<T: Object>(object: &T) -> Value {
    assert_eq!(object.cells().len(), T::COLUMNS.len() + T::WIDE.len(), "{}", T::KIND);
    assert!(!object.name().is_empty(), "{}", T::KIND);
    serde_json::to_value(object).unwrap()
}

#[test]
fn pool() {
    let pool = v1::Pool {
        id: "p1".into(),
        name: "lab".into(),
        leader: "h1".into(),
        hosts: 3,
        voters: vec!["h1".into(), "h2".into()],
        revision: 9,
        ha_braked: false,
        ca_fingerprint: "ab".into(),
        ha_disarmed: false,
        feature_level: 1,
        feature_level_supported: 2,
        replicas_default: 3,
        cpu_overcommit: 4,
        ca_rotating: true,
        ca_pending: vec!["h2".into()],
        cpu_profile: "host-common".into(),
        scrub_interval_ms: 1000,
        scrub_bytes_per_s: 64,
        unclaimed_keep_ms: 5,
        warnings: vec!["renew".into()],
        ca_ends_ms: 6,
        nbd_listen: "any".into(),
        replica_shortage: "short".into(),
        balance_interval_ms: 7,
        balance_threshold_percent: 20,
        disk_balance: true,
        resync_bytes_per_s: 7,
        recovery_time_ms: 5,
        effective_recovery_time_ms: 6,
        shutdown: "starting".into(),
        shutdown_vms: vec!["a".into()],
        usable_bytes: 9,
        usable_free_bytes: 8,
    };
    let upgrade = UpgradeView::new(&pool, Vec::new());
    assert_eq!(
        shape(&upgrade),
        json!({"pool": "lab", "feature_level": 1, "feature_level_supported": 2, "hosts": []})
    );
    assert_eq!(
        shape(&pool),
        json!({"id": "p1", "name": "lab", "leader": "h1", "hosts": 3, "voters": ["h1", "h2"], "revision": 9,
            "ha_braked": false, "ca_fingerprint": "ab", "ha_disarmed": false, "feature_level": 1,
            "replicas_default": 3, "cpu_overcommit": 4, "ca_rotating": true, "ca_pending": ["h2"],
            "cpu_profile": "host-common", "scrub_interval_ms": 1000, "scrub_bytes_per_s": 64,
            "unclaimed_keep_ms": 5, "warnings": ["renew"], "ca_ends_ms": 6, "nbd_listen": "any",
            "replica_shortage": "short", "balance_interval_ms": 7, "balance_threshold_percent": 20,
            "recovery_time_ms": 5, "effective_recovery_time_ms": 6, "shutdown": "starting", "shutdown_vms": ["a"],
            "disk_balance": true, "resync_bytes_per_s": 7, "usable_bytes": 9, "usable_free_bytes": 8})
    );
}

#[test]
fn host_and_token() {
    let host = v1::Host {
        id: 7,
        name: "h2".into(),
        state: "up".into(),
        role: "voter".into(),
        address: "10.0.0.2:7443".into(),
        vm_memory_bytes: 4096,
        vm_memory_reserved_bytes: 1024,
        lease_age_ms: 12,
        vms: vec!["a".into()],
        labels: [("zone".to_owned(), "b".to_owned())].into(),
        duty: "active".into(),
        cpus: 8,
        vcpus_reserved: 2,
        version: "0.2.0".into(),
        feature_level: 2,
        store_used_bytes: 5,
        store_capacity_bytes: 9,
        cluster: "fast".into(),
        huge_memory_bytes: 10,
        huge_memory_reserved_bytes: 4,
        problem: "no poold-vm".into(),
        disks: vec!["h2".into(), "h2:/mnt/ssd2".into()],
        storage_address: "10.1.0.2:7443".into(),
        migration_address: "10.2.0.2".into(),
        migration_ports: "50000-50099".into(),
        witness: true,
        since_ms: 0,
        cpu_permille: Some(125),
        memory_used_bytes: Some(2048),
        web_url: "https://10.0.0.2:7443".into(),
        web_fingerprint: "ab12".into(),
        joined_ms: 6,
        certificate_ends_ms: 8,
        volatile_disks: vec!["h2".into()],
        qemu: None,
        links: Vec::new(),
        unmanaged: false,
    };
    assert_eq!(
        shape(&VersionView::from(host.clone())),
        json!({"host": "h2", "version": "0.2.0", "feature_level": 2, "state": "up"})
    );
    assert_eq!(
        shape(&host),
        json!({"id": "host-7", "name": "h2", "state": "up", "role": "voter", "address": "10.0.0.2:7443",
            "vm_memory_bytes": 4096, "vm_memory_reserved_bytes": 1024, "lease_age_ms": 12, "vms": ["a"],
            "labels": {"zone": "b"}, "duty": "active", "cpus": 8, "vcpus_reserved": 2, "version": "0.2.0",
            "feature_level": 2, "store_used_bytes": 5, "store_capacity_bytes": 9, "cluster": "fast",
            "huge_memory_bytes": 10, "huge_memory_reserved_bytes": 4, "problem": "no poold-vm",
            "disks": ["h2", "h2:/mnt/ssd2"], "storage_address": "10.1.0.2:7443", "migration_address": "10.2.0.2",
            "migration_ports": "50000-50099", "witness": true, "since_ms": 0, "cpu_permille": 125,
            "memory_used_bytes": 2048, "web_url": "https://10.0.0.2:7443", "web_fingerprint": "ab12",
            "joined_ms": 6, "certificate_ends_ms": 8, "volatile_disks": ["h2"], "qemu": null,
            "unmanaged": false, "links": []})
    );
    let disk = v1::Disk {
        id: 45,
        name: "h2:/mnt/ssd2".into(),
        host: "h2".into(),
        path: "/mnt/ssd2".into(),
        state: "failed".into(),
        problem: "empty".into(),
        used_bytes: 5,
        capacity_bytes: 9,
        replicas: 3,
        revision: 12,
        created_ms: 4,
        volatile: true,
    };
    assert_eq!(
        shape(&disk),
        json!({"id": "disk-45", "name": "h2:/mnt/ssd2", "host": "h2", "path": "/mnt/ssd2", "state": "failed",
            "problem": "empty", "used_bytes": 5, "capacity_bytes": 9, "replicas": 3, "revision": 12,
            "created_ms": 4, "volatile": true})
    );
    let token =
        v1::JoinToken { id: 9, token: "t".into(), expires_ms: 2, state: "valid".into(), created_ms: 1 };
    assert_eq!(
        shape(&token),
        json!({"id": "token-9", "token": "t", "expires_ms": 2, "state": "valid", "created_ms": 1})
    );
}

#[test]
fn volume_and_image() {
    let volume = v1::Volume {
        id: 5,
        name: "data".into(),
        size_bytes: 1 << 30,
        epoch: 2,
        owner: "vm a".into(),
        replicas: vec![v1::Replica {
            host: "h1".into(),
            state: "syncing".into(),
            obstacle: String::new(),
            used_bytes: Some(4096),
            sync: Some(v1::ReplicaSync {
                copied_bytes: 4096,
                left_bytes: 12_288,
                permille: Some(250),
                bytes_per_s: 64,
                remaining_ms: Some(9),
            }),
            disk: "h1:/mnt/ssd2".into(),
            since_ms: 0,
        }],
        used_bytes: Some(8192),
        physical_bytes: Some(12_288),
        scrub: Some(v1::VolumeScrub { task: 30, checked: 5, permille: 101, ..Default::default() }),
        last_scrub: Some(v1::VolumeScrub {
            task: 29,
            checked: 9,
            damaged: 2,
            repaired: 1,
            ended_ms: 7,
            permille: 1000,
        }),
        io: Some(v1::VolumeIo { reads: 1, read_bytes: 2, writes: 3, written_bytes: 4, ..Default::default() }),
        isr_version: 3,
        revision: 8,
        nbd: Some(v1::VolumeNbd {
            host: "h1".into(),
            listen: "127.0.0.1:0".into(),
            uri: "nbd://127.0.0.1:9/data".into(),
            state: "serving".into(),
            problem: String::new(),
        }),
        operations_per_s_max: 50,
        health: "healthy".into(),
        replicas_wanted: 1,
        origin: "base@gold".into(),
        content: "data".into(),
        snapshots: vec!["before".into()],
        created_ms: 7,
        ..Default::default()
    };
    let nbd = json!({"host": "h1", "listen": "127.0.0.1:0", "uri": "nbd://127.0.0.1:9/data",
        "state": "serving", "problem": ""});
    let sync = json!({"copied_bytes": 4096, "left_bytes": 12288, "percent": 25.0, "bytes_per_s": 64,
        "remaining_ms": 9});
    let scrub = |task: &str, checked, damaged, repaired, percent, ended_ms| {
        json!({"task": task, "checked": checked, "damaged": damaged, "repaired": repaired,
            "percent": percent, "ended_ms": ended_ms})
    };
    assert_eq!(
        shape(&volume),
        json!({"id": "vol-5", "name": "data", "size_bytes": 1 << 30, "epoch": 2, "owner": "vm a",
            "health": "healthy", "problem": "", "pending": "", "origin": "base@gold", "snapshots": ["before"],
            "replicas": [{"host": "h1", "state": "syncing", "used_bytes": 4096, "sync": sync,
                "disk": "h1:/mnt/ssd2", "since_ms": 0}],
            "replicas_wanted": 1, "used_bytes": 8192, "physical_bytes": 12288, "replaced": false, "serial": "",
            "scrub": scrub("task-30", 5, 0, 0, 10.1, 0), "last_scrub": scrub("task-29", 9, 2, 1, 100.0, 7),
            "io": {"reads": 1, "read_bytes": 2, "writes": 3, "written_bytes": 4},
            "isr_version": 3, "nbd": nbd, "iops_max": 50, "bytes_per_s_max": 0, "revision": 8,
            "content": "data", "below_default": false, "labels": {}, "description": "", "protected": false,
            "created_ms": 7})
    );
    let image = v1::Image {
        is_cd: None,
        firmware: Vec::new(),
        id: 4,
        name: "probe".into(),
        blake3: "cd".into(),
        size_bytes: 10,
        hosts: vec!["h1".into()],
        created_ms: 7,
    };
    assert_eq!(
        shape(&image),
        json!({"id": "img-4", "name": "probe", "blake3": "cd", "size_bytes": 10, "hosts": ["h1"],
            "created_ms": 7})
    );
}

#[test]
fn vm_and_console() {
    let vm = v1::Vm {
        pending_on_guest: Vec::new(),
        warm_import: None,
        rule_sets: Vec::new(),
        notes: vec!["only for standard error".into()],
        id: 17,
        name: "a".into(),
        state: "running".into(),
        host: "h2".into(),
        epoch: 3,
        vcpus: 1,
        memory_bytes: 512 << 20,
        disks: vec!["data".into()],
        kernel: "probe".into(),
        initrd: String::new(),
        cmdline: "disk=1".into(),
        ha: "restart".into(),
        problem: String::new(),
        revision: 11,
        ha_priority: 100,
        home: "h1".into(),
        nics: vec![v1::Nic {
            network: "lan".into(),
            mac: "0a:00:00:00:00:01".into(),
            ip: "10.7.0.2".into(),
            guest_addresses: Vec::new(),
            options: None,
            filter: None,
        }],
        cpu_profile: "host".into(),
        cluster: "default".into(),
        huge_pages: true,
        spec: Some(v1::VmSpec { vcpus: Some(2), ..v1::VmSpec::default() }),
        pending: vec!["vcpus".into()],
        seed: "unread".into(),
        boot_notes: vec!["root=LABEL=r is from /etc/fstab".into()],
        created_ms: 6,
        power_was_cut: true,
        since_ms: 8,
        guest: None,
        boot_memory_bytes: 256 << 20,
        backup: None,
        own_disks: vec!["data".into()],
        container: None,
        undo_until_ms: None,
        machine: "builtin".into(),
        pc: None,
        labels: [("env".into(), "prod".into())].into(),
        description: "Shop".into(),
        protected: true,
        replaced: false,
    };
    assert_eq!(vm::state_and_host(&vm), "running on h2");
    let spec = json!({"firewall": null,
        "vcpus": 2, "memory_bytes": null, "disks": [], "kernel": null, "initrd": null, "cmdline": null,
        "ha": null, "ha_priority": null, "nics": [], "cpu_profile": null, "cpu_level": null, "cluster": null, "huge_pages": null,
        "hostname": null, "seed": null, "stop_timeout_s": null, "freeze": null, "machine": null, "pc": null, "bus": null,
        "memory_max_bytes": null});
    assert_eq!(
        shape(&vm),
        json!({"id": "vm-17", "name": "a", "state": "running", "host": "h2", "epoch": 3, "vcpus": 1,
            "memory_bytes": 512 << 20, "disks": ["data"], "kernel": "probe", "initrd": "", "cmdline": "disk=1",
            "ha": "restart", "problem": "", "revision": 11, "ha_priority": 100, "home": "h1", "replaced": false,
            "nics": [{"network": "lan", "mac": "0a:00:00:00:00:01", "ip": "10.7.0.2", "guest_addresses": []}],
            "cpu_profile": "host", "boot_notes": ["root=LABEL=r is from /etc/fstab"], "created_ms": 6, "power_was_cut": true,
            "since_ms": 8, "boot_memory_bytes": 256 << 20, "own_disks": ["data"], "machine": "builtin", "pc": null,
            "cluster": "default", "huge_pages": true, "pending": ["vcpus"], "seed": "unread", "rule_sets": [],
            "spec": spec, "guest": null, "labels": {"env": "prod"}, "description": "Shop", "protected": true})
    );
    let piece = v1::ConsoleLogResponse { data: b"hi\xff".to_vec(), offset: 4 };
    assert_eq!(shape(&ConsoleView::new("a", &piece)), json!({"vm": "a", "offset": 4, "text": "hi\u{fffd}"}));
}

#[test]
fn plan_task_and_event() {
    let plan = v1::MigrationPlan {
        vm: "a".into(),
        source: "h1".into(),
        target: "h1".into(),
        blockers: vec!["target is source".into()],
        memory_bytes: 4096,
        predicted_ms: 10.0,
        predicted_blackout_ms: 1.5,
        predicted_bytes: 2048,
        waits_for: "host h1 already sends 2 VMs".into(),
    };
    assert_eq!(
        shape(&plan),
        json!({"vm": "a", "source": "h1", "target": "h1", "blockers": ["target is source"],
            "waits_for": "host h1 already sends 2 VMs",
            "memory_bytes": 4096, "predicted_ms": 10.0, "predicted_blackout_ms": 1.5, "predicted_bytes": 2048})
    );
    let task = v1::Task {
        notes: vec!["it will boot".into()],
        id: 20,
        kind: "vm.start".into(),
        state: "done".into(),
        phase: "".into(),
        obstacle: String::new(),
        objects: vec!["vm a".into()],
        error: String::new(),
        created_ms: 1,
        ended_ms: 2,
        principal: "user-ann".into(),
        deadline_ms: 3,
        executor: "h1".into(),
        request_id: "r-1".into(),
        progress: Some(v1::TaskProgress {
            permille: 500,
            done_bytes: 1,
            total_bytes: 2,
            bytes_per_s: 3,
            remaining_ms: None,
        }),
    };
    assert_eq!(
        shape(&task),
        json!({"id": "task-20", "operation": "vm.start", "state": "done", "phase": "", "objects": ["vm a"],
            "error": "", "created_ms": 1, "ended_ms": 2, "principal": "user-ann", "deadline_ms": 3,
            "executor": "h1", "request_id": "r-1", "progress": {"percent": 50.0, "done_bytes": 1,
            "total_bytes": 2, "bytes_per_s": 3, "remaining_ms": null}, "notes": ["it will boot"]})
    );
    let event = v1::Event {
        user: "ann".into(),
        changes: Vec::new(),
        revision: 3,
        ordinal: 1,
        time_ms: 5,
        kind: "host.lost".into(),
        object: "host h1".into(),
        message: "gone".into(),
    };
    assert_eq!(
        shape(&event),
        json!({"revision": 3, "ordinal": 1, "time_ms": 5, "event": "host.lost", "object": "host h1",
            "message": "gone", "user": "ann"})
    );
}

#[test]
fn groups_users_audit_and_plans() {
    let group = v1::Group {
        id: 5,
        name: "web".into(),
        rule: "apart".into(),
        strength: "must".into(),
        vms: vec!["a".into()],
        hosts: vec![],
        revision: 7,
        created_ms: 3,
        delay_s: 0,
    };
    assert_eq!(
        shape(&group),
        json!({"id": "group-5", "name": "web", "rule": "apart", "strength": "must", "vms": ["a"], "hosts": [],
            "revision": 7, "created_ms": 3, "delay_s": 0})
    );
    let cluster = v1::Cluster {
        id: 6,
        name: "fast".into(),
        cpu_profile: "x86-64-v3".into(),
        hosts: vec!["h1".into()],
        vms: vec!["a".into()],
        revision: 7,
        created_ms: 3,
    };
    assert_eq!(
        shape(&cluster),
        json!({"id": "cluster-6", "name": "fast", "cpu_profile": "x86-64-v3", "hosts": ["h1"], "vms": ["a"],
            "revision": 7, "created_ms": 3})
    );
    let default = v1::Cluster { name: "default".into(), ..v1::Cluster::default() };
    assert_eq!(shape(&default)["id"], "", "it has no id");
    let (name, role) = ("ann".into(), "viewer".into());
    let user = v1::User {
        name,
        role,
        created_ms: 3,
        tokens: 1,
        certificate_ends_ms: 4,
        calls: Vec::new(),
        has_password: true,
        has_totp: false,
        selector: "team=a".into(),
        oidc: false,
        served_volumes: Vec::new(),
    };
    assert_eq!(
        shape(&user),
        json!({"name": "ann", "role": "viewer", "created_ms": 3, "tokens": 1, "certificate_ends_ms": 4,
            "has_password": true, "has_totp": false, "selector": "team=a", "oidc": false, "served_volumes": []})
    );
    let found = v1::LostFound { id: 80, host: "h1".into(), state: "kept".into(), ..v1::LostFound::default() };
    assert_eq!(
        shape(&found),
        json!({"id": "vol-80", "host": "h1", "name": "", "used_bytes": 0, "since_ms": 0, "ends_ms": 0, "state": "kept"})
    );
    let copy = v1::VolumeCopy { host: "h1".into(), differs_bytes: Some(65536), ..v1::VolumeCopy::default() };
    let plan =
        v1::VolumeRecovery { volume: "data".into(), copies: vec![copy], ..v1::VolumeRecovery::default() };
    assert_eq!(
        shape(&plan),
        json!({"volume": "data", "problem": "", "away": [], "copies": [{"host": "h1", "state": "", "written_ms": 0,
            "epoch": 0, "sequence": 0, "used_bytes": 0, "differs_bytes": 65536, "compared_bytes": 0, "snapshots": 0, "missing": ""}]})
    );
    let token = v1::AccessToken {
        id: 7,
        user: "ann".into(),
        role: "viewer".into(),
        created_ms: 1,
        expires_ms: 2,
        state: "valid".into(),
        ..v1::AccessToken::default()
    };
    let shown = json!({"id": "token-7", "user": "ann", "role": "viewer", "created_ms": 1, "expires_ms": 2,
        "state": "valid", "restricted": false, "selector": ""});
    assert_eq!(shape(&token), shown);
    let record = v1::AuditRecord {
        detail: String::new(),
        revision: 9,
        time_ms: 4,
        principal: "user-ann".into(),
        request_id: "r".into(),
        action: "vm.stop".into(),
        object: "vm a".into(),
    };
    assert_eq!(
        shape(&record),
        json!({"revision": 9, "time_ms": 4, "principal": "user-ann", "request_id": "r", "action": "vm.stop",
            "object": "vm a", "detail": ""})
    );
    let next =
        v1::PlannedMove { vm: "a".into(), source: "h1".into(), target: "h2".into(), reason: "load".into() };
    assert_eq!(shape(&next), json!({"vm": "a", "source": "h1", "target": "h2", "reason": "load"}));
    let answer = v1::VmExplanation {
        vm: "a".into(),
        state: "running".into(),
        host: "h1".into(),
        reasons: vec!["it moved to h1".into()],
        hosts: vec![v1::HostVerdict { host: "h2".into(), fits: true, reasons: vec!["room".into()], rank: 1 }],
        revision: 2,
    };
    assert_eq!(
        shape(&answer),
        json!({"vm": "a", "state": "running", "host": "h1", "reasons": ["it moved to h1"], "revision": 2,
            "hosts": [{"host": "h2", "fits": true, "rank": 1, "reasons": ["room"]}]})
    );
}
