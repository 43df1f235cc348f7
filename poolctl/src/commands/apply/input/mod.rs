//! Reads files and directories into manifests, without contacting the pool.

mod events;
mod objects;
#[cfg(test)]
mod tests;
mod tree;
mod values;

use super::{manifest::Manifest, place::Place};
use crate::{
    cells::printable,
    failure::{Exit, Failure},
    input::{STANDARD, open_once},
};
use proto::{files, units::text};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

/// Maximum size of a file. A printed VM has about 1.5 KiB.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of objects: several times the VMs that a pool can have.
const OBJECTS_MAX: usize = 50_000;
/// Maximum number of errors that one run reports.
pub const ERRORS_MAX: usize = 20;

/// The content of all files.
#[derive(Default)]
pub struct Input {
    pub manifests: Vec<Manifest>,
    pub errors: Vec<Failure>,
    /// An error for each file without a document, which counts only for `--prune`.
    pub empty_files: Vec<Failure>,
    /// The files in directories that were not read.
    pub skipped: Vec<String>,
    documents: usize,
    expanded_bytes: usize,
    /// Canonical paths, so that links can't repeat a file or form a loop.
    visited: BTreeSet<PathBuf>,
}

pub fn empty(object: &str) -> Failure {
    Failure::new(Exit::Usage, "EMPTY_INPUT", object, "it has no objects")
        .with_remedy("give YAML or JSON, such as the output of `poolctl vm list -o yaml`")
}

fn name_of(path: &Path) -> String {
    if path == Path::new(STANDARD) { "standard input".to_owned() } else { printable(&path.to_string_lossy()) }
}

impl Input {
    pub fn read(paths: &[PathBuf]) -> Self {
        let mut input = Self::default();
        for path in paths {
            let is_repeated = path.canonicalize().is_ok_and(|path| input.visited.contains(&path));
            let before = (input.documents, input.errors.len());
            input.add_path(path);
            if !is_repeated && before == (input.documents, input.errors.len()) {
                input.errors.push(empty(&name_of(path)));
            }
        }
        let mut places = BTreeMap::new();
        for manifest in &input.manifests {
            if let Some(Place { file, line }) =
                places.insert((manifest.kind, &manifest.name), &manifest.place)
            {
                input.errors.push(
                    manifest.invalid("name", format!("it is already defined in line {line} of {file}")),
                );
            }
        }
        input
    }

    fn add_path(&mut self, path: &Path) {
        if path.canonicalize().is_ok_and(|path| !self.visited.insert(path)) {
            return;
        }
        let added = if path.is_dir() && path != Path::new(STANDARD) {
            self.add_directory(path)
        } else {
            let bytes = open_once(path).and_then(|file| files::read_open(&file, FILE_BYTES_MAX));
            bytes.map(|bytes| self.add_file(&name_of(path), bytes))
        };
        self.errors.extend(added.err().map(|error| Failure::local(name_of(path), error)));
    }

    fn add_directory(&mut self, directory: &Path) -> io::Result<()> {
        let names: io::Result<BTreeSet<_>> =
            fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect();
        for name in names? {
            let (path, is_hidden) = (directory.join(&name), name.as_encoded_bytes().starts_with(b"."));
            let extension = path.extension().unwrap_or_default();
            let is_known = ["yaml", "yml", "json"].iter().any(|known| extension.eq_ignore_ascii_case(known));
            if !is_hidden && (is_known || path.is_dir()) {
                self.add_path(&path);
            } else if is_known || !is_hidden {
                self.skipped.push(name_of(&path));
            }
        }
        Ok(())
    }

    fn add_file(&mut self, file: &str, bytes: Vec<u8>) {
        let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let end_of_utf8 = Place { file: file.to_owned(), line: valid.matches('\n').count() + 1 };
        let text = text::decode(bytes).map_err(|error| end_of_utf8.invalid(error));
        let documents = match text.and_then(|text| tree::parse(file, &text, &mut self.expanded_bytes)) {
            Ok(documents) => documents,
            Err(error) => return self.errors.push(error),
        };
        self.documents += documents.len();
        self.empty_files.extend(documents.is_empty().then(|| empty(file)));
        for document in &documents {
            objects::read(file, document, None, &mut |object| match object {
                _ if self.errors.len() > ERRORS_MAX => {}
                Ok(manifest) if self.manifests.len() < OBJECTS_MAX => self.manifests.push(manifest),
                Ok(manifest) => self
                    .errors
                    .push(manifest.invalid("", format!("there are more than {OBJECTS_MAX} objects"))),
                Err(error) => self.errors.push(error),
            });
        }
    }
}
