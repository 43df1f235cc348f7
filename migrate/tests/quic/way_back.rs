//! Return migrations: a VM that migrates back to its previous host transfers only the changed pages.

use crate::harness::{Pair, STATE, source_phase};
use crate::support::ModelGuest;
use migrate::index::{self, RetainedPages};
use migrate::{PAGE_BYTES, Proof, Rehash, SourceConfig, SourcePhase, TargetVm};
use std::sync::{Arc, atomic::Ordering};
use types::{MigrationId, PageIndex};

const PAGES: usize = 6000;

/// Runs the first migration of a guest whose memory is half filled. Returns the source and target, the number of bytes
/// sent, and the index of the memory image that the source retained.
async fn there() -> (Pair, u64, RetainedPages) {
    let pair = Pair::new(PAGES, Rehash::Incremental);
    (0..PAGES / 2).for_each(|page| pair.source.fill(page, page as u64));
    let outgoing = pair.start(pair.config());
    let record = pair.commit(&outgoing).await.stats;
    let kept = outgoing.take_index().await.expect("it was proved");
    assert!(record.source_cpu > std::time::Duration::ZERO && record.target_cpu > std::time::Duration::ZERO);
    (pair, record.bytes_sent, index::decode(&kept, PAGES as u64).unwrap())
}

fn back(pair: &Pair, rehash: Rehash, kept: RetainedPages) -> Pair {
    *pair.target.state.lock().unwrap() = STATE.to_vec();
    Pair::of(pair.target.clone(), pair.source.clone(), rehash, Some(kept))
}

/// Number of pages that `write_some` dirties between the first and the return migration: 20 changed, one zeroed, and
/// one written for the first time.
const WRITTEN: u64 = 22;

fn write_some(guest: &ModelGuest) {
    (0..20).for_each(|page| guest.fill(page * 7, 1_000_000 + page as u64));
    (0..512).for_each(|word| guest.store(500, word, 0));
    guest.fill(PAGES - 1, 77);
}

#[tokio::test]
async fn the_way_back_brings_only_what_has_changed() {
    let (pair, bytes_there, kept) = there().await;
    let back = back(&pair, Rehash::Full, kept);
    write_some(&back.source);
    let outgoing = back.start(back.config());
    let record = back.commit(&outgoing).await.stats;
    assert_eq!(back.source.first_difference(&back.target), None);
    assert!(record.memory_hash.is_some());
    assert!(record.bytes_sent * 10 <= bytes_there, "{} of {bytes_there}", record.bytes_sent);
    assert_eq!(record.pages.reference, PAGES as u64 / 2 - 21, "{:?}", record.pages);
}

#[tokio::test]
async fn an_image_that_is_not_what_its_index_says_is_noticed_before_anything_moves() {
    let (pair, _, kept) = there().await;
    pair.source.store(1234, 5, 999);
    let back = back(&pair, Rehash::Full, kept);
    let outgoing = back.start(SourceConfig { proof: Proof::Full, ..back.config() });
    let ended = source_phase(&outgoing, SourcePhase::is_final).await;
    assert!(matches!(ended.phase, SourcePhase::Aborted { .. }), "{:?}", ended.phase);
    assert!(back.source.is_running());
    // Retry without the corrupt retained image; the migration must then succeed.
    let pages = PAGES;
    let whole = Pair::of(back.source.clone(), Arc::new(ModelGuest::new(pages)), Rehash::Full, None);
    let outgoing = whole.start(whole.config());
    whole.commit(&outgoing).await;
    assert_eq!(whole.source.first_difference(&whole.target), None);
}

#[tokio::test]
async fn on_the_way_back_only_what_was_written_since_the_arrival_is_read() {
    let (pair, _, kept) = there().await;
    let back = back(&pair, Rehash::Full, kept);
    *back.source.arrived_by.lock().unwrap() = Some(MigrationId(5));
    write_some(&back.source);
    // Dirty one page without changing its content. The source sends it anyway, because that is faster than checking for
    // a change.
    back.source.fill(800, 800);
    let outgoing = back.start(back.config());
    let record = back.commit(&outgoing).await.stats;
    assert_eq!(back.source.first_difference(&back.target), None);
    assert!(record.memory_hash.is_some());
    // Check that the source read only the dirtied pages, plus the sample for memory verification.
    let read = back.source.pages_read.load(Ordering::Relaxed);
    assert!(read <= WRITTEN + 1 + migrate::proof::SAMPLE_PAGES, "{read} pages were read");
    assert_eq!(record.per_round[0].pages.total(), PAGES as u64);
}

/// Checks that all pages are compared if the target's retained memory image was left by an older or unknown migration.
/// The dirty log covers only the time since the last migration, so it can't tell which pages differ.
#[tokio::test]
async fn an_image_that_another_migration_has_left_is_compared_page_by_page() {
    for left_by in [None, Some(MigrationId(4))] {
        let (pair, bytes_there, kept) = there().await;
        let back = back(&pair, Rehash::Full, RetainedPages { left_by, ..kept });
        write_some(&back.source);
        // Simulate an arrival by migration 5, which starts a new dirty log. The log stays empty, as the guest writes no
        // more.
        *back.source.arrived_by.lock().unwrap() = Some(MigrationId(5));
        TargetVm::load_state(&*back.source, STATE).unwrap();
        let outgoing = back.start(back.config());
        let record = back.commit(&outgoing).await.stats;
        assert_eq!(back.source.first_difference(&back.target), None);
        assert!(record.bytes_sent * 10 <= bytes_there, "{} of {bytes_there}", record.bytes_sent);
        assert!(back.source.pages_read.load(Ordering::Relaxed) >= PAGES as u64 / 2);
    }
}

/// After an aborted migration, the next attempt must read all pages, because the aborted attempt cleared dirty bits of
/// pages that the guest may never write again.
#[tokio::test]
async fn after_an_attempt_that_was_given_up_everything_is_looked_at() {
    let (pair, _, kept) = there().await;
    let image = ModelGuest::new(PAGES);
    for page in (0..PAGES as u64 / 2).map(PageIndex) {
        let mut content = [0; PAGE_BYTES];
        TargetVm::read_pages(&*pair.source, page, &mut content).unwrap();
        image.write_pages(page, &content).unwrap();
    }
    let first = back(&pair, Rehash::Full, kept.clone());
    *first.source.arrived_by.lock().unwrap() = Some(MigrationId(5));
    write_some(&first.source);
    first.source.sabotage.fail_pause.store(true, Ordering::Relaxed);
    let ended = source_phase(&first.start(first.config()), SourcePhase::is_final).await;
    assert!(matches!(ended.phase, SourcePhase::Aborted { .. }), "{:?}", ended.phase);
    assert!(first.source.is_running() && !first.source.tracking.load(Ordering::Relaxed));

    first.source.sabotage.fail_pause.store(false, Ordering::Relaxed);
    let second = Pair::of(first.source.clone(), Arc::new(image), Rehash::Full, Some(kept));
    let outgoing = second.start(second.config());
    second.commit(&outgoing).await;
    assert_eq!(second.source.first_difference(&second.target), None);
}
