//! Random and damaged layers. `PROPTEST_CASES` sets the number of cases.

use super::layers::gnu_archives;
use super::{apply, folder, layer, listing};
use crate::layer::Reader;
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
};
use std::os::unix::fs::MetadataExt as _;
use std::sync::LazyLock;
use std::{fs, io};

static ARCHIVES: LazyLock<[Vec<u8>; 4]> = LazyLock::new(|| gnu_archives(folder().path()));

/// An entry in the notation of [`layer`]. `@` stands for the absolute path of a folder beside the root.
fn word() -> impl Strategy<Value = String> {
    let path = |parts: &'static [&str]| vec(select(parts), 1..3).prop_map(|parts| parts.join("/"));
    let name = path(&["a", "a", "a", "b", "b", "b", "kept", ".wh.a", ".wh.kept", ".wh..wh..opq"]);
    let target = prop_oneof![
        3 => path(&["a", "b", ".", ".", "..", "kept"]),
        1 => select(&["@", "@/kept", "a/../outside", "../outside"][..]).prop_map(str::to_owned),
    ];
    (name, select(&["/", "/", "=x", "!", ">$", ">$", ">$", "~$"][..]), target)
        .prop_map(|(name, kind, target)| name + &kind.replace('$', &target))
}

proptest! {
    #[test]
    fn nothing_outside_the_root_changes(layers in vec(vec(word(), 1..4), 1..4)) {
        let folder = folder();
        let (root, outside) = (folder.path().join("root"), folder.path().join("outside"));
        fs::create_dir(&outside)?;
        fs::write(outside.join("kept"), "1")?;
        let facts = || [&outside, &outside.join("kept")].map(|path| path.metadata().map(|it| (it.mtime(), it.nlink())).ok());
        let before = facts();
        let _ = apply(&root, layers.iter().map(|words| layer(&words.join(" ").replace('@', &outside.to_string_lossy()))));
        prop_assert_eq!(facts(), before);
        fs::remove_dir_all(root)?;
        prop_assert_eq!(listing(folder.path(), ""), ["outside/", "outside/kept=1"]);
    }

    #[test]
    fn a_damaged_archive_gives_consistent_entries_or_an_error(
        format in 0..4_usize,
        changes in vec((any::<Index>(), prop_oneof![any::<u8>(), select(&b"01379\n ,=xSL\0\x80\xff"[..])]), 1..8),
        cut in proptest::option::weighted(0.1, any::<Index>()),
    ) {
        let mut archive = ARCHIVES[format].clone();
        let used: Vec<_> = (0..archive.len()).filter(|at| archive[*at] != 0).collect();
        for (at, byte) in changes {
            archive[*at.get(&used)] = byte;
        }
        // Correct the checksums, so that the damage reaches the fields.
        for block in archive.chunks_mut(512).filter(|block| block[257..].starts_with(b"ustar")) {
            let mut header = tar::Header::from_byte_slice(block).clone();
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
        archive.truncate(cut.map_or(archive.len(), |cut| cut.index(archive.len())));
        let mut reader = Reader::new(&archive[..], 1 << 30);
        while let Ok(Some(entry)) = reader.next_entry() {
            let Ok(stored) = io::copy(&mut reader, &mut io::sink()) else { break };
            prop_assert_eq!(entry.extents.iter().map(|it| it.end - it.start).sum::<u64>(), stored);
            prop_assert!(entry.extents.iter().flat_map(|it| [it.start, it.end]).chain([entry.bytes]).is_sorted());
        }
    }
}
