//! Downloads an image from its distributor into a directory and verifies its checksum.
//!
//! A partial download is kept in a file named after the checksum, so it can be resumed even days later and never mixes
//! two versions of an image.

use crate::checksums::{self, Checksum};
use crate::entry::{Signature, System};
use crate::local_image::{self, LocalImage, hash_into};
use crate::proof::Proof;
use crate::signature::{Gpgv, SignatureError, SignatureVerifier, SignedText};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::statvfs::fstatvfs;
use pool_http::{Dial, FileResponse, Http, HttpError, RedirectPolicy};
use ring::digest::Context;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// Maximum size of a checksum list, signature or key. Lists that cover several years have a few hundred KiB.
const LIST_BYTES_MAX: usize = 4 << 20;

/// Maximum size of a downloaded or uploaded image.
pub const IMAGE_BYTES_MAX: u64 = 64 << 30;

/// Free space that uploads and container images must leave on a host's disk, which also holds the Raft log.
pub const FREE_BYTES_MIN: u64 = 1 << 30;

/// Maximum number of consecutive download attempts without progress.
pub(crate) const ATTEMPTS_MAX: u32 = 5;

/// Maximum number of attempts for a checksum list, key or signature. It is lower than for images, since this first
/// request is the one that fails without internet access.
const LIST_ATTEMPTS_MAX: u32 = 3;

/// Number of checksum digits in the file name of a partial download.
const PART_DIGITS: usize = 16;

