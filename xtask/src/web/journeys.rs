//! `cargo xtask web --journeys`: tests the web console in Chromium against a pool of real hosts with a real guest.
//!
//! ```text
//!  three hosts, VMs ◀── poolctl web ◀── Chromium ◀── web/tests/pool.spec.ts: at its end the host of a VM dies
//!        ▲                                  │
//!        └───────── a password ─────────────┘
//! ```

use super::{actions, control, node, sources};
use crate::build::{self, Profile, end_with_us};
use crate::guard::Guard;
use crate::install::install;
use crate::machine;
use ::tests::binaries::workspace_dir;
use ::tests::containers::Image;
use ::tests::vms::PROBE_IMAGE;
use ::tests::{Accelerator, Binaries, Pool, Running, guest::grub, kvm_is_missing};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

/// Password of the test pool's administrator.
const PASSWORD: &str = "correct horse battery";

/// Command line of the test guests: one heartbeat and one flush per second, and little other load, because they
/// share the CPUs with Chromium.
const GUEST: &str = "wss=260K rate=260K light=1 disk=1";

/// Size of the template's empty disk image; the test guest has its own kernel.
const IMAGE_BYTES: u64 = 16 << 20;

/// Size limit for all screenshots in the manual together, because every git clone contains every version of them.
const PICTURES_BYTES_MAX: u64 = 1 << 20;

/// Ensures that the web console's npm packages and a browser are installed.
pub fn prepare() -> Result<()> {
    node::prepare(&workspace_dir().join("web"))?;
    machine::prepare_browser()
}

/// Returns the command that runs the browser tests in `files`, or all of `web/tests` if it is empty. Tests that need
/// real hosts are skipped without them.
fn journeys(files: &[&str]) -> Command {
    let run = [&["run", "--silent", "journeys", "--"][..], files].concat();
    node::npm(&workspace_dir().join("web"), &run)
}

/// Builds the programs and runs the browser tests that use a real pool.
pub fn run() -> Result<()> {
    prepare()?;
    install(machine::BROWSER_TOOLS)?;
    let folder = build::programs(Profile::Dev)?;
    let _guard = Guard::start()?;
    let is_long = std::env::var_os("LONG").is_some();
    actions::run(&folder, is_long)?;
    real_pool(&folder)?;
    if is_long { containers(&folder) } else { Ok(()) }
}

/// Runs the browser tests of `cargo xtask test --full`: all pages against an in-memory pool, then some against real hosts.
pub fn check(programs: &Path) -> Result<()> {
    if !is_ready()? {
        return Ok(());
    }
    build::run(&mut journeys(&[]))?;
    actions::run(programs, false)?;
    if kvm_is_missing().is_some() {
        skip::record("web/tests/pool.spec.ts", skip::Need::Kvm);
        return Ok(());
    }
    real_pool(programs)
}

/// Runs the browser tests of `cargo xtask test --long`: pages of real hosts, and of an in-memory pool, including cases that other tests
/// also cover, then the slow actions against real hosts. Without KVM, the journeys that [`check`] skips run emulated.
pub fn check_at_length(programs: &Path) -> Result<()> {
    if !is_ready()? {
        return Ok(());
    }
    actions::decisions(programs)?;
    build::run(journeys(&[]).env("LONG", "1"))?;
    actions::run(programs, true)?;
    if kvm_is_missing().is_some() { real_pool(programs) } else { Ok(()) }
}

/// Runs the browser tests of containers, which boot Linux under emulation.
pub fn containers(programs: &Path) -> Result<()> {
    if !is_ready()? {
        return Ok(());
    }
    let binaries = Binaries::in_dir(programs)?;
    let builder = Pool::builder().name("web").hosts(2).qemu(Accelerator::Tcg).containers();
    let pool = builder.binaries(binaries.clone()).start()?;
    let (_console, address) = open(&pool)?;
    let mut chromium = journeys(&["containers.spec.ts"]);
    chromium.env("POOL_ADDRESS", address);
    chromium.env("POOL_POOLCTL", &binaries.poolctl).env("POOL_CONFIG", pool.admin_config());
    chromium.env("POOL_IMAGE", Image::Busybox.docker_archive()?);
    build::run(chromium.env("POOL_ROOT", Image::Busybox.root_archive()?))
}

/// Returns whether this machine can run the browser tests, and prints the reason if it cannot.
fn is_ready() -> Result<bool> {
    if node::require().is_err() {
        skip::record("browser tests of the web console", skip::Need::Program("node"));
        return Ok(false);
    }
    prepare()?;
    Ok(true)
}

fn real_pool(programs: &Path) -> Result<()> {
    let binaries = Binaries::in_dir(programs)?;
    let builder = Pool::builder().name("web").hosts(0).qemu(Accelerator::Tcg).emulated_without_kvm();
    let mut pool = builder.binaries(binaries.clone()).start()?;
    for _ in 0..3 {
        pool.add_host()?;
    }
    pool.wait_hosts_up()?;
    pool.wait_qemu()?;
    fill(&pool)?;
    set_password(&pool)?;
    visit(&mut pool, &binaries.poolctl)
}

