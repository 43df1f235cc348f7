//! Imports of a running Linux guest over ssh, from Debian's libvirt and from QEMU with Proxmox's layout.

use anyhow::{Context as _, Result, ensure};
use std::{fs, process::Stdio};
use tests::guest::serial::{Guest, Login};
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Network, Pool, Running, alone, hypervisor::Hypervisor};

const WARM: &str = "ssh://source/web --net lan --warm";
const CUTOVER: &str = "--cutover web";
const COMPARING: &str = "comparing all blocks";
const LOGIN: Login = Login { steps: &[("GUEST ready", "")] };

fn start_pool(hosts: usize) -> Result<Pool> {
    let pool = Pool::builder().hosts(hosts).network(Network::Namespaces).emulated().start()?;
    pool.run("net create lan --nat 10.7.0.0/24")?;
    Ok(pool)
}

/// Runs an import that must rely on the source's record of changes.
fn tracked(source: &Hypervisor<'_>, arguments: &str) -> Result<()> {
    let output = source.import(arguments)?.ok()?;
    ensure!(!output.stderr.contains(COMPARING), "{output:?}");
    Ok(())
}

fn refused(source: &Hypervisor<'_>, arguments: &str, cause: &str) -> Result<()> {
    let output = source.import(arguments)?;
    ensure!(output.code != 0 && output.stderr.contains(cause), "{output:?}");
    Ok(())
}

fn check_network(guest: &mut Guest<'_>, nic: &str) -> Result<()> {
    guest.wait_for(&format!("ip address show {nic} 2>&1 | grep -q 10.7.0"))?;
    guest.run("ping -c 1 -W 30 10.7.0.1").map(drop)
}

/// Cuts over, checks the guest in the pool, and stops it.
fn cut_over(pool: &Pool, source: &Hypervisor<'_>, nic: &str) -> Result<()> {
    tracked(source, CUTOVER)?;
    let mut guest = Guest::log_in(pool, "web", LOGIN)?;
    assert_eq!(guest.run("cat /nic /shutdowns")?, format!("{nic}\nclean"));
    check_network(&mut guest, nic)?;
    pool.run("vm migrate web --policy must-finish")?;
    check_network(&mut guest, nic)?;
    pool.run("vm stop web")?;
    assert!(pool.items(&["vm", "snapshots", "web"])?.is_empty());
    source.check_copy("web-disk2", "data.raw")
}

/// Waits until no file, server or job of an import is left on the source.
fn wait_clean(source: &Hypervisor<'_>) -> Result<()> {
    let remains = "find /var/lib /run/qemu-server -name '*poold-import*'; pgrep qemu-nbd; virsh qemu-monitor-command web query-named-block-nodes | grep -o poold-log; true";
    wait_for(PATIENCE, "the source has cleaned up", || Ok(source.run(remains)?.is_empty()))
}

#[test]
#[ignore = "boots Debian four times on an emulated CPU: `cargo xtask test --long`"]
fn a_libvirt_guest_moves_with_its_last_write_and_its_network() -> Result<()> {
    let _turn = alone();
    let pool = start_pool(3)?;
    let source = Hypervisor::start(&pool, "libvirt", 64 << 20)?;
    refused(&source, "ssh://source/$(reboot)", "'$(reboot)'")?;
    refused(&source, "ssh://source/web --net lan", "--warm")?;
    tracked(&source, WARM)?;
    source.import("--test web")?.ok()?;
    assert_eq!(Guest::log_in(&pool, "web-test", LOGIN)?.run("ls /sys/class/net | cat")?, "lo");
    pool.run("vm stop web-test --force")?;
    tracked(&source, "ssh://source/web --warm")?;
    source.run("virsh autostart web")?;
    refused(&source, CUTOVER, "virsh autostart --disable")?;
    source.run("virsh autostart --disable web")?;
    pool.run("vm set web --memory 200GiB")?;
    refused(&source, CUTOVER, "memory")?;
    pool.run("vm set web --memory 384MiB")?;
    cut_over(&pool, &source, "enp1s0")?;
    wait_clean(&source)?;

    let checksums = || source.run("cd /var/images; cksum root.qcow2 data.raw vars.raw");
    let before = checksums()?;
    source.import("ssh://source/web --net lan --name cold")?.ok()?;
    assert_eq!(checksums()?, before);
    source.run(
        "cd /var/images; qemu-img convert root.qcow2 root.raw && ! qemu-img info root.qcow2 | grep bitmaps",
    )?;
    source.check_copy("cold-disk", "root.raw")?;
    source.boot()
}

