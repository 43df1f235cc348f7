//! The format of the firmware volume, which holds a VM's UEFI variables and TPM state.
//!
//! ```text
//!  volume:  slot 0 (even sequence numbers) │ slot 1 (odd)
//!  slot:    "pooldnv1" │ length, u32 │ BLAKE3 of the body │ body: LZ4 of the postcard `Nvram`
//! ```
//! Records alternate between the slots, so a torn write leaves the previous record intact. Until the first record is
//! written, slot 0 may hold a plain variable store from another hypervisor.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::limits::BLOCK_BYTES;

const MAGIC: &[u8] = b"pooldnv1";

/// Size of each of the volume's two slots.
pub const SLOT_BYTES: usize = types::pc::FIRMWARE_VOLUME_BYTES as usize / 2;
/// Maximum size of the variable store. OVMF's has 528 KiB.
pub const VARIABLES_BYTES_MAX: usize = 1 << 20;
/// Maximum size of swtpm's state file. libtpms has less than 200 KiB of NVRAM.
pub const TPM_BYTES_MAX: usize = 960 << 10;

// Incompressible data grows by 1/255.
const _: () = assert!((VARIABLES_BYTES_MAX + TPM_BYTES_MAX) / 100 * 101 < SLOT_BYTES);

/// The firmware volume has content, but no valid record.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the firmware volume has no valid UEFI variables or TPM state: revert the VM to a snapshot, or create it again without this volume"
)]
pub struct NvramDamaged;

/// The non-volatile state of a VM's firmware.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nvram {
    /// Number of records written so far, including this one.
    pub sequence: u64,
    /// Whether `variables` were created with the Secure Boot keys.
    pub secure_boot: bool,
    /// The UEFI variable store; empty if the VM has never had one.
    pub variables: Bytes,
    /// The state file of swtpm; empty if the VM has never had a TPM.
    pub tpm: Bytes,
}

impl Nvram {
    /// Returns the offset of this record's slot.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.sequence % 2 * SLOT_BYTES as u64
    }

    /// Returns the record, padded to whole blocks.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let body = lz4_flex::block::compress(&postcard::to_vec(self).expect("bytes can be serialised"));
        let length = u32::try_from(body.len()).expect("the parts are bounded");
        let mut record = [MAGIC, &length.to_le_bytes(), blake3::hash(&body).as_bytes(), &body].concat();
        record.resize(record.len().next_multiple_of(BLOCK_BYTES), 0);
        record.into()
    }

    /// Parses a record, or returns `None` if it is invalid.
    #[must_use]
    pub fn decode(record: &[u8]) -> Option<Self> {
        let (length, rest) = record.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (hash, rest) = rest.split_first_chunk::<32>()?;
        let body =
            rest.get(..u32::from_le_bytes(*length) as usize).filter(|body| blake3::hash(body) == *hash)?;
        postcard::from_bytes(&lz4_flex::block::decompress(body, SLOT_BYTES).ok()?).ok()
    }

    /// Returns the newest record of a volume, or an empty one for a new volume.
    ///
    /// # Errors
    /// Neither slot is valid. Starting afresh would destroy the keys in the TPM.
    pub fn newest(volume: &[u8]) -> Result<Self, NvramDamaged> {
        let newest = volume.chunks(SLOT_BYTES).filter_map(Self::decode).max_by_key(|record| record.sequence);
        // The first record goes to slot 1, and may be torn.
        let is_new = || volume.iter().take(BLOCK_BYTES).all(|byte| *byte == 0);
        let imported = || {
            let (store, secure_boot) = crate::variables::recognise(volume.get(..VARIABLES_BYTES_MAX)?)?;
            Some(Self { secure_boot, variables: Bytes::copy_from_slice(store), ..Self::default() })
        };
        newest.or_else(imported).or_else(|| is_new().then(Self::default)).ok_or(NvramDamaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_record_is_read_and_written_unchanged() {
        let record = include_bytes!("../recorded/firmware-volume-1");
        let variables = "variables ".repeat(8).into();
        let nvram = Nvram { sequence: 3, secure_boot: true, variables, tpm: "tpm".into() };
        assert_eq!((nvram.offset(), &nvram.encode()[..]), (2 << 20, &record[..]));
        assert_eq!(Nvram::decode(record), Some(nvram));
    }

    #[test]
    fn a_torn_write_leaves_the_previous_record() {
        let (mut volume, mut previous) = (vec![0; 2 * SLOT_BYTES], Nvram::default());
        for sequence in 1..=4_u64 {
            let mut tpm = vec![0; 3 * BLOCK_BYTES];
            blake3::Hasher::new().update(&sequence.to_le_bytes()).finalize_xof().fill(&mut tpm);
            let next = Nvram { sequence, tpm: tpm.into(), ..Nvram::default() };
            let slot = next.offset() as usize;
            for (index, block) in next.encode().chunks(BLOCK_BYTES).enumerate() {
                assert_eq!(Nvram::newest(&volume).unwrap(), previous);
                volume[slot + index * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(block);
            }
            assert_eq!(Nvram::newest(&volume).unwrap(), next);
            previous = next;
        }
        volume[100] ^= 1;
        volume[SLOT_BYTES + 100] ^= 1;
        assert_eq!(Nvram::newest(&volume), Err(NvramDamaged));
    }
}
