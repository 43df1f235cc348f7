//! A host's periodic work for containers: it reports low memory, imports a newer guest package and, while it is the
//! leader, collects garbage.

use crate::{
    images::{ImageStore, guest},
    time_series::meminfo_bytes,
};
use pool_state::{Command, command::ContainerCommand};
use poold_core::{clock::pool_ms, context::NodeContext, polling};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
const GARBAGE_INTERVAL: Duration = Duration::from_secs(60);

/// Interval at which the stored guest files are verified. They are too large to be hashed at each start.
const VERIFY_INTERVAL: Duration = Duration::from_secs(3600);

/// A host is low on memory from when less than the first share is available until the second is.
const LOW_PERCENT: u64 = 10;
const RECOVERED_PERCENT: u64 = 15;

/// Runs until the daemon shuts down.
pub async fn run(context: NodeContext, store: ImageStore) {
    let of_host = async {
        if !context.witness && context.caught_up().await {
            tokio::join!(
                watch_memory(&context),
                watch_package(&context, &store),
                verify_guest(&context, &store)
            );
        }
    };
    context.shutdown.run_until_cancelled(async { tokio::join!(of_host, collect_garbage(&context)) }).await;
}

async fn collect_garbage(context: &NodeContext) {
    loop {
        polling::next(GARBAGE_INTERVAL).await;
        let (consensus, command) = (&context.consensus, Command::from(ContainerCommand::CollectGarbage));
        if consensus.may_accept() && consensus.local().rehearse(command.clone(), pool_ms()).is_ok() {
            context.report_as_leader(consensus.term(), command).await;
        }
    }
}

async fn watch_memory(context: &NodeContext) {
    loop {
        polling::next(POLL_INTERVAL).await;
        let (state, host) = (context.consensus.local(), context.host);
        let was_low = state.low_memory_hosts.contains(&host);
        let available = || available_percent(&std::fs::read_to_string("/proc/meminfo").ok()?);
        let limit = if was_low { RECOVERED_PERCENT } else { LOW_PERCENT };
        let is_low = state.guest.is_some() && available().is_some_and(|percent| percent < limit);
        if is_low != was_low {
            context.report(ContainerCommand::SetLowMemory { host, is_low }.into()).await;
        }
    }
}

/// Returns the available share of the memory that is not set aside as huge pages.
fn available_percent(meminfo: &str) -> Option<u64> {
    let [total, huge, available] =
        ["MemTotal", "Hugetlb", "MemAvailable"].map(|name| meminfo_bytes(meminfo, name));
    available.saturating_mul(100).checked_div(total.saturating_sub(huge))
}

async fn watch_package(context: &NodeContext, store: &ImageStore) {
    let mut seen = None;
    loop {
        polling::next(POLL_INTERVAL).await;
        let Some(package) = context.consensus.local().guest else { continue };
        let age = guest::local_age(context).ok();
        // Files that have just changed may belong to an installation in progress.
        let is_stable = std::mem::replace(&mut seen, age) == age;
        if is_stable
            && age > Some(package.age)
            && let Err(status) = guest::import(context.clone(), store.clone()).await
        {
            tracing::warn!(error = status.message(), "containers keep their present kernel for now");
            polling::next(GARBAGE_INTERVAL).await;
        }
    }
}

async fn verify_guest(context: &NodeContext, store: &ImageStore) {
    loop {
        let state = context.consensus.local();
        let images = state.guest.iter().flat_map(|package| package.images.all());
        let digests: Vec<_> = images.filter_map(|id| Some(state.images.get(&id)?.blake3)).collect();
        drop(state);
        for digest in digests {
            if store.contains(digest)
                && let Err(error) = store.verify(digest).await
            {
                tracing::warn!(%error, "a guest file of containers is damaged");
            }
        }
        tokio::time::sleep(VERIFY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_do_not_count_as_used_memory() {
        assert_eq!(available_percent("MemTotal: 1000 kB\nMemAvailable: 90 kB\n"), Some(9));
        assert_eq!(available_percent("MemTotal: 1000 kB\nMemAvailable: 90 kB\nHugetlb: 800 kB\n"), Some(45));
        assert_eq!(available_percent(""), None);
    }
}
