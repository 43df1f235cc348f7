//! Finds the true condition of packs, and brings the index files into line with it.
//!
//! No pack is removed here. If a pack was wrongly taken for damaged, the next repair indexes it again.

use super::index::{Condition, Index, Pack};
use super::{Repository, inventory::FileKind, packer::Packer};
use crate::error::{Error, Result, unless_damaged};
use crate::format::{Id, pack};
use crate::parallel::{self, lock};
use std::io::ErrorKind::{PermissionDenied, TimedOut};
use std::sync::Mutex;

/// Number of unreadable packs at which an examination gives up, since each costs the target's retries.
const UNREADABLE_MAX: usize = 16;

/// Reads the doubtful packs and the selected ones completely. Afterwards each pack is either sound or damaged.
///
/// A pack that the target refuses to send is neither, and fails the examination: Garage answers for a corrupt file as
/// other servers do when they throttle.
pub fn examine(repository: &Repository, index: &mut Index, selected: impl Fn(&Pack) -> bool) -> Result<()> {
    index.edit(|packs| {
        let chosen: Vec<_> =
            packs.iter_mut().filter(|pack| pack.condition == Condition::Doubtful || selected(pack)).collect();
        repository.daemon.begin(chosen.iter().map(|pack| pack::size(&pack.blobs)).sum())?;
        let unreadable = Mutex::new(Vec::new());
        let chosen = chosen.into_iter().take_while(|_| lock(&unreadable).len() < UNREADABLE_MAX);
        parallel::for_each(chosen, |pack| match examine_pack(repository, pack) {
            Err(Error::Store(error))
                if !matches!(error.kind(), TimedOut | PermissionDenied)
                    && repository.target.check_readable().is_ok() =>
            {
                lock(&unreadable).push((pack.id, error));
                Ok(())
            }
            other => other,
        })?;
        let (packs, mut errors): (_, Vec<_>) = lock(&unreadable).drain(..).unzip();
        errors.pop().map_or(Ok(()), |source| Err(Error::UnreadablePacks { packs, source }))
    })
}

fn examine_pack(repository: &Repository, pack: &mut Pack) -> Result<()> {
    let (key, pack_bytes) = (&repository.key, pack::size(&pack.blobs));
    repository.daemon.throttle(pack_bytes as usize)?;
    let mut intact = Vec::new();
    let whole = unless_damaged(repository.read(&pack.name(), None, |data| {
        intact =
            pack.blobs.iter().filter(|blob| pack::intact_blob(key, blob, &data).is_some()).copied().collect();
        (intact.len() == pack.blobs.len() && Id::of(&data) == pack.id).then_some(data.len() as u64)
    }))?;
    let path = repository.path(&pack.name());
    if whole.is_some() && whole != pack.listed_bytes {
        return Err(Error::WrongListing { path });
    }
    if whole == Some(pack_bytes) {
        pack.condition = Condition::Sound;
    } else {
        eprintln!("{}", Error::damaged(path));
        (pack.condition, pack.blobs) = (Condition::Damaged, intact);
    }
    repository.daemon.advance(pack_bytes)
}

/// Returns whether the index files are damaged or name a damaged pack.
fn has_wrong_entries(index: &Index) -> bool {
    index.damaged_files > 0 || index.packs().iter().any(|pack| pack.indexed && !pack.is_sound())
}

/// Makes the index files name exactly the sound packs of an examined index, which is outdated afterwards.
pub fn repair(repository: &Repository, index: &Index) -> Result<()> {
    let packer = Packer::new(repository);
    for pack in index.packs().iter().filter(|pack| !pack.is_sound()) {
        let mut last_copies = pack.blobs.clone();
        last_copies.retain(|blob| !index.find(blob.handle()).any(|(other, _)| other.is_sound()));
        packer.copy(pack, &last_copies)?;
    }
    let sound = index.packs().iter().filter(|pack| pack.is_sound());
    if has_wrong_entries(index) {
        packer.finish()?;
        return replace_index(repository, index, sound);
    }
    sound.filter(|pack| !pack.indexed).try_for_each(|pack| packer.keep(pack))?;
    packer.finish().map(drop)
}

/// Writes index files for `packs`, and then removes those from which `old` was loaded.
pub fn replace_index<'a>(
    repository: &Repository,
    old: &Index,
    mut packs: impl Iterator<Item = &'a Pack>,
) -> Result<()> {
    repository.daemon.check_permit()?;
    let packer = Packer::new(repository);
    packs.try_for_each(|pack| packer.keep(pack))?;
    packer.finish()?;
    old.files.iter().try_for_each(|id| repository.remove(&FileKind::Index.name(*id)))?;
    // A file that stays would let later backups refer to damaged packs.
    match repository.ids(FileKind::Index)?.into_iter().find(|id| old.files.contains(id)) {
        Some(id) => Err(Error::NotStored { path: repository.path(&FileKind::Index.name(id)) }),
        None => Ok(()),
    }
}
