//! One attempt at a backup job: its process, and the jobs that need only one request.

use super::{
    process::{Input, Process, STALL_TIMEOUT, descriptor, unexpected_reply},
    runner::Runner,
    source::Source,
};
use backup_protocol::{
    Answer, BackupContent, BackupId, DISK_PREFIX, Description, Event, Listing, Reply, Request, Target,
    Verified,
};
use futures::TryStreamExt as _;
use pool_state::{
    PoolState,
    command::BackupCommand,
    state::{BackupJob, BackupWork, JobOrigin, RepositoryKey},
};
use poold_core::{clock::milliseconds, progress::Progress, status::found};
use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};
use tokio::sync::mpsc;
use tonic::Status;

/// Time between the automatic prune that marks a pack and the one that removes it. A process that was given up for dead has
/// long exited by then.
const PRUNE_GRACE: Duration = Duration::from_secs(3600);
/// Number of questions that the process may ask ahead of their answers.
const QUESTIONS_MAX: usize = 64;

/// Size of a repository's index in the pool state: about a hundred volumes. Beyond it, lookups read the repository.
const VOLUME_INDEX_BYTES_MAX: usize = 4096;

/// A running attempt.
pub(super) struct Job<'a> {
    pub(super) runner: &'a Runner,
    pub(super) record: &'a BackupJob,
    pub(super) process: Process,
}

/// Returns the IDs of all backups that a repository lists, readable or not.
pub(super) fn listed_ids(listing: &Listing) -> Vec<BackupId> {
    listing.backups.iter().map(|backup| backup.id).chain(listing.unreadable.iter().copied()).collect()
}

/// Returns the command that updates the pool's index of the volumes in a VM's repository, unless that is up to date.
pub(super) fn volume_report(
    state: &PoolState,
    key: &RepositoryKey,
    listing: &Listing,
    new: Option<&Description>,
) -> Option<BackupCommand> {
    let known = state.backup_repositories.get(key).filter(|it| it.content == BackupContent::Vm)?;
    let parts = listing.backups.iter().map(|it| &it.description).chain(new).flat_map(|it| &it.parts);
    let disks = parts.filter(|part| part.folder.starts_with(DISK_PREFIX));
    let mut volumes: BTreeSet<String> =
        disks.flat_map(|disk| [disk.name.clone(), disk.identity.clone()]).collect();
    // A backup that is absent or unreadable now may still be the newest of one of its volumes.
    if !known.backups.iter().all(|id| listing.backups.iter().any(|it| it.id == *id)) {
        volumes.extend(known.volumes.clone()?);
    }
    let volumes =
        Some(volumes).filter(|it| it.iter().map(String::len).sum::<usize>() <= VOLUME_INDEX_BYTES_MAX);
    (known.volumes != volumes).then(|| BackupCommand::ReportVolumes { repository: key.clone(), volumes })
}

impl<'a> Job<'a> {
    pub(super) async fn start(runner: &'a Runner, record: &'a BackupJob) -> Result<Self, Status> {
        let state = runner.context().consensus.local();
        let target = descriptor(&state, found(state.backup_target(record.repository.target))?);
        let target = Target { bytes_per_s_max: state.backup_rate(record.repository.target), ..target };
        Ok(Self { runner, record, process: Process::start(runner.context(), &target, STALL_TIMEOUT).await? })
    }

    /// Does the work and reports its success.
    pub(super) async fn run(mut self) -> Result<(), Status> {
        match &self.record.work {
            BackupWork::Save { plan, read_all, .. } => self.save(*plan, *read_all).await,
            BackupWork::Delete { backups } => self.delete(backups.clone()).await,
            BackupWork::Forget { .. } => self.report_deleted().await,
            BackupWork::Copy { plan, from } => self.copy(*plan, from).await,
            BackupWork::Prune => self.prune().await,
            BackupWork::Verify { slice, slices } => self.verify(*slice, *slices).await,
            BackupWork::Restore { backup, options } => self.restore(*backup, options).await,
            BackupWork::Test { backup } => self.test(*backup).await,
        }
    }

    pub(super) fn state(&self) -> Arc<PoolState> {
        self.runner.context().consensus.local()
    }

    pub(super) fn repository(&self) -> String {
        self.record.repository.path.clone()
    }

    pub(super) async fn report(&self, command: BackupCommand) -> Result<(), Status> {
        self.runner.commit(command.into()).await.map(drop)
    }

    pub(super) async fn list(&mut self) -> Result<Listing, Status> {
        match self.call(Request::List { repository: self.repository() }, &[]).await? {
            Reply::Listing(listing) => Ok(listing),
            _ => Err(unexpected_reply()),
        }
    }

    pub(super) async fn delete(&mut self, backups: Vec<BackupId>) -> Result<(), Status> {
        self.call(Request::Forget { repository: self.repository(), backups }, &[]).await?;
        self.report_deleted().await
    }

