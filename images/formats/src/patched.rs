//! A read-only view of a file range with pending writes, such as those of an unreplayed log, overlaid in memory.

use crate::{
    ImageError,
    bytes::index,
    disk::{Content, Run},
};
use std::{fs::File, os::unix::fs::FileExt as _};

/// A write that is overlaid on the image file's content in memory, without modifying the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// File offset at which the write starts.
    pub at: u64,
    /// Number of bytes that the write covers.
    pub len: u64,
    /// Data to write, or `None` for zeros.
    pub data: Option<Vec<u8>>,
}

/// A random-access view of a file range, with pending writes overlaid.
pub struct Patched {
    file: File,
    start: u64,
    /// Number of leading bytes of the patched contents that exist in the file.
    backed_len: u64,
    /// Length of the patched contents in bytes. Bytes beyond the file-backed part read as zeros.
    len: u64,
    /// Writes that are overlaid on the file's contents when it is read, in the order in which they apply.
    writes: Vec<Write>,
}

impl Patched {
    /// Creates a view of `len` bytes of `file` from `start`, without pending writes.
    pub fn new(file: File, start: u64, len: u64) -> Self {
        Self { file, start, backed_len: len, len, writes: Vec::new() }
    }

    /// Overlays `writes` on the view and extends it to at least `len` bytes.
    pub fn with(self, writes: Vec<Write>, len: u64) -> Self {
        Self { writes, len: self.len.max(len), ..self }
    }

    /// Returns the length of the patched file contents in bytes.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Fills `buffer` from offset `at`, applying the pending writes.
    ///
    /// # Errors
    /// Fails if the range extends past the end of the view or the file can't be read.
    pub fn read_at(&self, buffer: &mut [u8], at: u64) -> Result<(), ImageError> {
        let end = at.checked_add(buffer.len() as u64).filter(|end| *end <= self.len);
        let end = end.ok_or_else(cut_off)?;
        let there = index(self.backed_len.saturating_sub(at)).min(buffer.len());
        let (inside, behind) = buffer.split_at_mut(there);
        self.file.read_exact_at(inside, self.start.saturating_add(at))?;
        behind.fill(0);
        for write in &self.writes {
            let (from, to) = (write.at.max(at), write.at.saturating_add(write.len).min(end));
            if from < to {
                let part = &mut buffer[index(from - at)..index(to - at)];
                match &write.data {
                    None => part.fill(0),
                    Some(data) => {
                        part.copy_from_slice(&data[index(from - write.at)..index(to - write.at)]);
                    }
                }
            }
        }
        Ok(())
    }
}

impl Content for Patched {
    /// Returns the kind (data or hole) and length of the extent at `offset`. With pending writes, everything counts as
    /// data.
    fn run(&mut self, offset: u64) -> Result<(Run, u64), ImageError> {
        if self.writes.is_empty() && offset < self.backed_len {
            return self.file.run(self.start.saturating_add(offset));
        }
        Ok((Run::Data, u64::MAX))
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), ImageError> {
        self.read_at(buffer, offset)
    }
}

/// Returns the error for a truncated image.
pub fn cut_off() -> ImageError {
    ImageError::CutOff { problem: "a part of its data is missing".to_owned() }
}

/// Returns the error for an image with inconsistent metadata.
pub fn damaged(problem: &str) -> ImageError {
    ImageError::Damaged { problem: problem.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn later_writes_lie_on_top_of_earlier_ones_and_behind_the_file_are_zeros() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&[1; 20]).unwrap();
        let write = |at, len, data: Option<Vec<u8>>| Write { at, len, data };
        let writes =
            vec![write(2, 4, Some(vec![2; 4])), write(4, 4, None), write(9, 4, Some(vec![3, 4, 5, 6]))];
        let patched = Patched::new(file, 8, 10).with(writes, 14);
        let mut all = [9; 14];
        patched.read_at(&mut all, 0).unwrap();
        assert_eq!(all, [1, 1, 2, 2, 0, 0, 0, 0, 1, 3, 4, 5, 6, 0]);
        let mut part = [9; 2];
        patched.read_at(&mut part, 10).unwrap();
        assert_eq!(part, [4, 5]);
        assert!(matches!(patched.read_at(&mut part, 13), Err(ImageError::CutOff { .. })));
        assert!(matches!(patched.read_at(&mut part, u64::MAX), Err(ImageError::CutOff { .. })));
    }
}
