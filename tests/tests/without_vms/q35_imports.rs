//! Tests of the imports for q35 VMs: firmware, CDs, and disks that need firmware.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::{fs, net::TcpListener, os::unix::fs::FileExt as _, process::Command};
use tests::wait::{PATIENCE, wait_for};
use tests::web::{Answer, Web};
use tests::{Accelerator, DiskKind, Network, Output, Pool, in_turn, links::within};

/// Runs a command line of `poolctl` in the pool's directory.
fn run(pool: &Pool, line: &str) -> Result<Output> {
    let words: Vec<&str> = line.split(' ').collect();
    tests::output::run(pool.poolctl_command(&words).current_dir(pool.dir()), PATIENCE)
}

fn refused(pool: &Pool, line: &str, cause: &str) -> Result<()> {
    let output = run(pool, line)?;
    ensure!(output.code != 0 && output.stderr.contains(cause), "{line}: {output:?}");
    Ok(())
}

/// Runs a command that must explain itself with `note`, and returns its JSON.
fn noted(pool: &Pool, line: &str, note: &str) -> Result<Value> {
    let output = run(pool, &format!("{line} -o json"))?.ok()?;
    ensure!(output.stderr.contains(note), "{line}: {output:?}");
    output.json()
}

/// Writes `windows.raw`, which has boot code and a partition with the signature of NTFS.
fn write_windows_disk(pool: &Pool) -> Result<()> {
    let disk = fs::File::create(pool.dir().join("windows.raw"))?;
    disk.write_all_at(b"\x33\xc0", 0)?;
    disk.write_all_at(&[0x80, 0, 0, 0, 7, 0, 0, 0, 0, 8, 0, 0, 0, 8, 0, 0], 446)?;
    disk.write_all_at(b"\x55\xaa", 510)?;
    disk.write_all_at(b"\xeb\x52\x90NTFS    ", 1 << 20)?;
    Ok(disk.set_len(2 << 20)?)
}

#[test]
fn a_windows_disk_gets_the_q35_machine_on_every_way_into_the_pool() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).qemu(Accelerator::Tcg).start()?;
    write_windows_disk(&pool)?;
    let why = "--machine q35 --os windows --firmware bios --disk-model sata --nic-model e1000e`: the disk has Windows";
    noted(&pool, "template import golden windows.raw", why)?;
    noted(&pool, "vm create clone --from golden --no-start", "set --timezone")?;
    noted(&pool, "vm create named --from golden --no-start --user administrator", "cloudbase-init ignores")?;
    ensure!(pool.json(&["vm", "show", "clone"])?["pc"]["disk_model"] == "sata");
    run(&pool, "template import golden windows.raw --disk-model virtio")?.ok()?;
    let pc = &noted(&pool, "vm create fast --from golden --no-start", "")?["pc"];
    ensure!(pc["disk_model"] == "virtio" && pc["os"] == "windows", "{pc}");
    noted(&pool, "volume import system windows.raw", "needs the q35 machine")?;
    let uuid =
        noted(&pool, "vm create desk --disk system --vcpus 1 --memory 64MiB", why)?["pc"]["uuid"].clone();

    noted(
        &pool,
        "vm set desk --firmware uefi --secure-boot --disk-model pvscsi",
        "--disk-model system=sata",
    )?;
    noted(&pool, "vm export desk desk.ova --keep-macs", "nor the TPM")?;
    let copy = &noted(&pool, "vm import desk.ova --name copy", "gets a new UUID")?["pc"];
    ensure!(copy["secure_boot"] == true && copy["disk_model"] == "sata" && copy["uuid"] != uuid, "{copy}");
    run(&pool, "vm delete desk")?.ok()?;
    let same = &noted(&pool, "vm import desk.ova --keep-models", "BitLocker")?["pc"];
    ensure!(same["tpm"] == true && same["disk_model"] == "pvscsi" && same["uuid"] == uuid, "{same}");
    ensure!(same["disk_models"]["desk-disk"] == "sata", "{same}");
    ensure!(!run(&pool, "vm set desk --timezone UTC --serial-number A1")?.ok()?.stderr.contains("clock"));
    refused(&pool, "vm set desk --serial-number Ä1", "printable ASCII")?;
    run(&pool, "vm clone desk twin")?.ok()?;
    ensure!(
        pool.vm("twin")?["pc"]["serial_number"] == "uuid" && pool.vm("desk")?["pc"]["serial_number"] == "A1"
    );

    ensure!(run(&pool, "firmware import")?.ok()?.stdout.contains("already has this firmware"));
    refused(&pool, "firmware import --vars windows.raw", "not a UEFI variable store")?;
    noted(&pool, "firmware import --vars /usr/share/OVMF/OVMF_VARS_4M.fd", "none of Microsoft's keys")?;
    ensure!(pool.items(&["firmware", "list"])?.len() == 2);
    Ok(())
}

