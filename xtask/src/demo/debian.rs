//! `cargo xtask demo --debian`: boots a Debian cloud image, logs in over SSH, and live-migrates the VM while the
//! session stays open.
//!
//! ```text
//!  Debian's packages ──▶ image ──▶ template ──▶ VM ──▶ login ──▶ migration with an open session ──▶ login
//! ```
//! The demo uses this machine's KVM if it runs Linux guests at full speed, and the lab otherwise.

use super::{show, title};
use crate::build;
use crate::guard::Guard;
use crate::install::install;
use crate::{lab, machine};
use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use std::time::{Duration, Instant};
use tests::guest::ssh::{Login, SshClient};
use tests::{Binaries, Network, Pool};

/// Estimated durations on two CPUs. `WITH_KVM` and `IN_LAB` cover the demo without the build; `IMAGE` covers creating
/// the guest image.
const WITH_KVM: &str = "two minutes";
const IN_LAB: &str = "a quarter of an hour";
const IMAGE: &str = "two minutes";

/// Disk size of the demo VM, grown from the image's 2 GiB. The lab uses a smaller disk, because there it takes minutes
/// to zero and replicate the blocks of the resized file system.
const DISK_SIZE: &str = "20GiB";
const DISK_SIZE_IN_LAB: &str = "6GiB";

/// Arguments that create the VM's network, to which the operator is also connected.
const LAN: [&str; 7] = ["net", "create", "lan", "--bridge", "guest0", "--subnet", "10.7.0.0/24"];

/// Timeout from boot to login. In the lab the guest runs under nested emulation, next to the daemons of two hosts.
const BOOT_PATIENCE: Duration = Duration::from_secs(1800);

/// Shell command that shows the guest's host name, distribution and disk usage.
const SYSTEM_INFO_COMMAND: &str =
    "hostname; . /etc/os-release; echo $PRETTY_NAME; df -h --output=size,used,target /";

/// Runs the Debian demo.
pub fn run() -> Result<()> {
    skip::check(skip::Need::Root)
        .context("build the Debian image and its network; run the demo with sudo")?;
    if let Some(why) = machine::linux_guests_are_missing()? {
        println!("{why}: the demo runs in the lab, under QEMU emulation.");
        announce(IN_LAB);
        return lab::show("demo-debian");
    }
    if !build::is_prebuilt() {
        announce(WITH_KVM);
    }
    machine::prepare_run()?;
    install(&["ssh-keygen"])?;
    let image = lab::cloud_image()?;
    let binaries = Binaries::in_dir(&super::programs()?)?;
    let start = Instant::now();
    let _guard = Guard::start()?;
    title("A pool of two hosts");
    let pool =
        Pool::builder().name("demo").hosts(2).network(Network::Namespaces).binaries(binaries).start()?;
    show(&pool, &["host", "list"])?;
    let (person, login) = make_vm(&pool, &image)?;
    migrate_vm(&pool, &person, &login)?;
    drop(pool);
    println!(
        "\nThe demo took {:.0} s. Its processes and files have been removed.",
        start.elapsed().as_secs_f64()
    );
    Ok(())
}

fn announce(time: &str) {
    let image = if lab::has_cloud_image() { String::new() } else { format!(", {IMAGE} for Debian's image") };
    println!("It takes about {time}{image}, plus the build time.");
}

/// Runs `poolctl` with its output going directly to the terminal, so that it draws its progress bar.
fn poolctl(pool: &Pool, arguments: &[&str]) -> Result<()> {
    println!("$ poolctl {}", arguments.join(" "));
    build::run(&mut pool.poolctl_command(arguments))
}

/// Logs in to the guest over SSH and prints basic system information.
fn show_system_info(person: &SshClient<'_>, login: &Login) -> Result<()> {
    println!("$ ssh {} '{SYSTEM_INFO_COMMAND}'", login.to);
    println!("{}", person.run(login, SYSTEM_INFO_COMMAND)?);
    Ok(())
}

fn make_vm<'a>(pool: &'a Pool, image: &Path) -> Result<(SshClient<'a>, Login)> {
    title("A template from Debian's cloud image");
    let image = image.to_str().context("the image path is not valid UTF-8")?;
    let import = ["template", "import", "debian-12", image, "--user", "debian"];
    let (disk_size, copies): (_, &[&str]) =
        if build::is_prebuilt() { (DISK_SIZE_IN_LAB, &["--replicas", "1"]) } else { (DISK_SIZE, &[]) };
    poolctl(pool, &[&import[..], copies].concat())?;
    title("A VM from the template");
    pool.connect_guests()?;
    poolctl(pool, &LAN)?;
    let person = SshClient::new(pool)?;
    let began = Instant::now();
    let key = person.public_key();
    let create = ["vm", "create", "web", "--from", "debian-12", "--ssh-key", &key];
    let shape = ["--disk-size", disk_size, "--net", "lan", "--vcpus", "1", "--memory", "512MiB"];
    poolctl(pool, &[&create[..], &shape].concat())?;
    println!("created in {:.1} s; Debian is booting", began.elapsed().as_secs_f64());
    let login = person.login("web")?;
    person.wait(&login, BOOT_PATIENCE)?;
    println!("SSH login succeeded after {:.1} s", began.elapsed().as_secs_f64());
    show_system_info(&person, &login)?;
    Ok((person, login))
}

fn migrate_vm(pool: &Pool, person: &SshClient<'_>, login: &Login) -> Result<()> {
    title("A live migration while you are logged in");
    let mut session = person.open(login)?;
    session.ask("here=$$")?;
    let from = pool.vm_host("web")?;
    let to = pool.host_besides(&[&from])?.name();
    let mut arguments = vec!["vm", "migrate", "web", "--to", to];
    if build::is_prebuilt() {
        arguments.extend(super::EMULATED);
    }
    poolctl(pool, &arguments)?;
    ensure!(pool.vm_host("web")? == to, "the VM is not on {to}");
    let same = session.ask("test \"$here\" = $$ && echo same")?;
    ensure!(same == "same", "the SSH session did not survive the migration: {same:?}");
    println!("the SSH session is still open; a new session on {to}:");
    show_system_info(person, login)
}
