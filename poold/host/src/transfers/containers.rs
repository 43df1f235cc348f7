//! Pulls and unpacks container images, each in a sandboxed process.
//!
//! ```text
//!  registry ─▶ DATA/container-images/pull-HASH ─┬─▶ DATA/container-images/unpack-ID ─▶ disk
//!                              DATA/uploads/ID ─┘
//! ```

use super::downloads::{Download, Downloads, ENDED, Subject};
use super::exports::VolumeTransfers;
use super::uploads::{EXPIRY_INTERVAL, IDLE_MAX};
use super::work_folders::{WorkFolder, sweep};
use catalogue::confined::{Event, PullOrder, UnpackOrder};
use pool_http::Resolver;
use poold_core::status::detailed;
use proto::container::ContainerImage;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Code, Status};

/// Number of interrupted pulls that are kept for resumption.
const PARTIAL_PULLS_MAX: usize = 4;
/// Time in which the processes of the previous daemon notice its end.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits on concurrent processes. Unpacking takes a CPU and up to 1 GiB of memory from the guests.
static PULLS: Semaphore = Semaphore::const_new(16);
static UNPACKS: Semaphore = Semaphore::const_new(4);

/// Receives the bytes done and the total, which is 0 if it is unknown.
type Report<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// This host's container images on their way to templates.
pub struct ContainerImages<'a>(pub &'a VolumeTransfers);

/// An image whose disk is ready for the import.
pub struct Unpacked {
    pub image: ContainerImage,
    pub bytes: u64,
    pub disk: Download,
    _work: (WorkFolder, Option<SemaphorePermit<'static>>),
}

impl ContainerImages<'_> {
    fn downloads(&self) -> Downloads {
        Downloads {
            launch: self.0.supervisor.launch(),
            folder: self.0.context.data_dir.join("container-images"),
        }
    }

    async fn lock(&self, name: &str) -> Result<WorkFolder, Status> {
        let path = self.downloads().folder.join(name);
        WorkFolder::lock(&path).await.map_err(|error| {
            let (object, remedy) =
                (path.display().to_string(), "check the disk of this host's data directory");
            detailed(Code::FailedPrecondition, "IMAGE_NOT_FETCHED", &object, remedy, &error.to_string())
        })
    }

    /// Returns the folder for pulling an image, once no other pull of it runs on this host.
    pub async fn pull_folder(&self, reference: &str) -> Result<WorkFolder, Status> {
        self.lock(&format!("pull-{:.32}", blake3::hash(reference.as_bytes()).to_hex())).await
    }

    /// Downloads an image, and returns its digest unless that is the known one. `added` is the registry's server if an
    /// administrator has added it.
    pub async fn pull(
        &self,
        folder: &WorkFolder,
        order: PullOrder,
        added: Option<&str>,
        report: Report<'_>,
    ) -> Result<Option<String>, Status> {
        let (_permit, object) = (PULLS.acquire().await, format!("image {}", order.reference));
        let subject = |resolver| Subject::Pull {
            order,
            resolver: added.into_iter().fold(resolver, Resolver::with_registry),
        };
        let name = folder.path.file_name().unwrap_or_default();
        let mut download = self.downloads().download(&self.0.context, object.clone(), name, subject)?;
        let remedy = "check the image's name and its registry; `poolctl registry add` allows a registry and stores its password, and `poolctl registry share` lets a limited role use it";
        match outcome(&mut download, report).await {
            Some(Event::Whole { checksum, .. }) => Ok(Some(checksum)),
            Some(Event::Unchanged) => Ok(None),
            other => {
                let remedy = match other {
                    Some(Event::RateLimited { .. }) => "wait, or add a login with `poolctl registry add`",
                    _ => remedy,
                };
                Err(detailed(Code::FailedPrecondition, "IMAGE_NOT_FETCHED", &object, remedy, &problem(other)))
            }
        }
    }

    /// Unpacks the image in the folder `input`. `object` names it in errors.
    pub async fn unpack(
        &self,
        object: &str,
        input: &Path,
        order: UnpackOrder,
        report: Report<'_>,
    ) -> Result<Unpacked, Status> {
        let permit = UNPACKS.acquire().await.ok();
        let work = self.lock(&format!("unpack-{}", uuid::Uuid::new_v4())).await?;
        let subject = Subject::Unpack { order, work: work.path.clone() };
        let mut disk = self.downloads().read_folder(input, object, subject)?;
        let remedy = "nothing was imported; correct the cause, and repeat the command";
        match outcome(&mut disk, report).await {
            Some(Event::Unpacked { bytes, image }) => {
                Ok(Unpacked { image: *image, bytes, disk, _work: (work, permit) })
            }
            other => {
                Err(detailed(Code::FailedPrecondition, "IMAGE_UNREADABLE", object, remedy, &problem(other)))
            }
        }
    }

    /// Removes the temporary files that are not in use, except recent downloads that can be resumed.
    pub async fn clean_up(&self) {
        let (folder, since) = (self.downloads().folder, SystemTime::now() - IDLE_MAX);
        if folder.exists() {
            drop(tokio::task::spawn_blocking(move || sweep(&folder, PARTIAL_PULLS_MAX, since)).await);
        }
    }

    /// Cleans up after the previous daemon, and then periodically until this one shuts down.
    pub async fn expire(transfers: VolumeTransfers) {
        let mut pause = ORPHAN_TIMEOUT;
        while transfers.context.shutdown.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
            ContainerImages(&transfers).clean_up().await;
            pause = EXPIRY_INTERVAL;
        }
    }
}

/// Reports a process's progress, and returns its last event.
async fn outcome(process: &mut Download, report: Report<'_>) -> Option<Event> {
    report(0, 0);
    loop {
        match process.events.recv().await {
            Some(Event::Reached { have, of }) => report(have, of.unwrap_or(0)),
            last => return last,
        }
    }
}

/// Returns the cause of a failure. It quotes the image or the registry, so it is shortened and stripped of control codes.
fn problem(last: Option<Event>) -> String {
    let Some(Event::Failed { problem } | Event::RateLimited { problem }) = last else {
        return ENDED.to_owned();
    };
    problem[..problem.floor_char_boundary(1000)].replace(char::is_control, "?")
}
