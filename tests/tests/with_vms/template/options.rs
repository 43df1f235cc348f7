//! Tests of new disks, guest passwords and start hosts, through the API.

use anyhow::Result;
use proto::v1::{
    CreateVmFromTemplateRequest, CreateVmRequest, RequestMeta, SetVmRequest,
    template_service_client::TemplateServiceClient, vm_service_client::VmServiceClient,
};
use serde_json::json;
use std::fs;
use test_clients::api;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn};
use tokio::runtime::Runtime;

const MIB: u64 = 1 << 20;
const PASSWORD: &str = "correct horse";

fn meta(id: &str) -> RequestMeta {
    RequestMeta { request_id: id.to_owned() }
}

fn import_template(pool: &Pool) -> Result<()> {
    pool.import_probe()?;
    let disk = pool.dir().join("base.raw");
    fs::File::create(&disk)?.set_len(16 * MIB)?;
    let guest =
        ["--kernel", "probe", "--cmdline", "wss=1M rate=4M agent=1", "--vcpus", "1", "--memory", "64MiB"];
    pool.json(
        &[&["template", "import", "base", &disk.to_string_lossy(), "--user", "ann"][..], &guest].concat(),
    )?;
    Ok(())
}

fn web() -> CreateVmFromTemplateRequest {
    CreateVmFromTemplateRequest { name: "web".into(), template: "base".into(), ..Default::default() }
}

fn db(new_disk_bytes: Vec<u64>) -> CreateVmRequest {
    CreateVmRequest {
        name: "db".into(),
        vcpus: 1,
        memory_bytes: 64 * MIB,
        new_disk_bytes,
        ..Default::default()
    }
}

fn add_disks(vm: &str, new_disk_bytes: Vec<u64>) -> SetVmRequest {
    SetVmRequest { vm: vm.into(), new_disk_bytes, ..Default::default() }
}

/// Counts the guest password hashes in the pool's state, and checks that the password itself is not in it.
fn stored_hashes(pool: &Pool) -> Result<usize> {
    let file = pool.dir().join("pool.bak");
    pool.poolctl(&["pool", "backup", &file.to_string_lossy()])?.ok()?;
    let state = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
    fs::remove_file(file)?;
    assert!(!state.contains(PASSWORD));
    Ok(state.matches("$6$rounds=").count())
}

#[test]
fn a_vm_from_a_template_gets_its_disks_password_and_host() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).start()?;
    import_template(&pool)?;
    let runtime = Runtime::new()?;
    let channels = runtime.block_on(api::connect(&pool.admin_config().to_string_lossy()))?;
    let create = async |host: usize, request| {
        TemplateServiceClient::new(channels[host].clone()).create_vm(request).await
    };
    pool.run("host cordon h1")?;
    for (request, cause) in [
        (CreateVmFromTemplateRequest { password: format!("{PASSWORD}\n"), ..web() }, "line break"),
        (CreateVmFromTemplateRequest { password: PASSWORD.repeat(99), ..web() }, "256 bytes"),
        (CreateVmFromTemplateRequest { host: "h1".into(), ..web() }, "h1"),
        (CreateVmFromTemplateRequest { host: "h2".into(), no_start: true, ..web() }, "not started"),
        (CreateVmFromTemplateRequest { new_disk_bytes: vec![MIB, 0], ..web() }, "size"),
        (CreateVmFromTemplateRequest { new_disk_bytes: vec![MIB; 16], ..web() }, "disks"),
    ] {
        let refusal = runtime.block_on(create(0, request)).expect_err(cause);
        assert!(refusal.message().contains(cause) && !refusal.message().contains(PASSWORD), "{refusal}");
    }
    pool.run("host uncordon h1")?;

    let request = CreateVmFromTemplateRequest {
        meta: Some(meta("create")),
        new_disk_bytes: vec![16 * MIB],
        password: PASSWORD.into(),
        host: "h2".into(),
        ..web()
    };
    let (one, two) = runtime.block_on(async { tokio::join!(create(0, request.clone()), create(1, request)) });
    assert_eq!(one?.get_ref().id, two?.get_ref().id);
    wait_for(PATIENCE, "the agent answers", || {
        Ok(pool.vm("web").is_ok_and(|vm| vm["guest"]["agent"] == "connected"))
    })?;
    let vm = pool.vm("web")?;
    assert_eq!((&vm["host"], &vm["disks"]), (&json!("h2"), &json!(["web-disk0", "web-disk1"])));
    assert!(!vm.to_string().contains("$6$"));

    runtime.block_on(VmServiceClient::new(channels[0].clone()).set(add_disks("web", vec![16 * MIB])))?;
    wait_for(PATIENCE, "the disk is hot-plugged", || Ok(pool.vm("web")?["pending"] == json!([])))?;
    let plugged = pool.vm("web")?;
    assert_eq!((&plugged["epoch"], &plugged["disks"][2]), (&vm["epoch"], &json!("web-disk2")));

    // Only a change of the login user's password makes the stored hash obsolete.
    let file = pool.dir().join("password");
    fs::write(&file, "another one\n")?;
    for (user, hashes) in [("root", 1), ("ann", 0)] {
        let changed =
            pool.poolctl_command(&["vm", "password", "web", user]).stdin(fs::File::open(&file)?).output()?;
        assert!(changed.status.success(), "{changed:?}");
        assert_eq!(stored_hashes(&pool)?, hashes);
    }
    assert_eq!(pool.vm("web")?["pending"], json!([]));
    Ok(())
}

#[test]
fn new_disks_are_created_once_or_not_at_all() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    pool.create_volume("db-disk1", "1MiB", 1)?;
    Runtime::new()?.block_on(async {
        let mut vms =
            VmServiceClient::new(api::connect(&pool.admin_config().to_string_lossy()).await?.remove(0));
        let create = CreateVmRequest {
            meta: Some(meta("create")),
            disks: vec!["db-disk1".into()],
            ..db(vec![MIB; 2])
        };
        for _ in 0..2 {
            assert_eq!(
                vms.create(create.clone()).await?.get_ref().disks,
                ["db-disk1", "db-disk1-2", "db-disk2"]
            );
        }
        let rename = |sizes| SetVmRequest { name: "sql".into(), ..add_disks("db", sizes) };
        for sizes in [vec![MIB, 0], vec![MIB, MIB + 1], vec![u64::MAX], vec![MIB; 10_000]] {
            assert_eq!(vms.set(rename(sizes)).await.unwrap_err().code(), tonic::Code::InvalidArgument);
        }
        assert_eq!(pool.items(&["volume", "list"])?.len(), 3);

        let set = |sizes| SetVmRequest { meta: Some(meta("set")), ..rename(sizes) };
        for _ in 0..2 {
            assert_eq!(
                vms.set(set(vec![MIB, 2 * MIB])).await?.get_ref().disks[3..],
                ["sql-disk3", "sql-disk4"]
            );
        }
        let reused = SetVmRequest { meta: Some(meta("set")), ..add_disks("other", vec![MIB, 2 * MIB, MIB]) };
        assert!(vms.set(reused).await.is_err());
        assert_eq!(pool.run("volume show sql-disk4")?["size_bytes"], 2 * MIB);
        pool.run("vm delete sql --disks")?;
        assert_eq!(pool.items(&["volume", "list"])?.len(), 1);
        Ok(())
    })
}
