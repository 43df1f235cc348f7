//! Tests of the readers for pipes, NBD exports, vmdk descriptors and vma archives.

use crate::*;
use md5::{Digest as _, Md5};
use proptest::{prelude::*, sample::Index};
use std::{
    fs,
    io::{Cursor, Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    process::Command,
    sync::{Arc, LazyLock, Mutex},
};

/// Runs a script in a new directory, which has the sparse `disk`.
fn shell(script: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let script =
        format!("seq 9000 > disk; truncate -s 4M disk; seq 900 >> disk; truncate -s 4101K disk; {script}");
    assert!(
        Command::new("sh").args(["-ec", &script]).current_dir(&folder).status().unwrap().success(),
        "{script}"
    );
    folder
}

fn content(extents: impl IntoIterator<Item = Result<Extent, ImageError>>) -> Result<Vec<u8>, ImageError> {
    let mut disk = Vec::new();
    for extent in extents {
        let extent = extent?;
        disk.resize(disk.len().max(extent.end() as usize), 0);
        disk[extent.offset as usize..][..extent.data.len()].copy_from_slice(&extent.data);
    }
    Ok(disk)
}

fn pipe(bytes: &[u8]) -> Result<Pipe, ImageError> {
    Pipe::open(Cursor::new(bytes.to_vec()), None)
}

fn open(path: &Path) -> Result<DiskStream, ImageError> {
    Source::open(open_image(path)?, None, &LocalFolder::of(path), &mut |_| {}).map(Into::into)
}

#[test]
fn a_pipe_is_decompressed_and_loses_a_vhd_footer() {
    skip::require_tools("qemu-img");
    let folder = shell(
        "truncate -s 5M disk; gzip -k disk; qemu-img convert -O vpc -o subformat=fixed,force_size disk disk.vhd",
    );
    let file = |name| fs::read(folder.path().join(name)).unwrap();
    let read = |bytes: &[u8], size| content(pipe(bytes)?.into_stream(size, |_| {}));
    for (name, size) in [("disk", None), ("disk.gz", None), ("disk.vhd", Some(5 << 20))] {
        assert!(read(&file(name), size).unwrap() == file("disk"), "{name}");
    }
    let packed = file("disk.gz");
    assert!(matches!(read(&packed[..packed.len() - 1], None), Err(ImageError::CutOff { .. })));
}

#[test]
fn a_raw_pipe_is_complete_only_if_something_shows_its_end() {
    let folder = shell("head -c 20123 disk > odd; gzip -k odd; truncate -s 4M ext4; mke2fs -q -t ext4 ext4");
    let read = |name: &str, size| {
        let (unchecked, reports) = std::sync::mpsc::channel();
        let input = pipe(&fs::read(folder.path().join(name)).unwrap())?;
        content(input.into_stream(size, move |len| unchecked.send(len).unwrap()))?;
        Ok::<_, ImageError>(reports.try_recv().ok())
    };
    assert!(matches!(read("odd", None), Err(ImageError::EndsInSector { len: 20_123 })));
    assert_eq!(read("disk", None).unwrap(), Some(4101 << 10));
    for (name, size) in [("odd", Some(20_123)), ("odd.gz", None), ("ext4", None)] {
        assert_eq!(read(name, size).unwrap(), None, "{name}");
    }
}

#[test]
fn data_crosses_the_files_of_a_split_vmdk() {
    skip::require_tools("qemu-img");
    for kind in ["Sparse", "Flat"] {
        let folder = shell(&format!(
            "qemu-img create -q -f vmdk -o subformat=twoGbMaxExtent{kind} a.vmdk 5G; qemu-io -c 'write -q -P 7 2047M 2M' a.vmdk"
        ));
        let stream = open(&folder.path().join("a.vmdk")).unwrap();
        assert_eq!(stream.size, Some(5 << 30));
        let data = stream.map(Result::unwrap).filter(|it| runs(&it.data).next().is_some());
        assert!(data.eq([2047, 2048].map(|mib| Extent::with_data(mib << 20, vec![7; 1 << 20]))), "{kind}");
    }
}

/// A socket that records what it reads.
struct Tap(Box<dyn Read + Send>, Box<dyn Write + Send>, Arc<Mutex<Vec<u8>>>);

impl Read for Tap {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(buffer).inspect(|len| self.2.lock().unwrap().extend(&buffer[..*len]))
    }
}

