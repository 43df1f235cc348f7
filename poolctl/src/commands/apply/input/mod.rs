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
pub use objects::field;
use proto::{files, units::text};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};
pub use tree::Node;

/// Maximum size of a file. A printed VM has about 1.5 KiB.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of objects: several times the VMs that a pool can have.
const OBJECTS_MAX: usize = 50_000;
/// Maximum number of errors that one run reports.
pub const ERRORS_MAX: usize = 20;

/// A document with `services` and without `kind`.
pub struct ComposeFile {
    pub path: PathBuf,
    pub place: Place,
    pub root: Node,
}

/// Adds the objects of a Compose file to the input.
type Expand<'a> = &'a dyn Fn(&ComposeFile, &mut Input);

/// The content of all files.
#[derive(Default)]
pub struct Input {
    pub manifests: Vec<Manifest>,
    pub errors: Vec<Failure>,
    /// An error for each file without a document, which counts only for `--prune`.
    pub empty_files: Vec<Failure>,
    /// The files in directories that were not read.
    pub skipped: Vec<String>,
    /// The names of the Compose projects.
    pub projects: Vec<String>,
    documents: usize,
    expanded_bytes: usize,
    /// Canonical paths, so that links can't repeat a file or form a loop.
    visited: BTreeSet<PathBuf>,
}

pub fn empty(object: &str) -> Failure {
    Failure::new(Exit::Usage, "EMPTY_INPUT", object, "it has no objects")
        .with_remedy("give YAML or JSON, such as the output of `poolctl vm list -o yaml`")
}

pub fn name_of(path: &Path) -> String {
    if path == Path::new(STANDARD) { "standard input".to_owned() } else { printable(&path.to_string_lossy()) }
}

impl Input {
    pub fn read(paths: &[PathBuf], expand: Expand) -> Self {
        let mut input = Self::default();
        for path in paths {
            let is_repeated = path.canonicalize().is_ok_and(|path| input.visited.contains(&path));
            let before = (input.documents, input.errors.len());
            input.add_path(path, expand);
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

    fn add_path(&mut self, path: &Path, expand: Expand) {
        if path.canonicalize().is_ok_and(|path| !self.visited.insert(path)) {
            return;
        }
        let added = if path.is_dir() && path != Path::new(STANDARD) {
            self.add_directory(path, expand)
        } else {
            let bytes = open_once(path).and_then(|file| files::read_open(&file, FILE_BYTES_MAX));
            bytes.map(|bytes| self.add_file(path, bytes, expand))
        };
        self.errors.extend(added.err().map(|error| Failure::local(name_of(path), error)));
    }

    fn add_directory(&mut self, directory: &Path, expand: Expand) -> io::Result<()> {
        let names: io::Result<BTreeSet<_>> =
            fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect();
        for name in names? {
            let (path, is_hidden) = (directory.join(&name), name.as_encoded_bytes().starts_with(b"."));
            let extension = path.extension().unwrap_or_default();
            let is_known = ["yaml", "yml", "json"].iter().any(|known| extension.eq_ignore_ascii_case(known));
            if !is_hidden && (is_known || path.is_dir()) {
                self.add_path(&path, expand);
            } else if is_known || !is_hidden {
                self.skipped.push(name_of(&path));
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, bytes: Vec<u8>, expand: Expand) {
        let file = &name_of(path);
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
            if document.entries().is_some_and(|it| {
                (it.contains_key("services") || it.contains_key("include")) && !it.contains_key("kind")
            }) {
                let place = Place { file: file.clone(), line: document.line };
                expand(&ComposeFile { path: path.to_owned(), place, root: document.clone() }, self);
                continue;
            }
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
