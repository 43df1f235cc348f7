//! The layouts of image archives and root archives.

use super::*;
use crate::{Progress, unpack};
use catalogue::confined::UnpackOrder;

/// Unpacks the output of the command `filter`, and returns the image's reference and the content of its file `/a`.
fn unpacked(archive: &[u8], filter: &str, order: &UnpackOrder) -> Result<String> {
    skip::require_tools("mke2fs");
    let folder = folder();
    fs::write(folder.path().join("plain"), [archive, &[0; 1024]].concat())?;
    shell(folder.path(), &format!("< plain {filter} > file"));
    let (image, _) = unpack(order, folder.path(), folder.path(), &Progress::default())?;
    let content = shell(folder.path(), "PATH=$PATH:/sbin; e2fsck -fn disk >&2; debugfs -R 'cat a' disk");
    Ok(format!("{} {}", image.reference, String::from_utf8_lossy(&content)))
}

fn named(image: &str) -> UnpackOrder {
    UnpackOrder::Archive { file: "file".into(), image: image.into() }
}

fn file(name: &str, content: &[u8]) -> Vec<u8> {
    member(EntryType::Regular, name, content)
}

fn blob_path(content: &[u8]) -> String {
    format!("blobs/{}", digest(content).replace(':', "/"))
}

#[test]
fn dockers_old_layout_has_linked_layers_and_several_images() {
    let (one, two) = (layer("a=1"), layer("a=2"));
    let images = json!([
        {"Config": "c", "RepoTags": ["app:1", "app:latest"], "Layers": ["1/layer.tar", "2/layer.tar", "3/layer.tar"]},
        {"Config": "c", "RepoTags": ["swapped:1"], "Layers": ["1/layer.tar", "1/layer.tar", "2/layer.tar"]},
        {"Config": "c", "RepoTags": ["short:1"], "Layers": null},
        {"Config": "arm", "RepoTags": ["arm:1"]},
        {"Config": "../plain", "RepoTags": ["outside:1"]},
    ]);
    let archive = [
        layer("3/layer.tar>../1/layer.tar"),
        file("1/layer.tar", &one),
        file("./2/layer.tar", &two),
        file("c", &config("amd64", &[&one, &two, &one])),
        file("arm", &config("arm64", &[])),
        file("manifest.json", &bytes(&images)),
    ]
    .concat();
    assert_eq!(unpacked(&archive, "gzip", &named("app")).unwrap(), "docker.io/library/app:latest 1");
    for (image, cause) in [
        ("", "it has: app:1, swapped:1"),
        ("swapped:1", "layer 2: wrong digest"),
        ("short:1", "number of layers"),
        ("arm:1", "linux/arm64"),
        ("outside:1", "lacks the file"),
    ] {
        assert_refused(unpacked(&archive, "cat", &named(image)), cause);
    }
    assert_refused(
        unpacked(&archive, "cat", &UnpackOrder::Root { file: "file".into() }),
        "poolctl container import",
    );
}

#[test]
fn oci_archives_and_dockers_new_layout_have_nested_indexes() {
    let (content, arm) = (layer("a=original"), config("arm64", &[]));
    let config = config("amd64", &[&content]);
    let manifest = bytes(&json!({"config": descriptor(&config), "layers": [descriptor(&content)]}));
    let nested = index("amd64", &manifest);
    let mut entry = descriptor(&nested);
    entry["annotations"]["org.opencontainers.image.ref.name"] = json!("v1");
    let mut archive =
        [&content, &config, &arm, &manifest, &nested].map(|it| file(&blob_path(it), it)).concat();
    archive.extend(file("index.json", &bytes(&json!({"manifests": [entry]}))));
    assert_eq!(unpacked(&archive, "cat", &named("r.test/a:2")).unwrap(), "r.test/a:2 original");
    assert_refused(unpacked(&archive, "sed s/original/tampered/", &named("")), "layer 1: wrong digest");
    assert_refused(unpacked(&archive, "sed s/diff_ids/DIFF_IDS/", &named("")), "wrong digest");
    archive.extend(file("manifest.json", &bytes(&json!([{"Config": blob_path(&arm), "RepoTags": null}]))));
    assert_eq!(unpacked(&archive, "cat", &named("")).unwrap(), " original");
}

#[test]
fn root_archives_are_complete_systems_for_this_processor() {
    let (root, order) =
        (layer("a=1 lib/init sbin/init>/lib/init"), UnpackOrder::Root { file: "file".into() });
    for filter in ["xz", "zstd", "bzip2"] {
        assert_eq!(unpacked(&root, filter, &order).unwrap(), " 1");
    }
    assert_eq!(unpacked(&layer("metadata.yaml rootfs/a=2 rootfs/sbin/init"), "cat", &order).unwrap(), " 2");
    for filter in ["head -c -1024", "gzip | head -c -4"] {
        assert_refused(unpacked(&root, filter, &order), "truncated");
    }
    let arm = [&b"\x7fELF"[..], &[0; 14], &[183, 0]].concat();
    assert_refused(unpacked(&file("sbin/init", &arm), "cat", &order), "linux/arm64");
    assert_refused(unpacked(&root, "cat", &named("")), "--rootfs");
}

#[test]
fn a_squashfs_root_is_refused_with_the_command_that_converts_it() {
    let superblock = [&b"hsqs"[..], &[1; 24], &[4, 0, 0, 0]].concat();
    for order in [UnpackOrder::Root { file: "file".into() }, named("")] {
        assert_refused(unpacked(&superblock, "cat", &order), "sqfs2tar");
    }
}
