//! Tests retried transfers, and a nightly export script as administrators of earlier releases run it from cron.

use anyhow::Result;
use proto::v1::{
    ExportVolumeRequest, ImportVolumeHeader, ImportVolumePart, RequestMeta, VolumeEnd,
    export_volume_part::Part, import_volume_part, volume_service_client::VolumeServiceClient,
};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;
use test_clients::api;
use tests::vms::PROBE_IMAGE;
use tests::{Pool, binaries::target_dir, in_turn, output, pool::Timing};

#[test]
fn an_export_script_keeps_a_copy_of_each_volume_for_seven_days() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let (script, dir) = (pool.dir().join("pool-export"), pool.dir().join("exports"));
    fs::write(&script, include_str!("exports.sh"))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    for day in 1..=8 {
        fs::create_dir_all(dir.join(format!("2001-01-0{day}")))?;
    }
    // Create four volumes, the last two with names that resemble those of the pool's internal volumes.
    for name in ["data", "logs", "memory-1", "wiki-template-2-disk0"] {
        pool.json(&["volume", "create", name, "--size", "16MiB"])?;
    }
    // Add a template. The export script must not snapshot its disk, because that snapshot could not be deleted.
    let image = pool.dir().join("image.raw");
    fs::File::create(&image)?.set_len(16 << 20)?;
    pool.import_probe()?;
    let image = image.to_string_lossy().into_owned();
    let guest = ["--kernel", PROBE_IMAGE, "--memory", "64MiB"];
    pool.json(&[&["template", "import", "golden", &image][..], &guest].concat())?;
    // Simulate the snapshot that an interrupted run leaves behind.
    pool.json(&["volume", "snapshot", "data", "nightly"])?;
    let path = format!("{}:{}", target_dir()?.display(), std::env::var("PATH")?);
    let run = || {
        let mut command = pool.operator_command(&script);
        command.arg(&dir).env("PATH", &path).env("POOLCTL_CONFIG", pool.admin_config());
        output::run(&mut command, Duration::from_secs(120))?.ok()
    };
    run()?;
    run()?;
    let mut days: Vec<String> = Vec::new();
    for day in fs::read_dir(&dir)? {
        days.push(day?.file_name().to_string_lossy().into_owned());
    }
    days.sort();
    assert_eq!((days.len(), days[0].as_str()), (7, "2001-01-03"), "{days:?}");
    let today = dir.join(&days[6]);
    for file in ["pool.backup", "data.qcow2", "logs.qcow2", "memory-1.qcow2", "wiki-template-2-disk0.qcow2"] {
        assert!(fs::metadata(today.join(file))?.len() > 0, "{file}");
    }
    let left = pool.items(&["snapshot", "list"])?;
    assert!(left.iter().all(|snapshot| snapshot["name"] != "nightly"), "{left:?}");
    assert!(fs::read_dir(&today)?.count() == 5, "something else was exported");
    let restored = today.join("data.qcow2").to_string_lossy().into_owned();
    assert_eq!(pool.json(&["volume", "import", "restored", &restored])?["size_bytes"], 16 << 20);
    Ok(())
}

#[test]
fn an_abandoned_import_or_export_can_be_retried_with_the_same_request_id() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client =
            VolumeServiceClient::new(api::connect(&pool.admin_config().to_string_lossy()).await?.remove(0));
        let meta = Some(RequestMeta { request_id: "first".to_owned() });
        let header =
            ImportVolumeHeader { meta, name: "data".to_owned(), size_bytes: 16 << 20, ..Default::default() };
        let parts =
            [import_volume_part::Part::Header(header), import_volume_part::Part::End(VolumeEnd::default())];
        let parts = parts.map(|part| ImportVolumePart { part: Some(part) });
        let upload = |count: usize| futures::stream::iter(parts[..count].to_vec());
        assert!(client.import(upload(1)).await.is_err(), "the upload is incomplete");
        client.import(upload(2)).await?;
        assert!(client.import(upload(2)).await.is_err(), "the volume exists");

        let meta = Some(RequestMeta { request_id: "nightly".to_owned() });
        let request = ExportVolumeRequest { meta, volume: "data".to_owned(), ..Default::default() };
        drop(client.export(request.clone()).await?);
        let (mut parts, mut last) = (client.export(request).await?.into_inner(), None);
        while let Some(message) = parts.message().await? {
            last = message.part;
        }
        assert!(matches!(last, Some(Part::End(_))), "{last:?}");
        Ok(())
    })
}
