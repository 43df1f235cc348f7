//! An in-memory file system for boot menu tests.

use bootdisk::{DiskBootError, FileSystem, PathKind};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;

/// An in-memory file system: file contents by path.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// One-based partition number, as the guest counts.
    pub number: usize,
    pub label: Option<String>,
    /// If set, this fake file system behaves like btrfs with this default subvolume.
    pub subvolume: Option<String>,
    pub files: BTreeMap<String, Vec<u8>>,
}

/// Returns the fixed UUID that the tests give to the file system on partition `number`.
pub fn uuid(number: usize) -> String {
    format!("aaaaaaaa-0000-4000-8000-{number:012}")
}

impl FileSystem for Memory {
    fn place(&self) -> String {
        format!("partition {}", self.number)
    }

    fn kind(&self) -> &'static str {
        if self.subvolume.is_some() { "btrfs" } else { "ext4" }
    }

    fn uuid(&self) -> Option<String> {
        Some(uuid(self.number))
    }

    fn label(&self) -> Option<String> {
        self.label.clone()
    }

    fn grub_names(&self) -> Vec<String> {
        ["gpt", "msdos", ""].map(|table| format!("hd0,{table}{}", self.number)).to_vec()
    }

    fn device(&self) -> String {
        format!("/dev/vda{}", self.number)
    }

    fn default_subvolume(&self) -> Result<String, DiskBootError> {
        Ok(self.subvolume.clone().unwrap_or_default())
    }

    fn find(&self, path: &str) -> Result<Option<PathKind>, DiskBootError> {
        if let Some(file) = self.files.get(path) {
            return Ok(Some(PathKind::File { bytes: file.len() as u64 }));
        }
        let inside = format!("{}/", path.trim_end_matches('/'));
        Ok(self.files.keys().any(|file| file.starts_with(&inside)).then_some(PathKind::Directory))
    }

    fn names(&self, folder: &str) -> Result<Vec<String>, DiskBootError> {
        let folder = format!("{}/", folder.trim_end_matches('/'));
        let inside = self.files.keys().filter_map(|file| file.strip_prefix(&folder));
        let mut names: Vec<String> =
            inside.map(|rest| rest.split('/').next().unwrap_or_default().to_owned()).collect();
        names.dedup();
        Ok(names)
    }

    fn read(&self, path: &str, _: u64) -> Result<Option<Vec<u8>>, DiskBootError> {
        Ok(self.files.get(path).cloned())
    }

    fn copy(&self, path: &str, _: u64, copy: &mut File) -> Result<u64, DiskBootError> {
        let content = &self.files[path];
        copy.write_all(content).expect("there is memory");
        Ok(content.len() as u64)
    }

    fn overwrite_offset(&self, _: &str) -> Result<Option<u64>, DiskBootError> {
        Ok(None)
    }
}
