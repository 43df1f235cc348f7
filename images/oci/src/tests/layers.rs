//! Layers that are applied, and layers that are refused.

use super::*;
use crate::layer::Reader;
use crate::limits::FILES_MAX;
use std::os::unix::fs::MetadataExt as _;

#[test]
fn upper_layers_change_lower_ones() {
    for (layers, expected) in [
        ("a=1 b/c=2 | .wh.a .wh.b .wh.absent x/.wh.y", ""),
        ("a=1 | a=2 .wh.a", "a=2"),
        ("d/old d/e/old | d/e/new d/.wh..wh..opq d/late", "d/ d/e/ d/e/new d/late"),
        ("a | .wh..wh..opq b", "b"),
        ("a=1 b~a | a=2 c~./b c~c", "a=2 b=1 c=1"),
        ("a/b c d>a | a=1 c/ d/", "a=1 c/ d/"),
        ("run/ var/run>/run | /var/run/pid=1", "run/ run/pid=1 var/ var/run>/run"),
        ("u/ d/lib>../u | d/lib/so", "d/ d/lib>../u u/ u/so"),
        ("a/up>../../../src/app", "a/ a/up>../../../src/app"),
        ("here>. up>here/.. up/a", "a here>. up>here/.."),
        ("a=1 up>../.. b~up/a c~up", "a=1 b=1 c>../.. up>../.."),
        ("a d/b up>.. | up/.wh.a up/.wh.root up/d/.wh..wh..opq", "d/ up>.."),
        ("a=1 link>a | link=2", "a=1 link=2"),
        ("lib/so | usr/so | lib>usr lib/.wh.so", "lib>usr usr/ usr/so"),
        ("./ null! zero~null mtab>/proc/mounts", "mtab>/proc/mounts"),
    ] {
        let folder = folder();
        let root = folder.path().join("root");
        apply(&root, layers.split('|').map(layer)).unwrap();
        assert_eq!(listing(&root, "").join(" "), expected, "{layers}");
    }
}

#[test]
fn bad_layers_are_refused_by_name() {
    let deep = member(EntryType::GNULongName, "n", "d/".repeat(200).as_bytes());
    let pax = |records: &str| [member(EntryType::XHeader, "x", records.as_bytes()), layer("a=1")].concat();
    for (bytes, cause) in [
        (layer("a/../../b"), "entry `a/../../b`: a path with `..`"),
        (layer("up>../root up/a"), "no target inside the root"),
        (layer("a~../b"), "the link to `../b` leaves the root"),
        (layer("a~/absent"), "no target inside the root"),
        (layer("a>/absent a/b"), "no target inside the root"),
        (layer("a>b b>a a/c"), "loop of symbolic links"),
        (layer("a/.wh..."), "whiteout"),
        (layer(".>a"), "Is a directory"),
        (header(EntryType::Regular, "a", "", 65 << 30), "size limit of 64"),
        (header(EntryType::XHeader, "x", "", 1 << 30), "headers exceed"),
        (header(EntryType::XGlobalHeader, "g", "", 0).repeat(3000), "headers exceed"),
        ([deep, layer("a")].concat(), "128 levels"),
        (pax("18 uid=4294967295\n"), "owner 4294967295"),
        (pax("21 GNU.sparse.size=1\n22 GNU.sparse.map=5,1\n"), "sparse map"),
        (header(EntryType::Regular, "a", "", 10), "truncated"),
        (b"<html>".to_vec(), "not a tar archive"),
    ] {
        assert_refused(apply(&folder().path().join("root"), [bytes]), cause);
    }
}

#[test]
fn files_and_padding_count_against_the_limits() {
    let folder = folder();
    let mut tree = Tree::create(&folder.path().join("root"), ContainerKind::Application).unwrap();
    tree.files = FILES_MAX - 2;
    assert_refused(tree.apply(&layer("implied/folders/count/")[..]), "limit of 1000000 files");
    assert_refused(Reader::new(std::io::repeat(0), 1 << 20).next_entry(), "size limit");
    assert_refused(tree.space.require(1 << 60), "too little free space");
}

#[test]
fn a_folder_has_only_the_attributes_of_its_last_layer() {
    let folder = folder();
    let with = |name| {
        [member(EntryType::XHeader, "x", format!("25 SCHILY.xattr.user.{name}=\n\n").as_bytes()), layer("d/")]
            .concat()
    };
    apply(&folder.path().join("root"), [with("a"), with("b")]).unwrap();
    let len = |name| rustix::fs::getxattr(folder.path().join("root/d"), name, &mut [0_u8; 8]).ok();
    assert_eq!([len("user.a"), len("user.b")], [None, Some(1)]);
}

#[test]
fn text_acls_are_kept_with_the_accounts_of_the_archive() {
    let with = |group: &str| {
        let record = format!(" SCHILY.acl.access=user::rw-\ngroup::---,{group}\nmask::r--\nother::---\n\n");
        let header = member(EntryType::XHeader, "x", format!("{}{record}", record.len() + 2).as_bytes());
        [header, layer("journal=1 etc/group=adm:x:77:")].concat()
    };
    for (group, id) in [("group:adm:r--", 77_u32), ("group:adm:r--:4", 4), ("group:9:r--", 9)] {
        let folder = folder();
        apply(&folder.path().join("root"), [with(group)]).unwrap();
        let mut value = [0_u8; 44];
        rustix::fs::getxattr(folder.path().join("root/journal"), "system.posix_acl_access", &mut value)
            .unwrap();
        // The owning group gets nothing, although the mode's group bits allow reading.
        assert_eq!(
            value[12..28],
            [[4, 0, 0, 0], [0xff; 4], [8, 0, 4, 0], id.to_le_bytes()].concat(),
            "{group}"
        );
    }
    assert_refused(apply(&folder().path().join("root"), [with("group:staff:r--")]), "group:staff");
}

/// Returns archives of GNU tar with a sparse file and long names, one in each format.
pub fn gnu_archives(folder: &Path) -> [Vec<u8>; 4] {
    let files = "mkdir in; cd in; long=$(printf %0200d 0); echo text > $long; ln -s $long link
        for at in 1 2 3 4 5 6; do echo $at | dd of=holes bs=256K seek=$at; done; truncate -s 2M holes";
    shell(folder, files);
    let formats = ["gnu", "pax --sparse-version=0.0", "pax --sparse-version=0.1", "pax --sparse-version=1.0"];
    formats.map(|format| shell(folder, &format!("tar -cS -C in --format={format} .")))
}

#[test]
fn sparse_files_and_long_names_are_read_in_all_formats() {
    let folder = folder();
    for archive in gnu_archives(folder.path()) {
        apply(&folder.path().join("out"), [archive]).unwrap();
        assert!(folder.path().join("out/holes").metadata().unwrap().blocks() < 200);
        shell(folder.path(), "diff -r in out >&2; rm -r out");
    }
}
