//! The `poolctl vm export` command: writes a VM as an appliance (.ova) that other hypervisors can import.
//!
//! ```text
//!  descriptor │ manifest │ disk │ disk │ …       lengths and checksums are filled in when a disk is written
//! ```

use crate::{
    client::{call, new_meta},
    commands::volume::{Download, Pieces, Received, check_none_skipped, download, file_failure},
    failure::{Exit, Failure},
    output::warning,
    progress::Upload,
    reference,
    session::Session,
};
use clap::{Args, ValueEnum, ValueHint};
use images::{ImageError, NewFile, VmdkStream};
use ovf::{
    Hardware,
    export::{self, Options, Source},
};
use proto::v1::{
    self, ExportVolumeRequest, ListVmSnapshotsRequest, SnapshotRef, VmRef, VolumeRef,
    snapshot_service_client::SnapshotServiceClient, vm_service_client::VmServiceClient,
    volume_service_client::VolumeServiceClient,
};
use ring::digest::{Context, Digest, SHA256, digest};
use std::{
    fmt::Write as _,
    fs::File,
    io::{self, Write},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// Size of a tar block. Headers and member contents are padded to it.
const BLOCK_BYTES: u64 = 512;

/// End-of-archive marker: two zeroed tar blocks.
const END: [u8; 1024] = [0; 1024];

/// `poolctl vm export …`
#[derive(Debug, Args)]
pub struct ExportArguments {
    /// Stopped VM, or snapshot as VM@NAME
    #[arg(value_name = "VM[@SNAPSHOT]", value_parser = reference::name)]
    vm: String,
    /// New file, such as web.ova
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Include the MAC addresses, which the guest's network configuration may depend on; the two VMs must then not run
    /// on the same network. A q35 VM also keeps its UUID
    #[arg(long)]
    keep_macs: bool,
    /// Target hypervisor, which determines the disk controller and NIC types
    #[arg(long, value_enum, default_value = "vmware")]
    target: Target,
    /// Write zeros for blocks that no replica can read, list them, and exit with code 1 if there are any
    #[arg(long)]
    skip_damaged: bool,
}

/// The hypervisor that imports the appliance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Target {
    /// IDE and PVSCSI disks, VMXNET3 NICs; also for Proxmox
    Vmware,
    /// IDE and virtio-scsi disks, virtio NICs
    Virtualbox,
}

/// File name extensions of descriptors and standalone disk images, which an archive must not have.
const OTHER_ENDINGS: [&str; 8] = ["ovf", "vmdk", "vdi", "vhd", "vhdx", "qcow2", "raw", "img"];

/// Exports a VM to a new .ova file.
///
/// # Errors
/// Fails if the VM is not stopped and no snapshot is given, the file can't be written, or the pool rejects a request.
pub async fn run(arguments: ExportArguments, session: &mut Session) -> Result<(), Failure> {
    let ExportArguments { vm: given, file: path, keep_macs, target, skip_damaged } = arguments;
    check_name(&path)?;
    let (name, snapshot) = given.split_once('@').unwrap_or((&given, ""));
    let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: name.to_owned() }).await?;
    export::check(&vm, snapshot).map_err(|error| {
        Failure::new(Exit::Blocked, error.reason_code(), format!("vm {}", vm.name), error.to_string())
            .with_remedy(error.remedy())
    })?;
    let disks = match snapshot {
        "" => present_disks(session, &vm).await?,
        snapshot => snapshot_disks(session, &vm, snapshot).await?,
    };
    let hardware = match target {
        Target::Vmware => Hardware::Vmware,
        Target::Virtualbox => Hardware::VirtualBox,
    };
    let appliance = export::describe(&vm, disks, Options { hardware, keep_macs });
    let failed = |error: ImageError| file_failure(&path, &error);
    let mut archive = Archive::begin(&path, &vm.name, &appliance).map_err(failed)?;
    let mut all_skipped = 0;
    for v1::ApplianceDisk { file, volume, snapshot, .. } in appliance.disks {
        let request =
            ExportVolumeRequest { meta: new_meta(), volume, snapshot, since: String::new(), skip_damaged };
        let write = move |size, pieces: Pieces| -> Result<Archive, ImageError> {
            archive.add_disk(&file, size, pieces)?;
            Ok(archive)
        };
        let Download { written, skipped, .. } = download(session, request, write).await?;
        all_skipped += skipped;
        archive = written.map_err(failed)?;
    }
    archive.finish().map_err(failed)?;
    appliance.warnings.iter().for_each(|text| warning(text));
    check_none_skipped(&format!("vm {given}"), all_skipped)?;
    session.output.changed(&vm, &format!("vm {given} exported to {}", path.display()))
}

