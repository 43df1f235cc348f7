//! Limits on concurrent live migrations, for each host and for the pool.

use crate::{
    limits::{MOVES_IN_MAX, MOVES_OF_POOL_MAX, MOVES_OUT_MAX},
    rejection::Rejection,
    state::{Migration, MigrationDirection, PoolState},
};
use std::collections::BTreeMap;
use types::{HostId, MigrationId};

/// Migration counts per source host, per target host and in total, for enforcing the concurrency limits.
#[derive(Debug, Default)]
pub(crate) struct MigrationCounts {
    out: BTreeMap<HostId, usize>,
    into: BTreeMap<HostId, usize>,
    all: usize,
}

impl MigrationCounts {
    fn count<'a>(migrations: impl Iterator<Item = &'a Migration>) -> Self {
        let mut moves = Self::default();
        for migration in migrations {
            *moves.out.entry(migration.source).or_default() += 1;
            *moves.into.entry(migration.target).or_default() += 1;
            moves.all += 1;
        }
        moves
    }

    /// Counts all running and queued migrations, which a new migration would come after.
    pub(crate) fn claimed(state: &PoolState) -> Self {
        Self::count(state.running_migrations())
    }

    /// Counts the migrations ahead of queued migration `id`: the running ones and the older queued ones.
    pub(crate) fn before(state: &PoolState, id: MigrationId) -> Self {
        Self::count(state.running_migrations().filter(|other| other.is_under_way() || other.id < id))
    }

    /// Returns the concurrency limits that another migration from `source` to `target` would exceed.
    pub(crate) fn exceeded(&self, state: &PoolState, source: HostId, target: HostId) -> Vec<Rejection> {
        let too_many = |host, direction, max: usize| Rejection::HostMigrationLimit {
            host: state.host_name(host),
            direction,
            max: max as u64,
        };
        let at = |counts: &BTreeMap<HostId, usize>, host| counts.get(&host).copied().unwrap_or_default();
        let mut exceeded = Vec::new();
        if at(&self.out, source) >= MOVES_OUT_MAX {
            exceeded.push(too_many(source, MigrationDirection::Out, MOVES_OUT_MAX));
        }
        if at(&self.into, target) >= MOVES_IN_MAX {
            exceeded.push(too_many(target, MigrationDirection::In, MOVES_IN_MAX));
        }
        if self.all >= MOVES_OF_POOL_MAX {
            exceeded.push(Rejection::PoolMigrationLimit { max: MOVES_OF_POOL_MAX as u64 });
        }
        exceeded
    }
}
