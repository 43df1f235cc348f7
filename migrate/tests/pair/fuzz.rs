//! Fuzz tests: valid input is mutated in thousands of seeded ways and fed to every decoder and to both state machines,
//! which must accept or reject it without a panic.
//!
//! `FUZZ_SEED=7` sets the first seed, and `FUZZ_ROUNDS=1000000` the number of rounds.

use crate::support::ModelGuest;
use bytes::Bytes;
use migrate::{
    Policy, Proof, SourcePhase, VcpuActivity,
    apply::{KeepHashes, PageApplier},
    compression::Compression,
    index::{self, RetainedPages},
    machine::PAGE_BYTES,
    moment::Moment,
    proof::{MemoryProof, PageHashes, Sample},
    source::{Outcome, Source, SourceCommand, SourceEvent, SourceSettings},
    target::{Target, TargetEvent, TargetSettings},
    wire::{
        BatchReader, BatchWriter, FinalTransfer, Kept, PageFrame, PageWords, Refusal, ToSource, ToTarget,
        WireVersion,
        batch::{BATCH_PREFIX_BYTES, Round},
        control,
    },
};
use rand::RngExt;
use sim_core::random::Random;
use std::time::Duration;
use types::{MigrationId, PageIndex, Sequence, VmId, VolumeId};

const PAGES: u64 = 96;

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

/// Returns a seed and a random number generator for each of `count` rounds.
fn rounds(count: u64) -> impl Iterator<Item = (u64, Random)> {
    let first = number("FUZZ_SEED", 0);
    (first..first + number("FUZZ_ROUNDS", count)).map(|seed| (seed, Random::new(seed)))
}

/// Mutates `bytes`: changes a few bytes, truncates, extends, repeats a part, or writes an extreme number.
fn spoil(rng: &mut Random, bytes: &mut Vec<u8>) {
    for _ in 0..rng.random_range(1..4) {
        if bytes.is_empty() {
            bytes.push(rng.random());
        }
        let at = rng.random_range(0..bytes.len());
        match rng.random_range(0..6) {
            0 => bytes[at] ^= 1 << rng.random_range(0..8),
            1 => bytes[at] = [0, 1, 0x7f, 0x80, 0xff][rng.random_range(0..5)],
            2 => bytes.truncate(at),
            3 => bytes.extend((0..rng.random_range(1..40)).map(|_| rng.random::<u8>())),
            4 => {
                let end = rng.random_range(at..=bytes.len()).min(at + 64);
                let part = bytes[at..end].to_vec();
                bytes.splice(at..at, part);
            }
            _ => {
                let value: u64 =
                    [0, 1, u64::MAX, u64::from(u32::MAX), 1 << 63, PAGES][rng.random_range(0..6)];
                let width = [4, 8][rng.random_range(0..2)].min(bytes.len() - at);
                bytes[at..at + width].copy_from_slice(&value.to_le_bytes()[..width]);
            }
        }
    }
}

fn batch(rng: &mut Random) -> Vec<u8> {
    let data: Vec<u8> = (0..2 * PAGE_BYTES).map(|_| rng.random::<u8>() & 3).collect();
    let block = lz4_flex::block::compress(&data);
    let change = lz4_flex::block::compress(&data[..PAGE_BYTES]);
    let hash = *blake3::hash(&data[..PAGE_BYTES]).as_bytes();
    let round = Round(1);
    let frames = [
        PageFrame::Zero { round, first: PageIndex(0), count: 40 },
        PageFrame::Raw { round, first: PageIndex(40), data: &data },
        PageFrame::Kept { round, first: PageIndex(42), count: 2 },
        PageFrame::Compressed {
            compression: Compression::Lz4,
            round,
            first: PageIndex(44),
            count: 2,
            block: &block,
        },
        PageFrame::Reference { round, page: PageIndex(46), source: PageIndex(40), hash },
        PageFrame::Delta { round, page: PageIndex(40), base: Round(1), block: &change },
        PageFrame::Zero { round, first: PageIndex(47), count: 49 },
        PageFrame::RoundEnd { round, pages: 98 },
    ];
    let mut writer = BatchWriter::default();
    for frame in frames.iter().take(rng.random_range(1..=frames.len())) {
        assert!(writer.push(frame).is_none());
    }
    writer.take().unwrap()[BATCH_PREFIX_BYTES..].to_vec()
}

