//! Starts QEMU with a connection or a file for each of its devices.

use super::QemuEngine;
use super::devices::{Backend, Device, Hardware, Layout, Presence};
use super::error::{QemuError, failed};
use super::export::{Medium, serve, serve_cd};
use super::keeper::{InheritedFds, Program, Request, Userfaultfds};
use super::nic::NicRelay;
use super::nvram::VariablesTemplate;
use super::os::lock;
use super::volume::Volume;
use super::{PcConfig, loader, ports, tpm};
use crate::volumes::DiskBackend;
use guest_io::serials::serials;
use guest_io::tap::Tap;
use guest_memory::{Memory, demand::ForeignMapping};
use guest_net::NetConfig;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::stat::{major, minor};
use proto::pc::{BootDevice, Firmware};
use qemu::command_line::devices::{Disk, Nic, without_newer_offloads};
use qemu::command_line::{self, Backends, FirmwareFds, Kernel, Machine, NicBackend, Start, nic_names};
use qemu::firmware::{FirmwareFile, FirmwareImage, IMAGE_BYTES_MAX};
use qemu::qmp::commands::{Capabilities, QueryCpus};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time that QEMU gets to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// What an engine holds until it starts QEMU.
pub(super) struct Resources {
    pub(super) qmp: OwnedFd,
    pub(super) serial: OwnedFd,
    /// The disks and NICs with their positions, in device order.
    pub(super) disks: Vec<(u8, DiskBackend)>,
    pub(super) nics: Vec<(u8, NetConfig, Tap)>,
    pub(super) seed_bytes: Option<u64>,
}

impl Resources {
    /// Returns the layout of a guest that boots now.
    fn layout(&self, config: &PcConfig) -> Layout {
        let serials = serials(&self.disks.iter().map(|(_, disk)| disk.name.as_str()).collect::<Vec<_>>());
        let disks = self.disks.iter().zip(&config.disk_models).enumerate().map(
            |(index, ((position, disk), model))| {
                let disk = Disk::new(*position, *model, &serials[index], disk.backend.capacity_bytes());
                Hardware::Disk(Disk {
                    boot_index: config.machine.boot_index(BootDevice::Disk, index),
                    ..disk
                })
            },
        );
        let nics = self.nics.iter().zip(&config.nic_models).enumerate().map(
            |(index, ((position, nic, _), model))| {
                let boot_index = config.machine.boot_index(BootDevice::Net, index);
                Hardware::Nic(Nic {
                    position: *position,
                    model: *model,
                    mac: nic.mac,
                    mtu: nic.mtu,
                    boot_index,
                    name: config.nic_names.get(usize::from(*position)).copied().flatten(),
                })
            },
        );
        let devices = disks.chain(nics).map(|hardware| Device::new(hardware, Backend::None)).collect();
        Layout {
            devices,
            seed_bytes: self.seed_bytes,
            cpu_identity: config.machine.cpu_identity.clone(),
            limits_offloads: true,
            nic_buses: nic_names::bus_count(&config.nic_names),
        }
    }
}

impl QemuEngine {
    /// Starts QEMU, to boot or to load a guest that has the layout `saved`.
    pub(super) fn launch(&self, saved: Option<Layout>) -> Result<(), QemuError> {
        let again = || QemuError::Launch { cause: "it was started before".to_owned() };
        let resources = lock(&self.resources).take().ok_or_else(again)?;
        let start = if saved.is_some() { Start::Incoming } else { Start::Boot };
        let mut layout = saved.unwrap_or_else(|| resources.layout(&self.config));
        let mut loader = self.config.efi_loader.clone();
        if let (Start::Boot, Some(nvram)) = (start, &self.nvram) {
            self.runtime.block_on(nvram.load())?;
            if self.config.firmware == Firmware::Uefi && !nvram.has_variables() {
                loader = loader.or_else(|| loader::find(&resources.disks));
            }
        }
        let mut fds = InheritedFds::default();
        let (kernel, kernel_copy) =
            self.open_kernel(&mut fds).map_err(failed("read the kernel or the initrd"))?.unzip();
        let mut backends =
            Backends { kernel, ..self.connect(resources, &mut layout, loader.as_deref(), &mut fds)? };
        if let Some(table) = nic_names::slot_table(backends.nics.iter().map(|it| &it.nic)) {
            backends.slot_table =
                Some(fds.add(memory_file(&table[..]).map_err(failed("copy an ACPI table"))?));
        }
        let machine = &Machine { cpu_identity: layout.cpu_identity.clone(), ..self.config.machine.clone() };

        let mut arguments = command_line::arguments(machine, &backends, self.keeper.accelerator, start);
        if layout.limits_offloads {
            arguments.extend(without_newer_offloads(&machine.machine_type));
        }
        *lock(&self.layout) = layout;
        if start == Start::Boot {
            arguments
                .extend(self.config.reboot_state.arguments(machine.timezone.as_deref(), self.config.tpm));
        }
        let events = self.qmp.subscribe();
        let wanted = self
            .may_post_copy
            .load(Ordering::SeqCst)
            .then(|| self.want_userfaultfds(&mut fds))
            .transpose()?;
        *lock(&self.userfaultfds) =
            self.keeper.spawn(Program::Qemu, arguments, machine.timezone.clone(), wanted, fds)?;
        if let Err(error) = self.wait_until_ready() {
            let cause = self.explain(&error);
            self.kill();
            return Err(QemuError::Launch { cause });
        }
        tracing::info!(version = %self.qmp.version(), "QEMU is ready");
        kernel_copy.as_ref().map_or(Ok(()), release_elf).map_err(failed("release the copy of the kernel"))?;
        self.supervise(events)
    }

