//! The controller's calls on volumes and snapshots, against a real pool.

use crate::client::*;
use anyhow::Result;
use serde_json::{Value, json};
use tests::{Pool, in_turn};
use tonic::Code::{
    Aborted, AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, OutOfRange, ResourceExhausted,
    Unauthenticated,
};

fn names(pool: &Pool, kind: &str) -> Result<Vec<String>> {
    Ok(pool.items(&[kind, "list"])?.iter().map(|it| text(&it["name"])).collect())
}

fn from_source(name: &str, source: Value) -> Value {
    with(&new_volume(name), json!({"volumeContentSource": source}))
}

#[test]
fn volumes_and_snapshots_follow_the_specification() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    let mut driver = Driver::controller(&pool, "a", &[])?;
    assert_eq!(driver.ok("GetPluginInfo", &json!({}))["name"], "csi.poold");
    assert_eq!(driver.ok("Probe", &json!({}))["ready"]["value"], true);
    assert!(driver.ok("GetPluginCapabilities", &json!({})).to_string().contains("ONLINE"));
    assert!(driver.ok("ControllerGetCapabilities", &json!({})).to_string().contains("CLONE_VOLUME"));
    for part in
        [bad_requests, settings, paging, snapshots, copies, interrupted_calls, other_clusters, renewal]
    {
        part(&pool, &mut driver)?;
        assert_eq!(names(&pool, "volume")?, [""; 0]);
    }
    Ok(())
}

fn bad_requests(_: &Pool, driver: &mut Driver) -> Result<()> {
    driver.requires("CreateVolume", &new_volume("a"), &["name", "volumeCapabilities"]);
    for (fields, code) in [
        (json!({"name": "n".repeat(5000)}), InvalidArgument),
        (json!({"volumeCapabilities": [capability("ntfs")]}), InvalidArgument),
        (
            json!({"volumeCapabilities": [in_mode(&capability("block"), "MULTI_NODE_MULTI_WRITER")]}),
            InvalidArgument,
        ),
        (json!({"volumeCapabilities": [{"block": {}}]}), InvalidArgument),
        (json!({"capacityRange": {"requiredBytes": -1}}), InvalidArgument),
        (json!({"capacityRange": {"requiredBytes": 2, "limitBytes": 1}}), InvalidArgument),
        (json!({"capacityRange": {"limitBytes": 4096}}), OutOfRange),
        (json!({"capacityRange": {"requiredBytes": i64::MAX}}), OutOfRange),
        (json!({"capacityRange": mebibytes(1 << 30)}), OutOfRange),
        (json!({"parameters": {"replica": "1"}}), InvalidArgument),
        (json!({"parameters": {"replicas": "0"}}), InvalidArgument),
        (json!({"parameters": {"replicas": "2"}}), ResourceExhausted),
        (json!({"parameters": {"iops": "999999999"}}), InvalidArgument),
        (json!({"mutableParameters": {"iops": "1"}}), InvalidArgument),
        (json!({"volumeContentSource": {}}), InvalidArgument),
        (json!({"volumeContentSource": {"volume": {"volumeId": "absent"}}}), NotFound),
        (json!({"volumeContentSource": {"snapshot": {"snapshotId": "absent"}}}), NotFound),
    ] {
        driver.fails("CreateVolume", &with(&new_volume("a"), fields), code);
    }
    for (call, field) in [("DeleteVolume", "volumeId"), ("DeleteSnapshot", "snapshotId")] {
        driver.fails(call, &json!({}), InvalidArgument);
        driver.ok(call, &json!({field: "no such@thing/\n"}));
    }
    for call in ["ListVolumes", "ListSnapshots"] {
        driver.fails(call, &json!({"startingToken": "7"}), Aborted);
        driver.fails(call, &json!({"maxEntries": -1}), InvalidArgument);
    }
    Ok(())
}

