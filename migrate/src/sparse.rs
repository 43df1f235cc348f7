//! A table with an entry for each page, which takes memory only where entries were set.

/// Entries that are allocated together; those of one huge page.
const CHUNK: usize = 512;

#[derive(Debug, Clone)]
pub(crate) struct SparseTable<T> {
    chunks: Vec<Option<Box<[T; CHUNK]>>>,
    blank: T,
}

impl<T: Copy + Default + PartialEq> SparseTable<T> {
    pub(crate) fn new(entries: u64) -> Self {
        Self { chunks: vec![None; (entries as usize).div_ceil(CHUNK)], blank: T::default() }
    }

    pub(crate) fn get(&self, index: u64) -> &T {
        self.chunks[index as usize / CHUNK]
            .as_ref()
            .map_or(&self.blank, |chunk| &chunk[index as usize % CHUNK])
    }

    pub(crate) fn set(&mut self, index: u64, value: T) {
        let chunk = &mut self.chunks[index as usize / CHUNK];
        if chunk.is_some() || value != self.blank {
            chunk.get_or_insert_with(|| Box::new([self.blank; CHUNK]))[index as usize % CHUNK] = value;
        }
    }
}
