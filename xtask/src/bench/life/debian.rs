//! `cargo xtask bench life --debian`: measures the time from starting a Debian VM to an SSH login.
//!
//! ```text
//!  ours    poolctl vm start, our loader                            ──▶ its SSH server greets ──▶ a login
//!  theirs  qemu's q35 with SeaBIOS, and GRUB from the same image   ──▶ its SSH server greets ──▶ a login
//! ```
//! Both sides use the same image, KVM, vCPUs, memory and seed disk. Each run gets a new disk, so cloud-init always
//! performs its first-boot setup. The pool has one host, so neither side replicates its disk. The sides run
//! alternately.

use crate::bench::Environment;
use crate::bench::comparison::{self, ComparisonRow};
use crate::bench::report::quantile;
use crate::install::install;
use crate::{build, lab, machine};
use ::tests::guest::ssh::SshClient;
use ::tests::{Pool, Running, output, wait_until};
use anyhow::{Context as _, Result, anyhow, bail};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout from VM start to a successful login.
const PATIENCE: Duration = Duration::from_secs(180);

/// Timeout for each step other than booting a VM.
const STEP_PATIENCE: Duration = Duration::from_secs(60);

const VCPUS: &str = "2";
const MEMORY_MIB: &str = "1024";
const DISK_SIZE: &str = "4GiB";

/// Arguments that create the guest network of our VMs. qemu uses its own user-mode network, which also has a DHCP
/// server.
const LAN: [&str; 7] = ["net", "create", "lan", "--bridge", "guest0", "--subnet", "10.7.0.0/24"];

/// Local port that qemu forwards to its guest's SSH server.
const PORT: &str = "2222";

/// Script that waits for the SSH banner at an address and port. Attempts are short, because TCP would retry an early
/// connection attempt only after seconds.
const WAIT_FOR_SSH_BANNER: &str = r#"
until timeout 0.3 bash -c 'exec 3<>"/dev/tcp/$0/$1" && read -r -n 4 -u 3 word && [ "$word" = SSH- ]' "$0" "$1"
do sleep 0.05
done 2>/dev/null"#;

/// Script that adds a static ARP entry for the guest. An ARP request sent before the guest is up would be retried only
/// after a second.
const ADD_ARP_ENTRY: &str = r#"
device=$(ip -o route get "$0" | sed 's/.* dev \([^ ]*\).*/\1/')
ip neigh replace "$0" lladdr "$1" dev "$device" nud permanent"#;

/// Guest command that prints the seed disk, compressed and in base64.
const PRINT_SEED: &str = "sudo gzip -c /dev/disk/by-label/CIDATA | base64 -w0";

/// The cloud-init seed disk for qemu's guest.
struct Seed {
    disk: PathBuf,
    /// MAC address that the seed disk's network configuration refers to.
    mac: String,
}

/// Runs the Debian boot benchmark and prints its results.
pub fn run(rounds: usize, environment: &Environment) -> Result<()> {
    if let Some(why) = machine::linux_guests_are_missing()? {
        bail!("{why}: this benchmark needs KVM that can run Linux guests");
    }
    machine::prepare_bench()?;
    install(&["ssh-keygen"])?;
    let image = lab::cloud_image_with_grub()?;
    let pool = environment.pool()?.hosts(1).start()?;
    let text = image.to_str().context("the image path is not valid UTF-8")?;
    pool.json(&["template", "import", "debian", text, "--user", "debian", "--replicas", "1"])?;
    pool.connect_guests()?;
    pool.json(&LAN)?;
    let bench = Bench { person: SshClient::new(&pool)?, pool: &pool, image };
    // Start one VM unmeasured to warm the cache, so that the first measured run does not pay for reading the disk
    // image.
    let (_, seed) = bench.start_ours("first", true)?;
    let seed = seed.context("read the seed disk of the first VM")?;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let name = format!("round{round}");
        let measure_ours = || bench.start_ours(&name, false).map(|(seconds, _)| seconds);
        let (own, other) = if round % 2 == 0 {
            let own = measure_ours()?;
            (own, bench.start_theirs(&name, &seed)?)
        } else {
            let other = bench.start_theirs(&name, &seed)?;
            (measure_ours()?, other)
        };
        println!("{}: poold {own:.2} s, qemu {other:.2} s, {:.2} ×", round + 1, own / other);
        ours.push(own);
        theirs.push(other);
    }
    let what = "Debian start to SSH login; goal: ≤ 0.8";
    comparison::print(vec![ComparisonRow::of_times(
        what,
        quantile(ours, 0.5),
        quantile(theirs, 0.5),
        "qemu, SeaBIOS, GRUB",
    )]);
    Ok(())
}

struct Bench<'a> {
    person: SshClient<'a>,
    pool: &'a Pool,
    image: PathBuf,
}