/// Corrupt page batches must be applied or refused safely; the model guest panics on any access outside its memory.
#[test]
fn spoilt_batches_are_applied_or_refused() {
    let (mut applied, mut refused) = (0, 0);
    for (seed, mut rng) in rounds(4_000) {
        let guest = ModelGuest::new(PAGES as usize);
        let mut applier = PageApplier::new(PAGES, 2, KeepHashes::ALL);
        if rng.random() {
            let mut kept = PageHashes::new(PAGES);
            for page in 40..47 {
                guest.fill(page as usize, page);
                kept.set_hash(PageIndex(page), [7; 32]);
            }
            applier.use_retained_image(kept);
        }
        let is_on_demand = rng.random_bool(0.3);
        if is_on_demand {
            let mut missing = migrate::PageBitmap::new(PAGES);
            (30..60).for_each(|page| missing.insert(PageIndex(page)));
            migrate::TargetVm::begin_on_demand(&guest, &missing, Box::new(|_| {})).unwrap();
            applier.begin_on_demand(Round(1), missing);
        }
        for _ in 0..rng.random_range(1..4) {
            let mut bytes = batch(&mut rng);
            if rng.random_bool(0.8) {
                spoil(&mut rng, &mut bytes);
            }
            for frame in BatchReader::new(&bytes).flatten() {
                if let PageFrame::Raw { data, .. } = frame {
                    assert_eq!(data.len() % PAGE_BYTES, 0, "FUZZ_SEED={seed}");
                }
            }
            let pieces: Vec<_> =
                bytes.chunks(rng.random_range(1..9000)).map(Bytes::copy_from_slice).collect();
            match applier.apply(&guest, rng.random_range(0..3), pieces) {
                Ok(_) => applied += 1,
                Err(error) => {
                    assert!(!error.to_string().is_empty());
                    refused += 1;
                    break;
                }
            }
        }
        let _ = (applier.proof(), applier.has_filled());
    }
    assert!(applied > 300 && refused > 300, "{applied} applied, {refused} refused");
}

fn to_target(rng: &mut Random) -> ToTarget {
    let words =
        PageWords { first_word: rng.random_range(0..3), words: vec![rng.random(); 2], is_last: rng.random() };
    let groups = (0..rng.random_range(0..4)).map(|index| (index, [index as u8; 32])).collect();
    match rng.random_range(0..5) {
        0 => ToTarget::Hello {
            version: rng.random_range(3..7),
            migration: MigrationId(1),
            vm: VmId(2),
            page_count: PAGES,
            streams: rng.random_range(0..4),
            connections: rng.random_range(0..3),
            proof: rng.random::<bool>().then(|| Sample::pick(PAGES, rng.random())),
        },
        1 => ToTarget::Stopped {
            last_round: Round(rng.random_range(0..4)),
            last_sequences: vec![(VolumeId(3), Sequence(rng.random()))],
            rest: if rng.random() { FinalTransfer::Now } else { FinalTransfer::OnDemand },
        },
        2 => ToTarget::Proof(MemoryProof { root: [rng.random_range(0..2); 32], groups }),
        3 => ToTarget::Missing(words),
        _ => ToTarget::Rejoin { migration: MigrationId(1), vm: VmId(2) },
    }
}