fn settings(pool: &Pool, driver: &mut Driver) -> Result<()> {
    let parameters = json!({
        "replicas": "1", "iops": "500", "bandwidth": "10MiB",
        "csi.storage.k8s.io/pvc/namespace": "shop", "csi.storage.k8s.io/pvc/name": "db",
    });
    let request = with(&new_volume(&"é/ ".repeat(32)), json!({"parameters": parameters}));
    let id = driver.create(&request);
    driver.restart()?;
    assert_eq!((driver.create(&request), id.len()), (id.clone(), 20));
    let volume = pool.run(&format!("volume show {id}"))?;
    let shown = ["iops_max", "bytes_per_s_max", "description"].map(|key| &volume[key]);
    assert_eq!(json!(shown), json!([500, 10 * MIB, "Kubernetes: shop/db"]));
    driver.fails("CreateVolume", &with(&request, json!({"capacityRange": mebibytes(9)})), AlreadyExists);
    driver.fails("CreateVolume", &with(&request, json!({"parameters": {}})), AlreadyExists);

    let validate = |kind| json!({"volumeId": id, "volumeCapabilities": [capability(kind)]});
    driver.requires("ValidateVolumeCapabilities", &validate(""), &["volumeId", "volumeCapabilities"]);
    for (kind, is_confirmed) in [("ext4", true), ("block", true), ("xfs", false), ("ntfs", false)] {
        assert_eq!(
            driver.ok("ValidateVolumeCapabilities", &validate(kind))["confirmed"].is_object(),
            is_confirmed
        );
    }
    let expand = |bytes| json!({"volumeId": id, "capacityRange": {"requiredBytes": bytes}});
    driver.requires("ControllerExpandVolume", &expand(1), &["volumeId", "capacityRange"]);
    driver.fails("ControllerExpandVolume", &expand(1 << 60), OutOfRange);
    for bytes in [20 * MIB - 1, MIB] {
        assert_eq!(number(&driver.ok("ControllerExpandVolume", &expand(bytes))["capacityBytes"]), 20 * MIB);
    }
    pool.run(&format!("volume set {id} --protect"))?;
    driver.fails("DeleteVolume", &json!({"volumeId": id}), FailedPrecondition);
    pool.run(&format!("volume set {id} --unprotect"))?;
    driver.delete(&id);
    driver.fails("ControllerExpandVolume", &expand(1), NotFound);
    driver.fails("ValidateVolumeCapabilities", &validate(""), NotFound);
    Ok(())
}

fn paging(_: &Pool, driver: &mut Driver) -> Result<()> {
    let cases = [
        ("xfs", mebibytes(1), 300),
        ("ext4", json!({}), 1024),
        ("block", json!({"limitBytes": 5 * MIB + 1}), 5),
    ];
    let mut ids = cases.map(|(kind, range, mib)| {
        let request = json!({"name": kind, "capacityRange": range, "volumeCapabilities": [capability(kind)]});
        let volume = driver.ok("CreateVolume", &request)["volume"].take();
        assert_eq!(number(&volume["capacityBytes"]), mib * MIB);
        text(&volume["volumeId"])
    });
    ids.sort();
    // The pool would take these for prefixes.
    driver.delete("csi-");
    driver.delete(&ids[0][..19]);
    let mut token = Value::Null;
    for id in ids {
        let mut page = driver.ok("ListVolumes", &json!({"maxEntries": 1, "startingToken": token}));
        assert!(page["entries"][0]["volume"]["volumeId"] == id && page["entries"][1].is_null(), "{page}");
        driver.delete(&id);
        token = page["nextToken"].take();
    }
    assert!(token.is_null());
    Ok(())
}

fn snapshots(_: &Pool, driver: &mut Driver) -> Result<()> {
    let [a, b] = ["a", "b"].map(|name| driver.create(&new_volume(name)));
    let take = |name, volume: &str| json!({"name": name, "sourceVolumeId": volume});
    driver.requires("CreateSnapshot", &take("s", &a), &["name", "sourceVolumeId"]);
    driver.fails("CreateSnapshot", &take("s", "absent"), NotFound);
    let taken = [take("s", &a), take("t", &b)].map(|it| driver.ok("CreateSnapshot", &it));
    let ids = taken.each_ref().map(|it| json!({"snapshotId": it["snapshot"]["snapshotId"]}));
    driver.fails("CreateSnapshot", &take("s", &b), AlreadyExists);

    // Snapshots outlive their volumes, whose names are free again.
    driver.delete(&a);
    driver.delete(&b);
    assert_eq!(driver.ok("ListVolumes", &json!({})), json!({}));
    driver.delete(&driver.create(&from_source("a", json!({"snapshot": ids[1]}))));
    assert_eq!(driver.ok("ListSnapshots", &ids[0])["entries"], json!([taken[0]]));
    assert_eq!(driver.ok("ListSnapshots", &json!({"sourceVolumeId": b}))["entries"], json!([taken[1]]));
    let first = driver.ok("ListSnapshots", &json!({"maxEntries": 1}));
    let rest = driver.ok("ListSnapshots", &json!({"startingToken": first["nextToken"]}));
    assert!(taken.iter().all(|it| first["entries"] == json!([it]) || rest["entries"] == json!([it])));
    // A volume may even be restored under its old name.
    driver.delete(&driver.create(&from_source("a", json!({"snapshot": ids[0]}))));
    for id in ids {
        driver.ok("DeleteSnapshot", &id);
        assert_eq!(driver.ok("ListSnapshots", &id), json!({}));
    }
    Ok(())
}

