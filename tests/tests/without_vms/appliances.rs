//! Tests of importing and exporting VMs as OVF and OVA appliances.

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::process::{Command, Stdio};
use tests::nbd::{qemu_io, tool};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

#[test]
fn an_exported_vm_comes_back_with_its_disks_and_a_damaged_one_leaves_nothing() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    for (name, byte) in [("one", "1"), ("two", "2")] {
        pool.create_volume(name, "8MiB", 1)?;
        let uri = pool.serve_nbd(name, "h1")?;
        qemu_io(&uri, &[&format!("write -P {byte} 1M 3M"), "flush"])?;
        pool.json(&["volume", "nbd", name, "--stop"])?;
    }
    pool.json(&["vm", "create", "web", "--vcpus", "2", "--memory", "256MiB", "--disk", "one,two"])?;
    let file = pool.dir().join("web.ova");
    let path = file.to_str().context("a path is text")?.to_owned();
    pool.json(&["vm", "export", "web", &path])?;
    pool.poolctl(&["vm", "export", "web", &path])?.expect_code(1)?;

    pool.json(&["vm", "import", &path, "--name", "back"])?;
    let back = pool.vm("back")?;
    ensure!(back["vcpus"] == 2 && back["memory_bytes"] == 256 << 20, "{back}");
    for (disk, byte) in [(0, "1"), (1, "2")] {
        let volume = back["disks"][disk].as_str().context("a disk")?.to_owned();
        let uri = pool.serve_nbd(&volume, "h1")?;
        qemu_io(&uri, &["read -P 0 0 1M", &format!("read -P {byte} 1M 3M"), "read -P 0 4M 4M"])?;
        pool.json(&["volume", "nbd", &volume, "--stop"])?;
    }
    // `qemu-img` must accept the exported disks too.
    let folder = pool.dir().join("unpacked");
    fs::create_dir(&folder)?;
    ensure!(Command::new("tar").args(["-xf", &path, "-C"]).arg(&folder).status()?.success());
    let disk = folder.join("web-disk2.vmdk").to_string_lossy().into_owned();
    tool("qemu-img", &["check", "-f", "vmdk", &disk])?;

    let mut damaged = fs::read(&file)?;
    let place = damaged.len() - 8192;
    damaged[place] ^= 1;
    fs::write(&file, damaged)?;
    let refused = pool.poolctl(&["vm", "import", &path, "--name", "third"])?.expect_code(1)?;
    ensure!(refused.stderr.contains("manifest"), "{}", refused.stderr);
    // Check that an appliance without a manifest is refused too; the corruption is then detected when its disk is read.
    fs::remove_file(folder.join("web.mf"))?;
    fs::write(folder.join("web-disk2.vmdk"), "nothing")?;
    let descriptor = folder.join("web.ovf").to_string_lossy().into_owned();
    pool.poolctl(&["vm", "import", &descriptor, "--name", "third"])?.expect_code(1)?;
    ensure!(pool.items(&["vm", "list"])?.len() == 2 && pool.items(&["volume", "list"])?.len() == 4);
    Ok(())
}

/// Returns an OVF descriptor with the `declared` files and disks, and a VM that has disks `a` and `b` at units 1 and 0.
fn descriptor(declared: &str) -> String {
    let disk = |id, unit| {
        format!(
            "<Item><ResourceType>17</ResourceType><HostResource>/disk/{id}</HostResource><AddressOnParent>{unit}</AddressOnParent></Item>"
        )
    };
    let (hardware, _) = TWO_DISKS[TWO_DISKS.find("<VirtualSystem").unwrap_or(0)..]
        .split_once("<Item><ResourceType>17")
        .unwrap_or_default();
    format!(
        "<Envelope>{declared}{hardware}{}{}</VirtualHardwareSection></VirtualSystem></Envelope>",
        disk("a", 1),
        disk("b", 0)
    )
}

#[test]
fn an_import_is_complete_or_refused_and_can_be_repeated() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let file = |name: &str| pool.dir().join(name).to_string_lossy().into_owned();
    let declared = r#"<File id="a" href="a.raw" size="2097152"/><File id="b" href="b.raw" size="1048576"/>
        <Disk diskId="a" fileRef="a" capacity="2097152"/><Disk diskId="b" fileRef="b" capacity="3145728"/>"#;
    fs::write(file("web.ovf"), descriptor(declared))?;
    fs::write(file("a.raw"), vec![1; 1 << 20])?;
    fs::write(file("b.raw"), vec![2; 1 << 20])?;
    let import = ["vm", "import", &file("web.ovf")];
    let refused = pool.poolctl(&import)?.expect_code(1)?;
    ensure!(refused.stderr.contains("\"a.raw\" is cut off"), "{}", refused.stderr);
    ensure!(pool.items(&["volume", "list"])?.is_empty());

    fs::write(file("a.raw"), vec![1; 2 << 20])?;
    for (first, second) in [("web-disk", "web-disk2"), ("web-disk1", "web-disk2-2")] {
        pool.json(&import)?;
        assert_eq!(pool.vm("web")?["disks"], serde_json::json!([first, second]));
        pool.json(&["vm", "delete", "web"])?;
        pool.json(&["volume", "export", first, &file(first), "--format", "raw"])?;
        ensure!(
            fs::read(file(first))? == [vec![2; 1 << 20], vec![0; 2 << 20]].concat(),
            "unit 0, at its capacity"
        );
    }
    Ok(())
}

