//! A real kubelet runs the driver from its image and manifests, and mounts volumes into a pod. The test plays the
//! controller's sidecars.

use crate::client::*;
use crate::cluster::{Cluster, DEADLINE, NODE};
use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use std::time::Instant;
use tests::guest::serial::Guest;
use tests::{Network, Pool, alone, wait::wait_for, wait_until};

/// The pod's claims, each named after its kind.
const KINDS: [&str; 3] = ["ext4", "xfs", "block"];

/// Writes consecutive numbers durably to all volumes, and fails on any error.
const WRITER: &str = "trap 'exit 0' TERM; while true; do n=$((n + 1)); \
    echo $n > /block; echo $n >> /xfs/log; echo $n >> /ext4/log; sync /block /xfs/log /ext4/log; sleep 1; done";

/// Returns the path on the node at which the pod has a volume.
fn mounted(kind: &str) -> String {
    format!("/var/lib/kubelet/pods/*/volumes/*/{kind}/mount")
}

/// Creates a claim and plays the provisioner. Returns the volume's ID.
fn provision(cluster: &Cluster, driver: &Driver, kind: &str) -> Result<String> {
    let mode = if kind == "block" { "Block" } else { "Filesystem" };
    let spec = json!({"storageClassName": "pool", "accessModes": ["ReadWriteOnce"], "volumeMode": mode});
    let create = |object, fields| {
        let spec = with(&spec, fields);
        cluster.apply(&json!({"apiVersion": "v1", "kind": object, "metadata": {"name": kind}, "spec": spec}))
    };
    let id = driver.create(&json!({"name": kind, "volumeCapabilities": [capability(kind)]}));
    let source = json!({"driver": "csi.poold", "volumeHandle": id, "fsType": kind.replace("block", "")});
    create("PersistentVolume", json!({"capacity": {"storage": "1Gi"}, "csi": source}))?;
    create(
        "PersistentVolumeClaim",
        json!({"resources": {"requests": {"storage": "1Gi"}}, "volumeName": kind}),
    )?;
    Ok(id)
}

fn pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"}, "spec": {
        "hostNetwork": true, "automountServiceAccountToken": false,
        "volumes": KINDS.map(|kind| json!({"name": kind, "persistentVolumeClaim": {"claimName": kind}})),
        "containers": [{
            "name": "writer", "image": "localhost/busybox:test", "command": ["sh", "-ec", WRITER],
            "volumeMounts": [{"name": "ext4", "mountPath": "/ext4"}, {"name": "xfs", "mountPath": "/xfs"}],
            "volumeDevices": [{"name": "block", "devicePath": "/block"}],
        }],
    }})
}

fn wait_for_attachments(cluster: &Cluster, count: usize) -> Result<Vec<Value>> {
    wait_until(DEADLINE, &format!("Kubernetes wants {count} attachments"), || {
        Ok(cluster.get("volumeattachments")?["items"].as_array().filter(|it| it.len() == count).cloned())
    })
}

/// Plays the attacher.
fn attach(cluster: &Cluster, driver: &Driver) -> Result<()> {
    for attachment in wait_for_attachments(cluster, KINDS.len())? {
        let kind = text(&attachment["spec"]["source"]["persistentVolumeName"]);
        let request = json!({
            "volumeId": cluster.get(&format!("pv/{kind}"))?["spec"]["csi"]["volumeHandle"],
            "nodeId": cluster.get(&format!("csinode/{NODE}"))?["spec"]["drivers"][0]["nodeID"],
            "volumeCapability": capability(&kind),
        });
        driver.ok("ControllerPublishVolume", &request);
        let object =
            format!("volumeattachment/{} --subresource=status", text(&attachment["metadata"]["name"]));
        cluster.patch(&object, &json!({"status": {"attached": true}}))?;
    }
    Ok(())
}

/// Enlarges a claim and plays the resizer.
fn resize(cluster: &Cluster, driver: &Driver, kind: &str, id: &str) -> Result<()> {
    let size = json!({"storage": "2Gi"});
    cluster.patch(&format!("pvc/{kind}"), &json!({"spec": {"resources": {"requests": size}}}))?;
    driver.ok("ControllerExpandVolume", &json!({"volumeId": id, "capacityRange": mebibytes(2048)}));
    let status =
        json!({"allocatedResources": size, "allocatedResourceStatuses": {"storage": "NodeResizePending"}});
    cluster.patch(&format!("pvc/{kind} --subresource=status"), &json!({"status": status}))?;
    cluster.patch(&format!("pv/{kind}"), &json!({"spec": {"capacity": size}}))
}