/// Failure to download an image. The partial download is kept, and the next attempt resumes it.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// An HTTP request has failed.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The signature of the checksum list can't be verified.
    #[error("{list}: {source}")]
    Signature {
        list: String,
        #[source]
        source: SignatureError,
    },
    /// The checksum list has no entry for the image.
    #[error(
        "{list} names no checksum of {file}: the distributor has probably renamed the image; add its new URL to a custom catalogue"
    )]
    Unlisted { list: String, file: String },
    /// The image's checksum differs from the published one.
    #[error(
        "{url} has the checksum {found}, but {list} says {wanted}: the image was altered in transit, or a new version is \
         being published; try again later"
    )]
    Mismatch { url: String, list: String, found: Checksum, wanted: Checksum },
    /// The image exceeds [`IMAGE_BYTES_MAX`].
    #[error("{url} has more than {IMAGE_BYTES_MAX} bytes, the size limit for an image")]
    TooLarge { url: String },
    /// The directory has too little free space for the image.
    #[error("{} has too little free space for the image: {needed} more bytes are needed, {free} are free", .folder.display())]
    NoRoom { folder: PathBuf, needed: u64, free: u64 },
    /// Another process is downloading the same image.
    #[error("{} is being fetched by another process", .file.display())]
    Busy { file: PathBuf },
    /// An I/O error in the download directory.
    #[error("{}: {source}", .file.display())]
    Io {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// The result of a successful download.
#[derive(Debug)]
pub struct Fetched {
    /// The image file and its metadata.
    pub kept: LocalImage,
    /// Whether the directory already held the current image, so nothing was downloaded.
    pub was_cached: bool,
}

/// Progress callback, called with the bytes downloaded so far and the total size, if known.
pub type Progress<'a> = &'a mut (dyn FnMut(u64, Option<u64>) + Send);

/// Downloads and verifies images.
#[derive(Clone)]
pub struct Fetcher {
    pub(crate) http: Http,
    prove: Arc<dyn SignatureVerifier>,
    /// Delay before the first retry; it doubles with each further retry.
    pub(crate) pause: Duration,
}

impl Fetcher {
    /// Creates a fetcher that opens its connections through `dial`.
    #[must_use]
    pub fn new(dial: Arc<dyn Dial>) -> Self {
        Self { http: Http::new(dial), prove: Arc::new(Gpgv), pause: Duration::from_secs(1) }
    }

    /// Returns the fetcher's HTTP client.
    #[must_use]
    pub fn http(&self) -> &Http {
        &self.http
    }

    /// Replaces the default signature verifier, `gpgv`, with `prove`.
    #[must_use]
    pub fn with_verifier(self, prove: Arc<dyn SignatureVerifier>) -> Self {
        Self { prove, ..self }
    }

    #[cfg(test)]
    pub(crate) fn with_short_backoff(dial: Arc<dyn Dial>) -> Self {
        Self { pause: Duration::from_millis(1), ..Self::new(dial) }
    }

    /// Downloads the published checksum of a system's image, and returns it with the way it was authenticated.
    ///
    /// # Errors
    /// Fails if the checksum list can't be downloaded, has a bad signature or lacks the image.
    pub async fn published(&self, system: &System) -> Result<(Checksum, Proof), FetchError> {
        let list = system.checksums.to_string();
        // Allow redirects to plain HTTP only if the checksum list is signed.
        let way = if system.signature.is_some() { RedirectPolicy::Any } else { RedirectPolicy::KeepHttps };
        let mut text = self.get_small_file(&system.checksums, way, "a list of checksums").await?;
        let mut proof = if system.checksums.scheme() == "https" { Proof::Https } else { Proof::Unproved };
        if let Some(Signature { detached, key, fingerprint }) = &system.signature {
            let key = self.get_small_file(key, RedirectPolicy::Any, "a key").await?;
            let signature = match detached {
                Some(url) => Some(self.get_small_file(url, RedirectPolicy::Any, "a signature").await?),
                None => None,
            };
            let signed = SignedText { text, detached: signature, key, fingerprint: fingerprint.clone() };
            let proved = self.prove.prove(signed).await;
            text = proved.map_err(|source| FetchError::Signature { list: list.clone(), source })?;
            proof = Proof::Signed { fingerprint: fingerprint.clone() };
        }
        let checksum = checksums::find(&String::from_utf8_lossy(&text), &system.file());
        Ok((checksum.ok_or_else(|| FetchError::Unlisted { list, file: system.file() })?, proof))
    }

    /// Downloads a checksum list, key or signature into memory, retrying after transient errors.
    async fn get_small_file(
        &self,
        url: &Url,
        way: RedirectPolicy,
        what: &'static str,
    ) -> Result<Vec<u8>, HttpError> {
        let (mut attempt, mut pause) = (1, self.pause);
        loop {
            match self.http.get_small_file(url, way, what, LIST_BYTES_MAX).await {
                Err(error) if error.is_transient() && attempt < LIST_ATTEMPTS_MAX => {
                    tracing::info!(%error, "retrying the request for {what} in {pause:?}");
                    tokio::time::sleep(pause).await;
                    (attempt, pause) = (attempt + 1, pause * 2);
                }
                result => return result,
            }
        }
    }

    /// Downloads a system's image into a directory, unless the current version is already there.
    ///
    /// # Errors
    /// See [`FetchError`]. An unverified file never gets its final name.
    pub async fn fetch(
        &self,
        system: &System,
        folder: &Path,
        progress: Progress<'_>,
    ) -> Result<Fetched, FetchError> {
        let (mut checksum, mut proof) = self.published(system).await?;
        if let Ok(kept) = LocalImage::read(folder, &system.name)
            && kept.checksum == checksum
            && let Ok(kept) = kept.checked()
        {
            return Ok(Fetched { kept, was_cached: true });
        }
        // Retry once if a new version was published during the download, or if the resumed partial file was corrupt.
        let mut is_last = false;
        let (part, found) = loop {
            let mut part = Part::open(folder, system, &checksum)?;
            let was_empty = part.len == 0;
            let found = self.fill(system, &mut part, progress).await?;
            if found == checksum {
                break (part, found);
            }
            part.drop_all()?;
            let (wanted, now) = self.published(system).await?;
            if is_last || (wanted == checksum && was_empty) {
                let (url, list) = (system.image.to_string(), system.checksums.to_string());
                return Err(FetchError::Mismatch { url, list, found, wanted });
            }
            (checksum, proof, is_last) = (wanted, now, true);
        };
        let path = part.finish(folder, &system.name, &system.file())?;
        let System { name, title, user, image, .. } = system.clone();
        let kept = LocalImage { name, title, user, path, checksum: found, source: image.to_string(), proof };
        let written = kept.write(folder);
        written.map_err(|source| FetchError::Io { file: local_image::note(folder, &kept.name), source })?;
        Ok(Fetched { kept, was_cached: false })
    }

    /// Downloads the missing part of the image and returns the checksum of the whole file.
    async fn fill(
        &self,
        system: &System,
        part: &mut Part,
        progress: Progress<'_>,
    ) -> Result<Checksum, FetchError> {
        let (mut attempt, mut pause) = (1, self.pause);
        loop {
            let before = part.len;
            match self.fill_once(system, part, progress).await {
                Ok(()) => return Ok(Checksum::of(part.hash.clone().finish())),
                Err(FetchError::Http(error)) if error.is_transient() => {
                    if part.len > before {
                        (attempt, pause) = (1, self.pause);
                    }
                    if attempt == ATTEMPTS_MAX {
                        return Err(error.into());
                    }
                    tracing::info!(%error, have = part.len, "resuming the download in {pause:?}");
                    tokio::time::sleep(pause).await;
                    (attempt, pause) = (attempt + 1, pause * 2);
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn fill_once(
        &self,
        system: &System,
        part: &mut Part,
        progress: Progress<'_>,
    ) -> Result<(), FetchError> {
        let mut answer = match self.http.get(&system.image, RedirectPolicy::Any, part.len).await {
            // HTTP 416 (Range Not Satisfiable) means that the partial download is either complete or belongs to another
            // image. The checksum verification tells which.
            Err(HttpError::Status { status, .. }) if status.as_u16() == 416 && part.len > 0 => return Ok(()),
            answer => answer?,
        };
        if answer.from != part.len {
            part.restart()?;
        }
        part.reserve(&answer)?;
        progress(part.len, answer.len);
        while let Some(piece) = answer.next().await? {
            part.add(&piece, system)?;
            progress(part.len, answer.len);
        }
        match answer.len {
            // Fail if fewer bytes arrived than were announced: some servers close the connection early without an
            // error.
            Some(len) if part.len < len => {
                Err(HttpError::Short { url: answer.url.to_string(), sent: part.len, len }.into())
            }
            _ => Ok(()),
        }
    }
}

/// A partially downloaded image.
struct Part {
    path: PathBuf,
    /// Unlocked on drop, even if a child process between fork and exec has a copy of the descriptor.
    file: Flock<File>,
    len: u64,
    /// Running hash of the bytes downloaded into `file` so far.
    hash: Context,
}

impl Part {
    fn open(folder: &Path, system: &System, checksum: &Checksum) -> Result<Self, FetchError> {
        let digits: String = checksum.to_string().chars().take(PART_DIGITS).collect();
        let path = folder.join(format!(".{}.{digits}.part", system.name));
        let failed = |source| FetchError::Io { file: path.clone(), source };
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false).open(&path).map_err(failed)?;
        let mut file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Err((_, Errno::EWOULDBLOCK)) => return Err(FetchError::Busy { file: path }),
            locked => locked.map_err(|(_, errno)| failed(errno.into()))?,
        };
        let mut hash = Context::new(checksum.algorithm());
        let len = hash_into(&mut file, &mut hash).map_err(failed)?;
        Ok(Self { path, file, len, hash })
    }

    fn failed(&self, source: io::Error) -> FetchError {
        FetchError::Io { file: self.path.clone(), source }
    }

    fn restart(&mut self) -> Result<(), FetchError> {
        let emptied = self.file.set_len(0).and_then(|()| self.file.seek(SeekFrom::Start(0)));
        emptied.map_err(|source| self.failed(source))?;
        (self.len, self.hash) = (0, Context::new(self.hash.algorithm()));
        Ok(())
    }

    /// Checks the image's size and the free space up front, so that a long download doesn't fail near its end.
    fn reserve(&self, answer: &FileResponse) -> Result<(), FetchError> {
        let Some(len) = answer.len else { return Ok(()) };
        if len > IMAGE_BYTES_MAX {
            return Err(FetchError::TooLarge { url: answer.url.to_string() });
        }
        let room = fstatvfs(&*self.file).map_err(|errno| self.failed(errno.into()))?;
        let free = room.blocks_available().saturating_mul(room.fragment_size());
        let needed = len.saturating_sub(self.len);
        if needed > free {
            let folder = self.path.parent().unwrap_or(Path::new(".")).to_owned();
            return Err(FetchError::NoRoom { folder, needed, free });
        }
        Ok(())
    }

    fn add(&mut self, piece: &[u8], system: &System) -> Result<(), FetchError> {
        if self.len + piece.len() as u64 > IMAGE_BYTES_MAX {
            return Err(FetchError::TooLarge { url: system.image.to_string() });
        }
        self.file.write_all(piece).map_err(|source| self.failed(source))?;
        self.hash.update(piece);
        self.len += piece.len() as u64;
        Ok(())
    }

    fn drop_all(self) -> Result<(), FetchError> {
        std::fs::remove_file(&self.path).map_err(|source| self.failed(source))
    }

    /// Syncs the downloaded image and renames it to `name` in `folder`, keeping the extension of the distributor's
    /// `file`.
    fn finish(self, folder: &Path, name: &str, file: &str) -> Result<PathBuf, FetchError> {
        let ending = Path::new(file).extension().and_then(|ending| ending.to_str()).unwrap_or("img");
        let path = folder.join(format!("{name}.{ending}"));
        let kept = self.file.sync_all().and_then(|()| std::fs::rename(&self.path, &path));
        kept.map_err(|source| self.failed(source))?;
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Catalogue;
    use ring::digest::{SHA256, digest};

    #[test]
    fn inherited_descriptor_does_not_keep_a_partial_download_locked() {
        let (folder, catalogue) = (tempfile::tempdir().unwrap(), Catalogue::shipped());
        let system = catalogue.systems().next().unwrap();
        let open = || Part::open(folder.path(), system, &Checksum::of(digest(&SHA256, b"")));
        let held = open().unwrap();
        let _inherited = held.file.try_clone().unwrap();
        assert!(matches!(open(), Err(FetchError::Busy { .. })));
        drop(held);
        open().unwrap();
    }
}
