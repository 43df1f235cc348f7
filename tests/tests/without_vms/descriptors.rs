//! Imports from the files of Proxmox, VMware and libvirt, and from streams.

use anyhow::{Context as _, Result, ensure};
use std::process::Command;
use tests::{Accelerator, Output, Pool, binaries::workspace_dir, in_turn, wait::PATIENCE};

const FILES: &str = r#"sh "$SAMPLES/make-sources.sh"; poolctl net create lan --bridge br0"#;

/// Runs a script in the pool's directory. `same VOLUME FILE` compares the two, and no temporary file can be created.
fn shell(pool: &Pool, script: &str) -> Result<Output> {
    let poolctl = pool.poolctl_command(&[]);
    let words = [poolctl.get_program()].into_iter().chain(poolctl.get_args()).filter_map(|it| it.to_str());
    let prelude = format!(
        "poolctl() {{ TMPDIR=/none {} \"$@\"; }}; same() {{ poolctl volume export $1 - | cmp - $2; }}",
        shlex::try_join(words)?
    );
    let mut bash = Command::new("bash");
    bash.args(["-ec", &format!("{prelude}\n{script}")])
        .envs(poolctl.get_envs().filter_map(|(key, value)| Some((key, value?))));
    tests::output::run(
        bash.env("SAMPLES", workspace_dir().join("tests/imports")).current_dir(pool.dir()),
        PATIENCE,
    )
}

fn refused(pool: &Pool, script: &str, cause: &str) -> Result<()> {
    let output = shell(pool, script)?;
    ensure!(output.code != 0 && output.stderr.contains(cause), "{script}: {output:?}");
    Ok(())
}

fn pool_with_files() -> Result<Pool> {
    skip::require_tools("qemu-img python3");
    let pool = Pool::builder().hosts(1).qemu(Accelerator::Tcg).start()?;
    shell(&pool, FILES)?.ok()?;
    Ok(pool)
}

fn wait_no_volumes(pool: &Pool) -> Result<()> {
    tests::wait::wait_for(PATIENCE, "no volume is left", || Ok(pool.items(&["volume", "list"])?.is_empty()))
}

#[test]
fn each_kind_of_source_gives_the_same_vm() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_files()?;
    for (source, nic, model) in [
        ("vm/100.conf", "ens18", "virtio"),
        ("- < <(cat vm/a.vma.gz)", "ens18", "virtio"),
        ("vm/web.xml", "enp1s0", "virtio"),
        ("vm/web.vmx", "ens192", "pvscsi"),
    ] {
        let vm = shell(&pool, &format!("poolctl vm import {source} --net lan -o json"))?.ok()?.json()?;
        let pc = &vm["pc"];
        ensure!(vm["description"] == "Shop: Büro" && vm["nics"][0]["mac"] == "52:54:00:12:34:56", "{vm}");
        ensure!(
            pc["uuid"] == "564d1a2b-3c4d-5e6f-7081-92a3b4c5d6e7" && pc["firmware_volume"] == "web-firmware",
            "{pc}"
        );
        ensure!(pc["nic_names"] == nic && pc["disk_models"]["web-disk2"] == model, "{pc}");
        shell(&pool, "same web-disk vm/root.raw; same web-disk2 vm/data.raw; poolctl vm delete web --disks")?
            .ok()?;
        wait_no_volumes(&pool).context(source)?;
    }
    let edit = "poolctl vm import vm/a.vma --dry-run -o yaml | sed \"s/'?'/lan/; s/web/shop/; s/vcpus: 1/vcpus: 2/\" > plan.yaml
        grep -q 'option firewall of net0' plan.yaml; poolctl vm import vm/a.vma --plan plan.yaml; same shop-disk2 vm/data.raw";
    shell(&pool, edit)?.ok()?;
    let vm = pool.vm("shop")?;
    ensure!(vm["vcpus"] == 2 && vm["labels"]["prod"] == "", "{vm}");
    refused(&pool, "poolctl vm import vm/web.vmx --plan plan.yaml", "not those of the source")
}

