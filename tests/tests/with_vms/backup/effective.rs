//! Restores the VMs of a random pool into another, and compares their effective settings.

use super::support::{Folder, run_all, text, wait_idle};
use anyhow::{Context as _, Result, ensure};
use proto::settings::VmSetting;
use serde_json::{Value, json};
use tests::{Accelerator, Network, Pool, guest::grub, in_turn, pool::Timing};

const VMS: [&str; 4] = ["a", "b", "c", "d"];
const RULE_SETS: [&str; 4] = ["r0", "r1", "r2", "r3"];
const PORTS: [&str; 2] = ["tcp/22", "tcp/443"];

/// The keys of `vm show` that describe one incarnation of a VM. Any other key, also a new one, must come back equal.
const OF_INCARNATION: &str = "id revision epoch created_ms backup rule_sets";

struct Random(blake3::OutputReader);

impl Random {
    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        let mut byte = [0];
        self.0.fill(&mut byte);
        choices[usize::from(byte[0]) % choices.len()]
    }
}

/// Returns the options of `vm create` among which a VM gets one for a setting. `#` stands for the VM's number.
fn options(setting: VmSetting) -> &'static [&'static str] {
    use VmSetting::*;
    match setting {
        Labels => &["--label env=prod,tier=web", "--label env=prod", "--label tier=db"],
        Description => &["", "--description shop"],
        Protected => &["", "--protect"],
        Vcpus => &["--vcpus 1", "--vcpus 2"],
        Memory => &["--memory 128MiB", "--memory 256MiB"],
        Disks => &["--disk 1MiB", "--disk 1MiB,2MiB"],
        Nics => &[
            "--net lan",
            "--net lan,ip=192.0.2.5#,rate=1MiB",
            "--net front,alias=www#,forward=tcp/800#:80 --net back",
            "--net back,also=10.61.0.20#",
        ],
        Firewall => &["", "", "--firewall r0", "--firewall r1,r3"],
        Kernel => &["--kernel probe"],
        Initrd => &["", "--initrd probe"],
        Cmdline => &["", "--cmdline quiet"],
        HaPriority => &["", "--ha-priority 7"],
        Ha => &["", "--ha none"],
        CpuProfile => &["", "--cpu-profile x86-64-v2"],
        CpuLevel => &["", "--cpu-level x86-64-v2"],
        Cluster => &["", "--cluster lab"],
        Hostname => &["", "--hostname host#"],
        StopTimeout => &["", "--stop-timeout 10m"],
        Freeze => &["", "--freeze off"],
        MemoryMax => &["", "--memory-max 512MiB"],
        HugePages => &["", "--hugepages"],
        Bus => &["", "--bus mmio"],
        Machine => &["--machine q35"],
        Os => &["", "--os linux", "--os other"],
        Firmware => &["--firmware uefi"],
        SecureBoot => &["", "--secure-boot"],
        Tpm => &["", "--tpm"],
        Uuid => &["", "--uuid 564d1a2b-3c4d-5e6f-7081-92a3b4c5d6e#"],
        Cdroms => &["", "--cdrom cd"],
        Boot => &["", "--boot net,disk"],
        Display => &["", "--display spice"],
        DiskModel => &["", "--disk-model virtio-scsi"],
        NicModel => &["", "--nic-model vmxnet3"],
        Timezone => &["", "--timezone Europe/Berlin"],
        EfiLoader => &["", r"--efi-loader \EFI\a.efi"],
        DiskProfile => &["", "--disk-profile legacy"],
        CpuModel => &["", "--cpu-model qemu64"],
        SerialNumber => &["", "--serial-number S#"],
        UpdateKeys => &["", "--update-keys"],
        NicNames => &["", "--nic-names ens18"],
        // The pool chooses these, and the comparison covers its choice.
        MachineType | FirmwareImage | FirmwareVolume | DiskModels | NicModels | GuestKernel => &[""],
        // The VM `d` comes from a template, which gives it a seed.
        Seed => &[""],
        // `container::daily` restores containers.
        Container => &[""],
    }
}

fn creation(random: &mut Random, number: usize) -> String {
    let (is_q35, is_from_template) = (number % 2 == 1, VMS[number] == "d");
    let fits = |setting: &&VmSetting| match setting {
        VmSetting::Bus | VmSetting::HugePages => number == 0,
        VmSetting::MemoryMax => number == 2,
        VmSetting::Disks => !is_from_template,
        other => is_q35 || !(**other == VmSetting::Machine || other.rule().key.starts_with("pc.")),
    };
    let chosen =
        Vec::from_iter(VmSetting::ALL.iter().filter(fits).map(|setting| random.pick(options(*setting))));
    let template = if is_from_template { "--from base --no-start --user ann" } else { "" };
    format!("vm create {} {template} {}", VMS[number], chosen.join(" ")).replace('#', &number.to_string())
}

fn rule_set(random: &mut Random, name: &str) -> String {
    let peers = ["", ",from=r0", ",from=r1", ",from=r2", ",from=tier=web", ",from=192.0.2.0/28"];
    let (port, peer) = (random.pick(&PORTS), random.pick(&peers));
    let outbound = random.pick(&["", "", "--out tcp/443,to=r1"]);
    let selector = random.pick(&["", "-l env=prod", "-l tier=db", "-l tier!=web"]);
    format!("firewall create {name} --in {port}{peer} {outbound} {selector}")
}

