//! Formats a recovery plan for the operator.

use pool_state::PoolState;
use poold_core::clock::unix_ms;
use poold_core::consensus::recover::{PlannedRecovery, RecoverySource};
use std::fmt::Write as _;

/// Maximum number of listed objects of each kind; the rest are only counted.
const LISTED_MAX: usize = 100;

/// The words that name the source in the printed recovery plan when the pool is recovered from a backup (`--from`).
const BACKUP: &str = "the backup";

/// Formats the pool recovery plan, with one line for each affected object.
pub fn describe(found: &RecoverySource, planned: &PlannedRecovery) -> String {
    let (state, losses) = (&planned.state, &planned.losses);
    let source = match found.newest.is_some() || found.unreadable.is_some() || planned.is_new_machine {
        true => BACKUP,
        false => "the state on this host",
    };
    let mut text = format!(
        "Pool {} continues from {source}: revision {}, last changed {}.\n",
        state.settings.name,
        found.state.revision,
        age(last_change_ms(&found.state), unix_ms())
    );
    let leader = state.host_name(planned.leader);
    let others = state.members().filter(|host| host.id != planned.leader).map(|host| host.name.clone());
    list(&mut text, std::iter::once(leader).chain(others), |host| format!("host {host}: stays"));
    list(&mut text, &losses.removed_hosts, |host| {
        format!("host {host}: removed; it must not return with its old data directory")
    });
    list(&mut text, &losses.lost_volumes, |(volume, hosts)| {
        format!("volume {volume}: no replica is left, so it can't be opened (its replicas were at {hosts})")
    });
    list(&mut text, &losses.stale_volumes, |volume| {
        format!("volume {volume}: its last acknowledged writes may be missing; check its data")
    });
    list(&mut text, &losses.unavailable_volumes, |(volume, missing)| {
        format!("volume {volume}: unavailable until its disk is back: {missing}")
    });
    list(&mut text, &losses.unknown_volumes, |(volume, place)| {
        format!(
            "volume {volume}: newer than the backup; the pool does not know it, and its data stays ({place})"
        )
    });
    for differences in [&losses.differences.operations, &losses.differences.snapshots] {
        list(&mut text, differences, |(object, message)| format!("{object}: {message}"));
    }
    list(&mut text, &losses.unknown_vms, |vm| {
        format!("vm {vm}: newer than the backup; the pool does not know it, so create it again")
    });
    list(&mut text, &losses.lost_images, |image| {
        format!("image {image}: no copy is left; VMs that boot from it need it imported again, or restored")
    });
    list(&mut text, &losses.stopped_vms, |vm| {
        format!("vm {vm}: it was on a removed host, and is stopped; `poolctl vm start {vm}`")
    });
    if source == BACKUP && found.newest.is_none() {
        const AS_IN_BACKUP: &str = "valid as in the backup, even if it was revoked later";
        list(&mut text, state.present_users(), |user| format!("user {}: {AS_IN_BACKUP}", user.name));
        let tokens = state.access_tokens.values().filter(|token| token.expires_ms > unix_ms());
        list(&mut text, tokens, |token| format!("{} of user {}: {AS_IN_BACKUP}", token.id, token.user));
    }
    let is_alone = state.members().count() == 1;
    if source == BACKUP && !is_alone {
        text.push_str("Other survivors may have newer data than this plan shows. They report it when they start, and it is kept.\n");
    }
    text
}

fn list<T>(text: &mut String, items: impl IntoIterator<Item = T>, describe: impl Fn(T) -> String) {
    let mut items = items.into_iter();
    for item in items.by_ref().take(LISTED_MAX) {
        // Writing to a string does not fail.
        let _ = writeln!(text, "  {}", describe(item));
    }
    let more = items.count();
    if more > 0 {
        let _ = writeln!(text, "  and {more} more");
    }
}

fn last_change_ms(state: &PoolState) -> u64 {
    state.events.iter().map(|event| event.time_ms).max().unwrap_or_default()
}

/// Formats how long ago a time was, in a suitable unit.
fn age(then_ms: u64, now_ms: u64) -> String {
    let minutes = now_ms.saturating_sub(then_ms) / 60_000;
    match minutes {
        0 => "less than a minute ago".to_owned(),
        1..120 => format!("{minutes} min ago"),
        120..2880 => format!("{} h ago", minutes / 60),
        _ => format!("{} days ago", minutes / 1440),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_says_how_much_is_missing() {
        const MIN: u64 = 60_000;
        let told = [0, 5, 130, 5000].map(|minutes| age(MIN, MIN + minutes * MIN));
        assert_eq!(told, ["less than a minute ago", "5 min ago", "2 h ago", "3 days ago"]);
        assert_eq!(age(9 * MIN, MIN), "less than a minute ago", "a clock that went back");
    }
}