#[test]
fn a_source_with_a_firewall_is_imported_only_with_a_choice_of_rule_sets() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_files()?;
    let import = "poolctl vm import vm/100.conf --net lan";
    refused(&pool, &format!("printf '[OPTIONS]\\nenable: 1\\n' > vm/100.fw; {import}"), "--firewall none")?;
    ensure!(shell(&pool, &format!("{import} --dry-run"))?.ok()?.stdout.contains("it has a firewall"));
    refused(&pool, &format!("{import} --firewall absent"), "absent")?;
    shell(&pool, &format!("poolctl firewall create ssh --in tcp/22; {import} --firewall ssh"))?.ok()?;
    assert_eq!(pool.vm("web")?["spec"]["firewall"], serde_json::json!(["ssh"]));
    Ok(())
}

#[test]
fn a_cutover_from_vmware_waits_until_the_vm_is_off_and_its_snapshot_is_merged() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_files()?;
    let pass = r#"cd vm; touch web.vmx.lck; sed -i s/data.vmdk/data-000001.vmdk/ web.vmx
        disk=$(sed -n 's/\.filename.*data-000001.*//Ip' web.vmx)
        poolctl vm import web.vmx --warm --net lan --disk "$disk=data.vmdk""#;
    shell(&pool, pass)?.ok()?;
    refused(&pool, "poolctl vm import --cutover web", "web.vmx.lck exists")?;
    refused(&pool, "rm vm/web.vmx.lck; poolctl vm import --cutover web", "data-000001.vmdk")?;
    ensure!(pool.vm("web")?["state"] == "importing");
    // The start that follows the last pass may fail, since the network's bridge does not exist.
    let merged = "sed -i s/data-000001/data/ vm/web.vmx; poolctl vm import --cutover web";
    let output = shell(&pool, merged)?;
    ensure!(output.stderr.contains("the import is finished"), "{output:?}");
    Ok(())
}

#[test]
fn an_incomplete_source_or_a_file_outside_the_folder_leaves_nothing() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_files()?;
    for (change, source, cause) in [
        ("truncate -s -4096 a.vma", "a.vma", "not whole"),
        ("python3 vma.py 100.conf scsi0=root.raw > a.vma", "a.vma", "--disk virtio1=IMAGE"),
        ("truncate -s 3M data.raw", "100.conf", "not whole"),
        ("cp root.raw root.qcow2", "web.xml", "declared as"),
        ("ln -sf ../vm/data.raw", "100.conf", "--disk virtio1=IMAGE"),
        ("rm data.raw; sed -i 's|/var/images/data|../vm/data|' web.xml", "web.xml", "--disk vda=IMAGE"),
        ("sed -i 's|data-flat|../vm/data-flat|' data.vmdk", "web.vmx", "directory of the descriptor"),
        ("sed -i 's|data.vmdk|/other/root.vmdk|' web.vmx", "web.vmx", "same name"),
        ("rm root-s001.vmdk", "web.vmx", "root-s001.vmdk"),
        ("echo 'scsi0.sharedBus = \"virtual\"' >> web.vmx", "web.vmx", "share"),
        ("true", "100.conf --disk scsi9=x", "scsi0, virtio1, efidisk0"),
    ] {
        refused(
            &pool,
            &format!("rm -rf bad; cp -r vm bad; cd bad; {change}; poolctl vm import {source} --net lan"),
            cause,
        )?;
        wait_no_volumes(&pool)?;
    }
    let mapped = "cp vm/web.xml .; poolctl vm import web.xml --net user= --disk sda=vm/data.vmdk --disk vda= --disk nvram=
        same web-disk vm/data.raw";
    shell(&pool, mapped)?.ok().map(drop)
}

