//! Reader for VMware disks that consist of a text descriptor and flat or sparse extents in its directory.

use crate::{
    Folder, ImageError,
    bytes::{index, little},
    detect::HeadAndTail,
    disk::{Content, Disk, Run, SECTOR_BYTES},
    patched::{cut_off, damaged},
    vmdk,
};
use std::{fs::File, os::unix::fs::FileExt as _};
use types::limits::pool::VOLUME_BYTES_MAX;

/// Maximum number of extents: 8 TiB in files of 2 GiB.
const EXTENTS_MAX: usize = 4096;

/// A range of the disk, which `disk` has from `skip` on.
struct Part {
    start: u64,
    len: u64,
    skip: u64,
    disk: Option<Disk>,
}

struct Parts(Vec<Part>);

/// Returns the content of a file that is a descriptor.
pub fn text_of(ends: &HeadAndTail) -> Option<String> {
    let text = (ends.len == ends.head.len() as u64).then(|| String::from_utf8_lossy(&ends.head))?;
    let text = text.trim_matches(['\u{feff}', '\0']).trim();
    (text.starts_with('#') && text.to_lowercase().contains("# disk descriptorfile")).then(|| text.to_owned())
}

/// Opens the disk of a descriptor, and also returns the files of its extents.
pub fn open(text: &str, folder: &dyn Folder) -> Result<(Disk, Vec<File>), ImageError> {
    let (mut parts, mut files, mut size, mut is_complete) = (Vec::new(), Vec::new(), 0, false);
    for line in text.split(['\n', '\r']).map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#')) {
        // QEMU rewrites a descriptor in place and ends it with a NUL. The end of a longer, earlier text may follow.
        if is_complete && line.starts_with('\0') {
            break;
        }
        if let Some((key, value)) = line.split_once('=').filter(|(key, _)| !key.contains('"')) {
            let key = key.trim().to_lowercase();
            if key == "parentcid" && !value.trim().trim_matches('"').eq_ignore_ascii_case("ffffffff") {
                return Err(ImageError::Delta { problem: "snapshots of VMware are not read" });
            }
            if key.starts_with("encryption") {
                return Err(
                    std::io::Error::other("the disk is encrypted; decrypt the VM on its platform").into()
                );
            }
            is_complete |= key.starts_with("ddb.");
            continue;
        }
        let part = open_extent(line, size, folder, &mut files)?;
        size += part.len;
        parts.push(part);
        if parts.len() > EXTENTS_MAX {
            return Err(damaged("its descriptor has too many extents"));
        }
    }
    // The disk database follows the extents. Without it, the last files of a split disk may be missing.
    if parts.is_empty() || (!is_complete && text.to_lowercase().contains("maxextent")) {
        return Err(cut_off());
    }
    Ok((Disk::new(size, Parts(parts)), files))
}

/// Opens the extent of a line such as `RW 4192256 FLAT "disk-f001.vmdk" 0`.
fn open_extent(
    line: &str,
    start: u64,
    folder: &dyn Folder,
    files: &mut Vec<File>,
) -> Result<Part, ImageError> {
    let invalid = || damaged("its descriptor has an invalid line");
    let bytes = |sectors: &str| sectors.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES);
    let (words, rest) = line.split_once('"').unwrap_or((line, "\""));
    let (words, (name, skip)) = (words.to_uppercase(), rest.rsplit_once('"').ok_or_else(invalid)?);
    let ["RW" | "RDONLY", sectors, kind] = words.split_whitespace().collect::<Vec<_>>()[..] else {
        return Err(invalid());
    };
    let len =
        bytes(sectors).filter(|len| (1..=VOLUME_BYTES_MAX - start).contains(len)).ok_or_else(invalid)?;
    let skip = skip.split_whitespace().next().map_or(Some(0), bytes).ok_or_else(invalid)?;
    let failed = |problem: String| ImageError::Extent { name: name.to_owned(), problem };
    match kind {
        "ZERO" => return Ok(Part { start, len, skip: 0, disk: None }),
        "FLAT" | "VMFS" | "SPARSE" if name.to_lowercase().ends_with(".vmdk") => {}
        _ => {
            return Err(failed(
                "only flat and sparse .vmdk files are read, and no raw device mappings".to_owned(),
            ));
        }
    }
    let file = folder.open_within(name).map_err(|error| failed(error.to_string()))?;
    files.push(file.try_clone()?);
    let disk = if kind == "SPARSE" { open_sparse(file, len) } else { Disk::raw(file).map_err(Into::into) };
    let disk = disk.map_err(|error| failed(error.to_string()))?;
    if disk.size().saturating_sub(skip) < len {
        return Err(failed(format!("it has {} of {len} bytes", disk.size().saturating_sub(skip))));
    }
    Ok(Part { start, len, skip, disk: Some(disk) })
}

/// Requires the declared size and the usual tables, so that all extents together need no more memory than a single file.
fn open_sparse(file: File, len: u64) -> Result<Disk, ImageError> {
    let mut header = [0; 64];
    file.read_exact_at(&mut header, 0).map_err(|_| cut_off())?;
    let field = |at, len| little(&header, at, len);
    if field(12, 8).div_ceil(128) != len.div_ceil(128 * SECTOR_BYTES)
        || (field(20, 8), field(44, 4)) != (128, 512)
        || field(56, 8) == u64::MAX
    {
        return Err(damaged("its header does not match the descriptor"));
    }
    let file_bytes = file.metadata()?.len();
    vmdk::open(file, 0, file_bytes, None)
}

impl Parts {
    /// Returns the extent at `offset`, the offset in it, and the number of bytes that it has from there.
    fn at(&mut self, offset: u64) -> (Option<&mut Disk>, u64, u64) {
        let found = self.0.partition_point(|part| part.start <= offset) - 1;
        let Part { start, len, skip, disk } = &mut self.0[found];
        (disk.as_mut(), *skip + (offset - *start), *start + *len - offset)
    }
}

impl Content for Parts {
    fn run(&mut self, offset: u64) -> Result<(Run, u64), ImageError> {
        let (disk, at, rest) = self.at(offset);
        let (run, len) = disk.map_or(Ok((Run::Zeros, rest)), |disk| disk.run(at))?;
        Ok((run, len.min(rest)))
    }

    fn read(&mut self, mut offset: u64, mut buffer: &mut [u8]) -> Result<(), ImageError> {
        while !buffer.is_empty() {
            let (disk, at, rest) = self.at(offset);
            let (part, others) = buffer.split_at_mut(index(rest).min(buffer.len()));
            match disk {
                Some(disk) => disk.read(at, part)?,
                None => part.fill(0),
            }
            (offset, buffer) = (offset + part.len() as u64, others);
        }
        Ok(())
    }
}
