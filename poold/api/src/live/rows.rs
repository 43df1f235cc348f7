//! The rows of the web console's live view, and the difference between two sets of rows.

use crate::views;
use pool_state::PoolState;
use proto::v1::{self, LiveAlerts, LiveUpdate, VmFigures};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Rows by ID. An unchanged row keeps its `Arc`, so two tables can be compared by pointer.
pub type Table<T> = BTreeMap<u64, Arc<T>>;

/// Maximum number of VM or volume rows per message: a few hundred kilobytes, so that the web console can show something
/// early.
const ROWS_MAX: usize = 2_000;

/// Number of recent pool events that a client receives when it opens the live view's stream.
const EVENTS_FIRST: usize = 50;

/// A point-in-time copy of all rows that the live view shows.
#[derive(Debug, Default)]
pub struct Rows {
    /// The pool state from which these rows were built.
    pub state: Arc<PoolState>,
    /// Names of the hosts that don't answer; filled only while this host has no quorum.
    pub missing_hosts: Vec<String>,
    pub pool: Arc<v1::Pool>,
    pub hosts: Table<v1::Host>,
    pub vms: Table<v1::Vm>,
    pub volumes: Table<v1::Volume>,
    pub tasks: Table<v1::Task>,
    pub migrations: Table<v1::Migration>,
    pub alerts: Arc<Vec<v1::Alert>>,
    pub figures: Arc<Vec<VmFigures>>,
}

/// Returns a clone of `before` if its value equals `now`; otherwise wraps `now` in a new `Arc`.
pub fn reuse_if_equal<T: PartialEq>(now: T, before: Option<&Arc<T>>) -> Arc<T> {
    before.filter(|before| ***before == now).cloned().unwrap_or_else(|| Arc::new(now))
}

/// Builds a table from rows, reusing the unchanged rows of the previous table.
pub fn table<T: PartialEq>(rows: impl Iterator<Item = (u64, T)>, before: Option<&Table<T>>) -> Table<T> {
    rows.map(|(id, row)| (id, reuse_if_equal(row, before.and_then(|before| before.get(&id))))).collect()
}

/// Returns the new or changed rows, and the IDs of removed rows.
fn changes<T: Clone>(now: &Table<T>, before: Option<&Table<T>>) -> (Vec<T>, Vec<u64>) {
    let known = |id: &u64| before.and_then(|before| before.get(id));
    let is_new = |(id, row): &(&u64, &Arc<T>)| known(id).is_none_or(|known| !Arc::ptr_eq(known, row));
    let rows = now.iter().filter(is_new).map(|(_, row)| T::clone(row)).collect();
    let gone = before.into_iter().flat_map(BTreeMap::keys).filter(|id| !now.contains_key(id));
    (rows, gone.copied().collect())
}

fn unless_same<T>(now: &Arc<T>, before: Option<&Arc<T>>) -> Option<Arc<T>> {
    before.is_none_or(|before| !Arc::ptr_eq(before, now)).then(|| now.clone())
}

/// Returns the messages that bring a client from `before` to `now`; empty if nothing changed. If `before` is `None`,
/// the messages contain a full snapshot.
#[must_use]
pub fn updates(now: &Rows, before: Option<&Rows>) -> Vec<LiveUpdate> {
    let events = match before {
        None => {
            let mut newest: Vec<_> =
                now.state.events.iter().rev().take(EVENTS_FIRST).map(views::event).collect();
            newest.reverse();
            newest
        }
        Some(before) => match now.state.events.since(before.state.revision + 1) {
            Some(events) => events.map(views::event).collect(),
            // The event log no longer reaches back to the client's revision, so send a full snapshot.
            None => return updates(now, None),
        },
    };
    let (hosts, removed_hosts) = changes(&now.hosts, before.map(|it| &it.hosts));
    let (vms, removed_vms) = changes(&now.vms, before.map(|it| &it.vms));
    let (volumes, removed_volumes) = changes(&now.volumes, before.map(|it| &it.volumes));
    let (tasks, removed_tasks) = changes(&now.tasks, before.map(|it| &it.tasks));
    let (migrations, removed_migrations) = changes(&now.migrations, before.map(|it| &it.migrations));
    let alerts = unless_same(&now.alerts, before.map(|it| &it.alerts));
    let figures = unless_same(&now.figures, before.map(|it| &it.figures));
    let update = LiveUpdate {
        reset: before.is_none(),
        pool: unless_same(&now.pool, before.map(|it| &it.pool)).map(|pool| v1::Pool::clone(&pool)),
        hosts,
        removed_hosts,
        vms,
        removed_vms,
        volumes,
        removed_volumes,
        tasks,
        removed_tasks,
        migrations,
        removed_migrations,
        alerts: alerts.map(|alerts| LiveAlerts { alerts: alerts.to_vec() }),
        events,
        figures: figures.map(|figures| figures.to_vec()).unwrap_or_default(),
        ..LiveUpdate::default()
    };
    if update == LiveUpdate::default() { Vec::new() } else { in_pieces(update) }
}

