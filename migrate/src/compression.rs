//! Compresses and decompresses runs of pages.

use std::fmt;

/// zstd's fastest regular level. It halves programs and libraries at three times the rate of a 1 Gbit/s link.
const ZSTD_LEVEL: i32 = 1;

/// Most runs that are skipped after an incompressible one. Archives, media and ciphertext come in long
/// stretches.
const SKIP_MAX: u32 = 7;

/// Format of a compressed run of pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Compression {
    /// An lz4 block: the faster format.
    Lz4,
    /// A zstd frame: the smaller format.
    Zstd,
}

/// Compresses runs of pages, reusing its buffer and context.
#[derive(Default)]
pub struct Compressor {
    zstd: Option<zstd::bulk::Compressor<'static>>,
    block: Vec<u8>,
    /// Number of consecutive attempts that saved nothing, and of the runs that are still to be skipped because of them.
    failures: u32,
    skips: u32,
}

impl fmt::Debug for Compressor {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("Compressor")
    }
}

impl Compressor {
    /// Returns the compressed pages, or `None` if compression doesn't make them smaller or is unlikely to.
    pub(crate) fn compress(&mut self, compression: Compression, pages: &[u8]) -> Option<&[u8]> {
        if self.skips > 0 {
            self.skips -= 1;
            return None;
        }
        self.block.resize(self.block.len().max(lz4_flex::block::get_maximum_output_size(pages.len())), 0);
        let bytes = match compression {
            Compression::Lz4 => lz4_flex::block::compress_into(pages, &mut self.block).ok()?,
            Compression::Zstd => {
                if self.zstd.is_none() {
                    self.zstd = zstd::bulk::Compressor::new(ZSTD_LEVEL).ok();
                }
                self.zstd.as_mut()?.compress_to_buffer(pages, &mut self.block[..]).ok()?
            }
        };
        if bytes >= pages.len() {
            (self.skips, self.failures) = (self.failures, SKIP_MAX.min(self.failures + 1));
            return None;
        }
        self.failures = 0;
        Some(&self.block[..bytes])
    }
}

/// Decompresses runs of pages, reusing its context. Its memory use does not depend on the input.
#[derive(Default)]
pub(crate) struct Decompressor(zstd::bulk::Decompressor<'static>);

impl fmt::Debug for Decompressor {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("Decompressor")
    }
}

impl Decompressor {
    /// Decompresses `block` and returns whether it fills `pages` exactly.
    pub(crate) fn decompress(&mut self, compression: Compression, block: &[u8], pages: &mut [u8]) -> bool {
        let bytes = match compression {
            Compression::Lz4 => lz4_flex::block::decompress_into(block, pages).ok(),
            Compression::Zstd => self.0.decompress_to_buffer(block, pages).ok(),
        };
        bytes == Some(pages.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_block_of_the_announced_size_is_accepted() {
        let pages = b"a page of text ".repeat(1000);
        let (mut compressor, mut decompressor) = (Compressor::default(), Decompressor::default());
        for compression in [Compression::Lz4, Compression::Zstd] {
            let block = compressor.compress(compression, &pages).unwrap();
            let mut out = vec![0; pages.len() + 1];
            assert!(!decompressor.decompress(compression, block, &mut out));
            assert!(!decompressor.decompress(compression, block, &mut out[2..]));
            assert!(!decompressor.decompress(compression, &block[..block.len() - 1], &mut out[1..]));
            assert!(decompressor.decompress(compression, block, &mut out[1..]) && out[1..] == pages);
            assert_eq!(compressor.compress(compression, blake3::hash(b"").as_bytes()), None);
        }
    }

    #[test]
    fn compression_resumes_soon_after_incompressible_pages() {
        let mut compressor = Compressor::default();
        let mut shrinks = |pages: &[u8]| compressor.compress(Compression::Zstd, pages).is_some();
        assert!(!(0..98).any(|_| shrinks(blake3::hash(b"").as_bytes())));
        let skipped = (0..100).take_while(|_| !shrinks(&[7; 4096])).count();
        assert!((1..=SKIP_MAX as usize).contains(&skipped) && shrinks(&[7; 4096]), "{skipped}");
    }
}