    fn want_userfaultfds(&self, fds: &mut InheritedFds) -> Result<Userfaultfds, QemuError> {
        let device = guest_memory::userfaultfd::device().ok_or(QemuError::NoUserfaultfd)?;
        let device = fds.add(device.try_clone().map_err(failed("pass /dev/userfaultfd"))?);
        Ok(Userfaultfds { device, count: self.memory.areas.len() })
    }

    /// Returns QEMU's mapping of a shared block, with one of its userfaultfds.
    pub(super) fn take_mapping(&self, memory: &Memory) -> Result<ForeignMapping, QemuError> {
        let uffd = lock(&self.userfaultfds).pop().ok_or(QemuError::NoUserfaultfd)?;
        let [maps] = self.keeper.open(&Request::OpenMaps)?;
        let file = memory.file().metadata().map_err(failed("find QEMU's memory"))?;
        // A line of proc_pid_maps(5) has the addresses, permissions, offset, device and inode.
        let wanted =
            format!(" rw-s 00000000 {:02x}:{:02x} {} ", major(file.dev()), minor(file.dev()), file.ino());
        let line = BufReader::new(maps).lines().map_while(Result::ok).find(|line| line.contains(&wanted));
        let address = line.and_then(|line| u64::from_str_radix(line.split_once('-')?.0, 16).ok());
        let address = address.ok_or(io::ErrorKind::NotFound).map_err(failed("find QEMU's memory"))?;
        Ok(ForeignMapping { uffd, address })
    }

    fn wait_until_ready(&self) -> Result<(), QemuError> {
        let machine = &self.config.machine;
        self.qmp.send(&Capabilities {})?.wait(START_TIMEOUT)?;
        for cpu in self.qmp.execute(&QueryCpus {})?.iter().take(machine.vcpus as usize) {
            let [stat] = self.keeper.open(&Request::OpenThreadStat { thread: cpu.thread_id })?;
            lock(&self.vcpu_stats).push(stat);
        }
        Ok(())
    }

    /// Starts the host side of every device.
    fn connect(
        &self,
        resources: Resources,
        layout: &mut Layout,
        loader: Option<&str>,
        fds: &mut InheritedFds,
    ) -> Result<Backends, QemuError> {
        let image = read_firmware(&self.config.firmware_path)?;
        let cdrom =
            |path: &Option<_>| path.as_deref().map(|path: &Path| serve_cd(&self.runtime, path)).transpose();
        let cdroms = self.config.cdroms.iter().map(cdrom).collect::<Result<Vec<_>, _>>()?;
        let seed =
            layout.seed_bytes.map(|bytes| serve(&self.runtime, Medium::Seed(self.seed.clone()), bytes));
        let mut share = |name| {
            let file = self.memory.block(name).map(|memory| memory.file().try_clone());
            file.transpose()
                .map(|file| file.map(|file| fds.add(file)))
                .map_err(failed("share the guest's memory"))
        };
        let mut backends = Backends {
            ram: share(command_line::RAM_ID)?.expect("every guest has memory"),
            hotplug_ram: share(command_line::HOTPLUG_RAM_ID)?,
            qmp: fds.add(resources.qmp),
            serial: fds.add(resources.serial),
            agent: fds.add(ports::connect_agent(self.agent.clone())?),
            firmware: self.connect_firmware(&image, loader, fds)?,
            vga_bios: fds.add(firmware_file(&image, FirmwareFile::VgaBios)?),
            tpm: self.start_tpm()?.map(|socket| fds.add(socket)),
            kernel: None,
            disks: Vec::new(),
            cdroms: cdroms.into_iter().map(|medium| medium.map(|socket| fds.add(socket))).collect(),
            seed: seed.transpose()?.map(|socket| fds.add(socket)),
            nics: Vec::new(),
            nic_buses: layout.nic_buses,
            slot_table: None,
        };
        let (disks, mut nics) = (resources.disks, resources.nics);
        for Device { hardware, presence, backend } in &mut layout.devices {
            let is_present = *presence != Presence::Removed;
            match hardware {
                Hardware::Disk(disk) => {
                    let socket = match disks.iter().find(|(at, _)| is_present && *at == disk.position) {
                        Some((_, found)) => {
                            let volume = Arc::new(Volume::new(found.backend.clone(), self.io.clone()));
                            *backend = Backend::Disk(volume.clone(), found.runtime.clone());
                            serve(&found.runtime, Medium::Disk(volume, self.nvram.clone()), disk.size_bytes)?
                        }
                        None => serve(&self.runtime, Medium::Removed, disk.size_bytes)?,
                    };
                    backends.disks.push((disk.clone(), fds.add(socket)));
                }
                Hardware::Nic(nic) => {
                    let found = nics.extract_if(.., |(at, ..)| is_present && *at == nic.position).next();
                    let [link, private_tap] =
                        self.keeper.open(&Request::OpenLink { position: nic.position })?;
                    if let Some((_, config, tap)) = found {
                        let config = NetConfig { mtu: nic.mtu, ..config };
                        *backend = Backend::Nic(NicRelay::start(config, tap, link, self.io.clone())?);
                    }
                    let rom = nic.boot_index.map(|_| firmware_file(&image, FirmwareFile::NicRom(nic.model)));
                    let rom = rom.transpose()?.map(|file| fds.add(file));
                    backends.nics.push(NicBackend { nic: nic.clone(), tap: fds.add(private_tap), rom });
                }
            }
            if matches!(backend, Backend::None) {
                *presence = Presence::Removed;
            }
        }
        Ok(backends)
    }

