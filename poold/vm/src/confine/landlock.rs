//! Landlock restrictions on the files, TCP ports and processes that this process can reach. Landlock needs no privilege
//! and applies inside the jail, so neither layer depends on the other. Older kernels support only part of it or none;
//! the jail and the seccomp filter still apply.

use super::ConfineError;
use landlock::{
    ABI, Access, AccessFs, AccessNet, PathBeneath, PathFd, Ruleset, RulesetAttr, RulesetCreatedAttr,
    RulesetError, RulesetStatus, Scope, path_beneath_rules,
};
use std::path::{Path, PathBuf};

/// Requested Landlock ABI version. An older kernel enforces the subset that it supports.
const REQUESTED_ABI: ABI = ABI::V6;

/// Restricts this thread and its future threads to the directory `own`, without execute permission, and denies all TCP.
pub(super) fn restrict(own: Option<&Path>) -> Result<(), ConfineError> {
    let own = own.map(PathFd::new).transpose()?;
    let inside = AccessFs::from_all(REQUESTED_ABI) & !AccessFs::Execute;
    apply(own.map(|own| Ok(PathBeneath::new(own, inside))))
}

/// Restricts this process and its children to running programs from `readable` and to using `writable`, and denies all
/// TCP. Paths that don't exist are skipped.
pub(super) fn restrict_programs(readable: &[PathBuf], writable: &[PathBuf]) -> Result<(), ConfineError> {
    let read = path_beneath_rules(readable, AccessFs::from_read(REQUESTED_ABI));
    apply(read.chain(path_beneath_rules(writable, AccessFs::from_all(REQUESTED_ABI) & !AccessFs::Execute)))
}

fn apply(
    rules: impl IntoIterator<Item = Result<PathBeneath<PathFd>, RulesetError>>,
) -> Result<(), ConfineError> {
    let restricted = (|| -> Result<_, RulesetError> {
        Ruleset::default()
            .handle_access(AccessFs::from_all(REQUESTED_ABI))?
            .handle_access(AccessNet::from_all(REQUESTED_ABI))?
            .scope(Scope::from_all(REQUESTED_ABI))?
            .create()?
            .add_rules(rules)?
            .restrict_self()
    })()?;
    match restricted.ruleset {
        RulesetStatus::FullyEnforced => {}
        RulesetStatus::PartiallyEnforced => tracing::info!("this kernel supports only part of Landlock"),
        RulesetStatus::NotEnforced => tracing::warn!("this kernel has no Landlock"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_cannot_be_opened_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        let restricted = restrict(Some(&root.path().join("missing")));
        assert!(matches!(restricted, Err(ConfineError::Directory(_))), "{restricted:?}");
    }
}