/// Waits for further writes, and checks that the pod has neither lost one nor started again.
fn check_writes(node: &mut Guest<'_>) -> Result<()> {
    for kind in &KINDS[..2] {
        let log = format!("{}/log", mounted(kind));
        node.wait_for(&format!("test -s {log}"))?;
        let before = node.run(&format!("cat {log} | wc -l"))?;
        wait_for(DEADLINE, "the pod writes", || {
            Ok(node.run(&format!("sleep 1; cat {log} | wc -l"))? != before)
        })?;
        node.run(&format!("awk '$0 != NR {{ exit 1 }}' {log}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "runs Kubernetes on an emulated CPU: `cargo xtask test --long`"]
fn a_pod_keeps_writing_to_its_volumes_while_its_node_migrates() -> Result<()> {
    let (_turn, start) = (alone(), Instant::now());
    let passed = |step| eprintln!("{:4} s  {step}", start.elapsed().as_secs());
    let image = std::env::var("POOL_CSI_IMAGE").context("run this test with `cargo xtask lab kubernetes`")?;
    let builder = Pool::builder().hosts(2).vm_memory_bytes(2 << 30);
    let pool = builder.network(Network::Namespaces).emulated().start()?;
    // Linux has to release its disks without force.
    let driver = Driver::controller(&pool, "lab", &["--unplug-timeout=10m"])?;
    let cluster = Cluster::start(&pool)?;
    cluster.kubectl("apply --warnings-as-errors -k deploy")?;
    cluster.wait("serviceaccount/default", "create")?;
    cluster.kubectl("apply --dry-run=server -f deploy/example.yaml")?;
    passed("the API server has accepted the manifests");

    let mut node = cluster.start_node(&pool, image.as_ref())?;
    cluster.wait(&format!("csinode/{NODE}"), "create")?;
    cluster.wait(&format!("csinode/{NODE}"), "jsonpath={.spec.drivers[*].allocatable.count}=15")?;
    passed("kubelet runs the driver from its image");

    let ids = KINDS.iter().map(|kind| provision(&cluster, &driver, kind)).collect::<Result<Vec<_>>>()?;
    cluster.apply(&pod())?;
    attach(&cluster, &driver)?;
    cluster.wait("pod/writer", "condition=Ready")?;
    let container = || anyhow::Ok(cluster.get("pod/writer")?["status"]["containerStatuses"][0].take());
    let before = container()?;
    check_writes(&mut node)?;
    passed("a pod writes to ext4, XFS and a raw block volume");

    let mut migrate = pool.poolctl_command(&["vm", "migrate", NODE, "--to", "h2", "--policy", "must-finish"]);
    tests::output::run(&mut migrate, DEADLINE)?.ok()?;
    assert_eq!(pool.vm_host(NODE)?, "h2");
    check_writes(&mut node)?;
    passed("the node has migrated");

    cluster.kubectl("delete pod --namespace=kube-system --selector=app=pool-csi-node")?;
    KINDS.iter().zip(&ids).try_for_each(|(kind, id)| resize(&cluster, &driver, kind, id))?;
    cluster.wait("pvc --all", "jsonpath={.status.capacity.storage}=2Gi")?;
    for kind in &KINDS[..2] {
        node.run(&format!("test $(($(stat -fc %b*%S {}))) -gt {}", mounted(kind), 1800 * MIB))?;
    }
    check_writes(&mut node)?;
    assert_eq!((&container()?, &before["restartCount"]), (&before, &json!(0)));
    passed("a restarted driver has grown the volumes, and the pod was never restarted");

    cluster.kubectl("delete pod/writer")?;
    wait_for_attachments(&cluster, 0)?;
    node.run("! grep kubernetes.io.csi /proc/mounts")?;
    for id in &ids {
        driver.ok("ControllerUnpublishVolume", &json!({"volumeId": id, "nodeId": NODE}));
        driver.delete(id);
    }
    assert_eq!(node.run("echo /dev/vd*")?, "/dev/vda");
    assert_eq!(pool.items(&["volume", "list"])?.len(), 1);
    passed("the volumes are unplugged and deleted");
    Ok(())
}