fn to_source(rng: &mut Random) -> ToSource {
    let words = PageWords { first_word: 0, words: vec![rng.random()], is_last: rng.random() };
    match rng.random_range(0..11) {
        0 => ToSource::Welcome { ports: vec![9; rng.random_range(0..2)], kept: Kept::Image },
        1 => ToSource::Refused(Refusal::PageCount { page_count: 7 }),
        2 | 3 => ToSource::RoundReceived { round: Round(rng.random_range(0..4)) },
        4 => ToSource::StateLoaded,
        5 => ToSource::Ready,
        6 => ToSource::Failed { reason: "no".to_owned() },
        7 => ToSource::Need { page: PageIndex(rng.random_range(0..2 * PAGES)) },
        8 => ToSource::Missing(words),
        9 => ToSource::Complete,
        _ => ToSource::Resumed { activate_us: rng.random(), resume_us: rng.random() },
    }
}

#[test]
fn spoilt_messages_are_read_or_refused_and_come_back_as_they_were() {
    let mut read = 0;
    for (seed, mut rng) in rounds(20_000) {
        let encoded = [control::encode(&to_target(&mut rng)), control::encode(&to_source(&mut rng))];
        for message in encoded {
            let mut bytes = message[4..].to_vec();
            spoil(&mut rng, &mut bytes);
            if let Ok(message) = control::decode::<ToTarget>(&bytes) {
                assert_eq!(control::decode(&control::encode(&message)[4..]), Ok(message), "FUZZ_SEED={seed}");
                read += 1;
            }
            if let Ok(message) = control::decode::<ToSource>(&bytes) {
                assert_eq!(control::decode(&control::encode(&message)[4..]), Ok(message), "FUZZ_SEED={seed}");
                read += 1;
            }
        }
    }
    assert!(read > 500, "{read} messages were read");
}

#[test]
fn spoilt_indexes_are_read_or_refused() {
    let mut read = 0;
    for (seed, mut rng) in rounds(5_000) {
        let mut hashes = PageHashes::new(PAGES);
        (0..rng.random_range(0..20)).for_each(|_| {
            hashes.set_hash(PageIndex(rng.random_range(0..PAGES)), [rng.random::<u8>() | 1; 32]);
        });
        let kept = RetainedPages { hashes, left_by: rng.random::<bool>().then(|| MigrationId(rng.random())) };
        let mut bytes = index::encode(&kept).unwrap();
        spoil(&mut rng, &mut bytes);
        if let Ok(kept) = index::decode(&bytes, PAGES) {
            assert_eq!(kept.hashes.page_count(), PAGES, "FUZZ_SEED={seed}");
            read += 1;
        }
    }
    assert!(read > 100, "{read} indexes were read");
}

/// Feeds messages in random order to the migration's source and target state machines, which panic on an illegal
/// transition.
#[test]
fn a_peer_without_manners_breaks_neither_machine() {
    let mut ends = [0; 2];
    for (seed, mut rng) in rounds(4_000) {
        let settings =
            TargetSettings { migration: MigrationId(1), vm: VmId(2), page_count: PAGES, kept: Kept::Nothing };
        let mut target =
            if rng.random() { Target::new(settings) } else { Target::of_hypervisor(settings, PAGES) };
        for step in 0..30 {
            let event = match rng.random_range(0..10) {
                2 if step < 3 => TargetEvent::Message(ToTarget::Launch(Vec::new())),
                3 if target.start_again() => continue,
                0 => TargetEvent::StateReceived(vec![1]),
                1 => TargetEvent::LinkLost { error: "gone".to_owned() },
                _ => TargetEvent::Message(to_target(&mut rng)),
            };
            for command in target.handle(Moment::default(), event) {
                obey_target(&mut target, command);
            }
        }
        ends[0] += usize::from(target.phase().is_final());
        let source = play_source(&mut rng);
        let runs_again = matches!(source.phase(), SourcePhase::Aborted { .. });
        ends[1] += usize::from(runs_again);
        assert!(!matches!(source.phase(), SourcePhase::Lost { .. }), "FUZZ_SEED={seed}");
    }
    assert!(ends.iter().all(|count| *count > 100), "{ends:?}");
}

