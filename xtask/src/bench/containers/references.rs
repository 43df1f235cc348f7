//! Runs the benchmark's root without a pool: on QEMU's `microvm` with a container's guest files, and under crun.

use super::seconds;
use crate::build;
use crate::containers::testbed::Testbed;
use anyhow::{Context as _, Result};
use guest_protocol::boot::{CMDLINE, settings_extent};
use serde_json::json;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tests::containers::{INSTALLED, Image};
use tests::debian::systems;
use tests::fabric::in_namespace;
use tests::{ProcessId, Running};

const NGINX: [&str; 3] = ["/usr/sbin/nginx", "-g", "daemon off;"];
const CAPABILITIES: [&str; 6] =
    ["CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_KILL", "CAP_NET_BIND_SERVICE", "CAP_SETGID", "CAP_SETUID"];

/// The two ends of the tap.
const HOST: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 1);
const GUEST: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 2);
const MAC: &str = "52:54:00:12:34:56";

/// The devices of a container. Writes to the root are discarded and never flushed.
const MICROVM: &str = "-M microvm -accel kvm -cpu host -smp 1 -m 512 -nodefaults -no-user-config -display none \
    -L /lab/qemu -serial stdio -device virtio-rng-device -device virtio-balloon-device,free-page-reporting=on \
    -drive id=root,file=disk,format=raw,if=none,snapshot=on -device virtio-blk-device,drive=root,serial=root \
    -drive id=seed,file=seed,format=raw,if=none,readonly=on -device virtio-blk-device,drive=seed,serial=seed \
    -chardev null,id=port -device virtio-serial-device,max_ports=2 \
    -device virtserialport,chardev=port,name=org.qemu.guest_agent.0 -netdev tap,id=lan,ifname=tap0,script=no,downscript=no";

/// The files and the network of the references.
pub struct References<'a> {
    testbed: &'a Testbed,
    /// The lab's directory with the root's `disk`, which also receives the other files.
    dir: PathBuf,
}

impl<'a> References<'a> {
    /// Writes the seed disk, and creates a tap with a DHCP server.
    pub fn new(testbed: &'a Testbed) -> Result<Self> {
        let dir = systems::build(Image::Systemd.name())?;
        let mut settings = guest_protocol::Settings {
            root_serial: "root".into(),
            host_name: "web".into(),
            nics: vec![MAC.parse()?],
            ..Default::default()
        };
        settings.process.command = Some(NGINX.map(str::to_owned).to_vec());
        let tools_bytes = fs::copy(format!("/{INSTALLED}/tools"), dir.join("seed"))?;
        let (offset, extent) = settings_extent(tools_bytes, &settings.to_json());
        File::options().write(true).open(dir.join("seed"))?.write_all_at(&extent, offset)?;
        let dhcp = format!(
            "interface tap0\nstart {GUEST}\nend {GUEST}\nmax_leases 1\nlease_file /dev/null\nopt subnet 255.255.255.0\n"
        );
        fs::write(dir.join("dhcp"), dhcp)?;
        let references = Self { testbed, dir };
        // `-a 0` omits the address probe, which would delay the lease by two seconds.
        references.shell(&format!(
            "ip=/lab/tools/ip; $ip tuntap add tap0 mode tap; $ip address add {HOST}/24 dev tap0; \
            $ip link set tap0 up; $ip link set lo up; udhcpd -a 0 $PWD/dhcp"
        ))?;
        Ok(references)
    }

    /// Returns the seconds from QEMU's start to the first HTTP answer.
    pub fn microvm(&self) -> Result<f64> {
        let mut qemu = self.command("qemu-system-x86_64");
        let files = format!("-kernel /{INSTALLED}/vmlinux -initrd /{INSTALLED}/initrd");
        qemu.args(format!("{MICROVM} -device virtio-net-device,netdev=lan,mac={MAC} {files}").split(' '));
        let _qemu = Running(qemu.args(["-append", CMDLINE]).spawn().context("start QEMU")?);
        seconds(|| self.testbed.page(GUEST))
    }

    /// Returns the seconds from crun's start to the first HTTP answer, and the memory of crun and nginx in bytes.
    pub fn crun(&self) -> Result<(f64, u64)> {
        let config = json!({
            "ociVersion": "1.0.0",
            "root": {"path": "root"},
            "process": {"args": NGINX, "cwd": "/", "user": {"uid": 0, "gid": 0}, "capabilities": {
                "bounding": CAPABILITIES, "effective": CAPABILITIES, "permitted": CAPABILITIES,
            }},
            "mounts": [
                {"destination": "/proc", "type": "proc", "source": "proc"},
                {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
            ],
            "linux": {"namespaces": [{"type": "pid"}, {"type": "mount"}, {"type": "ipc"}, {"type": "uts"}]},
        });
        fs::write(self.dir.join("config.json"), config.to_string())?;
        self.shell("mkdir root; mount -o loop disk root; mount -t cgroup2 none /sys/fs/cgroup")?;
        // The lab's root is an initramfs, which can't be pivoted.
        let mut crun =
            Running(self.command("crun").args(["run", "--no-pivot", "web"]).spawn().context("start crun")?);
        let took = seconds(|| self.testbed.page(HOST))?;
        let family = ProcessId::of(crun.id().try_into()?).context("crun has exited")?.family();
        let bytes = family.into_iter().map(ProcessId::proportional_bytes).sum::<Result<u64>>()?;
        self.shell("crun kill web QUIT")?;
        crun.wait()?;
        self.shell("umount root /sys/fs/cgroup")?;
        Ok((took, bytes))
    }

    fn shell(&self, script: &str) -> Result<()> {
        build::run(self.command("sh").args(["-ec", script]))
    }

    fn command(&self, program: &str) -> Command {
        let mut command = in_namespace(&self.testbed.namespace, Path::new(program));
        command.current_dir(&self.dir).stdin(Stdio::null());
        command
    }
}
