//! The NBD exports that QEMU uses for disks, CDs, the seed and the UEFI variables. Each has its own socket pair.

use super::error::{QemuError, failed};
use super::nvram::NvramStore;
use super::os::nonblocking_pair;
use super::volume::Volume;
use bytes::Bytes;
use guest_io::{SeedDisk, TRANSFER_BYTES_MAX};
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use storage::BoxFuture;
use storage::nbd::{self, Export, ExportError, Extent, ExtentKind, Zeroing};
use tokio::runtime::Handle;

const CD_SECTOR_BYTES: u64 = 2048;

/// The content of an export.
pub(super) enum Medium {
    /// A disk, whose flush also stores the UEFI variables: a boot entry must not be older than the files on the disk.
    Disk(Arc<Volume>, Option<Arc<NvramStore>>),
    /// A disk that was removed by force on another host. All its requests fail.
    Removed,
    Cd {
        file: Arc<File>,
        file_bytes: u64,
    },
    Seed(Arc<SeedDisk>),
    Variables(Arc<NvramStore>),
}

struct MediumExport {
    medium: Medium,
    size_bytes: u64,
}

/// Serves a medium on `runtime` until QEMU disconnects, and returns QEMU's end of the connection.
pub(super) fn serve(runtime: &Handle, medium: Medium, size_bytes: u64) -> Result<OwnedFd, QemuError> {
    let (ours, theirs) = nonblocking_pair()?;
    let _there = runtime.enter();
    let socket = tokio::net::UnixStream::from_std(ours).map_err(failed("register a socket"))?;
    runtime.spawn(async move {
        if let Err(error) = nbd::serve(socket, "", Arc::new(MediumExport { medium, size_bytes })).await {
            tracing::debug!(%error, "an NBD connection to QEMU has failed");
        }
    });
    Ok(theirs)
}

/// Serves the CD image at `path`, padded to whole sectors.
pub(super) fn serve_cd(runtime: &Handle, path: &Path) -> Result<OwnedFd, QemuError> {
    let file = File::open(path).map_err(failed("open a CD image"))?;
    let file_bytes = file.metadata().map_err(failed("examine a CD image"))?.len();
    serve(
        runtime,
        Medium::Cd { file: Arc::new(file), file_bytes },
        file_bytes.next_multiple_of(CD_SECTOR_BYTES),
    )
}

impl MediumExport {
    fn volume(&self) -> Result<&Volume, ExportError> {
        if let Medium::Disk(volume, _) = &self.medium { Ok(volume) } else { Err(ExportError::Io) }
    }
}

impl Export for MediumExport {
    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn read(&self, offset: u64, len: u32) -> BoxFuture<'_, Result<Bytes, ExportError>> {
        let len = len as usize;
        Box::pin(async move {
            match &self.medium {
                Medium::Disk(volume, _) => volume.guarded(volume.read(offset, len)).await,
                Medium::Removed => Err(ExportError::Io),
                Medium::Cd { file, file_bytes } => {
                    let (file, present) = (file.clone(), len.min(file_bytes.saturating_sub(offset) as usize));
                    let read = tokio::task::spawn_blocking(move || {
                        let mut data = vec![0; len];
                        file.read_exact_at(&mut data[..present], offset).ok().map(|()| data.into())
                    });
                    read.await.ok().flatten().ok_or(ExportError::Io)
                }
                Medium::Seed(seed) => {
                    let seed = seed.clone();
                    let read = tokio::task::spawn_blocking(move || seed.read_at(offset, len).ok());
                    read.await.ok().flatten().ok_or(ExportError::Io)
                }
                Medium::Variables(nvram) => nvram.read_variables(offset as usize, len).ok_or(ExportError::Io),
            }
        })
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(async move {
            if let Medium::Variables(nvram) = &self.medium {
                return nvram.write_variables(offset as usize, &data).ok_or(ExportError::Io);
            }
            let volume = self.volume()?;
            volume.guarded_write(volume.write(offset, data)).await
        })
    }

    fn flush(&self) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(async move {
            let Medium::Disk(volume, nvram) = &self.medium else { return Ok(()) };
            let flush = async {
                if let Some(nvram) = nvram {
                    nvram.store().await?;
                }
                volume.flush_completed().await
            };
            volume.guarded(flush).await
        })
    }

    fn trim(&self, offset: u64, len: u64) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(async move {
            let volume = self.volume()?;
            volume.guarded_write(volume.call(|disk, done| disk.discard(offset, len, done))).await
        })
    }

    fn write_zeroes(
        &self,
        offset: u64,
        len: u64,
        zeroing: Zeroing,
    ) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(async move {
            if zeroing == Zeroing::MayFree {
                let volume = self.volume()?;
                return volume
                    .guarded_write(volume.call(|disk, done| disk.write_zeroes(offset, len, done)))
                    .await;
            }
            static ZEROS: [u8; TRANSFER_BYTES_MAX] = [0; TRANSFER_BYTES_MAX];
            for at in (0..len).step_by(ZEROS.len()) {
                self.write(offset + at, Bytes::from_static(&ZEROS[..ZEROS.len().min((len - at) as usize)]))
                    .await?;
            }
            Ok(())
        })
    }

    fn extents(&self, _: u64, len: u64) -> BoxFuture<'_, Result<Vec<Extent>, ExportError>> {
        Box::pin(async move { Ok(vec![Extent { len, kind: ExtentKind::Data }]) })
    }
}