    /// Deletes the backups that the pool has let expire in answer to this attempt's report.
    pub(super) async fn delete_expired(&mut self) -> Result<(), Status> {
        match self.state().backup_jobs.get(&self.record.task).map(|job| &job.work) {
            Some(BackupWork::Delete { backups }) => self.delete(backups.clone()).await,
            _ => Ok(()),
        }
    }

    /// Tells the pool which volumes the repository has, before `new` is added to it.
    pub(super) async fn report_volumes(
        &self,
        listing: &Listing,
        new: Option<&Description>,
    ) -> Result<(), Status> {
        match volume_report(&self.state(), &self.record.repository, listing, new) {
            Some(report) => self.report(report).await,
            None => Ok(()),
        }
    }

    async fn report_deleted(&mut self) -> Result<(), Status> {
        let last_ms = self.list().await?.backups.first().map_or(0, |newest| newest.description.created_ms);
        self.report(BackupCommand::Deleted { attempt: self.record.current(), last_ms }).await
    }

    async fn prune(&mut self) -> Result<(), Status> {
        let state = self.state();
        let known = state.backup_repositories.get(&self.record.repository);
        let expected = known.map(|known| known.backups.clone()).unwrap_or_default();
        // An admin who prunes needs the space now, so a second pass removes what the first has marked.
        // That needs the list of expected backups, which a recovery clears.
        let has_list = known.is_some_and(|known| known.last_ms == 0 || !known.backups.is_empty());
        let is_urgent = self.record.origin == JobOrigin::User && has_list;
        let grace_ms = if is_urgent { 0 } else { milliseconds(PRUNE_GRACE) };
        let request = Request::Prune { repository: self.repository(), expected, grace_ms };
        if is_urgent {
            self.call(request.clone(), &[]).await?;
        }
        let Reply::Pruned { stored_bytes } = self.call(request, &[]).await? else {
            return Err(unexpected_reply());
        };
        self.report(BackupCommand::Pruned { attempt: self.record.current(), stored_bytes }).await
    }

    async fn verify(&mut self, slice: u32, slices: u32) -> Result<(), Status> {
        let request = Request::Verify { repository: self.repository(), slice, slices };
        let Reply::Verified(Verified { damaged, problem, stored_bytes }) = self.call(request, &[]).await?
        else {
            return Err(unexpected_reply());
        };
        let listing = self.list().await?;
        self.report_volumes(&listing, None).await?;
        let (attempt, listed) = (self.record.current(), listed_ids(&listing));
        self.report(BackupCommand::Verified { attempt, listed, damaged, problem, stored_bytes }).await
    }

    /// Makes a request. Meanwhile, it shows the progress and answers the process, with pieces from `sources`.
    pub(super) async fn call(&mut self, request: Request, sources: &[Source]) -> Result<Reply, Status> {
        let Self { runner, record, process: Process { input, events, .. } } = self;
        let (questions, queue) = mpsc::channel(QUESTIONS_MAX);
        let receive = async {
            let mut shown: Option<(u64, Progress)> = None;
            loop {
                match events.next().await?.0 {
                    Event::Done(reply) => return Ok(reply),
                    Event::Progress { total_bytes: 0, .. } => {}
                    Event::Progress { done_bytes, total_bytes } => {
                        shown.take_if(|(total, _)| *total != total_bytes);
                        let begin =
                            || (total_bytes, runner.context().progress.begin(record.task, total_bytes));
                        shown.get_or_insert_with(begin).1.reached(done_bytes);
                    }
                    question => questions.try_send(question).map_err(|_| unexpected_reply())?,
                }
            }
        };
        let send = async {
            input.send(&request).await;
            answer(runner, record, sources, input, queue).await
        };
        tokio::select! {
            reply = receive => reply,
            Err(status) = send => Err(status),
        }
    }
}

async fn answer(
    runner: &Runner,
    record: &BackupJob,
    sources: &[Source],
    input: &mut Input,
    mut questions: mpsc::Receiver<Event>,
) -> Result<Infallible, Status> {
    loop {
        match questions.recv().await {
            Some(Event::Wanted { part, pieces }) => {
                let mut pieces = sources.get(part).ok_or_else(unexpected_reply)?.read(pieces);
                while let Some((index, data)) = pieces.try_next().await? {
                    let bytes_per_s_max =
                        runner.context().consensus.local().backup_rate(record.repository.target);
                    input.send_with(&Answer::Piece { index, bytes_per_s_max }, &data).await;
                }
            }
            Some(Event::MayRemove) => input.send(&permit(runner, record).await?).await,
            _ => return Err(unexpected_reply()),
        }
    }
}

/// Allows removals until this host's lease ends. The pool does not declare the host lost before that.
async fn permit(runner: &Runner, record: &BackupJob) -> Result<Answer, Status> {
    let valid = runner.lease.remaining();
    let state = runner.context().read().await?;
    let job = state.backup_jobs.get(&record.task);
    if valid.is_zero() || job.is_none_or(|job| (job.current(), job.host) != (record.current(), record.host)) {
        return Err(Status::aborted("the host has lost its lease, so it may not remove files"));
    }
    Ok(Answer::Permit { valid_ms: milliseconds(valid) })
}