impl Write for Tap {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.1.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Reads the disk from nbdkit, and returns all that the server sent.
fn read_from_nbdkit(options: &str) -> Result<Vec<u8>, ImageError> {
    let (folder, (ours, theirs), sent) = (shell(""), UnixStream::pair()?, Arc::default());
    let theirs = std::os::fd::OwnedFd::from(theirs);
    let mut server = skip::command("nbdkit")
        .args(["-s", "--log=null"])
        .args(options.split(' '))
        .current_dir(&folder)
        .stdin(theirs.try_clone()?)
        .stdout(theirs)
        .spawn()?;
    let tap = Tap(Box::new(ours.try_clone()?), Box::new(ours), Arc::clone(&sent));
    let disk = NbdDisk::open(Box::new(tap), "", None).and_then(|it| content(DiskStream::from(it)));
    server.wait()?;
    assert!(disk? == fs::read(folder.path().join("disk"))?, "{options}");
    Ok(sent.lock().unwrap().clone())
}

#[test]
fn an_nbd_export_is_read_without_its_holes_and_no_reply_causes_a_panic() {
    assert!(read_from_nbdkit("--no-sr file disk").unwrap().len() > 4 << 20);
    assert!(
        read_from_nbdkit("--filter=error file disk error-pread-rate=1")
            .unwrap_err()
            .to_string()
            .contains("can't read")
    );
    let sent = read_from_nbdkit("file disk").unwrap();
    assert!(sent.len() < 1 << 20);
    let replay = |bytes: Vec<u8>| {
        let tap = Tap(Box::new(Cursor::new(bytes)), Box::new(std::io::sink()), Arc::default());
        DiskStream::from(NbdDisk::open(Box::new(tap), "", None)?).try_for_each(|it| it.map(drop))
    };
    proptest!(|(at in 0..300_usize, byte: u8, end: Index)| {
        prop_assert!(replay(sent[..end.index(sent.len())].to_vec()).is_err());
        let mut changed = sent.clone();
        changed[at] = byte;
        let _ = replay(changed);
    });
}

fn read_archive(bytes: &[u8]) -> Result<Vec<u8>, ImageError> {
    let (mut archive, mut extents) = (Vma::open(pipe(bytes)?)?, Vec::new());
    while let Some(more) = archive.read()? {
        extents.extend(more.into_iter().map(|(_, extent)| Ok(extent)));
    }
    content(extents)
}

#[test]
fn a_truncated_or_changed_archive_is_refused() {
    skip::require_tools("python3");
    let folder = shell(concat!(
        "python3 '",
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/imports/vma.py' /dev/null a=disk > vma"
    ));
    let [archive, disk] = ["vma", "disk"].map(|name| fs::read(folder.path().join(name)).unwrap());
    assert!(read_archive(&archive).unwrap() == disk[..4100 << 10]);
    assert!((0..archive.len()).step_by(512).all(|end| read_archive(&archive[..end]).is_err()));
    proptest!(|(at in prop_oneof![4..60_usize, 2044..2048_usize, 4128..4144_usize, 12_800..13_312_usize], flip in 1..=255_u8)| {
        let mut changed = archive.clone();
        changed[at] ^= flip;
        prop_assert!(read_archive(&changed).is_err());
        // With valid checksums, the change reaches the parser.
        for (header, sum) in [(0..12_800, 32..48), (12_800..13_312, 12_824..12_840)] {
            changed[sum.clone()].fill(0);
            let digest = Md5::digest(&changed[header]);
            changed[sum].copy_from_slice(&digest);
        }
        prop_assert!(read_archive(&changed).unwrap_or_default().len() < 5 << 20);
    });
}

static FLAT: LazyLock<Vec<u8>> = LazyLock::new(|| (0..64 * 512).map(|at| (at % 251) as u8).collect());

proptest! {
    #[test]
    fn flat_extents_are_joined_or_refused(extents in prop::collection::vec((1..40_usize, prop::option::of(0..40_usize)), 1..5)) {
        let folder = tempfile::tempdir()?;
        let (mut text, mut parts) = ("# Disk DescriptorFile\r\n".to_owned(), Vec::new());
        for (sectors, skip) in extents {
            text += &format!("RW {sectors} {}\r\n", skip.map_or("ZERO".to_owned(), |at| format!("FLAT \"a=b c.vmdk\" {at}")));
            parts.push(skip.map_or(Some(vec![0; sectors * 512]), |at| FLAT.get(at * 512..(at + sectors) * 512).map(Vec::from)));
        }
        fs::write(folder.path().join("a=b c.vmdk"), &*FLAT)?;
        fs::write(folder.path().join("a.vmdk"), text)?;
        let read = open(&folder.path().join("a.vmdk")).ok().map(|it| (it.size.unwrap() as usize, content(it).unwrap()));
        let expected = parts.into_iter().collect::<Option<Vec<_>>>().map(|it| it.concat());
        prop_assert!(read.map(|(size, disk)| disk[..size].to_vec()) == expected);
    }
}
