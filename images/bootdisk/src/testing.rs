//! Test disks: real file systems, created by their standard tools, in real partition tables.

use crate::ReadDone;
use bytes::Bytes;
use std::fs::File;
use std::io::{Cursor, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// UUID of the file systems that these helpers create.
pub const UUID: &str = "5d1b6a3c-6f0e-4f0e-9a55-1c7f0c2a9e11";

const MIB: usize = 1 << 20;
const SECTOR: usize = 512;
/// Size of a test file system in MiB: the smallest that gets a journal.
const ROOT_MIB: usize = 8;

/// A read-only in-memory disk.
pub struct Image(Vec<u8>);

impl Image {
    pub fn new(bytes: Vec<u8>) -> Arc<Self> {
        Arc::new(Self(bytes))
    }

    pub fn bytes(&self) -> Vec<u8> {
        self.0.clone()
    }
}

impl crate::Disk for Image {
    fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        let at = usize::try_from(offset).unwrap();
        done(Ok(Bytes::copy_from_slice(&self.0[at..at + len])));
    }
}

/// A disk backed by a possibly sparse file, with some bytes overridden.
pub struct PatchedImage {
    file: File,
    bytes: u64,
    changes: Vec<(u64, Vec<u8>)>,
}

impl PatchedImage {
    pub fn new(path: &Path, changes: Vec<(u64, Vec<u8>)>) -> Arc<Self> {
        let file = File::open(path).unwrap();
        Arc::new(Self { bytes: file.metadata().unwrap().len(), file, changes })
    }
}

impl crate::Disk for PatchedImage {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, offset).unwrap();
        for (at, changed) in &self.changes {
            let distance = |from: u64, to: u64| usize::try_from(to.saturating_sub(from)).unwrap();
            if let Some((to, from)) =
                bytes.get_mut(distance(offset, *at)..).zip(changed.get(distance(*at, offset)..))
            {
                let len = to.len().min(from.len());
                to[..len].copy_from_slice(&from[..len]);
            }
        }
        done(Ok(Bytes::from(bytes)));
    }
}

/// A directory tree from which a test file system is built.
pub struct Root(tempfile::TempDir);

impl Root {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Adds or replaces a file.
    pub fn file(self, path: &str, content: &str) -> Self {
        let path = self.0.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
        self
    }

    fn ext4(&self) -> Vec<u8> {
        std::fs::read(
            self.make(ROOT_MIB, &["mke2fs", "-q", "-F", "-t", "ext4", "-U", UUID, "-d", FILES]).path(),
        )
        .unwrap()
    }

    /// Creates a file system image of `mib` MiB by running `command` with the image path appended. [`FILES`] is
    /// replaced by this tree's path.
    pub fn make(&self, mib: usize, command: &[&str]) -> tempfile::NamedTempFile {
        let image = file();
        image.as_file().set_len((mib * MIB) as u64).unwrap();
        let files = self.0.path().to_str().unwrap();
        let command = command.iter().map(|word| if *word == FILES { files } else { word });
        run(&command.chain([image.path().to_str().unwrap()]).collect::<Vec<_>>());
        image
    }
}

/// Creates a temporary file, in `/dev/shm` if available, because mkfs tools sync frequently.
pub fn file() -> tempfile::NamedTempFile {
    let memory = Path::new("/dev/shm");
    let file = if memory.is_dir() {
        tempfile::NamedTempFile::new_in(memory)
    } else {
        tempfile::NamedTempFile::new()
    };
    file.unwrap()
}

/// Placeholder for the source directory in an mkfs command.
pub const FILES: &str = "{files}";

/// Writes a `mkfs.xfs` prototype file that lists the tree's files. Names must not contain spaces.
pub fn prototype(root: &Root) -> tempfile::NamedTempFile {
    fn add(folder: &Path, list: &mut String) {
        for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let (path, name) = (entry.path(), entry.file_name().into_string().unwrap());
            if path.is_dir() {
                *list += &format!("{name} d--755 0 0\n");
                add(&path, list);
                *list += "$\n";
            } else {
                *list += &format!("{name} ---644 0 0 {}\n", path.display());
            }
        }
    }
    let mut list = "/\n0 0\nd--755 0 0\n".to_owned();
    add(root.0.path(), &mut list);
    let file = file();
    std::fs::write(file.path(), list + "$\n").unwrap();
    file
}

