//! Tests of appliance packages, both as directories and as archives.

use super::*;
use crate::upload::{Description, describe_decompressed};
use crate::{Inspection, inspect};
use std::collections::BTreeMap;

/// Opens an appliance and returns its manifest warnings and its first disk.
fn import(path: &Path) -> Result<(Vec<String>, OpenDisk), PackageError> {
    let package = Package::open(path)?;
    Ok((package.verify(&mut |_, _| {})?, package.disk(&package.appliance().machines[0].disks[0])?))
}

fn refusal(path: &Path) -> String {
    import(path).err().unwrap_or_else(|| panic!("{} is accepted", path.display())).to_string()
}

const DESCRIPTOR: &str = r#"<Envelope xmlns:ovf="a"><References><File ovf:id="f" ovf:href="my%20disk.vmdk"/></References>
    <DiskSection><Disk ovf:diskId="d" ovf:fileRef="f" ovf:capacity="1"/></DiskSection><VirtualSystem ovf:id="web">
    <VirtualHardwareSection><Item><ResourceType>3</ResourceType><VirtualQuantity>1</VirtualQuantity></Item>
    <Item><ResourceType>4</ResourceType><VirtualQuantity>64</VirtualQuantity></Item>
    <Item><ResourceType>17</ResourceType><HostResource>/disk/d</HostResource></Item></VirtualHardwareSection></VirtualSystem></Envelope>"#;

/// Packages `files` as an appliance in two forms, a directory and an archive that starts with the OVF descriptor.
fn packed(root: &Path, files: &[(&str, &[u8])]) -> [PathBuf; 2] {
    packed_with(root, DESCRIPTOR, files)
}

fn packed_with(root: &Path, descriptor: &str, files: &[(&str, &[u8])]) -> [PathBuf; 2] {
    let utf16 = "\u{feff}".chars().chain(descriptor.chars()).map(|letter| letter as u16);
    std::fs::write(root.join("a.ovf"), utf16.flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    let mut tar = std::process::Command::new("tar");
    tar.arg("-cf").arg(root.join("a.ova")).arg("-C").arg(root).arg("./a.ovf");
    for (name, content) in files {
        std::fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        std::fs::write(root.join(name), content).unwrap();
        tar.arg(format!("./{name}"));
    }
    assert!(tar.status().unwrap().success());
    [root.join("a.ovf"), root.join("a.ova")]
}

#[test]
fn no_symbolic_link_leads_out_of_the_directory() {
    for link in ["my disk.vmdk", "my disk.vmdk.000000000", "a.mf"] {
        let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&outside, [7; 512]).unwrap();
        let disk = if link == "a.mf" { "my disk.vmdk" } else { "copy" };
        let [descriptor, _] = packed(root.path(), &[(disk, &[7; 512])]);
        std::os::unix::fs::symlink(&outside, root.path().join(link)).unwrap();
        assert!(refusal(&descriptor).contains("outside the directory"), "{link}");
    }
    let root = tempfile::tempdir().unwrap();
    let [descriptor, _] = packed(root.path(), &[("disks/copy", &[7; 512])]);
    std::os::unix::fs::symlink("disks/copy", root.path().join("my disk.vmdk")).unwrap();
    assert!(import(&descriptor).is_ok());
}

#[test]
fn a_disk_is_found_by_the_name_that_its_maker_meant_whole_or_in_pieces() {
    let disk = vec![7; 10_000];
    let pieces = [("my disk.vmdk.000000000", &disk[..6000]), ("my disk.vmdk.000000001", &disk[6000..])];
    for files in [&[("my disk.vmdk", &disk[..])][..], &[("my%20disk.vmdk", &disk[..])], &pieces] {
        let root = tempfile::tempdir().unwrap();
        for path in packed(root.path(), files) {
            let (warnings, disk_read) = import(&path).unwrap();
            assert!(warnings.is_empty(), "there is no manifest");
            let mut buffer = vec![0; 16 << 10];
            let step = disk_read.source.unwrap().next(&mut buffer).unwrap();
            assert_eq!(step, images::Step::Data { offset: 0, len: 12_288 }, "{files:?}");
            assert!(buffer[..10_000] == disk);
        }
    }
}

