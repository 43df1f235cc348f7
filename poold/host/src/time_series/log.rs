//! Append-only files of metric frames.
//!
//! ```text
//!  "poolfig1" │ length u32 LE │ checksum u32 LE │ frame │ length … │ torn end, cut off by the next writer
//! ```
//! The files are never synced, so a power failure leaves a gap in the graphs. Readers stop at the first incomplete
//! frame.

use prost::Message;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

/// Magic number of a metrics log file; its last digit is the format version. Frames can gain fields without a new
/// version.
const MAGIC: &[u8; 8] = b"poolfig1";

const HEAD_BYTES: usize = 8;

/// Maximum size in bytes of one time series frame. The metrics of a thousand VMs need 100 KB.
const FRAME_BYTES_MAX: usize = 4 << 20;

/// Maximum number of bytes read from a metrics log file; enough for the metrics of the largest hosts.
const FILE_BYTES_MAX: u64 = 256 << 20;

fn checksum(frame: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = *blake3::hash(frame).as_bytes();
    [a, b, c, d]
}

/// Returns the next intact frame and its length including the header.
fn next(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let (head, rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let length = u32::from_le_bytes(head[..4].try_into().ok()?) as usize;
    let frame =
        rest.get(..length).filter(|frame| frame.len() <= FRAME_BYTES_MAX && checksum(frame) == head[4..])?;
    Some((frame, HEAD_BYTES + length))
}

fn content(file: &mut File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads the frames of a file, oldest first. A file in another format yields no frames.
///
/// # Errors
/// Fails if the file can't be read.
pub fn read<F: Message + Default>(path: &Path) -> io::Result<Vec<F>> {
    let bytes = content(&mut File::open(path)?)?;
    let mut rest = bytes.strip_prefix(MAGIC).unwrap_or_default();
    let mut frames = Vec::new();
    while let Some((frame, taken)) = next(rest) {
        frames.extend(F::decode(frame));
        rest = &rest[taken..];
    }
    Ok(frames)
}

/// Appends frames to a file.
pub struct Writer {
    file: File,
}

impl Writer {
    /// Opens or creates a file and truncates it after the last intact frame.
    ///
    /// # Errors
    /// Fails if the file can't be read or written.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let bytes = content(&mut file)?;
        let mut end = 0;
        if let Some(mut rest) = bytes.strip_prefix(MAGIC) {
            end = MAGIC.len();
            while let Some((_, taken)) = next(rest) {
                end += taken;
                rest = &rest[taken..];
            }
        }
        file.set_len(end as u64)?;
        file.seek(SeekFrom::Start(end as u64))?;
        if end == 0 {
            file.write_all(MAGIC)?;
        }
        Ok(Self { file })
    }

    /// Appends a frame.
    ///
    /// # Errors
    /// Fails if the frame is too large or can't be written, e.g. because the disk is full.
    pub fn add(&mut self, frame: &impl Message) -> io::Result<()> {
        let frame = frame.encode_to_vec();
        let length = u32::try_from(frame.len()).ok().filter(|length| *length as usize <= FRAME_BYTES_MAX);
        let length = length.ok_or_else(|| io::Error::other("a frame of metrics is too large"))?;
        // Append the frame in a single write, so that a concurrent reader sees at worst a truncated last frame.
        self.file.write_all(&[&length.to_le_bytes(), &checksum(&frame)[..], &frame].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::v1::VcpuStats;

    fn frame(cpu_us: u64) -> VcpuStats {
        VcpuStats { cpu_us, faults: 7 }
    }

    #[test]
    fn a_torn_end_is_cut_off_and_what_is_whole_stays() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let mut writer = Writer::open(&path).unwrap();
        [1, 2].iter().for_each(|number| writer.add(&frame(*number)).unwrap());
        let whole = std::fs::read(&path).unwrap();
        writer.add(&frame(3)).unwrap();
        let all = std::fs::read(&path).unwrap();
        for end in whole.len()..all.len() {
            std::fs::write(&path, &all[..end]).unwrap();
            assert_eq!(read::<VcpuStats>(&path).unwrap(), [frame(1), frame(2)], "{end}");
            Writer::open(&path).unwrap().add(&frame(4)).unwrap();
            assert_eq!(read::<VcpuStats>(&path).unwrap(), [frame(1), frame(2), frame(4)], "{end}");
        }
    }

    #[test]
    fn damage_and_other_formats_end_no_daemon() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        for garbage in [&b""[..], b"poolfig2........", b"poolfig1\xff\xff\xff\xff....", b"poo"] {
            std::fs::write(&path, garbage).unwrap();
            assert_eq!(read::<VcpuStats>(&path).unwrap(), []);
            Writer::open(&path).unwrap().add(&frame(5)).unwrap();
            assert_eq!(read::<VcpuStats>(&path).unwrap(), [frame(5)]);
        }
    }
}
