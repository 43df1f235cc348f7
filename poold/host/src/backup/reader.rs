//! Reads one backup through a process of its own. After an outage of the target, it continues with the next piece.

use super::process::{Process, UNAVAILABLE, descriptor, unexpected_reply};
use backup_protocol::{BackupId, DIGEST_BYTES, Event, PIECE_BYTES, Part, ReadOptions, Reply, Request};
use pool_state::state::RepositoryKey;
use poold_core::{
    context::NodeContext,
    status::{found, reason},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep};
use tonic::Status;

/// Pause before the target is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

pub(super) struct BackupReader {
    context: NodeContext,
    repository: RepositoryKey,
    backup: BackupId,
    /// How long an outage may last.
    patience: Duration,
    /// The process that serves `request`.
    process: Option<Process>,
    /// The current request, without the pieces that have been read.
    request: Request,
    /// The start and end of each damaged range that has been skipped in the current part.
    pub(super) lost: BTreeMap<u64, u64>,
}

impl BackupReader {
    pub(super) fn new(
        context: &NodeContext,
        repository: &RepositoryKey,
        backup: BackupId,
        patience: Duration,
    ) -> Self {
        let (context, repository) = (context.clone(), repository.clone());
        Self {
            context,
            repository,
            backup,
            patience,
            process: None,
            request: Request::Probe,
            lost: BTreeMap::new(),
        }
    }

    /// Returns a `Reply::Manifest`.
    pub(super) async fn manifest(&mut self) -> Result<Reply, Status> {
        self.set_request(Request::Manifest { repository: self.repository.path.clone(), backup: self.backup });
        match self.next().await?.0 {
            Event::Done(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }

    /// Returns the digests of a part's pieces, by their numbers.
    pub(super) async fn digests(&mut self, part: &Part) -> Result<BTreeMap<u32, [u8; DIGEST_BYTES]>, Status> {
        self.set_request(Request::Digests {
            repository: self.repository.path.clone(),
            backup: self.backup,
            folder: part.folder.clone(),
        });
        let mut all = Vec::new();
        while let Some((offset, data)) = self.next_piece().await? {
            all.truncate(offset as usize);
            all.extend(data);
        }
        Ok(all
            .as_chunks()
            .0
            .iter()
            .map(|item @ &[a, b, c, d, ..]: &[u8; DIGEST_BYTES]| (u32::from_le_bytes([a, b, c, d]), *item))
            .collect())
    }

    /// Selects the data that [`Self::next_piece`] returns.
    pub(super) fn begin(&mut self, part: &Part, options: ReadOptions) {
        self.set_request(Request::Restore {
            repository: self.repository.path.clone(),
            backup: self.backup,
            folder: part.folder.clone(),
            options,
        });
    }

    /// Returns the offset and the data of the next piece, or `None` after the last.
    pub(super) async fn next_piece(&mut self) -> Result<Option<(u64, Vec<u8>)>, Status> {
        let (Event::Data { offset }, data) = self.next().await? else { return Ok(None) };
        if let Request::Restore { options, .. } = &mut self.request {
            let next = (offset / PIECE_BYTES) as u32 + 1;
            let left = options.pieces.get_or_insert_with(|| Vec::from_iter(Some(0..u32::MAX)));
            left.drain(..left.partition_point(|range| range.end <= next));
            left.iter_mut().take(1).for_each(|range| range.start = range.start.max(next));
        }
        Ok(Some((offset, data)))
    }

    fn set_request(&mut self, request: Request) {
        (self.request, self.process, self.lost) = (request, None, BTreeMap::new());
    }

    /// Returns the next `Data` or `Done`.
    async fn next(&mut self) -> Result<(Event, Vec<u8>), Status> {
        let deadline = Instant::now() + self.patience;
        loop {
            match self.next_event().await {
                Ok((Event::Progress { .. }, _)) => {}
                Ok((Event::Lost(range), _)) => _ = self.lost.insert(range.start, range.end),
                Ok(frame @ (Event::Data { .. } | Event::Done(_), _)) => return Ok(frame),
                Ok(_) => return Err(unexpected_reply()),
                Err(status)
                    if reason(&status) == UNAVAILABLE
                        && Instant::now() < deadline
                        && !self.is_local_outage() =>
                {
                    tracing::warn!(backup = %self.backup, problem = status.message(), "a restore waits for its target");
                    self.process = None;
                    sleep(RETRY_PAUSE).await;
                }
                Err(status) => return Err(status),
            }
        }
    }

    /// Returns whether another host should take over, which costs nothing before any data has been read.
    fn is_local_outage(&self) -> bool {
        let state = self.context.consensus.local();
        let Ok(target) = state.backup_target(self.repository.target) else { return false };
        matches!(self.request, Request::Manifest { .. })
            && matches!(target.hosts.get(&self.context.host), Some(Some(_)))
    }

    async fn next_event(&mut self) -> Result<(Event, Vec<u8>), Status> {
        let process = match &mut self.process {
            Some(process) => process,
            None => {
                let state = self.context.consensus.local();
                let target = descriptor(&state, found(state.backup_target(self.repository.target))?);
                let mut process =
                    Process::start(&self.context, &target, super::process::STALL_TIMEOUT).await?;
                process.input.send(&self.request).await;
                self.process.insert(process)
            }
        };
        process.events.next().await
    }
}
