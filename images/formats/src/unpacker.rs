//! Streaming decompression of gzip, xz, zstd and bzip2 files, including concatenated members.
//!
//! ```text
//!  file ─▶ [member][member]…[zeros] ─▶ bytes      any other data after a member ─▶ damaged
//! ```
//! A stream that ends within a member is reported as truncated. Memory use is bounded for any input.

use crate::{
    ImageError,
    compression::CompressionFormat,
    detect::{HEAD_BYTES, HeadAndTail, TAIL_BYTES},
};
use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use liblzma::{bufread::XzDecoder, stream::Stream};
use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek as _},
};

/// Memory limit of the xz decoder: four times what the strongest preset needs.
const XZ_MEMORY_BYTES_MAX: u64 = 256 << 20;

/// Size of the buffer for compressed input.
const INPUT_BYTES: usize = 256 << 10;

/// Size of the buffer for decompressed output.
pub const BUFFER_BYTES: usize = 1 << 20;

/// Maximum decompressed size. It exceeds the largest volume and only serves to stop decompression bombs.
const DISK_BYTES_MAX: u64 = 1 << 47;

/// Progress callback that receives the number of input bytes read so far.
pub type Report<'a> = &'a mut dyn FnMut(u64);

/// Sequential reader of a compressed file's content.
pub struct Unpacker<R = File> {
    packing: CompressionFormat,
    member: Option<Member<R>>,
}

enum Member<R> {
    Gzip(Box<GzDecoder<BufReader<R>>>),
    Xz(XzDecoder<BufReader<R>>),
    Zstd(Box<zstd::Decoder<'static, BufReader<R>>>),
    Bzip2(BzDecoder<BufReader<R>>),
}

impl<R: Read> Member<R> {
    fn new(packing: CompressionFormat, input: BufReader<R>) -> io::Result<Self> {
        Ok(match packing {
            CompressionFormat::Gzip => Self::Gzip(Box::new(GzDecoder::new(input))),
            CompressionFormat::Xz => {
                let stream = Stream::new_stream_decoder(XZ_MEMORY_BYTES_MAX, 0).map_err(io::Error::other)?;
                Self::Xz(XzDecoder::new_stream(input, stream))
            }
            CompressionFormat::Zstd => {
                Self::Zstd(Box::new(zstd::Decoder::with_buffer(input)?.single_frame()))
            }
            CompressionFormat::Bzip2 => Self::Bzip2(BzDecoder::new(input)),
        })
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Gzip(member) => member.read(buffer),
            Self::Xz(member) => member.read(buffer),
            Self::Zstd(member) => member.read(buffer),
            Self::Bzip2(member) => member.read(buffer),
        }
    }

    /// Returns the underlying reader, positioned after this compressed stream.
    fn rest(self) -> BufReader<R> {
        match self {
            Self::Gzip(member) => member.into_inner(),
            Self::Xz(member) => member.into_inner(),
            Self::Zstd(member) => member.finish(),
            Self::Bzip2(member) => member.into_inner(),
        }
    }
}

impl Unpacker {
    /// Starts decompressing at the beginning of `file`. This moves the file's position.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn new(file: &File, packing: CompressionFormat) -> Result<Self, ImageError> {
        let mut file = file.try_clone()?;
        file.rewind()?;
        Ok(Self::of_stream(file, packing)?)
    }

    /// Returns the number of compressed bytes read so far.
    fn position(&self) -> u64 {
        let input = match &self.member {
            None => return u64::MAX,
            Some(Member::Gzip(member)) => member.get_ref(),
            Some(Member::Xz(member)) => member.get_ref(),
            Some(Member::Zstd(member)) => member.get_ref(),
            Some(Member::Bzip2(member)) => member.get_ref(),
        };
        let mut file = input.get_ref();
        // Ignore errors: the position is only used for a progress bar.
        file.stream_position().unwrap_or(0)
    }
}

impl<R: Read> Read for Unpacker<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill(buffer).map_err(io::Error::other)
    }
}

impl<R: Read> Unpacker<R> {
    /// Starts decompressing a stream.
    pub fn of_stream(input: R, packing: CompressionFormat) -> io::Result<Self> {
        let member = Member::new(packing, BufReader::with_capacity(INPUT_BYTES, input))?;
        Ok(Self { packing, member: Some(member) })
    }

