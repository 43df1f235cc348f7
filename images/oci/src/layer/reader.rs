//! Reads the entries of a tar stream in the ustar, pax and GNU formats.
//!
//! The crate `tar` only decodes the header blocks. Its own reader has no limit on extended headers, knows no sparse
//! files of the pax format, and fails on a newline in a pax record, which binary file capabilities can contain.

use super::acl::{self, TextAcl};
use crate::error::{ImageError, Result};
use crate::limits::HEADER_BYTES_MAX;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

const BLOCK_BYTES: u64 = 512;
const XATTR_PREFIX: &str = "SCHILY.xattr.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    File,
    Folder,
    Symlink,
    HardLink,
    Fifo,
    Device,
}

/// An entry's header, with its extended headers applied.
#[derive(Debug)]
pub struct Entry {
    pub kind: Kind,
    pub path: PathBuf,
    pub target: PathBuf,
    pub mode: u32,
    pub uid: u64,
    pub gid: u64,
    pub modified_s: i64,
    pub xattrs: Vec<(String, Vec<u8>)>,
    pub acls: Vec<TextAcl>,
    /// The file's size, including its holes.
    pub bytes: u64,
    /// The ascending ranges of the file whose content follows in the stream.
    pub extents: Vec<Range<u64>>,
}

/// The extended headers of one entry.
#[derive(Default)]
struct Extensions {
    records: BTreeMap<String, Vec<u8>>,
    /// Alternating offsets and lengths of a sparse file's data.
    map: Vec<u64>,
}

fn decimal<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

impl Extensions {
    /// Adds pax records: `LENGTH KEY=VALUE` and a newline.
    fn add(&mut self, mut records: &[u8]) -> Option<()> {
        while !records.is_empty() {
            let blank = records.iter().position(|byte| *byte == b' ')?;
            let (record, rest) = records.split_at_checked(decimal(&records[..blank])?)?;
            let mut parts = record.get(blank + 1..)?.strip_suffix(b"\n")?.splitn(2, |byte| *byte == b'=');
            let (key, value) = (String::from_utf8_lossy(parts.next()?), parts.next()?);
            if matches!(&*key, "GNU.sparse.offset" | "GNU.sparse.numbytes" | "GNU.sparse.map") {
                for digits in value.split(|byte| *byte == b',') {
                    self.map.push(decimal(digits)?);
                }
            } else if !value.is_empty() || key.starts_with(XATTR_PREFIX) {
                self.records.insert(key.into_owned(), value.to_vec());
            }
            records = rest;
        }
        Some(())
    }

    fn add_extents(&mut self, extents: &[GnuSparseHeader]) -> io::Result<()> {
        for extent in extents.iter().filter(|extent| !extent.is_empty()) {
            self.map.extend([extent.offset()?, extent.length()?]);
        }
        Ok(())
    }

    /// Returns the record `key`, or else the value of the header's `field`, which is 0 if it is blank.
    fn number(&self, key: &str, field: &[u8], value: io::Result<u64>) -> Option<u64> {
        match self.records.get(key) {
            Some(digits) => decimal(digits),
            None => value.ok().or_else(|| field.iter().all(|byte| b"\0 ".contains(byte)).then_some(0)),
        }
    }

    fn entry(&self, header: &Header) -> Option<Entry> {
        let (record, fields) = (|key: &str| self.records.get(key).cloned(), header.as_old());
        let path = record("GNU.sparse.name").or(record("path")).unwrap_or_else(|| header.path_bytes().into());
        let target = record("linkpath").or_else(|| header.link_name_bytes().map(Vec::from));
        let kind = match fields.linkflag[0] {
            0 | b'0' if path.ends_with(b"/") => Kind::Folder,
            0 | b'0' | b'7' | b'S' => Kind::File,
            b'1' => Kind::HardLink,
            b'2' => Kind::Symlink,
            b'3' | b'4' => Kind::Device,
            b'5' => Kind::Folder,
            b'6' => Kind::Fifo,
            _ => return None,
        };
        let seconds = record("mtime").and_then(|time| decimal(time.split(|byte| *byte == b'.').next()?));
        let xattr =
            |(key, value): (&String, &Vec<u8>)| Some((key.strip_prefix(XATTR_PREFIX)?.into(), value.clone()));
        Some(Entry {
            kind,
            path: OsString::from_vec(path).into(),
            target: OsString::from_vec(target.unwrap_or_default()).into(),
            mode: header.mode().unwrap_or(0) & 0o7777,
            uid: self.number("uid", &fields.uid, header.uid())?,
            gid: self.number("gid", &fields.gid, header.gid())?,
            modified_s: seconds.unwrap_or_else(|| header.mtime().unwrap_or(0).cast_signed()),
            xattrs: self.records.iter().filter_map(xattr).collect(),
            acls: self.text_acls(),
            // Other kinds have no content, whatever their size says.
            bytes: if kind == Kind::File {
                self.number("size", &fields.size, header.entry_size())?
            } else {
                0
            },
            extents: Vec::new(),
        })
    }

