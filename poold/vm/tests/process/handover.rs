//! The handover of the probe guest between two real processes, before any commit.

use crate::migration::{MIGRATION, Pair, wait_phase};
use crate::post_copy;
use crate::support::PATIENCE;
use proto::v1;
use std::time::{Duration, Instant};

/// Interval between offers. After a second without one, the source waits for a commit.
const OFFER_INTERVAL: Duration = Duration::from_millis(250);

/// Migrates a guest that verifies its memory, and checks that it continues in the same volume epoch. Returns the record,
/// and the guest's output on the target.
async fn hand_over(pair: &Pair, outgoing: v1::StartOutgoingRequest) -> (v1::MigrationRecord, String) {
    let offer = v1::OfferHandoverRequest {
        migration_id: MIGRATION,
        volumes: vec![pair.host.attachment()],
        paused: false,
    };
    pair.target.client.clone().offer_handover(offer.clone()).await.unwrap();
    pair.source.client.clone().start_outgoing(outgoing).await.unwrap();
    // The target refuses further offers once it has the guest.
    let (start, mut renewals) = (Instant::now(), tokio::time::interval(OFFER_INTERVAL));
    renewals.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while pair.target.client.clone().offer_handover(offer.clone()).await.is_ok() {
        assert!(start.elapsed() < PATIENCE, "the source has not released the guest");
        renewals.tick().await;
    }
    let before = pair.source.console().await;

    // A late cancellation must not resume the source.
    let step = v1::MigrationStepRequest { migration_id: MIGRATION };
    pair.source.client.clone().withdraw_migration(step).await.unwrap();
    assert_eq!(pair.target.wait_state("running").await.migration.unwrap().handover, "continued");
    let source = wait_phase(&pair.source, "done").await;
    pair.target.wait_beats(5).await;
    assert_eq!((source.state.as_str(), &pair.source.console().await), ("paused", &before));

    let console = pair.target.console().await;
    let after = console.strip_prefix(&before).expect("the console continues");
    assert!(
        !after.contains("PROBE boot") && !after.contains("PROBE ERROR") && after.contains(" errors=0"),
        "{console}"
    );
    (source.migration.unwrap().record.unwrap(), after.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_continues_with_its_disk_without_a_commit() {
    let (pair, outgoing) = Pair::with_guest("wss=1M rate=0 disk=1").await;
    let (record, output) = hand_over(&pair, outgoing).await;
    assert!(record.memory_proved, "{record:?}");
    assert!(output.contains("PROBE disk acked="), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn post_copy_starts_without_a_commit() {
    // userfaultfd needs root.
    skip::require(skip::Need::Root);
    let (pair, outgoing) = post_copy::pair().await;
    let (record, _) = hand_over(&pair, outgoing).await;
    post_copy::assert_unstamped_bytes_intact(&pair.target);
    assert!(record.pages.as_ref().is_some_and(|pages| pages.faulted > 0), "{record:?}");
}