#[test]
#[ignore = "boots Debian three times on an emulated CPU: `cargo xtask test --long`"]
fn a_guest_in_proxmox_layout_moves_and_gets_the_nic_names_of_any_platform() -> Result<()> {
    let _turn = alone();
    let pool = start_pool(3)?;
    let source = Hypervisor::start(&pool, "proxmox", 64 << 20)?;
    tracked(&source, "ssh://source/100 --net vmbr0.20=lan --warm")?;
    source.run("mkdir /etc/pve/ha; echo 'vm: 100' > /etc/pve/ha/resources.cfg")?;
    refused(&source, CUTOVER, "ha-manager remove vm:100")?;
    source.run("rm -r /etc/pve/ha")?;
    cut_over(&pool, &source, "ens18")?;
    source.import("ssh://source/100 --net lan --name cold")?.ok()?;
    source.check_copy("cold-disk2", "data.raw")?;

    pool.run("vm set web --add-net lan --add-net lan --add-net lan --add-net lan --nic-names ens18,ens192,enp6s18,ens3,enp16s0")?;
    pool.start_vm("web", None)?;
    let mut guest = Guest::log_in(&pool, "web", LOGIN)?;
    check_network(&mut guest, "ens18")?;
    assert_eq!(guest.run("cd /sys/class/net; echo e*")?, "enp16s0 enp6s18 ens18 ens192 ens3");
    for (position, name) in [(4, "enp16s0"), (3, "ens3")] {
        let mac = guest.run(&format!("cat {name}/address"))?;
        assert_eq!(pool.vm("web")?["nics"][position]["mac"], mac);
        pool.run(&format!("vm set web --remove-net {mac} --force"))?;
    }
    pool.run("vm migrate web --policy must-finish")?;
    check_network(&mut guest, "ens18")
}

#[test]
#[ignore = "boots Debian on an emulated CPU: `cargo xtask test --long`"]
fn a_rollback_between_passes_makes_the_cutover_compare_all_blocks() -> Result<()> {
    let _turn = alone();
    let pool = start_pool(1)?;
    let source = Hypervisor::start(&pool, "proxmox", 64 << 20)?;
    source.order("rest")?;
    tracked(&source, "ssh://source/100 --net lan --warm")?;
    source.run("snapshot")?;
    source.order("write")?;
    tracked(&source, "ssh://source/100 --warm")?;
    source.run("rollback")?;
    let output = source.import(CUTOVER)?.ok()?;
    pool.run("vm stop web --force")?;
    source.check_copy("web-disk2", "data.raw")?;
    ensure!(output.stderr.contains(COMPARING), "{output:?}");
    Ok(())
}

#[test]
#[ignore = "boots Debian on an emulated CPU: `cargo xtask test --long`"]
fn a_cutover_copies_the_uefi_variables_that_change_during_the_shutdown() -> Result<()> {
    let _turn = alone();
    let pool = start_pool(1)?;
    let source = Hypervisor::start(&pool, "libvirt", 64 << 20)?;
    tracked(&source, WARM)?;
    assert_eq!(pool.vm("web")?["pc"]["secure_boot"], false);
    let enrol_keys = "dd if=/usr/share/OVMF/OVMF_VARS_4M.ms.fd of=/var/images/vars.raw conv=notrunc";
    ensure!(interrupt(&source, (CUTOVER, "qemu-nbd.*poold-log0"), |_| source.run(enrol_keys).map(drop))?);
    ensure!(!source.read("import").contains(COMPARING), "{}", source.read("import"));
    assert_eq!(pool.vm("web")?["pc"]["secure_boot"], true);
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Poolctl,
    Session,
    PoolHost,
    Qemu,
}

/// Runs an import, calls `fault` when the source is about to run a command that matches `step`, and returns whether the
/// import succeeded.
fn interrupt(
    source: &Hypervisor<'_>,
    (arguments, step): (&str, &str),
    fault: impl FnOnce(&mut Running) -> Result<()>,
) -> Result<bool> {
    fs::write(source.dir.join("break"), step)?;
    let log = fs::File::create(source.dir.join("import"))?;
    let mut import = Running(source.import_command(arguments).stdout(Stdio::null()).stderr(log).spawn()?);
    wait_for(PATIENCE, step, || Ok(source.dir.join("paused").exists()))
        .with_context(|| source.read("import"))?;
    fault(&mut import)?;
    fs::remove_file(source.dir.join("paused"))?;
    Ok(wait_until(PATIENCE, "the import ends", || Ok(import.try_wait()?))
        .with_context(|| source.read("import"))?
        .success())
}