#[test]
fn passes_over_files_write_only_the_differences_and_protect_the_disks() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_files()?;
    let warm = "poolctl vm import vm/100.conf --net lan --warm";
    shell(&pool, warm)?.ok()?;
    for command in [
        "vm start web",
        "vm clone web b",
        "vm set web --remove-disk web-disk2",
        "volume resize web-disk 1GiB",
        "volume nbd web-disk --listen 127.0.0.1:0",
        "vm revert $(poolctl vm snapshots -o name)",
    ] {
        refused(&pool, &format!("poolctl {command}"), "--cutover web")?;
    }
    let change = "echo new | dd of=vm/data.raw seek=1 conv=notrunc; fallocate -p -o 1M -l 1M vm/data.raw";
    let output = shell(&pool, &format!("{change}; {warm}; same web-disk2 vm/data.raw"))?.ok()?;
    ensure!(output.stdout.contains(" 256 KiB copied"), "{output:?}");
    assert_eq!(pool.items(&["vm", "snapshots"])?.len(), 1);
    let snapshot = pool.json(&["vm", "snapshot", "web", "own", "--description", "before the cutover"])?;
    assert_eq!(snapshot["description"], "before the cutover");
    refused(&pool, &format!("truncate -s 5M vm/data.raw; {warm}"), "differ in number or size")?;
    assert_eq!(pool.vm("web")?["state"], "importing");
    Ok(())
}

#[test]
fn the_imported_variables_decide_on_secure_boot_whatever_the_descriptor_suggests() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_files()?;
    let hints =
        "sed -i 's/CODE_4M/&.secboot/' vm/web.xml; sed -i 's/efitype=4m/&,pre-enrolled-keys=1/' vm/100.conf";
    shell(&pool, &format!("cp -r vm keys; cp /usr/share/OVMF/OVMF_VARS_4M.ms.fd keys/vars.raw; {hints}"))?
        .ok()?;
    for (source, has_keys) in [("vm/web.xml", false), ("vm/100.conf --warm", false), ("keys/100.conf", true)]
    {
        shell(&pool, &format!("poolctl vm import {source} --net lan"))?.ok()?;
        assert_eq!(pool.vm("web")?["pc"]["secure_boot"], has_keys, "{source}");
        pool.run("vm delete web --disks")?;
        wait_no_volumes(&pool)?;
    }
    let given = "poolctl vm create desk --disk 1MiB --vcpus 1 --memory 256MiB --firmware-volume vars";
    refused(
        &pool,
        &format!("poolctl volume import vars keys/vars.raw; {given} --secure-boot=no"),
        "Secure Boot on",
    )?;
    assert_eq!(shell(&pool, &format!("{given} -o json"))?.ok()?.json()?["pc"]["secure_boot"], true);
    let to_uefi = "poolctl vm create old --disk 1MiB --vcpus 1 --memory 256MiB --machine q35 --firmware bios
        poolctl volume import signed keys/vars.raw
        echo '{kind: Vm, name: old, pc: {firmware: uefi, firmware_volume: signed}}' | poolctl apply -f -";
    shell(&pool, to_uefi)?.ok()?;
    assert_eq!(pool.vm("old")?["pc"]["secure_boot"], true);
    let keys_between_passes = "poolctl vm import vm/web.xml --net lan --warm; cp keys/vars.raw vm; poolctl vm import vm/web.xml --warm";
    shell(&pool, keys_between_passes)?.ok()?;
    assert_eq!(pool.vm("web")?["pc"]["secure_boot"], true);
    let edit = "poolctl vm import keys/web.xml --dry-run -o yaml | sed 's/secure_boot: null/secure_boot: false/' > plan.yaml";
    refused(&pool, &format!("{edit}; poolctl vm import keys/web.xml --plan plan.yaml"), "variables decide")
}

#[test]
fn pipes_and_nbd_exports_need_no_temporary_file() -> Result<()> {
    skip::require_tools("qemu-img nbdkit");
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    shell(&pool, "head -c 1M /dev/urandom > disk; truncate -s 70M disk; head -c 8K /dev/urandom >> disk; truncate -s 71M disk")?.ok()?;
    refused(&pool, "head -c 2M disk | poolctl volume import a - --size 71MiB", "not whole")?;
    refused(&pool, "cat disk | poolctl volume import b - --size 2MiB", "--size")?;
    for options in ["", "--format raw"] {
        refused(
            &pool,
            &format!("head -c 2000123 disk | poolctl volume import a - {options}"),
            "2000123 bytes",
        )?;
    }
    wait_no_volumes(&pool)?;
    let imports = r#"cat disk | poolctl volume import a - 2> said; same a disk; grep -q '74448896 bytes.*unchecked' said
        nbdkit -U - file disk --run "$(declare -f poolctl)"'; poolctl volume import b "$uri"'; same b disk"#;
    shell(&pool, imports)?.ok().map(drop)
}