impl Bench<'_> {
    /// Returns the seconds from `vm start` to an SSH login, and the VM's seed disk if `wants_seed` is set. Deletes the
    /// VM afterwards.
    fn start_ours(&self, name: &str, wants_seed: bool) -> Result<(f64, Option<Seed>)> {
        let (pool, key) = (self.pool, self.person.public_key());
        let create = ["vm", "create", name, "--from", "debian", "--no-start", "--ssh-key", &key];
        let memory = format!("{MEMORY_MIB}MiB");
        let shape = ["--disk-size", DISK_SIZE, "--net", "lan", "--vcpus", VCPUS, "--memory", &memory];
        pool.json(&[&create[..], &shape].concat())?;
        let login = self.person.login(name)?;
        let vm = pool.vm(name)?;
        let nic = |key: &str| vm["nics"][0][key].as_str().with_context(|| format!("{vm} has no {key}"));
        let (address, mac) = (nic("ip")?, nic("mac")?);
        let mut know = pool.operator_command(Path::new("bash"));
        output::run(know.args(["-ec", ADD_ARP_ENTRY, address, mac]), STEP_PATIENCE)?.ok()?;
        let began = Instant::now();
        pool.poolctl(&["vm", "start", name])?.ok()?;
        self.wait_for_ssh_banner(address, "22", None)?;
        self.person.wait(&login, PATIENCE)?;
        let taken = began.elapsed().as_secs_f64();
        let seed = match wants_seed {
            true => Some(self.keep_seed(&self.person.run(&login, PRINT_SEED)?, mac)?),
            false => None,
        };
        pool.json(&["vm", "stop", name, "--force"])?;
        pool.json(&["vm", "delete", name])?;
        pool.json(&["volume", "delete", &format!("{name}-disk0")])?;
        Ok((taken, seed))
    }

    fn keep_seed(&self, printed: &str, mac: &str) -> Result<Seed> {
        let (text, disk) = (self.pool.dir().join("seed.txt"), self.pool.dir().join("seed.iso"));
        fs::write(&text, printed)?;
        let mut unpack = Command::new("bash");
        unpack.args(["-ec", "set -o pipefail; base64 -d \"$0\" | gunzip > \"$1\""]);
        build::run(unpack.arg(&text).arg(&disk))?;
        Ok(Seed { disk, mac: mac.to_owned() })
    }

    /// Returns the seconds from starting plain qemu to an SSH login.
    fn start_theirs(&self, name: &str, seed: &Seed) -> Result<f64> {
        let disk = self.pool.dir().join("theirs.qcow2");
        let mut create = Command::new("qemu-img");
        create.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]).arg(&self.image).arg(&disk);
        build::run(create.arg(DISK_SIZE.trim_end_matches("iB")))?;
        let login = self.person.login_at(&format!("ssh://debian@127.0.0.1:{PORT}"), &format!("qemu-{name}"));
        let log = self.pool.dir().join("qemu.log");
        let mut qemu = self.qemu(&disk, seed);
        qemu.stdin(Stdio::null()).stdout(Stdio::null()).stderr(fs::File::create(&log)?);
        let began = Instant::now();
        let mut machine = Running(qemu.spawn().context("start qemu-system-x86_64")?);
        let greeted = self.wait_for_ssh_banner("127.0.0.1", PORT, Some(&mut machine));
        greeted.with_context(|| format!("qemu output: {}", fs::read_to_string(&log).unwrap_or_default()))?;
        self.person.wait(&login, PATIENCE)?;
        let taken = began.elapsed().as_secs_f64();
        drop(machine);
        fs::remove_file(&disk).context("remove qemu's disk")?;
        Ok(taken)
    }

    fn qemu(&self, disk: &Path, seed: &Seed) -> Command {
        let mut qemu = self.pool.operator_command(Path::new("qemu-system-x86_64"));
        qemu.args(["-M", "q35", "-accel", "kvm", "-cpu", "host", "-smp", VCPUS, "-m", MEMORY_MIB]);
        qemu.args(["-nodefaults", "-no-user-config", "-display", "none", "-serial", "null"]);
        let drive = |id: &str, format: &str, file: &Path| {
            format!("id={id},if=none,format={format},file={}", file.display())
        };
        qemu.args([
            "-drive",
            &drive("root", "qcow2", disk),
            "-device",
            "virtio-blk-pci,drive=root,bootindex=0",
        ]);
        let settings = drive("seed", "raw", &seed.disk) + ",readonly=on";
        qemu.args(["-drive", &settings, "-device", "virtio-blk-pci,drive=seed"]);
        // Disable the NIC's option ROM, which would attempt a network boot.
        let nic = format!("virtio-net-pci,netdev=net,romfile=,mac={}", seed.mac);
        let net = format!("user,id=net,hostfwd=tcp:127.0.0.1:{PORT}-:22");
        qemu.args(["-netdev", &net, "-device", &nic]);
        build::end_with_us(&mut qemu);
        qemu
    }

    /// Waits for the banner of a guest's SSH server. Fails early if the `machine` process exits.
    fn wait_for_ssh_banner(
        &self,
        address: &str,
        port: &str,
        mut machine: Option<&mut Running>,
    ) -> Result<()> {
        let mut bash = self.pool.operator_command(Path::new("bash"));
        let greeting = bash.args(["-c", WAIT_FOR_SSH_BANNER, address, port]).stdin(Stdio::null()).spawn();
        let mut greeting = Running(greeting.context("start bash")?);
        let greeted = wait_until(PATIENCE, "the guest's SSH server sends its banner", || {
            let ended = machine.as_mut().map(|machine| machine.try_wait()).transpose()?.flatten();
            Ok(match ended {
                Some(status) => Some(Err(status)),
                None => greeting.try_wait()?.map(|_| Ok(())),
            })
        })?;
        greeted.map_err(|status| anyhow!("the VMM exited ({status})"))
    }
}
