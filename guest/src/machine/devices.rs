//! Device nodes, the power button and hot-plug: the part of udev's work that a container needs.

use crate::sys;
use crate::wait::Wait;
use anyhow::{Context as _, Result};
use nix::sys::socket::{AddressFamily, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, socket};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use std::fs::{self, File, Permissions};
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::time::{Duration, Instant};

const PORT_NAME: &str = "org.qemu.guest_agent.0";

/// The host names the port asynchronously, and may be overloaded.
const PORT_TIMEOUT: Duration = Duration::from_secs(60);

/// Nodes whose first use loads their module, with their minor numbers and permissions.
const MISC_NODES: [(&str, u64, u32); 3] =
    [("dev/fuse", 229, 0o666), ("dev/net/tun", 200, 0o666), ("dev/loop-control", 237, 0o660)];
const MISC_MAJOR: u64 = 10;

pub enum DeviceEvent {
    PowerButton,
    NicsChanged,
    DiskResized,
}

#[derive(Default)]
pub struct Devices {
    buttons: Vec<File>,
    uevents: Option<File>,
}

impl Devices {
    pub fn open() -> Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let uevents =
            socket(AddressFamily::Netlink, SockType::Datagram, flags, SockProtocol::NetlinkKObjectUEvent)?;
        bind(uevents.as_raw_fd(), &NetlinkAddr::new(0, 1))?;
        for name in sys::names("sys/bus/virtio/devices") {
            let device = format!("sys/bus/virtio/devices/{name}");
            if !fs::exists(format!("{device}/driver"))? {
                let alias = sys::text(format!("{device}/modalias"));
                sys::tolerate(crate::child::run_tool("/modprobe", &[&alias]));
            }
        }
        let buttons = sys::names("dev/input")
            .into_iter()
            .filter(|name| sys::text(format!("sys/class/input/{name}/device/name")) == "Power Button")
            .flat_map(|name| sys::open_device(&format!("dev/input/{name}")));
        Ok(Self { buttons: buttons.collect(), uevents: Some(uevents.into()) })
    }

    pub fn watch<'a>(&'a self, wait: &mut Wait<'a>) {
        self.buttons.iter().chain(&self.uevents).for_each(|file| wait.readable(file));
    }

    /// Returns the next event, and brings hot-plugged vCPUs online.
    pub fn poll(&self) -> Option<DeviceEvent> {
        let mut buffer = [0; 2048];
        if self.buttons.iter().any(|mut button| button.read(&mut buffer).is_ok()) {
            return Some(DeviceEvent::PowerButton);
        }
        loop {
            let count = self.uevents.as_ref()?.read(&mut buffer).ok()?;
            let event = String::from_utf8_lossy(&buffer[..count]);
            let has = |field: &str| event.split('\0').any(|other| other == field);
            match event.split('\0').next()?.split_once('@') {
                Some((_, path)) if path.starts_with("/devices/virtual/") => {}
                Some(("add", path)) if has("SUBSYSTEM=cpu") => {
                    drop(fs::write(format!("sys{path}/online"), "1"))
                }
                Some(_) if has("SUBSYSTEM=net") => return Some(DeviceEvent::NicsChanged),
                Some(_) if has("RESIZE=1") => return Some(DeviceEvent::DiskResized),
                _ => {}
            }
        }
    }
}

/// Adds the entries of `/dev` that the kernel does not create.
pub fn populate() -> Result<()> {
    sys::mount_virtual("devpts", "dev/pts", "gid=5,mode=620,ptmxmode=666")?;
    for (name, target) in [("fd", "fd"), ("stdin", "fd/0"), ("stdout", "fd/1"), ("stderr", "fd/2")] {
        symlink(format!("/proc/self/{target}"), format!("dev/{name}"))?;
    }
    fs::create_dir_all("dev/net")?;
    for (path, minor, mode) in MISC_NODES {
        if !fs::exists(path)? {
            mknod(path, SFlag::S_IFCHR, Mode::empty(), makedev(MISC_MAJOR, minor))?;
        }
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    Ok(())
}

pub fn open_port() -> Result<File> {
    let deadline = Instant::now() + PORT_TIMEOUT;
    loop {
        let is_ours = |name: &String| sys::text(format!("sys/class/virtio-ports/{name}/name")) == PORT_NAME;
        if let Some(name) = sys::names("sys/class/virtio-ports").into_iter().find(is_ours) {
            return sys::open_device(&format!("dev/{name}")).context("can't open the guest agent's port");
        }
        anyhow::ensure!(Instant::now() < deadline, "the VM has no port for a guest agent");
        std::thread::sleep(Duration::from_millis(5));
    }
}