/// Kills one side of an import, which must fail, and brings that side back.
fn kill(pool: &Pool, source: &Hypervisor<'_>, phase: (&str, &str), victim: Victim) -> Result<()> {
    let has_succeeded = interrupt(source, phase, |import| match victim {
        Victim::Poolctl => Ok(import.kill()?),
        Victim::Session => source.run("pkill -9 -f ' poold-impor[t] '").map(drop),
        Victim::PoolHost => pool.host(0).kill9_host(),
        Victim::Qemu => source.run("pkill -9 qemu-system").map(drop),
    })?;
    ensure!(!has_succeeded, "{phase:?}, {victim:?}: {}", source.read("import"));
    if victim == Victim::PoolHost {
        pool.host(0).start_daemon()?;
    }
    wait_for(PATIENCE, "the pass has ended", || {
        Ok(pool.items(&["task", "list", "--state", "running"])?.is_empty())
    })?;
    assert_eq!(pool.vm("web")?["state"], "importing");
    if victim == Victim::Session { Ok(()) } else { wait_clean(source) }
}

fn wait_off(source: &Hypervisor<'_>) -> Result<()> {
    wait_for(PATIENCE, "the source is off", || Ok(source.run("virsh domstate web")?.contains("off")))
}

#[test]
#[ignore = "runs 24 passes of an emulated guest: `cargo xtask test --long`"]
fn a_pass_repairs_the_copy_after_any_side_was_killed_in_any_phase() -> Result<()> {
    let _turn = alone();
    let pool = start_pool(1)?;
    let source = Hypervisor::start(&pool, "libvirt", 64 << 20)?;
    let full = format!("{WARM} --verify");
    for phase in [
        (&*full, "nbd-server-stop"),
        (WARM, "1-pending.*block-export-add\\|block-export-add.*1-pending"),
        (WARM, "block-job-cancel"),
    ] {
        for victim in [Victim::Poolctl, Victim::Session, Victim::PoolHost, Victim::Qemu] {
            source.order("write")?;
            kill(&pool, &source, phase, victim)?;
            if victim == Victim::Qemu {
                wait_off(&source)?;
                source.boot()?;
            }
            source.order("rest")?;
            let output = source.import(WARM)?.ok()?;
            ensure!(
                phase.0 != WARM || output.stderr.contains(COMPARING) == (victim == Victim::Qemu),
                "{victim:?}: {output:?}"
            );
            source.check_copy("web-disk2", "data.raw").with_context(|| format!("{phase:?}, {victim:?}"))?;
        }
    }
    ensure!(!source.read("console").contains("I/O error"), "{}", source.read("console"));
    wait_clean(&source)
}

/// Checks the data of the VM that a cutover has started, and goes back to the source.
fn check_and_go_back(pool: &Pool, source: &Hypervisor<'_>) -> Result<()> {
    pool.run("vm stop web --force")?;
    source.check_copy("web-disk2", "data.raw")?;
    pool.run("vm delete web --disks")?;
    source.boot()
}

#[test]
#[ignore = "boots Debian seven times on an emulated CPU: `cargo xtask test --long`"]
fn an_interrupted_cutover_loses_no_write() -> Result<()> {
    let _turn = alone();
    let pool = start_pool(1)?;
    let source = Hypervisor::start(&pool, "libvirt", 64 << 20)?;
    for step in [" shutdown ", "qemu-nbd.*poold-log1"] {
        for victim in [Victim::Poolctl, Victim::Session, Victim::PoolHost] {
            tracked(&source, WARM)?;
            kill(&pool, &source, (CUTOVER, step), victim)?;
            wait_off(&source)?;
            source.import(CUTOVER)?.ok()?;
            check_and_go_back(&pool, &source).with_context(|| format!("{step}, {victim:?}"))?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "boots Debian four times on an emulated CPU: `cargo xtask test --long`"]
fn a_cutover_with_incomplete_write_logs_compares_all_blocks() -> Result<()> {
    let _turn = alone();
    let pool = start_pool(1)?;
    let source = Hypervisor::start(&pool, "libvirt", 64 << 20)?;
    // The logs are incomplete if QEMU dies, if one is cancelled, or if their file system fills up.
    let faults = [
        "(until grep -q POWERDOWN $(ls -t /dev/shm/*/events | head -1); do sleep 0.01; done; pkill -9 qemu-system) &> /dev/null &",
        r#"virsh qemu-monitor-command web job-cancel '{"id":"poold-log1"}'"#,
        "mount -o remount,size=64m /var; ! cat /dev/zero > /var/full",
    ];
    for fault in faults {
        tracked(&source, WARM)?;
        let has_succeeded = interrupt(&source, (CUTOVER, " shutdown "), |_| source.run(fault).map(drop))?;
        source.run("rm -f /var/full")?;
        ensure!(
            has_succeeded && source.read("import").contains(COMPARING),
            "{fault}: {}",
            source.read("import")
        );
        check_and_go_back(&pool, &source).context(fault)?;
    }
    Ok(())
}
