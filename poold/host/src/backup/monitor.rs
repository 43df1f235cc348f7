//! Keeps the pool state informed of its targets: which hosts reach them, who owns them, and their repositories.

use super::{
    job::volume_report,
    process::{descriptor, unexpected_reply},
    targets::Targets,
};
use backup_protocol::{Listing, Reply, Request};
use futures::{StreamExt as _, future::join_all, stream};
use pool_state::{
    command::{BackupCommand, FoundRepository},
    state::{BackupTarget, RepositoryKey},
};
use poold_core::{
    auth::Principal,
    polling,
    status::{found, sentence},
};
use proto::{BackupTargetId, HostId};
use std::time::Duration;
use tonic::Status;

/// Interval at which a host tries the targets that it does not reach.
const ROUND: Duration = Duration::from_secs(10);
/// Rounds between probes of a working target: 10 minutes.
const PROBE_ROUNDS: u64 = 60;
/// Rounds between scans for repositories: 6 hours.
const SCAN_ROUNDS: u64 = 36 * PROBE_ROUNDS;
/// Number of repositories that a scan reads at once.
const SCAN_CONCURRENCY: usize = 4;

impl Targets {
    /// Probes and scans the targets periodically, and never returns.
    pub(super) async fn monitor(&self) {
        for round in 0..=u64::MAX {
            let state = self.context.consensus.local();
            join_all(state.backup_targets.values().map(|target| self.inspect(target, round))).await;
            drop(state);
            polling::next(ROUND).await;
        }
    }

    async fn inspect(&self, target: &BackupTarget, round: u64) {
        let me = self.context.host;
        let reaches = |host: &HostId| target.hosts.get(host) == Some(&None);
        if round.is_multiple_of(PROBE_ROUNDS) || !reaches(&me) {
            self.probe(target, me).await;
        }
        if round.is_multiple_of(SCAN_ROUNDS)
            && self.hosts().into_iter().filter(reaches).min() == Some(me)
            && let Err(status) = self.scan(target.id).await
        {
            tracing::warn!(target = target.name, problem = status.message(), "can't scan a backup target");
        }
    }

    /// Tries a target from every host, records the results, and returns the hosts that have a problem.
    pub async fn probe_everywhere(&self, target: &BackupTarget) -> Vec<(HostId, String)> {
        let probes =
            self.hosts().into_iter().map(|host| async move { Some((host, self.probe(target, host).await?)) });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Tries a target from one host, records what has changed, and returns the problem if there is one.
    pub(super) async fn probe(&self, target: &BackupTarget, host: HostId) -> Option<String> {
        let descriptor = descriptor(&self.context.consensus.local(), target);
        let reply = self.ask_at(host, &descriptor, &Request::Probe).await;
        // `target` is older than the probe, so this can't undo a take-over that happened meanwhile.
        if let Ok(Reply::Target { owner, .. }) = &reply
            && owner.id != descriptor.pool.id
            && target.foreign_owner.is_none()
        {
            let report = BackupCommand::ReportForeignOwner { target: target.id, owner: owner.name.clone() };
            self.context.report(report.into()).await;
        }
        // A full or read-only target must still get restores and deletions.
        let is_reached =
            reply.is_ok() || self.ask_at(host, &descriptor, &Request::Repositories).await.is_ok();
        let problem = reply.err().map(|status| sentence(&status));
        // The text of a lasting problem may vary, and is not worth a log entry every round.
        if target.hosts.get(&host).map(Option::is_none) != Some(is_reached) {
            let problem = problem.clone().filter(|_| !is_reached);
            self.context.report(BackupCommand::ReportReach { target: target.id, host, problem }.into()).await;
        }
        problem
    }

    /// Records the repositories that the pool doesn't know, or all if another pool writes them.
    ///
    /// # Errors
    /// The target or one of its repositories can't be read. The other repositories are recorded.
    pub async fn scan(&self, target: BackupTargetId) -> Result<(), Status> {
        let Reply::Repositories(paths) = self.ask(target, &Request::Repositories).await? else {
            return Err(unexpected_reply());
        };
        let state = self.context.consensus.local();
        let is_foreign = found(state.backup_target(target))?.foreign_owner.is_some();
        let keys = paths.into_iter().map(|path| RepositoryKey { target, path });
        let keys: Vec<_> =
            keys.filter(|key| is_foreign || !state.backup_repositories.contains(key)).collect();
        let results = stream::iter(keys).map(|key| self.record(key)).buffer_unordered(SCAN_CONCURRENCY);
        results.collect::<Vec<_>>().await.into_iter().collect()
    }

    async fn record(&self, key: RepositoryKey) -> Result<(), Status> {
        let listing = self.list(&key).await?;
        self.record_backups(key.clone(), &listing).await?;
        if let Some(report) = volume_report(&self.context.consensus.local(), &key, &listing, None) {
            self.context.change(&Principal::Host(self.context.host), None, report.into()).await?;
        }
        Ok(())
    }

    async fn record_backups(
        &self,
        key: RepositoryKey,
        Listing { backups, .. }: &Listing,
    ) -> Result<(), Status> {
        let Some(newest) = backups.first().map(|newest| &newest.description) else { return Ok(()) };
        let ids: Vec<_> = backups.iter().map(|backup| backup.id).collect();
        let state = self.context.consensus.local();
        let known = state.backup_repositories.get(&key);
        if known.is_some_and(|known| (known.last_ms, known.backups.len()) == (newest.created_ms, ids.len())) {
            return Ok(());
        }
        let Reply::Size { stored_bytes } =
            self.ask(key.target, &Request::Size { repository: key.path.clone() }).await?
        else {
            return Err(unexpected_reply());
        };
        let (content, name, last_ms) = (newest.content, newest.name.clone(), newest.created_ms);
        let found =
            vec![FoundRepository { path: key.path, content, name, backups: ids, last_ms, stored_bytes }];
        let report = BackupCommand::ReportRepositories { target: key.target, found };
        self.context.change(&Principal::Host(self.context.host), None, report.into()).await.map(drop)
    }
}