#[test]
fn an_increment_is_refused_on_the_raw_export_of_another_snapshot() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let file = |name: &str| pool.dir().join(name).to_string_lossy().into_owned();
    pool.create_volume("data", "8MiB", 1)?;
    let uri = pool.serve_nbd("data", "h1")?;
    for (day, mib) in [("sun", 0), ("mon", 5), ("tue", 7)] {
        qemu_io(&uri, &[&format!("write -P 1 {mib}M 4k"), "flush"])?;
        pool.json(&["volume", "snapshot", "data", day])?;
        pool.json(&["volume", "export", "data", "--snapshot", day, &file(&format!("{day}.raw"))])?;
    }
    let top = file("tue.qcow2");
    let export = |base| {
        pool.poolctl(&[
            "volume",
            "export",
            "data",
            "--snapshot",
            "tue",
            "--since",
            "mon",
            "--backing",
            &file(base),
            &top,
        ])
    };
    for (base, byte) in [("sun.raw", 5 << 20), ("tue.raw", 7 << 20)] {
        let refused = export(base)?.expect_code(2)?;
        ensure!(refused.stderr.contains(&format!("differ at byte {byte}")), "{}", refused.stderr);
        ensure!(!fs::exists(&top)?);
    }
    export("mon.raw")?.ok()?;
    pool.json(&["volume", "import", "back", &top])?;
    pool.json(&["volume", "export", "back", &file("back.raw")])?;
    ensure!(fs::read(file("back.raw"))? == fs::read(file("tue.raw"))?);
    Ok(())
}

/// OVF descriptor of a VM with a small disk and a large one that is slow to import.
const TWO_DISKS: &str = r#"<Envelope><References><File id="a" href="small.raw"/><File id="b" href="large.raw"/></References>
    <DiskSection><Disk diskId="a" fileRef="a"/><Disk diskId="b" fileRef="b"/></DiskSection><VirtualSystem id="web">
    <VirtualHardwareSection><Item><ResourceType>3</ResourceType><VirtualQuantity>1</VirtualQuantity></Item>
    <Item><ResourceType>4</ResourceType><VirtualQuantity>64</VirtualQuantity></Item>
    <Item><ResourceType>17</ResourceType><HostResource>/disk/a</HostResource></Item>
    <Item><ResourceType>17</ResourceType><HostResource>/disk/b</HostResource></Item>
    </VirtualHardwareSection></VirtualSystem></Envelope>"#;

#[test]
fn an_import_whose_client_goes_leaves_nothing_and_can_be_repeated() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let file = |name: &str| pool.dir().join(name);
    fs::write(file("web.ovf"), TWO_DISKS)?;
    fs::write(file("small.raw"), vec![7; 1 << 20])?;
    fs::write(file("large.raw"), vec![7; 512 << 20])?;
    let path = file("web.ovf").to_string_lossy().into_owned();
    let import = ["vm", "import", &path];
    // Interrupt the import twice. After SIGTERM the client rolls it back; after SIGKILL it can't, so the pool must
    // clean up.
    for (signal, code) in [(Signal::SIGTERM, Some(143)), (Signal::SIGKILL, None)] {
        let mut client = pool.poolctl_command(&import).stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
        // Throttle the import, so that it is still running when the signal arrives.
        wait_for(PATIENCE, "the second disk is on its way", || {
            Ok(pool.poolctl(&["volume", "set", "web-disk2", "--bandwidth", "1MiB"])?.code == 0)
        })?;
        ensure!(pool.items(&["vm", "list"])?.is_empty(), "there is a VM before its disks");
        kill(Pid::from_raw(i32::try_from(client.id())?), signal)?;
        ensure!(client.wait()?.code() == code, "the exit code is not that of {signal}");
        wait_for(PATIENCE, "nothing is left of it", || Ok(pool.items(&["volume", "list"])?.is_empty()))?;
    }
    fs::write(file("large.raw"), vec![7; 1 << 20])?;
    pool.json(&import)?;
    ensure!(pool.vm("web")?["disks"].as_array().is_some_and(|disks| disks.len() == 2));
    Ok(())
}