/// Copies a volume that an operator has handed to the cluster.
fn copies(pool: &Pool, driver: &mut Driver) -> Result<()> {
    let (file, mut content) = (pool.dir().join("old.raw"), b"precious".repeat(1 << 18));
    std::fs::write(&file, &content)?;
    pool.run(&format!("volume import old {} --format raw", file.display()))?;
    pool.run("volume label old k8s=a csi.poold/volume=old")?;
    let taken = driver.ok("CreateSnapshot", &json!({"name": "s", "sourceVolumeId": "old"}));
    let snapshot = json!({"snapshotId": taken["snapshot"]["snapshotId"]});
    let requests = [
        from_source("a", json!({"snapshot": snapshot})),
        from_source("b", json!({"volume": {"volumeId": "old"}})),
    ];
    let small = json!({"capacityRange": {"limitBytes": MIB}, "volumeCapabilities": [capability("block")]});
    driver.fails("CreateVolume", &with(&requests[1], small), OutOfRange);
    assert_eq!((names(pool, "volume")?.len(), names(pool, "snapshot")?.len()), (1, 1));
    for request in &requests {
        assert_eq!(
            driver.ok("CreateVolume", request)["volume"]["contentSource"],
            request["volumeContentSource"]
        );
    }
    driver.fails("CreateVolume", &new_volume("a"), AlreadyExists);
    driver.ok("DeleteSnapshot", &snapshot);
    driver.delete("old");
    content.resize(8 << 20, 0);
    for id in requests.map(|it| driver.create(&it)) {
        std::fs::remove_file(&file)?;
        pool.run(&format!("volume export {id} {}", file.display()))?;
        assert!(std::fs::read(&file)? == content);
        driver.delete(&id);
    }
    Ok(())
}

/// Repeats calls from the states in which a crash can leave them.
fn interrupted_calls(pool: &Pool, driver: &mut Driver) -> Result<()> {
    let [source, id] = ["source", "a"].map(|name| driver.create(&new_volume(name)));
    let clone = from_source("a", json!({"volume": {"volumeId": source}}));
    let steps =
        [format!("volume snapshot {source} for-{id}"), format!("volume clone {source}@for-{id} {id}")];
    let empty = [format!("volume create {id} --size 8MiB --label k8s=a --label csi.poold/volume=unfinished")];
    for (request, done) in [(&clone, &steps[..1]), (&clone, &steps[..]), (&new_volume("a"), &empty[..])] {
        driver.delete(&id);
        done.iter().try_for_each(|step| pool.run(step).map(drop))?;
        assert!(!driver.ok("ListVolumes", &json!({})).to_string().contains(&id));
        assert_eq!(driver.create(request), id);
        assert_eq!(names(pool, "snapshot")?, [""; 0]);
    }
    driver.delete(&id);
    driver.delete(&source);
    Ok(())
}

fn other_clusters(pool: &Pool, driver: &mut Driver) -> Result<()> {
    let other = Driver::controller(pool, "b", &[])?;
    let (ours, theirs) = (driver.create(&new_volume("a")), other.create(&new_volume("a")));
    driver.fails("CreateVolume", &from_source("b", json!({"volume": {"volumeId": theirs}})), NotFound);
    driver.delete(&theirs);
    driver.delete(&ours);
    assert_eq!(names(pool, "volume")?, [theirs.as_str()]);
    other.delete(&theirs);
    // A volume that merely has the name is not adopted, whether or not the token can see it.
    for cluster in ["a", "b"] {
        pool.run(&format!("volume create {ours} --size 8MiB --label k8s={cluster}"))?;
        driver.fails("CreateVolume", &new_volume("a"), AlreadyExists);
        pool.run(&format!("volume delete {ours} --yes"))?;
    }
    Ok(())
}

fn renewal(pool: &Pool, driver: &mut Driver) -> Result<()> {
    for token in pool.items(&["user", "token", "list"])? {
        pool.run(&format!("user token revoke {}", text(&token["id"])))?;
    }
    driver.fails("DeleteVolume", &json!({"volumeId": "a"}), Unauthenticated);
    std::fs::write(pool.dir().join("a.toml"), "token = \"hush")?;
    assert!(!driver.fails("Probe", &json!({}), FailedPrecondition).contains("hush"));
    issue_token(pool, "a")?;
    driver.delete("a");
    Ok(())
}