    /// Returns the ACLs that are not among the extended attributes.
    fn text_acls(&self) -> Vec<TextAcl> {
        let acl = |(record, attribute): (&str, &'static str)| {
            let text = String::from_utf8_lossy(self.records.get(record)?).into_owned();
            (!self.records.contains_key(&format!("{XATTR_PREFIX}{attribute}")))
                .then_some(TextAcl { attribute, text })
        };
        acl::RECORDS.into_iter().filter_map(acl).collect()
    }

    /// Returns the extents, if they ascend within a file of `bytes` and add up to the `stored` bytes.
    fn extents(&self, bytes: u64, mut stored: u64) -> Option<Vec<Range<u64>>> {
        let (mut extents, mut end) = (Vec::new(), 0);
        for pair in self.map.chunks(2) {
            let &[start, len] = pair else { return None };
            end = start.checked_add(len).filter(|_| start >= end)?;
            stored = stored.checked_sub(len)?;
            extents.push(start..end);
        }
        (end <= bytes && stored == 0).then_some(extents)
    }
}

/// A tar stream. Reading from it returns the content of the current entry.
pub struct Reader<R> {
    input: R,
    /// The number of bytes read from the stream.
    pub offset: u64,
    /// The offset at which the current entry's content ends.
    end: u64,
    bytes_max: u64,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R, bytes_max: u64) -> Self {
        Self { input, offset: 0, end: 0, bytes_max }
    }

    /// Returns the next entry. After the last one, the stream has been read to its end.
    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        let (mut extensions, start) = (Extensions::default(), self.end);
        let mut is_extended = false;
        while let Some(header) = self.header()? {
            let flag = header.as_old().linkflag[0];
            if !b"xgLKV".contains(&flag) {
                let entry = extensions.entry(&header).ok_or(self.invalid("type, size or owner"))?;
                return self.with_extents(entry, &header, extensions).map(Some);
            }
            let bytes = header.entry_size().unwrap_or(0);
            if bytes.saturating_add(self.offset - start) > HEADER_BYTES_MAX {
                return Err(ImageError::HeaderTooLarge);
            }
            self.announce(bytes)?;
            let mut content = vec![0; bytes as usize];
            self.read_exact(&mut content)?;
            let name = || content.split(|byte| *byte == 0).next().unwrap_or_default().to_vec();
            match flag {
                b'x' => extensions.add(&content).ok_or(self.invalid("pax header"))?,
                b'L' => drop(extensions.records.insert("path".into(), name())),
                b'K' => drop(extensions.records.insert("linkpath".into(), name())),
                // Global headers and volume labels describe no file.
                _ => continue,
            }
            is_extended = true;
        }
        if is_extended {
            return Err(ImageError::Truncated);
        }
        let allowed = self.bytes_max.saturating_sub(self.offset);
        self.offset += io::copy(&mut self.input.by_ref().take(allowed + 1), &mut io::sink())?;
        if self.offset > self.bytes_max { Err(ImageError::TooLarge) } else { Ok(None) }
    }

    /// Returns whether the stream had its end marker. Layers may lack it, since their digests show a truncation.
    pub fn is_terminated(&self) -> bool {
        self.offset > self.end.next_multiple_of(BLOCK_BYTES)
    }

    fn invalid(&self, what: &'static str) -> ImageError {
        ImageError::Tar { what, offset: self.offset }
    }

    /// Makes the next `bytes` of the stream readable.
    fn announce(&mut self, bytes: u64) -> Result<()> {
        self.end = self
            .offset
            .checked_add(bytes)
            .filter(|end| *end <= self.bytes_max)
            .ok_or(ImageError::TooLarge)?;
        Ok(())
    }

    fn header(&mut self) -> Result<Option<Header>> {
        if self.offset < self.end {
            io::copy(self, &mut io::sink())?;
        }
        let padding = self.offset.next_multiple_of(BLOCK_BYTES) - self.offset;
        let mut bytes = Vec::with_capacity(2 * BLOCK_BYTES as usize);
        self.offset += self.input.by_ref().take(padding + BLOCK_BYTES).read_to_end(&mut bytes)? as u64;
        let block = bytes.get(padding as usize..).unwrap_or_default();
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if block.len() as u64 != BLOCK_BYTES {
            return Err(if self.end == 0 { self.invalid("header") } else { ImageError::Truncated });
        }
        let header = Header::from_byte_slice(block);
        let mut expected = header.clone();
        expected.set_cksum();
        if header.cksum().ok() != expected.cksum().ok() {
            return Err(self.invalid("header"));
        }
        Ok(Some(expected))
    }

    /// Reads the map of a sparse file, in any of GNU tar's four formats. Another file has one extent.
    fn with_extents(
        &mut self,
        mut entry: Entry,
        header: &Header,
        mut extensions: Extensions,
    ) -> Result<Entry> {
        let (stored, limit) = (entry.bytes, self.offset + HEADER_BYTES_MAX);
        let size =
            ["GNU.sparse.realsize", "GNU.sparse.size"].iter().find_map(|key| extensions.records.get(*key));
        if let Some(size) = size {
            entry.bytes = decimal(size).ok_or(self.invalid("sparse map"))?;
        } else if let Some(gnu) = header.as_gnu().filter(|_| header.entry_type().is_gnu_sparse()) {
            entry.bytes = gnu.real_size()?;
            extensions.add_extents(&gnu.sparse)?;
            let (mut more, mut is_extended) = (GnuExtSparseHeader::new(), gnu.is_extended());
            while is_extended {
                self.announce(BLOCK_BYTES)?;
                *more.as_mut_bytes() = self.map_block(limit)?;
                extensions.add_extents(more.sparse())?;
                is_extended = more.is_extended();
            }
        } else {
            extensions.map = vec![0, stored];
        }
        self.announce(stored)?;
        if extensions.records.get("GNU.sparse.major").is_some_and(|major| major == b"1") {
            extensions.map = self.leading_map(limit)?;
        }
        entry.extents =
            extensions.extents(entry.bytes, self.end - self.offset).ok_or(self.invalid("sparse map"))?;
        Ok(entry)
    }

    fn map_block(&mut self, limit: u64) -> Result<[u8; BLOCK_BYTES as usize]> {
        let mut block = [0; BLOCK_BYTES as usize];
        self.read_exact(&mut block)?;
        if self.offset > limit { Err(ImageError::HeaderTooLarge) } else { Ok(block) }
    }

    /// Reads a map that precedes the content: the number of extents, then their offsets and lengths, one to a line.
    fn leading_map(&mut self, limit: u64) -> Result<Vec<u64>> {
        let (mut numbers, mut line) = (Vec::<u64>::new(), Vec::new());
        loop {
            for byte in self.map_block(limit)? {
                if byte != b'\n' {
                    line.push(byte);
                    continue;
                }
                numbers.push(decimal(&std::mem::take(&mut line)).ok_or(self.invalid("sparse map"))?);
                if numbers.len() as u64 > numbers[0].saturating_mul(2) {
                    return Ok(numbers.split_off(1));
                }
            }
        }
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = self.end.saturating_sub(self.offset);
        let len = self.input.by_ref().take(rest).read(buffer)?;
        if len == 0 && rest > 0 && !buffer.is_empty() {
            return Err(io::Error::other(ImageError::Truncated));
        }
        self.offset += len as u64;
        Ok(len)
    }
}