/// Splits a `LiveUpdate` into several messages, each with a bounded number of VMs and volumes.
fn in_pieces(mut piece: LiveUpdate) -> Vec<LiveUpdate> {
    let (mut vms, mut volumes) = (std::mem::take(&mut piece.vms), std::mem::take(&mut piece.volumes));
    let mut all = Vec::new();
    loop {
        piece.vms = first(&mut vms);
        piece.volumes = first(&mut volumes);
        piece.more = !vms.is_empty() || !volumes.is_empty();
        let is_last = !piece.more;
        all.push(std::mem::take(&mut piece));
        if is_last {
            return all;
        }
    }
}

/// Removes and returns the first `ROWS_MAX` elements of `rows`, or all if there are fewer.
fn first<T>(rows: &mut Vec<T>) -> Vec<T> {
    let rest = rows.split_off(rows.len().min(ROWS_MAX));
    std::mem::replace(rows, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vm(id: u64, state: &str) -> (u64, v1::Vm) {
        (id, v1::Vm { id, state: state.to_owned(), ..v1::Vm::default() })
    }

    fn rows(vms: Vec<(u64, v1::Vm)>, before: Option<&Rows>) -> Rows {
        Rows {
            vms: table(vms.into_iter(), before.map(|it| &it.vms)),
            pool: reuse_if_equal(v1::Pool::default(), before.map(|it| &it.pool)),
            alerts: reuse_if_equal(Vec::new(), before.map(|it| &it.alerts)),
            figures: reuse_if_equal(Vec::new(), before.map(|it| &it.figures)),
            ..Rows::default()
        }
    }

    #[test]
    fn a_reader_is_told_what_differs_and_nothing_twice() {
        let first = rows(vec![vm(1, "running"), vm(2, "running")], None);
        let told = updates(&first, None);
        assert!(told.len() == 1 && told[0].reset && told[0].vms.len() == 2 && told[0].alerts.is_some());
        let same = rows(vec![vm(1, "running"), vm(2, "running")], Some(&first));
        assert_eq!(updates(&same, Some(&first)), []);
        let next = rows(vec![vm(1, "paused"), vm(3, "starting")], Some(&same));
        // The update must be the same relative to `first` and to `same`, which holds identical rows.
        for before in [&first, &same] {
            let told = updates(&next, Some(before));
            assert_eq!(told[0].vms.iter().map(|vm| vm.id).collect::<Vec<_>>(), [1, 3]);
            assert_eq!((told[0].removed_vms.as_slice(), told[0].reset), (&[2][..], false));
        }
    }

    #[test]
    fn a_large_pool_comes_in_pieces_and_each_row_once() {
        let all = rows((0..4_500).map(|id| vm(id, "running")).collect(), None);
        let told = updates(&all, None);
        assert_eq!(told.iter().map(|it| it.more).collect::<Vec<_>>(), [true, true, false]);
        assert_eq!(told.iter().filter(|it| it.reset).count(), 1);
        assert!(told.iter().all(|it| it.vms.len() <= ROWS_MAX));
        let ids: Vec<u64> = told.iter().flat_map(|it| &it.vms).map(|vm| vm.id).collect();
        assert_eq!(ids, (0..4_500).collect::<Vec<_>>());
    }
}