/// Executes a command from the migration target's state machine synchronously, in place of the real I/O layer.
fn obey_target(target: &mut Target, command: migrate::target::TargetCommand) {
    use migrate::target::TargetCommand as Command;
    let event = match command {
        Command::Receive { .. } => TargetEvent::Listening { ports: Vec::new() },
        Command::LoadState(_) => TargetEvent::StateLoaded,
        Command::HashMemory => TargetEvent::MemoryHashed(MemoryProof { root: [0; 32], groups: Vec::new() }),
        Command::BeginOnDemand { .. } => TargetEvent::OnDemandBegun,
        Command::ListMissing => TargetEvent::MissingListed(migrate::PageBitmap::new(PAGES)),
        Command::Launch(_) | Command::Send(_) | Command::Starve(_) | Command::CloseLink => return,
    };
    for command in target.handle(Moment::default(), event) {
        obey_target(target, command);
    }
}

fn play_source(rng: &mut Random) -> Source {
    let settings = SourceSettings {
        migration: MigrationId(1),
        vm: VmId(2),
        page_count: PAGES,
        streams: 1,
        connections: 1,
        policy: [Policy::Default, Policy::PostCopy][rng.random_range(0..2)],
        downtime_limit: Duration::from_millis(30),
        proof: [Proof::Full, Proof::Skip][rng.random_range(0..2)],
        hash_bytes_per_s: [0, 3_000_000_000, u64::MAX][rng.random_range(0..3)],
        memory_pages: types::MemoryPages::Small,
        transfer: migrate::source::Transfer::Pages,
    };
    let (mut source, commands) = Source::start(settings, Moment::default());
    obey_source(&mut source, commands, rng);
    for step in 1..40 {
        let now = Moment(Duration::from_millis(step * rng.random_range(1..400)));
        let event = match rng.random_range(0..12) {
            0 => SourceEvent::Tick,
            1 => SourceEvent::CommitProposed,
            2 => SourceEvent::LinkLost { error: "gone".to_owned() },
            3 if matches!(source.phase(), SourcePhase::CommitProposed { .. }) => {
                SourceEvent::Outcome([Outcome::Committed, Outcome::Aborted][rng.random_range(0..2)])
            }
            _ => SourceEvent::Message(to_source(rng)),
        };
        let commands = source.handle(now, event);
        obey_source(&mut source, commands, rng);
    }
    source
}

fn obey_source(source: &mut Source, commands: Vec<SourceCommand>, rng: &mut Random) {
    for command in commands {
        let event = match command {
            SourceCommand::Connect => SourceEvent::Connected(WireVersion::NEWEST),
            SourceCommand::OpenBulk { .. } => SourceEvent::BulkOpened,
            SourceCommand::StartTracking => SourceEvent::TrackingStarted,
            SourceCommand::SendRound { .. } => SourceEvent::RoundSent(Default::default()),
            SourceCommand::FetchDirty => SourceEvent::DirtyFetched {
                pages: rng.random_range(0..PAGES),
                vcpus: vec![
                    VcpuActivity { faults: rng.random(), ..VcpuActivity::default() };
                    rng.random_range(0..3)
                ],
            },
            SourceCommand::ListMissing => SourceEvent::MissingListed(migrate::PageBitmap::new(PAGES)),
            SourceCommand::Pause(_) => SourceEvent::Paused(Default::default()),
            SourceCommand::SaveState => SourceEvent::StateSaved { bytes: 1 },
            SourceCommand::HashMemory(_) => {
                SourceEvent::MemoryHashed(MemoryProof { root: [0; 32], groups: Vec::new() })
            }
            SourceCommand::Resume => SourceEvent::VmResumed,
            SourceCommand::StopTracking => SourceEvent::TrackingStopped,
            _ => continue,
        };
        let more = source.handle(Moment::default(), event);
        obey_source(source, more, rng);
    }
}