#[test]
fn an_archive_of_a_whole_folder_is_read_as_one_of_its_files() {
    let root = tempfile::tempdir().unwrap();
    let (folder, path) = (root.path().join("my web"), root.path().join("web.ova"));
    std::fs::create_dir(&folder).unwrap();
    packed(&folder, &[("my disk.vmdk", &[7; 9000][..])]);
    let open = || {
        let mut tar = std::process::Command::new("tar");
        tar.arg("-cf").arg(&path).arg("-C").arg(root.path()).arg("my web");
        assert!(tar.status().unwrap().success());
        import(&path)
    };
    assert!(open().is_ok());
    std::fs::write(folder.join("a.mf"), "SHA1(my disk.vmdk)= 00\n").unwrap();
    assert!(open().err().unwrap().to_string().contains("manifest"));
}

#[test]
fn what_is_missing_or_unchecked_shows_before_anything_is_made() {
    let root = tempfile::tempdir().unwrap();
    for path in packed(root.path(), &[]) {
        let refused = refusal(&path);
        assert!(refused.contains("my%20disk.vmdk"), "{refused:?}");
    }
    let other = ("a.mf", &b"MD5(my disk.vmdk)= 00\nSHA1(left out.iso)= 00\n"[..]);
    for path in packed(root.path(), &[("my disk.vmdk", &[7; 9000][..]), other]) {
        let (warnings, _) = import(&path).unwrap();
        assert!(matches!(&warnings[..], [only] if only.ends_with("\"my disk.vmdk\"")), "{warnings:?}");
    }
    let wrong = ("a.mf", &b"SHA1(my disk.vmdk)= 00\n"[..]);
    for path in packed(root.path(), &[("my disk.vmdk", &[7; 9000][..]), wrong]) {
        assert!(refusal(&path).contains("manifest"));
    }
}

#[test]
fn a_descriptor_beside_its_disks_names_nothing_elsewhere() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("folder");
    std::fs::create_dir(&folder).unwrap();
    let (path, outside) = (folder.join("a.ovf"), root.path().join("disk.vmdk"));
    std::fs::write(&outside, [7; 9000]).unwrap();
    let absolute = outside.to_str().unwrap();
    for name in ["../disk.vmdk", absolute, "%2e%2e/disk.vmdk", "..%2fdisk.vmdk", "a/../../disk.vmdk", ""] {
        std::fs::write(&path, DESCRIPTOR.replace("my%20disk.vmdk", name)).unwrap();
        assert!(Package::open(&path).is_err(), "{name}");
    }
}

/// Returns the test OVF descriptor with its file renamed to `d` and given the extra attributes `file`. The attributes
/// `disk` replace the disk's capacity.
fn declaring(file: &str, disk: &str) -> String {
    DESCRIPTOR.replace("\"my%20disk.vmdk\"", &format!("\"d\" {file}")).replace("ovf:capacity=\"1\"", disk)
}

/// Checks that the package is rejected both as a directory and as an archive, with an error that contains `words`.
fn assert_refused(descriptor: &str, files: &[(&str, &[u8])], words: &str) {
    let root = tempfile::tempdir().unwrap();
    for path in packed_with(root.path(), descriptor, files) {
        let refused = refusal(&path);
        assert!(refused.contains(words), "{refused}");
    }
}

const BLOCK: &[u8] = &[7; 4096];

#[test]
fn a_file_that_is_shorter_than_declared_is_refused() {
    assert_refused(
        &declaring("size='8192'", ""),
        &[("d", BLOCK)],
        "\"d\" is cut off: it has 4096 of 8192 bytes",
    );
    let root = tempfile::tempdir().unwrap();
    let [_, archive] = packed_with(root.path(), &declaring("", ""), &[("d", &[7; 90_000])]);
    File::options().write(true).open(&archive).unwrap().set_len(50_000).unwrap();
    assert!(refusal(&archive).contains("\"d\" is cut off"));
}

