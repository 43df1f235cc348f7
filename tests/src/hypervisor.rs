//! A source host for imports, with sshd and a writing Linux guest, in the operator's network namespace.

use crate::{
    Output, Pool, Running,
    binaries::workspace_dir,
    debian::systems,
    guest::serial::BOOT_PATIENCE,
    output,
    running::spawn_in_session,
    wait::{PATIENCE, wait_for},
};
use anyhow::{Context as _, Result, ensure};
use std::{
    cell::Cell,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

/// The programs that `tests/imports/host.sh` needs besides those of a q35 pool.
pub const TOOLS: &str = "ssh ssh-keygen mcopy debugfs qemu-img pgrep";

/// A host with the VM `web`, whose ID on Proxmox is 100.
pub struct Hypervisor<'a> {
    pool: &'a Pool,
    /// The host's `/var/images`.
    pub dir: PathBuf,
    orders: Cell<u32>,
    _init: Running,
}

impl<'a> Hypervisor<'a> {
    /// Starts a host of `libvirt` or `proxmox`, and its guest with a full data disk of at least 64 MiB.
    pub fn start(pool: &'a Pool, platform: &str, data_bytes: u64) -> Result<Self> {
        skip::check_tools(TOOLS)?;
        pool.namespaces(0)?;
        let dir = pool.dir().join(platform);
        fs::create_dir(&dir)?;
        io::copy(
            &mut File::open("/dev/urandom")?.take(data_bytes),
            &mut File::create(dir.join("data.raw"))?,
        )?;
        let (mut init, log) = (pool.operator_command(Path::new("unshare")), File::create(dir.join("log"))?);
        init.args(["--pid", "--kill-child", "--mount-proc", "bash"])
            .arg(workspace_dir().join("tests/imports/host.sh"));
        init.arg(platform)
            .arg(systems::build("hypervisor")?)
            .arg(systems::build("debian")?.join("debian.raw"));
        init.arg(systems::newer_qemu()?).current_dir(&dir).stdout(log.try_clone()?).stderr(log);
        let host = Self { pool, dir, orders: Cell::new(0), _init: Running(spawn_in_session(init)?) };
        wait_for(PATIENCE, "sshd", || Ok(host.read("log").contains("Server listening")))
            .with_context(|| host.read("log"))?;
        host.boot()?;
        Ok(host)
    }

    /// Returns the text of a file such as `console`, or none if it is missing.
    #[must_use]
    pub fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join(name)).unwrap_or_default()).into_owned()
    }

    /// Runs a shell command on the host.
    pub fn run(&self, line: &str) -> Result<String> {
        Ok(output::run(self.pool.operator_command(&self.dir.join("ssh")).args(["source", line]), PATIENCE)?
            .ok()?
            .stdout)
    }

    /// Starts the guest, and waits until it writes.
    pub fn boot(&self) -> Result<()> {
        self.run("boot")?;
        self.order("write")
    }

    /// Tells the guest to `write` or to `rest`, and waits until it does.
    pub fn order(&self, order: &str) -> Result<()> {
        let order = format!("{order} {}.", self.orders.replace(self.orders.get() + 1));
        File::options()
            .write(true)
            .open(self.dir.join("data.raw"))?
            .write_all_at(format!("{order}\n").as_bytes(), 0)?;
        wait_for(3 * PATIENCE, &order, || Ok(self.read("console").contains(&order)))
            .with_context(|| self.read("console"))
    }

    /// Returns the command `poolctl vm import`, for which this host is `ssh://source`.
    #[must_use]
    pub fn import_command(&self, arguments: &str) -> Command {
        let mut command = self.pool.poolctl_command(&["vm", "import"]);
        command
            .args(arguments.split(' '))
            .env("PATH", format!("{}:{}", self.dir.display(), std::env::var("PATH").unwrap_or_default()));
        command
    }

    pub fn import(&self, arguments: &str) -> Result<Output> {
        output::run(&mut self.import_command(arguments), BOOT_PATIENCE)
    }

    /// Compares a volume with a raw file of the host, apart from the sector with the orders.
    pub fn check_copy(&self, volume: &str, file: &str) -> Result<()> {
        let mut export = Running(
            self.pool
                .poolctl_command(&["volume", "export", volume, "-"])
                .stdout(std::process::Stdio::piped())
                .spawn()?,
        );
        let copy = export.stdout.take().context("the export has no output")?;
        let compared =
            Command::new("cmp").args(["-i", "512", "-"]).arg(self.dir.join(file)).stdin(copy).output()?;
        ensure!(
            compared.status.success() && export.wait()?.success(),
            "volume {volume} differs: {compared:?}"
        );
        Ok(())
    }
}
