//! Imports the files of the package `poold-guest` as images of the pool.
//!
//! The first container triggers the import. From then on, each host imports its own files if they are newer than the
//! pool's. One host with the package is therefore enough, and hosts with different packages never take turns.

use super::{ImageStore, push};
use pool_state::{
    Command, PoolState,
    command::{ContainerCommand, ImageCommand},
    rejection::ContainerRejection,
    spec::{GuestImages, VmSpec},
    state::{GuestAge, GuestPackage},
};
use poold_core::{context::NodeContext, status::detailed};
use proto::{ByteCount, ImageId, limits::CHUNK_BYTES, v1::AgentGuestRequest};
use std::{
    fmt::Display,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{io::AsyncReadExt as _, sync::Mutex};
use tonic::{Code, Status};

/// Timeout for a host to import and replicate about 100 MiB.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// Lets concurrent and retried requests wait for one import.
static IMPORTING: Mutex<()> = Mutex::const_new(());

fn directory(context: &NodeContext) -> PathBuf {
    let beside_program = || Some(std::env::current_exe().ok()?.parent()?.parent()?.join("share/poold/guest"));
    let found = context.guest_dir.clone().or_else(|| beside_program().filter(|path| path.is_dir()));
    found.unwrap_or_else(|| "/usr/share/poold/guest".into())
}

fn failed(error: impl Display) -> Status {
    Status::unavailable(format!("can't import the package poold-guest: {error}"))
}

/// Returns the age of this host's package, or why it has none.
pub(crate) fn local_age(context: &NodeContext) -> Result<GuestAge, String> {
    let directory = directory(context);
    GuestImages::FILES.iter().try_fold(GuestAge::default(), |age, file| {
        let path = directory.join(file);
        match path.metadata() {
            Ok(it) if it.is_file() && it.len() > 0 => Ok(GuestAge {
                built_s: age.built_s.max(it.mtime()),
                installed_s: age.installed_s.max(it.ctime()),
            }),
            Ok(_) => Err(format!("{} is empty or not a file", path.display())),
            Err(error) => Err(format!("{}: {error}", path.display())),
        }
    })
}

/// Has a host import its package if `spec` is that of the pool's first container, or the first since a total loss.
///
/// # Errors
/// No host that is up has the package, or the import fails.
pub async fn ensure(context: &NodeContext, spec: &VmSpec) -> Result<(), Status> {
    let state = context.consensus.local();
    let is_needed = spec.container.is_some() && !poold_core::dry_run::is_running();
    if !is_needed || state.guest.is_some_and(|package| package.age != GuestAge::default()) {
        return Ok(());
    }
    let (missing, mut failures) = (ContainerRejection::NoGuest, Vec::new());
    for host in state.members().filter(|host| host.is_up() && !host.is_witness()) {
        let call = async {
            context.clients.transfer(host.id).map_err(failed)?.import_guest(AgentGuestRequest {}).await
        };
        match tokio::time::timeout(IMPORT_TIMEOUT, call).await.map_err(failed).flatten() {
            Ok(_) => return context.read().await.map(drop),
            Err(status) => {
                failures.push((status.code(), format!("; host {}: {}", host.name, status.message())))
            }
        }
    }
    // A failed import says more than a missing package.
    let failure = failures.into_iter().min_by_key(|(code, _)| *code == Code::NotFound);
    let cause = format!("{missing}{}", failure.map(|(_, text)| text).unwrap_or_default());
    Err(detailed(
        Code::FailedPrecondition,
        missing.reason_code(),
        &missing.object(),
        &missing.remedy(),
        &cause,
    ))
}

/// Makes this host's package that of the pool, unless the pool's is at least as new.
///
/// # Errors
/// `NOT_FOUND` if this host lacks the package.
pub async fn import(context: NodeContext, store: ImageStore) -> Result<(), Status> {
    let _only = IMPORTING.lock().await;
    let age = local_age(&context).map_err(Status::not_found)?;
    let current = |state: &PoolState| state.guest.filter(|package| package.age >= age).map(drop);
    if current(&context.consensus.local()).is_some() {
        return Ok(());
    }
    let (directory, mut images) = (directory(&context), [ImageId(0); 3]);
    for (image, file) in images.iter_mut().zip(GuestImages::FILES) {
        *image = import_file(&context, &store, &directory, file).await?;
    }
    if local_age(&context) != Ok(age) {
        return Err(failed("its files changed meanwhile"));
    }
    let [kernel, initrd, tools] = images;
    let package = GuestPackage { images: GuestImages { kernel, initrd, tools }, age };
    commit(&context, ContainerCommand::SetGuest { package }.into(), current).await
}

async fn import_file(
    context: &NodeContext,
    store: &ImageStore,
    directory: &Path,
    file: &str,
) -> Result<ImageId, Status> {
    let mut source = tokio::fs::File::open(directory.join(file)).await.map_err(failed)?;
    let size = ByteCount(source.metadata().await.map_err(failed)?.len());
    let (mut writer, mut chunk) = (store.begin(size.0).await.map_err(failed)?, vec![0; CHUNK_BYTES]);
    while let length @ 1.. = source.read(&mut chunk).await.map_err(failed)? {
        writer.write(&chunk[..length]).await.map_err(failed)?;
    }
    let blake3 = writer.finish(None).await.map_err(failed)?;
    let (name, state) = (GuestImages::image_name(file, blake3), context.consensus.local());
    let find = |state: &PoolState| {
        state.images.values().find(|it| it.name == name && it.blake3 == blake3).map(|it| it.id)
    };
    if let Some(image) = find(&state) {
        if state.image(image).is_ok_and(|it| it.holders.is_empty()) {
            context
                .try_report(ImageCommand::AddImageHolder { image, host: context.host }.into())
                .await
                .map_err(failed)?;
        }
        return Ok(image);
    }
    let holders = push(store, &context.clients, &state, context.host, blake3).await.map_err(failed)?;
    commit(context, ImageCommand::CreateImage { name: name.clone(), blake3, size, holders }.into(), find)
        .await
}

/// Proposes a command and returns its `result`, which another host's import may have brought about instead.
async fn commit<T>(
    context: &NodeContext,
    command: Command,
    result: impl Fn(&PoolState) -> Option<T>,
) -> Result<T, Status> {
    let error = context.try_report(command).await.err();
    result(&*context.read().await?)
        .ok_or_else(|| error.map_or_else(|| failed("an image was deleted meanwhile"), failed))
}