#[test]
fn a_missing_or_short_chunk_is_named() {
    let [zero, one, two] = ["d.000000000", "d.000000001", "d.000000002"].map(|name| (name, BLOCK));
    let (whole, without_size) = (declaring("size='12288' chunkSize='4096'", ""), declaring("", ""));
    for descriptor in [&whole, &without_size] {
        assert_refused(descriptor, &[zero, two], "\"d.000000001\" is missing");
        assert_refused(descriptor, &[one, two], "\"d.000000000\" is missing");
        assert_refused(descriptor, &[zero, (one.0, &BLOCK[1..]), two], "\"d.000000001\" is cut off");
    }
    // Check that a missing last chunk is detected by any of the declared file size, the disk's capacity or the
    // manifest.
    let last = "\"d.000000002\" is missing";
    assert_refused(&whole, &[zero, one], last);
    assert_refused(&declaring("chunkSize='4096'", "capacity='12288'"), &[zero, one], last);
    assert_refused(&without_size, &[zero, one, ("a.mf", b"SHA1(d.000000002)= 00")], last);
    assert_refused(&whole, &[zero, one, two, ("a.mf", b"SHA1(d)= 00")], "checksum");
}

#[test]
fn a_file_without_the_header_of_its_format_is_not_taken_for_raw() {
    let vmdk = "capacity='9000000' format='http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized'";
    assert_refused(&declaring("", vmdk), &[("d", BLOCK)], "declares it as vmdk");
    assert_refused(&declaring("compression='gzip'", ""), &[("d", BLOCK)], "declares it as compressed");
}

#[test]
fn a_disk_gets_the_larger_of_its_capacity_and_its_image() {
    for (file, capacity, expected, warns) in
        [("size='4096'", 9000, 9000, false), ("size='9'", 9, 4096, false), ("size='-1'", 9000, 9000, true)]
    {
        let root = tempfile::tempdir().unwrap();
        let descriptor =
            declaring(file, &format!("capacity='{capacity}'")).replace("href=\"d\"", "href=\"disks/d\"");
        for path in packed_with(root.path(), &descriptor, &[("disks/d", BLOCK)]) {
            let (_, disk) = import(&path).unwrap();
            assert_eq!((disk.size_bytes, disk.warning.is_some()), (expected, warns), "{file}");
        }
    }
}

#[test]
fn a_delta_disk_is_merged_with_its_parent() {
    let descriptor = declaring("/><File id='g' href='base'", "parentRef='b'/><Disk diskId='b' fileRef='g'");
    let mut delta = images::VmdkStream::begin(Vec::new(), 128 << 10).unwrap();
    delta.write(64 << 10, &[2; 64 << 10]).unwrap();
    let (delta, base) = (delta.finish().unwrap(), [1; 128 << 10]);
    let root = tempfile::tempdir().unwrap();
    for path in packed_with(root.path(), &descriptor, &[("d", &delta), ("base", &base)]) {
        let mut buffer = vec![0; 128 << 10];
        import(&path).unwrap().1.source.unwrap().next(&mut buffer).unwrap();
        assert!(buffer == [[1; 64 << 10], [2; 64 << 10]].concat());
    }
    assert_refused(&descriptor, &[("d", &delta)], "\"base\" is missing");
    assert_refused(&descriptor, &[("d", &base), ("base", &base)], "differences from a parent");
}

#[test]
fn excerpts_of_an_archive_give_the_same_verdict_without_its_disks() {
    let verdict = |archive: &[u8]| {
        let mut excerpts = BTreeMap::new();
        loop {
            match inspect(archive.len() as u64, excerpts.clone())? {
                Inspection::Needs(range) => {
                    let data = archive[range.start as usize..range.end as usize].to_vec();
                    assert!(!data.ends_with(&[7]) && excerpts.insert(range.start, data).is_none());
                }
                Inspection::Done(Description::Complete(appliance)) => return Ok(appliance),
                Inspection::Done(Description::Compressed(packing, _)) => {
                    return describe_decompressed(packing, Vec::new());
                }
            }
        }
    };
    let root = tempfile::tempdir().unwrap();
    let [descriptor, path] = packed(root.path(), &[("my disk.vmdk", &[7; 90_000])]);
    let archive = std::fs::read(&path).unwrap();
    assert_eq!(&verdict(&archive).unwrap(), Package::open(&path).unwrap().appliance());
    assert!(matches!(verdict(&archive[..50_000]), Err(PackageError::CutOff { .. })));
    assert!(matches!(verdict(&std::fs::read(descriptor).unwrap()), Err(PackageError::NotArchive)));
    assert!(matches!(verdict(b"\x1f\x8b\x08\0"), Err(PackageError::Packed(_))));
    assert!(matches!(verdict(b""), Err(PackageError::NotAppliance)));
}
