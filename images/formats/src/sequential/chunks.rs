//! Divides a disk into the aligned chunks by which a source is compared with its volume.

use types::limits::COMPARED_CHUNK_BYTES;

/// An aligned range of a disk.
#[derive(Debug, PartialEq, Eq)]
pub struct Chunk {
    pub offset: u64,
    /// Always [`COMPARED_CHUNK_BYTES`], with zeros for holes and beyond the end of the disk.
    pub data: Vec<u8>,
    /// Whether a part of the chunk could not be read.
    pub is_damaged: bool,
}

/// Assembles chunks from data that arrives in ascending order. Chunks without any data are omitted.
#[derive(Debug, Default)]
pub struct ChunkAssembler(Option<Chunk>);

impl ChunkAssembler {
    /// Adds data at the offset `at`, and returns the chunks that can get no more.
    pub fn add(&mut self, mut at: u64, mut data: &[u8], is_damaged: bool) -> Vec<Chunk> {
        let mut complete = Vec::new();
        while !data.is_empty() {
            let within = (at % COMPARED_CHUNK_BYTES as u64) as usize;
            let (offset, len) = (at - within as u64, data.len().min(COMPARED_CHUNK_BYTES - within));
            complete.extend(self.0.take_if(|chunk| chunk.offset != offset));
            let chunk = self.0.get_or_insert_with(|| Chunk {
                offset,
                data: vec![0; COMPARED_CHUNK_BYTES],
                is_damaged,
            });
            chunk.data[within..][..len].copy_from_slice(&data[..len]);
            chunk.is_damaged |= is_damaged;
            (at, data) = (at + len as u64, &data[len..]);
        }
        complete
    }

    /// Returns the last chunk.
    #[must_use]
    pub fn finish(self) -> Option<Chunk> {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_split_at_boundaries_and_holes_are_omitted() {
        let (size, mut assembler) = (COMPARED_CHUNK_BYTES as u64, ChunkAssembler::default());
        let chunk = |index: u64, at: usize, bytes: &[u8], is_damaged| {
            let mut data = vec![0; COMPARED_CHUNK_BYTES];
            data[at..][..bytes.len()].copy_from_slice(bytes);
            Chunk { offset: index * size, data, is_damaged }
        };
        assert!(assembler.add(size - 1, &[1, 2], false) == [chunk(0, COMPARED_CHUNK_BYTES - 1, &[1], false)]);
        assert!(assembler.add(size + 2, &[3], true).is_empty());
        assert!(assembler.add(9 * size + 5, &[4], false) == [chunk(1, 0, &[2, 0, 3], true)]);
        assert!(assembler.finish() == Some(chunk(9, 5, &[4], false)));
    }
}
