//! Resolves each name that a file uses to the file that defines it, like the compiler but ignoring visibility.

use super::super::crates::{Crate, ModuleNode};
use super::super::source::PathSegments;
use super::FileDependencies;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The module or item that a path resolves to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Module(usize),
    /// An item, identified by its defining module and its name.
    Item(usize, String),
}

/// The imports currently being resolved. This stops endless recursion when globs import each other.
type Followed = BTreeSet<(usize, String)>;

impl Crate {
    /// Adds a dependency to `ties` for each item that this crate's modules use. It links the two sibling modules under
    /// which the use and the item's definition lie.
    pub fn collect_dependencies(&self, ties: &mut FileDependencies) {
        for (id, ModuleNode { module, .. }) in self.modules.iter().enumerate() {
            for target in module.uses.iter().flat_map(|path| self.resolve(id, path, &mut Followed::new())) {
                let Target::Item(module, name) = target else { continue };
                let (from, to) = (self.files_from_root(id), self.files_from_root(module));
                // Record the dependency between the first two files in which the modules' paths from the crate root
                // differ. There is none if one module's file is an ancestor of the other's.
                if let Some((from, to)) = from.into_iter().zip(to).find(|(from, to)| from != to) {
                    ties.entry((from.clone(), to.clone())).or_default().insert(name);
                }
            }
        }
    }

    /// Returns the files of a module's ancestors and of the module itself, beginning with the crate root.
    fn files_from_root(&self, id: usize) -> Vec<&PathBuf> {
        let mut files: Vec<_> = self.with_ancestors(id).map(|placed| &placed.file).collect();
        files.dedup();
        files.reverse();
        files
    }

    /// Resolves `path` from the module `from`. Returns an empty set if the path leads into another crate.
    fn resolve(&self, from: usize, path: &PathSegments, followed: &mut Followed) -> BTreeSet<Target> {
        let mut targets = BTreeSet::from([Target::Module(from)]);
        for (place, name) in path.iter().enumerate() {
            let mut next = BTreeSet::new();
            for target in targets {
                match target {
                    Target::Module(id) => match name.as_str() {
                        "crate" => next.extend([Target::Module(0)]),
                        "self" if place == 0 => next.extend([Target::Module(id)]),
                        "super" => next.extend(self.modules[id].parent.map(Target::Module)),
                        name => next.extend(self.look_up(id, name, followed)),
                    },
                    // Once a path has reached an item, its remaining segments name a variant or associated item.
                    // Resolve them to the item itself.
                    item @ Target::Item(..) => next.extend([item]),
                }
            }
            targets = next;
        }
        targets
    }

    fn look_up(&self, id: usize, name: &str, followed: &mut Followed) -> BTreeSet<Target> {
        let mut found = BTreeSet::new();
        if !followed.insert((id, name.to_owned())) {
            return found;
        }
        let ModuleNode { children, module, .. } = &self.modules[id];
        found.extend(children.get(name).map(|child| Target::Module(*child)));
        found.extend(module.items.get(name).map(|name| Target::Item(id, name.clone())));
        for path in module.imports.get(name).into_iter().flatten() {
            found.extend(self.resolve(id, path, followed));
        }
        // A module's own items and explicit imports shadow glob imports.
        if found.is_empty() {
            for path in &module.globs {
                for target in self.resolve(id, path, followed) {
                    // Follow glob imports only into modules. A glob import of an enum's variants already counts as a
                    // use of that enum.
                    if let Target::Module(other) = target {
                        found.extend(self.look_up(other, name, followed));
                    }
                }
            }
        }
        followed.remove(&(id, name.to_owned()));
        found
    }
}