/// Starts a pool with the things that belong to its site, and that no VM's backup has.
fn site() -> Result<Pool> {
    let pool = Pool::builder()
        .hosts(1)
        .network(Network::Namespaces)
        .timing(Timing::Fast)
        .qemu(Accelerator::Tcg)
        .start()?;
    run_all(
        &pool,
        "net create lan --bridge br-none --subnet 192.0.2.0/24 --range 192.0.2.10-192.0.2.99
        cluster create lab --cpu-profile x86-64-v2",
    )?;
    Ok(pool)
}

fn without(mut object: Value, keys: &str) -> Value {
    object
        .as_object_mut()
        .into_iter()
        .for_each(|fields| fields.retain(|key, _| !keys.split(' ').any(|it| it == key)));
    object
}

/// Returns the settings of the VMs, their disks and their networks, and which connections the firewall allows.
fn effective(pool: &Pool) -> Result<Vec<(String, Value)>> {
    let mut found = Vec::new();
    for name in VMS {
        let mut vm = without(pool.vm(name)?, OF_INCARNATION);
        // Rule sets are compared by their effect, below.
        vm["spec"] = without(vm["spec"].take(), "firewall");
        for disk in vm["disks"].as_array().context("disks")? {
            let volume = pool.run(&format!("volume show {}", text(disk)))?;
            let kept = ["size_bytes", "iops_max", "labels", "protected", "replicas_wanted"]
                .map(|key| volume[key].clone());
            found.push((format!("volume {disk}"), json!(kept)));
        }
        for nic in vm["nics"].as_array().context("NICs")? {
            let network = pool.run(&format!("net show {}", text(&nic["network"])))?;
            let kept =
                without(network, "id revision created_ms hosts router ipv6_prefix warnings vms forwards");
            found.push((format!("network {}", nic["network"]), kept));
        }
        for (from, port) in
            VMS.iter().chain(&["192.0.2.3", "198.51.100.1"]).flat_map(|from| PORTS.map(|port| (from, port)))
        {
            found.push((format!("{from} to {name}, {port}"), allows(pool, from, name, port)?));
        }
        found.push((format!("vm {name}"), vm));
    }
    Ok(found)
}

fn allows(pool: &Pool, from: &str, to: &str, port: &str) -> Result<Value> {
    let explained = pool.poolctl(&["firewall", "explain", from, to, port, "-o", "json"])?;
    Ok(explained.json()?["allowed"].take())
}

fn restore_a_random_pool(seed: &str) -> Result<()> {
    let mut random = Random(blake3::Hasher::new().update(seed.as_bytes()).finalize_xof());
    let (old, new) = (site()?, site()?);
    let import_cd = format!("image import cd {}", grub::write_cd(old.dir())?.display());
    run_all(&old, &import_cd)?;
    run_all(&new, &import_cd)?;
    old.import_probe()?;
    std::fs::File::create(old.dir().join("base.raw"))?.set_len(1 << 20)?;
    let mut script = vec![
        "template import base base.raw --kernel probe".to_owned(),
        format!(
            "net create front --private 10.60.0.0/24 --plain {}",
            random.pick(&["", "--mtu 1300", "--dns 10.60.0.53"])
        ),
        format!(
            "net create back --private 10.61.0.0/24 --plain --exit none {}",
            random.pick(&["", "--ipv6 ula"])
        ),
    ];
    script.extend(RULE_SETS.map(|name| rule_set(&mut random, name)));
    script.extend((0..VMS.len()).map(|number| creation(&mut random, number)));
    script.push("volume set a-disk0 --iops 500; group create shop --rule in-order --vm a,b".to_owned());
    let script = script.join("\n");
    run_all(&old, &script)?;
    let target = Folder::add(&old)?;
    run_all(&old, "backup run a; backup run b; backup run c; backup run d")?;

    // The other pool has its own rule set with a name of ours, and a VM with the labels of our selectors.
    run_all(
        &new,
        "firewall create r1 --in any; firewall create guard --in tcp/22,from=r1
        vm create other --vcpus 1 --memory 64MiB --disk 1MiB --net lan,ip=192.0.2.99 --label env=prod,tier=db --firewall guard",
    )?;
    target.add_existing(&new)?;
    wait_idle(&new)?;
    let notes = run_all(
        &new,
        "backup restore d@latest; backup restore b@latest; backup restore a@latest; backup restore c@latest",
    )?;
    ensure!(notes.contains("group shop"), "{notes}");
    for ((what, expected), (_, restored)) in effective(&old)?.into_iter().zip(effective(&new)?) {
        ensure!(restored == expected, "{what}:\n{restored}\ninstead of\n{expected}\nafter\n{script}");
    }
    assert_eq!(new.vm("other")?["rule_sets"], json!(["guard"]));
    for name in VMS {
        ensure!(
            allows(&new, name, "other", "tcp/22")? == false,
            "{name} has become a peer of another pool's rule:\n{script}"
        );
    }
    Ok(())
}

#[test]
fn restored_vms_have_the_effective_settings_of_their_originals() -> Result<()> {
    let _turn = in_turn();
    restore_a_random_pool("0")
}

#[test]
#[ignore = "starts 24 pools: `cargo xtask test --long`"]
fn restored_vms_have_the_effective_settings_in_many_random_pools() -> Result<()> {
    let _turn = in_turn();
    (1..=12)
        .try_for_each(|seed| restore_a_random_pool(&seed.to_string()).with_context(|| format!("seed {seed}")))
}