#[test]
fn a_pool_without_qemu_keeps_an_import_and_says_how_to_boot_it() -> Result<()> {
    skip::require_tools(skip::tools::Q35);
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    write_windows_disk(&pool)?;
    refused(&pool, "firmware import", "no host that is up has QEMU")?;
    run(&pool, "volume import system windows.raw")?.ok()?;
    run(&pool, "vm create desk --disk system --vcpus 1 --memory 64MiB")?.ok()?;
    run(&pool, "vm export desk desk.ova")?.ok()?;
    let advice = run(&pool, "vm import desk.ova --name copy")?.ok()?.stderr;
    let command = advice.split('`').find_map(|part| part.strip_prefix("poolctl ")).context(advice.clone())?;
    pool.host(0).enable_qemu(Accelerator::Tcg)?;
    pool.host(0).restart_daemon()?;
    wait_for(PATIENCE, "the host has QEMU", || Ok(run(&pool, "host show h1")?.stdout.contains("libtpms")))?;
    run(&pool, command)?.ok()?;
    ensure!(pool.json(&["vm", "show", "copy"])?["pc"]["os"] == "windows");
    Ok(())
}

#[test]
fn a_cd_comes_from_a_file_or_a_url_and_a_bad_one_leaves_nothing() -> Result<()> {
    let _turn = in_turn();
    skip::require(skip::Need::Root);
    let pool =
        Pool::builder().hosts(1).network(Network::Namespaces).disk(DiskKind::Memory, 1 << 30).start()?;
    let shell = "seq 400000 >data; xorriso -as mkisofs -o good.iso data; head -c 1M good.iso >short.iso
        cp good.iso large.iso; truncate -s 8G large.iso; sha256sum good.iso";
    let checksum = Command::new("sh").args(["-ec", shell]).current_dir(pool.dir()).output()?.stdout;
    let checksum = std::str::from_utf8(checksum.get(..64).context("no CD was made")?)?;
    refused(&pool, "image import cd short.iso", "truncated: it has 1048576 of")?;
    refused(&pool, "image import cd large.iso", "not enough space for an image of 8 GiB")?;

    let web = Web::new(within(&pool.namespaces(0)?.1, || Ok(TcpListener::bind("10.99.0.254:8080")?))?);
    let (fetch, cd) =
        ("image import cd http://10.99.0.254:8080/a.iso", fs::read(pool.dir().join("good.iso"))?);
    refused(&pool, fetch, "no file at this URL")?;
    web.answer("/a.iso", &[Answer::File(b"<html>Sign in".into()), Answer::File(cd.clone())]);
    refused(&pool, fetch, "it is a web page")?;
    refused(&pool, &format!("{fetch} --checksum {}", "0".repeat(64)), checksum)?;
    ensure!(
        fs::read_dir(pool.host(0).data_dir().join("images"))?.count() == 0,
        "a refused image has left a file"
    );

    // The download resumes once with a range, and once on a server that ignores ranges.
    let broken = Answer::Broken(cd.clone(), 1_000_001);
    web.answer("/a.iso", &[broken.clone(), broken, Answer::Whole(cd.clone())]);
    for line in [&format!("{fetch} --checksum {checksum}"), "image import local good.iso"] {
        ensure!(noted(&pool, line, "")?["blake3"] == blake3::hash(&cd).to_string());
    }
    refused(&pool, "image import cd large.iso", "already")
}