/// Rejects a file extension that denotes another format, because other programs rely on the extension.
fn check_name(path: &Path) -> Result<(), Failure> {
    let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
    if !OTHER_ENDINGS.iter().any(|other| ending == *other) {
        return Ok(());
    }
    let cause = "a VM is exported as one archive (.ova) with its description and all disks";
    let remedy = format!("choose the name {}", images::quoted(&path.with_extension("ova")));
    Err(Failure::new(Exit::Usage, "USAGE", format!("file {}", path.display()), cause).with_remedy(remedy))
}

async fn present_disks(session: &mut Session, vm: &v1::Vm) -> Result<Vec<Source>, Failure> {
    let mut disks = Vec::new();
    for volume in &vm.disks {
        let request = VolumeRef { r#ref: volume.clone() };
        let size_bytes = call!(session.client, VolumeServiceClient, show, request).await?.size_bytes;
        disks.push(Source { volume: volume.clone(), snapshot: String::new(), size_bytes });
    }
    Ok(disks)
}

/// Returns the disks of a VM snapshot.
async fn snapshot_disks(session: &mut Session, origin: &v1::Vm, name: &str) -> Result<Vec<Source>, Failure> {
    let vm = origin.name.as_str();
    let request = ListVmSnapshotsRequest { vm: vm.to_owned(), ..Default::default() };
    let all = call!(session.client, VmServiceClient, list_snapshots, request).await?;
    let found = all.snapshots.iter().find(|snapshot| snapshot.name == name).cloned();
    let found = found.ok_or_else(|| {
        let cause = format!("vm {vm} has no snapshot {name}");
        Failure::new(Exit::NotFound, "SNAPSHOT_NOT_FOUND", format!("snapshot {vm}@{name}"), cause)
            .with_remedy(format!("see `poolctl vm snapshots {vm}`"))
            .suggesting(name, all.snapshots.iter().map(|snapshot| snapshot.name.as_str()))
    })?;
    if let Some(text) = export::snapshot_warning(origin, &found) {
        warning(&text);
    }
    let mut disks = Vec::new();
    for part in found.disks {
        let request = SnapshotRef { r#ref: part };
        disks.push(call!(session.client, SnapshotServiceClient, show, request).await?.into());
    }
    Ok(disks)
}

/// Builds a POSIX ustar header for an archive member.
fn header(name: &str, len: u64) -> [u8; 512] {
    let mut header = [0; 512];
    let mut put = |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
    put(0, name);
    put(100, "0000644\0");
    put(108, "0000000\0");
    put(116, "0000000\0");
    // A length of 8 GiB or more does not fit into the octal field and is stored in binary (base 256).
    if len < 1 << 33 {
        put(124, &format!("{len:011o}\0"));
    }
    put(136, "00000000000\0");
    put(148, "        ");
    put(156, "0");
    put(257, "ustar\x0000");
    if len >= 1 << 33 {
        header[124] = 0x80;
        header[128..136].copy_from_slice(&len.to_be_bytes());
    }
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    header
}

/// Writer that writes at a file offset and computes a checksum of the written data.
struct HashingWriter {
    file: File,
    at: u64,
    context: Context,
}

impl Write for HashingWriter {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let written = self.file.write_at(buffer, self.at)?;
        self.context.update(&buffer[..written]);
        self.at += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writer of an .ova archive.
struct Archive {
    file: NewFile,
    /// Offset at which the next file in the archive starts.
    at: u64,
    /// The manifest's offset in the archive, the length reserved for it, and its content so far.
    manifest_at: u64,
    manifest_len: usize,
    manifest: String,
}

fn line(name: &str, digest: &Digest) -> String {
    let mut line = format!("SHA256({name})= ");
    for byte in digest.as_ref() {
        // Ignore the result, since writing to a `String` can't fail.
        let _ = write!(line, "{byte:02x}");
    }
    line + "\n"
}

impl Archive {
    fn begin(path: &Path, vm: &str, appliance: &v1::ApplianceDescription) -> Result<Self, ImageError> {
        let mut archive = Self {
            file: NewFile::begin(path)?,
            at: 0,
            manifest_at: 0,
            manifest_len: 0,
            manifest: String::new(),
        };
        let (text, name) = (&appliance.ovf, format!("{vm}.ovf"));
        archive.add(&name, text.as_bytes())?;
        let checksum = digest(&SHA256, text.as_bytes());
        archive.manifest = line(&name, &checksum);
        // Write a placeholder for the manifest, to be filled in once the disks' checksums are known. Its length does
        // not depend on their values.
        let disks = appliance.disks.iter().map(|disk| &disk.file);
        archive.manifest_len =
            archive.manifest.len() + disks.map(|disk| line(disk, &checksum).len()).sum::<usize>();
        archive.manifest_at = archive.at + BLOCK_BYTES;
        let empty = vec![b'\n'; archive.manifest_len];
        archive.add(&format!("{vm}.mf"), &empty)?;
        Ok(archive)
    }

    fn add(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        let len = content.len() as u64;
        self.file.file().write_all_at(&header(name, len), self.at)?;
        self.file.file().write_all_at(content, self.at + BLOCK_BYTES)?;
        self.at += BLOCK_BYTES + len.next_multiple_of(BLOCK_BYTES);
        Ok(())
    }

    /// Appends a disk as its pieces arrive. Blocks the calling thread.
    fn add_disk(&mut self, name: &str, size: u64, mut pieces: Pieces) -> Result<(), ImageError> {
        let start = self.at + BLOCK_BYTES;
        let out =
            HashingWriter { file: self.file.file().try_clone()?, at: start, context: Context::new(&SHA256) };
        let (mut disk, bar) = (VmdkStream::begin(out, size)?, Upload::new(size));
        loop {
            match pieces.wait() {
                Some(Received::Piece(piece)) => {
                    disk.write(piece.offset, &piece.data)?;
                    bar.sent(piece.offset);
                }
                Some(Received::End) => break,
                // The volume's download ended early. The task that receives the data reports the cause.
                None => return Err(io::Error::other("the transfer of the volume ended early").into()),
            }
        }
        let HashingWriter { at: end, context, .. } = disk.finish()?;
        self.file.file().write_all_at(&header(name, end - start), self.at)?;
        self.manifest += &line(name, &context.finish());
        self.at = end.next_multiple_of(BLOCK_BYTES);
        Ok(())
    }

    fn finish(self) -> Result<(), ImageError> {
        let file = self.file.file();
        file.write_all_at(self.manifest.as_bytes(), self.manifest_at)?;
        file.write_all_at(&END, self.at)?;
        self.file.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn an_archive_is_not_given_the_name_of_something_else() {
        for name in ["web.ova", "web", "web.2026"] {
            assert_eq!(check_name(Path::new(name)), Ok(()), "{name}");
        }
        for name in ["out/web.ovf", "out/web.VMDK"] {
            assert!(check_name(Path::new(name)).unwrap_err().remedy.ends_with("out/web.ova"), "{name}");
        }
    }

    #[test]
    fn an_archive_is_one_for_tar_and_its_manifest_is_right() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("web.ova");
        let vm = v1::Vm { name: "web".into(), vcpus: 2, memory_bytes: 1 << 30, ..v1::Vm::default() };
        let appliance =
            export::describe(&vm, Vec::new(), Options { hardware: Hardware::Vmware, keep_macs: false });
        Archive::begin(&path, &vm.name, &appliance).unwrap().finish().unwrap();
        let script = "tar -xf web.ova && sed 's/SHA256(\\(.*\\))= \\(.*\\)/\\2  \\1/' web.mf | sha256sum -c --quiet && test -s web.ovf";
        let done = Command::new("sh").arg("-ec").arg(script).current_dir(root.path()).status().unwrap();
        assert!(done.success());
        assert_eq!(&header("a", 1 << 33)[124..136], [0x80, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0]);
    }
}