/// Runs a program, also if it is in `/usr/sbin` and not on `PATH`, and returns its output.
pub fn run(command: &[&str]) -> String {
    let (program, arguments) = command.split_first().unwrap();
    if ["unshare", "losetup"].contains(program) {
        skip::require(skip::Need::Root);
    }
    if ["sh", "env", "unshare"].contains(program) {
        skip::require_tools(&arguments.join(" "));
    }
    let mut command = skip::command(program);
    // `mkfs.xfs` creates file systems below 300 MiB only if these test variables are set.
    let command = command.args(arguments).envs([("TEST_DIR", "1"), ("TEST_DEV", "1"), ("QA_CHECK_FS", "1")]);
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{program}: {text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

/// Mounts an image in a private mount namespace, runs a script in its root, and returns a copy of the image as a power
/// failure at the end of the script would leave it.
pub fn crash(image: &Path, options: &str, script: &str) -> tempfile::NamedTempFile {
    let (folder, copy) = (tempfile::tempdir().unwrap(), file());
    let steps = format!(
        "mount {options} \"$0\" \"$1\"; cd \"$1\"; {script}\ncp --sparse=always \"$0\" \"$2\"; cd /; umount \"$1\""
    );
    let paths = [image, folder.path(), copy.path()].map(|path| path.to_str().unwrap());
    run(&[&["unshare", "--mount", "sh", "-ec", &steps], paths.as_slice()].concat());
    copy
}

/// Builders of test disks with ext4 file systems.
pub struct Disk;

impl Disk {
    pub fn whole(root: &Root) -> Arc<Image> {
        Image::new(root.ext4())
    }

    pub fn mbr(roots: &[&Root]) -> Arc<Image> {
        let (mut disk, parts) = Self::lay_out(roots);
        Self::table(&mut disk, &parts.iter().map(|start| (0x83, *start, ROOT_MIB * MIB)).collect::<Vec<_>>());
        Image::new(disk)
    }

    pub fn gpt(roots: &[&Root]) -> Arc<Image> {
        Image::new(gpt(&roots.iter().map(|root| ([0x42; 16], root.ext4())).collect::<Vec<_>>()))
    }

    /// Lays out the file systems consecutively from offset 1 MiB, and returns the disk and their offsets.
    fn lay_out(roots: &[&Root]) -> (Vec<u8>, Vec<usize>) {
        let mut disk = vec![0; MIB];
        let mut parts = Vec::new();
        for root in roots {
            parts.push(disk.len());
            disk.extend(root.ext4());
        }
        disk.extend(vec![0; MIB]);
        (disk, parts)
    }

    fn table(disk: &mut [u8], parts: &[(u8, usize, usize)]) {
        disk[510..512].copy_from_slice(&[0x55, 0xaa]);
        for (index, (kind, start, bytes)) in parts.iter().enumerate() {
            let entry = &mut disk[446 + index * 16..][..16];
            entry[4] = *kind;
            entry[8..12].copy_from_slice(&u32::try_from(start / SECTOR).unwrap().to_le_bytes());
            entry[12..16].copy_from_slice(&u32::try_from(bytes / SECTOR).unwrap().to_le_bytes());
        }
    }
}

/// Builds a GPT disk from pairs of type GUID and partition content.
pub fn gpt(parts: &[([u8; 16], Vec<u8>)]) -> Vec<u8> {
    let mut disk = vec![0; MIB];
    for (index, (kind, content)) in parts.iter().enumerate() {
        let (first, last) = (disk.len() / SECTOR, (disk.len() + content.len()) / SECTOR - 1);
        let entry = &mut disk[2 * SECTOR + index * 128..][..128];
        entry[..16].copy_from_slice(kind);
        entry[32..40].copy_from_slice(&(first as u64).to_le_bytes());
        entry[40..48].copy_from_slice(&(last as u64).to_le_bytes());
        disk.extend(content);
    }
    disk.extend(vec![0; MIB]);
    let size = disk.len();
    Disk::table(&mut disk, &[(0xee, SECTOR, size - SECTOR)]);
    disk[SECTOR..SECTOR + 8].copy_from_slice(b"EFI PART");
    disk[SECTOR + 72] = 2;
    disk[SECTOR + 80] = 128;
    disk[SECTOR + 84] = 128;
    disk
}

/// Builds a FAT file system with the given files.
pub fn fat(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut disk = vec![0; ROOT_MIB * MIB];
    let options = fatfs::FormatVolumeOptions::new().volume_id(0x1234_abcd).volume_label(*b"ESP        ");
    fatfs::format_volume(Cursor::new(&mut disk), options).unwrap();
    let system = fatfs::FileSystem::new(Cursor::new(&mut disk), fatfs::FsOptions::new()).unwrap();
    for (path, content) in files {
        let (folders, name) = path.rsplit_once('/').unwrap_or(("", path));
        let mut folder = system.root_dir();
        for part in folders.split('/').filter(|part| !part.is_empty()) {
            folder = folder.create_dir(part).unwrap();
        }
        folder.create_file(name).unwrap().write_all(content).unwrap();
    }
    system.unmount().unwrap();
    disk
}

/// Builds a UEFI (PE) executable with the given sections.
pub fn program(sections: &[(&str, &[u8])]) -> Vec<u8> {
    const TABLE: usize = 64 + 24;
    let mut file = vec![0; TABLE + 40 * sections.len()];
    file[..2].copy_from_slice(b"MZ");
    file[60] = 64;
    file[64..68].copy_from_slice(b"PE\0\0");
    file[70] = u8::try_from(sections.len()).unwrap();
    for (index, (name, content)) in sections.iter().enumerate() {
        let start = file.len().next_multiple_of(SECTOR);
        file.resize(start, 0);
        file.extend(*content);
        file.resize(file.len().next_multiple_of(SECTOR), 0);
        let stored = file.len() - start;
        let header = &mut file[TABLE + 40 * index..][..40];
        header[..name.len()].copy_from_slice(name.as_bytes());
        for (at, number) in [(8, content.len()), (16, stored), (20, start)] {
            header[at..at + 4].copy_from_slice(&u32::try_from(number).unwrap().to_le_bytes());
        }
    }
    file
}

/// Recomputes the checksum of a corrupted block, so that the test reaches the code behind the checksum check.
pub type Repair = fn(&mut [u8]);

/// Corrupts random bytes of a disk image, half of them near the partition table and superblock.
pub struct Corrupter {
    image: PathBuf,
    /// Offsets of the non-zero blocks, which are the ones worth corrupting.
    used: Vec<u64>,
    block_bytes: usize,
    repair: Option<Repair>,
}

impl Corrupter {
    pub fn of_file(image: &Path, block_bytes: usize, repair: Option<Repair>) -> Self {
        let file = File::open(image).unwrap();
        let (mut used, mut block) = (Vec::new(), vec![0; block_bytes]);
        for at in (0..file.metadata().unwrap().len()).step_by(block_bytes) {
            if file.read_exact_at(&mut block, at).is_ok() && block.iter().any(|byte| *byte != 0) {
                used.push(at);
            }
        }
        Self { image: image.to_owned(), used, block_bytes, repair }
    }

    /// Returns the corrupted blocks for a seed, with their offsets.
    pub fn changes(&self, seed: u64) -> Vec<(u64, Vec<u8>)> {
        let mut draw = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let mut next = || {
            let mut word = [0; 8];
            draw.fill(&mut word);
            usize::try_from(u64::from_le_bytes(word) >> 1).unwrap()
        };
        let file = File::open(&self.image).unwrap();
        let mut changes: Vec<(u64, Vec<u8>)> = Vec::new();
        for _ in 0..next() % 8 + 1 {
            // Half of the time, corrupt one of the first blocks, which hold the superblock and the top-level metadata.
            let among = if next().is_multiple_of(2) { self.used.len().min(12) } else { self.used.len() };
            let at = self.used[next() % among];
            if !changes.iter().any(|(changed, _)| *changed == at) {
                let mut block = vec![0; self.block_bytes];
                file.read_exact_at(&mut block, at).unwrap();
                changes.push((at, block));
            }
            let (_, block) = changes.iter_mut().find(|(changed, _)| *changed == at).unwrap();
            let meant: Vec<usize> = (0..block.len()).filter(|at| block[*at] != 0).collect();
            for _ in 0..next() % 3 + 1 {
                let at = if meant.is_empty() { next() % block.len() } else { meant[next() % meant.len()] };
                block[at] = [0, 1, 0x7f, 0x80, 0xff, next().to_le_bytes()[0]][next() % 6];
            }
            if let Some(repair) = self.repair {
                repair(block);
            }
        }
        changes
    }
}