    fn connect_firmware(
        &self,
        image: &FirmwareImage,
        loader: Option<&str>,
        fds: &mut InheritedFds,
    ) -> Result<FirmwareFds, QemuError> {
        let (Firmware::Uefi, Some(nvram)) = (self.config.firmware, &self.nvram) else {
            return Ok(FirmwareFds::Bios(fds.add(firmware_file(image, FirmwareFile::Bios)?)));
        };
        let secure_boot = self.config.machine.secure_boot;
        let (code, variables) = if secure_boot {
            (FirmwareFile::SecureBootCode, FirmwareFile::SecureBootVariables)
        } else {
            (FirmwareFile::UefiCode, FirmwareFile::UefiVariables)
        };
        let (code, store) = (fds.add(firmware_file(image, code)?), image.get(variables)?);
        // An incoming guest replaces the template with its own variables.
        nvram.prepare_variables(&VariablesTemplate { store, secure_boot, loader })?;
        if secure_boot && self.config.update_keys {
            nvram.add_certificates(store)?;
        }
        let variables = fds.add(serve(&self.runtime, Medium::Variables(nvram.clone()), store.len() as u64)?);
        Ok(FirmwareFds::Uefi { code, variables })
    }

    fn start_tpm(&self) -> Result<Option<OwnedFd>, QemuError> {
        let Some(nvram) = self.nvram.clone().filter(|_| self.config.tpm) else { return Ok(None) };
        tpm::start(self.shared(), nvram).map(Some)
    }

    /// Also returns the copy of the kernel that QEMU reads.
    fn open_kernel(&self, fds: &mut InheritedFds) -> io::Result<Option<(Kernel, File)>> {
        let Some(kernel) = &self.config.kernel else { return Ok(None) };
        let copy = |path: &Path| File::open(path).and_then(memory_file);
        let (kernel, initrd) = (copy(kernel)?, self.config.initrd.as_deref().map(copy).transpose()?);
        let (image, initrd) = (fds.add(kernel.try_clone()?), initrd.map(|file| fds.add(file)));
        Ok(Some((Kernel { image, initrd, cmdline: self.config.cmdline.clone() }, kernel)))
    }
}

/// Frees the copy of an uncompressed kernel. QEMU has loaded it into the guest's memory once it is ready, and would read
/// it again only at a reset, which ends this process instead. Other kernels are read later, by the firmware.
fn release_elf(kernel: &File) -> io::Result<()> {
    let (mut magic, bytes) = ([0; 4], kernel.metadata()?.len());
    kernel.read_at(&mut magic, 0)?;
    if magic == *b"\x7fELF" {
        kernel.set_len(0)?;
        kernel.set_len(bytes)?;
    }
    Ok(())
}

fn read_firmware(path: &Path) -> Result<FirmwareImage, QemuError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(IMAGE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(failed("read the firmware image"))?;
    Ok(FirmwareImage::decode(&bytes)?)
}

fn firmware_file(image: &FirmwareImage, file: FirmwareFile) -> Result<File, QemuError> {
    memory_file(&image.get(file)?[..]).map_err(failed("copy a firmware file"))
}

/// Copies `content` into a file that QEMU can open by `/proc/self/fd`, whatever its user and sandbox.
fn memory_file(content: impl Read) -> io::Result<File> {
    let mut file = File::from(memfd_create("boot", MFdFlags::MFD_CLOEXEC)?);
    // `io::copy` would use system calls that the seccomp filter forbids.
    let mut content = BufReader::with_capacity(1 << 20, content);
    while let written @ 1.. = file.write(content.fill_buf()?)? {
        content.consume(written);
    }
    Ok(file)
}