/// Regenerates the manual's screenshots from an in-memory pool, and the README's from a real one.
#[expect(clippy::print_stdout, reason = "a program that talks to a person")]
pub fn pictures() -> Result<()> {
    prepare()?;
    install(machine::BROWSER_TOOLS)?;
    let programs = build::programs(Profile::Dev)?;
    let _guard = Guard::start()?;
    let folder = workspace_dir().join("docs/web-console");
    // Start from an empty directory, so that obsolete screenshots are removed.
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("empty {}", folder.display()))?;
    }
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    build::run(journeys(&["pictures.spec.ts"]).env("PICTURES", &folder))?;
    picture_of_real_pool(&programs, &folder)?;
    let pictures = sources::files(&folder)?;
    let sizes = pictures.iter().map(|path| Ok(fs::metadata(path)?.len())).collect::<Result<Vec<_>>>()?;
    let bytes: u64 = sizes.iter().sum();
    println!("{} screenshots in {}, {} KiB", pictures.len(), folder.display(), bytes >> 10);
    ensure!(!pictures.is_empty(), "Chromium produced no screenshots");
    ensure!(
        bytes <= PICTURES_BYTES_MAX,
        "the screenshots total {bytes} bytes, the limit is {PICTURES_BYTES_MAX}: remove one"
    );
    Ok(())
}

/// Writes the README's screenshot into `folder`: three real hosts with running guests, after a live migration.
fn picture_of_real_pool(programs: &Path, folder: &Path) -> Result<()> {
    let builder = Pool::builder().vm_memory_bytes(1 << 30).emulated_without_kvm();
    let pool = builder.binaries(Binaries::in_dir(programs)?).start()?;
    for (name, memory, host) in [
        ("web1", "128MiB", "h1"),
        ("web2", "128MiB", "h1"),
        ("db", "256MiB", "h1"),
        ("mail", "128MiB", "h2"),
        ("git", "256MiB", "h3"),
        ("dns", "64MiB", "h3"),
    ] {
        pool.start_probe(name, memory, GUEST, Some(host))?;
    }
    pool.poolctl(&["vm", "migrate", "web2", "--to", "h2"])?.ok()?;
    let (_console, address) = open(&pool)?;
    build::run(journeys(&["pictures.spec.ts"]).env("PICTURES", folder).env("POOL_ADDRESS", address))
}

/// Measures the performance of a pool's web console in Chromium and writes the results to the file `figures`.
pub fn measure(pool: &Pool, figures: &Path) -> Result<()> {
    let (_console, address) = open(pool)?;
    build::run(journeys(&["budgets.spec.ts"]).env("POOL_ADDRESS", address).env("FIGURES", figures))
}

/// Starts `poolctl web` for a pool, and returns the process and its single-use login URL.
pub fn open(pool: &Pool) -> Result<(Running, String)> {
    let mut command = pool.poolctl_command(&["web"]);
    end_with_us(command.stdout(Stdio::piped()));
    let mut console = Running(command.spawn().context("start poolctl web")?);
    let output = console.0.stdout.take().context("stdout is not piped")?;
    let mut address = String::new();
    BufReader::new(output).read_line(&mut address)?;
    ensure!(!address.is_empty(), "`poolctl web` exited");
    Ok((console, address.trim().to_owned()))
}

/// Populates the pool with a VM to inspect, a VM pinned to its host, a migratable VM on the same host, and a template.
fn fill(pool: &Pool) -> Result<()> {
    for (name, memory, host) in [("web", "256MiB", "h3"), ("pinned", "64MiB", "h1"), ("dns", "64MiB", "h1")] {
        pool.start_probe(name, memory, GUEST, Some(host))?;
    }
    let group = ["group", "create", "near-its-disk", "--rule", "on-hosts", "--vm", "pinned", "--host", "h1"];
    pool.poolctl(&group)?.ok()?;
    let image = pool.dir().join("golden.raw");
    File::create(&image)?.set_len(IMAGE_BYTES)?;
    let image = image.to_str().context("the image path is not valid UTF-8")?;
    let import = ["template", "import", "golden", image, "--format", "raw", "--user", "ann"];
    let guest = ["--kernel", PROBE_IMAGE, "--cmdline", GUEST, "--vcpus", "1", "--memory", "64MiB"];
    pool.poolctl(&[&import[..], &guest[..], pool.probe_machine()].concat())?.ok()?;
    Ok(())
}

/// Sets the administrator's password, for logins without a client certificate.
fn set_password(pool: &Pool) -> Result<()> {
    let mut command = pool.poolctl_command(&["user", "password"]);
    let mut setting = Running(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?);
    setting.0.stdin.take().context("stdin is not piped")?.write_all(PASSWORD.as_bytes())?;
    let status = setting.0.wait()?;
    ensure!(status.success(), "`poolctl user password` failed ({status})");
    Ok(())
}

/// Runs the browser tests against real hosts. The tests pause `poolctl web` temporarily and kill a host.
fn visit(pool: &mut Pool, poolctl: &Path) -> Result<()> {
    let (console, address) = open(pool)?;
    let hosts = pool
        .hosts()
        .iter()
        .map(|it| json!({ "name": it.name(), "url": format!("https://{}", it.address()) }));
    let mut chromium = journeys(&["pool.spec.ts"]);
    chromium.env("POOL_ADDRESS", address).env("POOL_PROXY", console.0.id().to_string());
    chromium.env("POOL_HOSTS", Value::from_iter(hosts).to_string()).env("POOL_PASSWORD", PASSWORD);
    chromium.env("POOL_POOLCTL", poolctl).env("POOL_CONFIG", pool.admin_config());
    chromium.env("POOL_ISO", grub::write_cd(pool.dir())?);
    control::run(chromium, pool)
}
