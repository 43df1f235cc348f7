//! Second copies, moved targets, and restores from a target that is damaged, away or attacked.

use super::support::{
    Folder, MIB, back_up, import, manual_block, noise, one_host, overwrite, restored, run_all, text,
    wait_idle,
};
use anyhow::Result;
use std::time::{Duration, Instant};
use tests::{
    contents::exported,
    in_turn,
    s3::S3Server,
    wait::{PATIENCE, wait_for},
};

#[test]
fn a_plan_copies_only_changes_and_the_copies_have_their_own_retention() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    let (target, dir) = (Folder::add(&pool)?, pool.dir().display());
    target.bash("mkdir far")?;
    let mut content = import(&pool, "data", noise("data", 8 * MIB))?;
    run_all(&pool, &format!("backup target add far --folder {dir}/far --key-out far.key
             backup plan create p --target nas --volume data --at 02:00 --keep last=1 --copy-to far --copy-keep last=2"))?;
    for byte in 1..=3 {
        content = overwrite(&pool, "data", byte)?;
        pool.run("backup plan run p")?;
        wait_idle(&pool)?;
    }
    let on = |target| pool.items(&["backup", "list", "data", "--target", target]);
    let (originals, copies) = (on("nas")?, on("far")?);
    assert_eq!(
        (originals.len(), copies.len(), &copies[0]["created_ms"]),
        (1, 2, &originals[0]["created_ms"])
    );
    assert!(
        copies[0]["read_bytes"] == 4 * MIB && copies[0]["added_bytes"].as_u64() < Some(1 << 16),
        "{copies:?}"
    );

    pool.refuses("backup target remove far --yes", "plan p")?;
    pool.refuses(&format!("backup target set far --folder {dir}/nas"), "different target")?;
    target.bash("mv far moved; rm -r nas")?;
    pool.run(&format!("backup target set far --folder {dir}/moved"))?;
    assert!(restored(&pool, "data@latest --target far", 0)? == content);
    Ok(())
}

#[test]
fn a_backup_is_restored_after_restic_has_rewritten_it_and_despite_damage() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    let target = Folder::add(&pool)?;
    let mut content = import(&pool, "data", noise("data", 4 * MIB))?;
    let repository = target.repository(&back_up(&pool, "data")?);
    target.bash(&format!(
        "r={}; restic -r $r -p nas.key tag --add x; chown -R --reference=$r $r
         printf damage | dd of=$(find $r/data -size +2M) bs=1 seek=1500000 conv=notrunc",
        repository.display()
    ))?;
    pool.run("backup delete data@missing --yes")?;
    pool.refuses("backup restore data@latest --name rest", "corrupt")?;
    let warnings = run_all(&pool, "backup restore data@latest --name rest --skip-damaged")?;
    assert!(warnings.contains("lost bytes 1048576-2097151"), "{warnings}");
    content[MIB..2 * MIB].fill(0);
    assert!(exported(&pool, "rest")? == content);
    Ok(())
}

#[test]
#[ignore = "lasts as long as its outage: `cargo xtask test --long`"]
fn a_restore_resumes_after_an_outage_of_fifteen_minutes() -> Result<()> {
    const OUTAGE: Duration = Duration::from_secs(15 * 60);
    let _turn = in_turn();
    let (mut server, pool) = (S3Server::garage(), one_host()?);
    let throttle = server.add_to(&pool)?;
    let content = import(&pool, "data", noise("data", 256 * MIB))?;
    back_up(&pool, "data")?;
    throttle.begin("/data/", 200);
    let task = pool.run("backup restore data@latest --name back --async")?;
    wait_for(PATIENCE, "most of the data is read", || Ok(throttle.counts().1 > 0))?;
    server.kill();
    throttle.begin("/data/", usize::MAX);
    let (begun, wait) = (Instant::now(), ["--timeout", "20s", "task", "wait", text(&task["id"])]);
    while begun.elapsed() < OUTAGE {
        pool.poolctl(&wait)?;
        assert_eq!(pool.json(&["task", "show", wait[4]])?["state"], "running");
    }
    server.restart()?;
    pool.json(&wait[2..])?;
    assert!(exported(&pool, "back")? == content && throttle.counts().0 < 128, "{:?}", throttle.counts());
    Ok(())
}

#[test]
#[ignore = "needs MinIO: `cargo xtask test --long`"]
fn the_manual_brings_deleted_backups_back_from_a_versioned_bucket() -> Result<()> {
    let _turn = in_turn();
    let (server, pool) = (S3Server::minio(), one_host()?);
    let (id, secret, address, url) =
        (server.access_key_id(), server.secret_access_key(), server.address(), server.url());
    let (folder, bucket) = (Folder(pool.dir().join("nas")), url.splitn(4, '/').last().unwrap_or_default());
    std::fs::write(
        pool.dir().join("rclone.conf"),
        format!(
            "[s3]\ntype = s3\nprovider = Minio\nendpoint = http://{address}\naccess_key_id = {id}\nsecret_access_key = {secret}\nregion = {}",
            server.region()
        ),
    )?;
    let bash = |script: &str| {
        folder.bash(&format!(
            "unset AWS_CA_BUNDLE; export RCLONE_CONFIG=rclone.conf; {}",
            script.replace("pool-backups", bucket)
        ))
    };
    bash("rclone backend versioning s3:pool-backups Enabled")?;
    server.add_to(&pool)?;
    let content = import(&pool, "data", noise("data", 4 * MIB))?;
    back_up(&pool, "data")?;
    wait_idle(&pool)?;
    let before = bash("date -u +%FT%T.%NZ")?;
    run_all(&pool, "volume delete data; backup delete data@all --yes; backup prune data")?;
    bash("echo encrypted | rclone rcat s3:pool-backups/target.json")?;

    bash(&manual_block("--s3-version-at")?.replace("2026-12-24T06:00:00Z", before.trim()))?;
    pool.run(&format!("backup target set offsite --folder {}", folder.0.display()))?;
    pool.run("backup restore data@latest")?;
    assert!(exported(&pool, "data")? == content);
    Ok(())
}