    /// Fills `buffer` and returns the number of bytes read, which is short only at the end of the stream.
    ///
    /// # Errors
    /// Fails if the file is damaged or truncated.
    pub fn fill(&mut self, buffer: &mut [u8]) -> Result<usize, ImageError> {
        let mut filled = 0;
        while filled < buffer.len() {
            let Some(member) = &mut self.member else { break };
            match member.read(&mut buffer[filled..]) {
                Ok(0) => {
                    let input = self.member.take().map(Member::rest);
                    self.member = input.map(|input| self.following(input)).transpose()?.flatten();
                }
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.failed(&error)),
            }
        }
        Ok(filled)
    }

    /// Opens the next member (concatenated stream) of a compressed file, if any. Skips the zero padding that tapes and
    /// block devices leave between members or at the end.
    fn following(&self, mut input: BufReader<R>) -> Result<Option<Member<R>>, ImageError> {
        loop {
            let ahead = input.fill_buf()?;
            let zeros = ahead.iter().take_while(|byte| **byte == 0).count();
            match ahead.get(zeros) {
                None if zeros == 0 => return Ok(None),
                None => input.consume(zeros),
                Some(first) => {
                    let begins = match self.packing {
                        CompressionFormat::Gzip => *first == 0x1f,
                        CompressionFormat::Xz => *first == 0xfd,
                        CompressionFormat::Zstd => matches!(first, 0x28 | 0x50..=0x5f),
                        CompressionFormat::Bzip2 => *first == b'B',
                    };
                    input.consume(zeros);
                    return if begins {
                        Ok(Some(Member::new(self.packing, input)?))
                    } else {
                        Err(self.garbage())
                    };
                }
            }
        }
    }

    fn garbage(&self) -> ImageError {
        let name = self.packing.name();
        ImageError::Damaged { problem: format!("its {name} stream is followed by other data") }
    }

    fn failed(&self, error: &io::Error) -> ImageError {
        // Report an OS error as an I/O failure: it comes from reading the file, not from decompressing it.
        if error.raw_os_error().is_some() {
            return ImageError::Io(io::Error::new(error.kind(), error.to_string()));
        }
        let text = error.to_string();
        let is_end = error.kind() == io::ErrorKind::UnexpectedEof || text.contains("premature eof");
        if is_end {
            return ImageError::CutOff { problem: "its compressed data is truncated".to_owned() };
        }
        // The xz and zstd libraries report an exceeded memory limit only in the error text.
        if text.contains("memory") {
            return ImageError::Hungry { packing: self.packing };
        }
        ImageError::Damaged { problem: format!("it can't be unpacked by {}: {text}", self.packing.name()) }
    }
}

/// Decompresses a whole file to get its length and its first and last bytes, and to verify its checksums. `check` is
/// called with the first decompressed bytes, and can abort the pass by failing.
///
/// # Errors
/// Fails if the file is damaged or truncated, if its content is larger than any volume, or if `check` fails.
pub fn measure(
    file: &File,
    packing: CompressionFormat,
    report: Report<'_>,
    check: impl FnOnce(&HeadAndTail) -> Result<(), ImageError>,
) -> Result<HeadAndTail, ImageError> {
    let mut unpacker = Unpacker::new(file, packing)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut read = unpacker.fill(&mut buffer)?;
    let mut ends =
        HeadAndTail { len: read as u64, head: buffer[..read.min(HEAD_BYTES)].to_vec(), tail: Vec::new() };
    check(&ends)?;
    loop {
        ends.tail.extend_from_slice(&buffer[read.saturating_sub(TAIL_BYTES)..read]);
        ends.tail.drain(..ends.tail.len().saturating_sub(TAIL_BYTES));
        if read < buffer.len() {
            return Ok(ends);
        }
        if ends.len > DISK_BYTES_MAX {
            return Err(ImageError::Damaged {
                problem: "its uncompressed size exceeds the maximum volume size".to_owned(),
            });
        }
        report(unpacker.position());
        read = unpacker.fill(&mut buffer)?;
        ends.len += read as u64;
    }
}
