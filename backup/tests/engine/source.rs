//! Disks to back up.

use backup_protocol::{
    BackupContent, BackupId, Description, NewBackup, PIECE_BYTES, Part, PartPieces, Pieces,
};
use ring::aead;
use std::collections::BTreeMap;

/// A disk whose written pieces are generated from seeds.
#[derive(Clone)]
pub struct Disk {
    pub part: Part,
    pub seeds: BTreeMap<u32, u64>,
    /// The number of bytes in each MiB that are zero.
    pub zero_bytes: usize,
    /// Replaces the generated data.
    pub image: Option<Vec<u8>>,
}

#[derive(Clone)]
pub struct Vm(pub Vec<Disk>);

impl Disk {
    /// Returns random data, or zeros for the seed 0.
    pub fn piece(&self, number: u32) -> Vec<u8> {
        let (range, seed) = (self.part.piece(number), self.seeds[&number]);
        if let Some(image) = &self.image {
            return image[range.start as usize..range.end as usize].to_vec();
        }
        let mut data = vec![0; (range.end - range.start) as usize];
        if seed != 0 {
            // Unlike a loop, a cipher is fast in an unoptimized test.
            let key = aead::UnboundKey::new(&aead::AES_128_GCM, &u128::from(seed).to_le_bytes()).unwrap();
            let nonce = aead::Nonce::assume_unique_for_key([0; 12]);
            let _tag = aead::LessSafeKey::new(key)
                .seal_in_place_separate_tag(nonce, aead::Aad::empty(), &mut data)
                .unwrap();
        }
        data.chunks_mut(1 << 20).for_each(|chunk| chunk[..self.zero_bytes].fill(0));
        data
    }
}

impl Vm {
    /// Adds a disk with these pairs of a piece's number and its seed.
    pub fn with_disk(mut self, size_bytes: u64, seeds: impl IntoIterator<Item = (u32, u64)>) -> Self {
        let part = Part {
            folder: format!("disk-{}", self.0.len()),
            name: "web-root".into(),
            size_bytes,
            identity: String::new(),
        };
        self.0.push(Disk { part, seeds: seeds.into_iter().collect(), zero_bytes: 0, image: None });
        self
    }

    /// A disk for each seed, of which only a short last piece is written.
    pub fn small(seeds: &[u64]) -> Self {
        seeds.iter().fold(Self(Vec::new()), |vm, seed| vm.with_disk(PIECE_BYTES + 8192, [(1, *seed)]))
    }

    /// One fully written disk.
    pub fn large(pieces: u32, seed: u64) -> Self {
        let seeds = (0..pieces).map(|number| (number, (seed << 32) + u64::from(number)));
        Self(Vec::new()).with_disk(u64::from(pieces) * PIECE_BYTES, seeds)
    }

    pub fn full(&self) -> NewBackup {
        let description = Description {
            content: BackupContent::Vm,
            name: "web".into(),
            created_ms: 1_798_077_600_000,
            sequence: 1,
            plan: "nightly".into(),
            not_frozen: None,
            parts: self.0.iter().map(|disk| disk.part.clone()).collect(),
        };
        let pieces = self
            .0
            .iter()
            .map(|disk| PartPieces { written: ranges(disk.seeds.keys()), changed: None })
            .collect();
        NewBackup {
            description,
            settings: serde_json::json!({ "vcpus": 2 }),
            pieces,
            parent: None,
            read_all: false,
            trusts_packs: false,
        }
    }

    /// A backup that lists the pieces whose seeds differ from `old` as changed.
    pub fn since(&self, parent: BackupId, old: &Self) -> NewBackup {
        let mut backup = NewBackup { parent: Some(parent), ..self.full() };
        backup.description.sequence += 1;
        for ((listed, new), old) in backup.pieces.iter_mut().zip(&self.0).zip(&old.0) {
            listed.changed = Some(ranges(
                new.seeds.keys().filter(|number| new.seeds.get(number) != old.seeds.get(number)),
            ));
        }
        backup
    }
}

fn ranges<'a>(numbers: impl Iterator<Item = &'a u32>) -> Pieces {
    numbers.map(|number| *number..number + 1).collect()
}
