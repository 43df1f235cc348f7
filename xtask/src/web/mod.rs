//! `cargo xtask web`: builds the web console, `web/`, into `web/dist`, which `poold` embeds.
//!
//! ```text
//!  proto::DESCRIPTORS ─┐
//!                      ├─ generate ─▶ web/src/api/gen ─┐
//!  catalogue ──────────┘                               ├─ lint, types, tests, vite ─▶ web/dist
//!  web/src, web/public, versions of the packages ──────┘                              ├─ sources.txt: their hash
//!                                                                                     └─ libraries.txt: what it contains
//! ```
//! Built and generated files are committed, so that building a checkout needs only Rust. The full check compares
//! the source hash. If Node is installed, it also rebuilds the console, compares the files, and tests the pages in
//! Chromium.

mod actions;
mod control;
mod journeys;
mod node;
mod notices;
mod sources;

pub use journeys::{
    check as visit_in_short, check_at_length as visit_at_length, containers as visit_containers, measure,
    open, pictures, prepare, run as visit,
};

use crate::build;
use ::tests::binaries::{target_root, workspace_dir};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

/// File in `web/dist` that holds the hash of the sources it was built from.
const HASH_FILE: &str = "sources.txt";

/// Directory in `web` with the output of `web-generator`.
const GENERATED: &str = "src/api/gen";

/// Size budget for the whole web console. `web/tests/sizes.spec.ts` checks how much each page loads.
const DIST_BYTES_MAX: u64 = 1600 << 10;

/// Generates the API bindings, then checks and builds the web console.
pub fn run() -> Result<()> {
    let web = workspace_dir().join("web");
    node::prepare(&web)?;
    generate(&web.join(GENERATED))?;
    script(&web, "unit")?;
    check_and_build(&web, &web.join("dist"))
}

/// Checks that the committed hash and generated code match the current sources, and runs the unit tests.
pub fn check() -> Result<()> {
    let web = workspace_dir().join("web");
    let known = fs::read_to_string(web.join("dist").join(HASH_FILE)).unwrap_or_default();
    ensure!(
        known.trim() == sources::hash(&web)?,
        "web/dist is out of date: run `cargo xtask web` and commit the changes"
    );
    if node::require().is_err() {
        skip::record("unit tests of the web console", skip::Need::Program("node"));
        return Ok(());
    }
    node::prepare(&web)?;
    let again = target_root().join("web");
    generate(&again)?;
    compare(&web.join(GENERATED), &again)?;
    fs::remove_dir_all(&again)?;
    script(&web, "unit")
}

/// Lints and builds the console, and compares the result with `web/dist`. Nothing here has a timeout, so it may run at
/// idle priority.
pub fn check_build() -> Result<()> {
    if node::require().is_err() {
        skip::record("lints and build of the web console", skip::Need::Program("node"));
        return Ok(());
    }
    let (web, again) = (workspace_dir().join("web"), tempfile::tempdir_in(target_root())?);
    check_and_build(&web, again.path())?;
    compare(&web.join("dist"), again.path())
}

fn script(web: &Path, name: &str) -> Result<()> {
    build::run(&mut node::npm(web, &["run", "--silent", name]))
}

/// Fails unless a committed directory equals the one that was just built.
fn compare(folder: &Path, again: &Path) -> Result<()> {
    let (committed, built) = (read(folder)?, read(again)?);
    let differ = |name: &&String| committed.get(*name) != built.get(*name);
    let names: Vec<_> = committed.keys().chain(built.keys()).filter(differ).cloned().collect();
    if !names.is_empty() {
        bail!(
            "these files of {} differ from a new build: {}; run `cargo xtask web`",
            folder.display(),
            names.join(", ")
        );
    }
    Ok(())
}

/// Replaces `folder` with the output of `web-generator`.
fn generate(folder: &Path) -> Result<()> {
    let generator = build::selected(&["web-generator"])?.join("web-generator");
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("empty {}", folder.display()))?;
    }
    build::run(Command::new(generator).arg(folder))
}

fn check_and_build(web: &Path, dist: &Path) -> Result<()> {
    script(web, "lint")?;
    script(web, "types")?;
    let mut vite = node::npm(web, &["run", "--silent", "build", "--", "--outDir"]);
    build::run(vite.arg(dist))?;
    fs::write(dist.join(notices::FILE), notices::of(web)?)?;
    fs::write(dist.join(HASH_FILE), format!("{}\n", sources::hash(web)?))?;
    let bytes: u64 = read(dist)?.values().map(|content| content.len() as u64).sum();
    ensure!(
        bytes <= DIST_BYTES_MAX,
        "web/dist has {bytes} bytes, the limit is {DIST_BYTES_MAX}: remove a library"
    );
    Ok(())
}

/// Reads all files below a directory, keyed by their relative paths.
fn read(folder: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for path in sources::files(folder)? {
        let name = path.strip_prefix(folder).unwrap_or(&path).display().to_string();
        files.insert(name, fs::read(&path).with_context(|| format!("read {}", path.display()))?);
    }
    Ok(files)
}
