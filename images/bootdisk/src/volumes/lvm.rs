//! Reader for linear and striped LVM 2 logical volumes. The label and headers are described in LVM's
//! `lib/format_text/layout.h` and `lib/label/label.h`; they point to [text metadata](super::lvm_text).

use super::lvm_text::{Section, Value};
use super::{Segment, UnreadableVolume, Volume, VolumeReader, Volumes};
use crate::DiskBootError;
use crate::crc::IEEE;
use crate::numbers::{u32_at, u64_at};

const SECTOR: u64 = 512;

/// Number of sectors at the start of a physical volume in which the LVM label may be.
const LABEL_SECTORS: u64 = 4;
const LABEL: &[u8; 8] = b"LABELONE";
const LABEL_TYPE: &[u8; 8] = b"LVM2 001";

const AREA_MAGIC: &[u8; 16] = b" LVM2 x[5A%r0N*>";
const AREA_HEADER_BYTES: u64 = 512;
/// Initial value of the CRC that LVM computes over its metadata text.
const CHECKSUM_START: u32 = 0xf597_a6cf;

/// Flag of a metadata area that LVM no longer updates, because the copies on other disks suffice.
const IGNORED: u32 = 1;

/// Maximum number of data and metadata areas read from a label. LVM writes one or two of each.
const AREAS_MAX: usize = 16;

/// Maximum size of the metadata text. Ten thousand volumes take a few MiB.
const TEXT_BYTES_MAX: u64 = 16 << 20;

/// Maximum number of logical volumes read per volume group.
const VOLUMES_MAX: usize = 256;

/// An LVM physical volume.
pub struct PhysicalVolume {
    window: VolumeReader,
    /// UUID of the physical volume, without dashes.
    uuid: String,
    /// The newest volume group metadata stored on this physical volume.
    metadata: Option<Section>,
}

pub enum LabelProbe {
    Nothing,
    Physical(PhysicalVolume),
    Damaged { cause: String },
}

/// Checks whether a volume is an LVM physical volume, and reads its label and metadata.
pub fn physical(window: VolumeReader) -> Result<LabelProbe, DiskBootError> {
    for sector in 0..LABEL_SECTORS {
        let Some(label) = window.peek::<512>(sector * SECTOR)? else { break };
        if &label[..8] != LABEL || &label[24..32] != LABEL_TYPE {
            continue;
        }
        let header = usize::try_from(u32_at(&label, 20)).ok().and_then(|at| label.get(at..));
        let Some((uuid, lists)) = header.and_then(|header| Some((header.get(..32)?, header.get(40..)?)))
        else {
            return Ok(LabelProbe::Damaged { cause: "its LVM label is damaged".to_owned() });
        };
        let uuid = String::from_utf8_lossy(uuid).into_owned();
        let metadata = newest_metadata(&window, lists)?;
        return Ok(LabelProbe::Physical(PhysicalVolume { window, uuid, metadata }));
    }
    Ok(LabelProbe::Nothing)
}

/// Returns the copy of the LVM metadata with the highest sequence number. `lists` holds the physical volume's two
/// zero-terminated lists of areas: data areas, then metadata areas.
fn newest_metadata(window: &VolumeReader, lists: &[u8]) -> Result<Option<Section>, DiskBootError> {
    let mut areas = lists.chunks_exact(16).take(AREAS_MAX).map(|area| (u64_at(area, 0), u64_at(area, 8)));
    areas.by_ref().take_while(|area| *area != (0, 0)).for_each(drop);
    let mut newest = None;
    for (start, bytes) in areas.take_while(|area| *area != (0, 0)) {
        let found = metadata(window, start, bytes)?;
        if sequence(found.as_ref()) > sequence(newest.as_ref()) {
            newest = found;
        }
    }
    Ok(newest)
}

fn sequence(metadata: Option<&Section>) -> Option<u64> {
    metadata?.sections().find_map(|(_, group)| group.number("seqno"))
}

/// Reads and parses a metadata area. The area is a ring buffer: the text wraps around to just after the header.
fn metadata(window: &VolumeReader, start: u64, bytes: u64) -> Result<Option<Section>, DiskBootError> {
    let Some(header) = window.peek::<512>(start)? else { return Ok(None) };
    let (offset, len, checksum) = (u64_at(&header, 40), u64_at(&header, 48), u32_at(&header, 56));
    let fits = bytes > AREA_HEADER_BYTES && (AREA_HEADER_BYTES..bytes).contains(&offset);
    let is_current = &header[4..20] == AREA_MAGIC && u32_at(&header, 60) & IGNORED == 0;
    if !is_current || !fits || len > TEXT_BYTES_MAX.min(bytes - AREA_HEADER_BYTES) {
        return Ok(None);
    }
    let first = len.min(bytes - offset);
    let size = |bytes: u64| usize::try_from(bytes).expect("some MiB");
    let mut text = vec![0; size(len)];
    let (head, rest) = text.split_at_mut(size(first));
    for (at, part) in [(offset, head), (AREA_HEADER_BYTES, rest)] {
        match start.checked_add(at).map(|at| window.read(at, part)) {
            Some(Ok(())) => {}
            None | Some(Err(DiskBootError::OutOfBounds { .. })) => return Ok(None),
            Some(Err(error)) => return Err(error),
        }
    }
    if IEEE.update(CHECKSUM_START, &text) != checksum {
        return Ok(None);
    }
    // Strip the metadata text's terminating NUL before parsing.
    Ok(Section::parse(String::from_utf8_lossy(&text).trim_end_matches('\0')))
}

/// Adds the logical volumes of all volume groups to `all`, and records those that can't be read.
pub fn logical(physical: &[PhysicalVolume], all: &mut Volumes) {
    let mut groups: Vec<(&str, &Section)> = Vec::new();
    for volume in physical {
        let Some((name, group)) = volume.metadata.as_ref().and_then(|text| text.sections().next()) else {
            // Skip a physical volume without LVM metadata; another member of its volume group may describe it.
            continue;
        };
        match groups.iter_mut().find(|(_, known)| known.text("id") == group.text("id")) {
            // Keep the volume group metadata with the higher `seqno`, including its name: the group may have been
            // renamed.
            Some(known) if known.1.number("seqno") < group.number("seqno") => *known = (name, group),
            Some(_) => {}
            None => groups.push((name, group)),
        }
    }
    let is_described = |volume: &&PhysicalVolume| {
        let lists = groups.iter().filter_map(|(_, group)| group.section("physical_volumes"));
        lists.flat_map(Section::sections).any(|(_, section)| uuid_of(section) == volume.uuid)
    };
    let unknown = |volume: &PhysicalVolume| UnreadableVolume {
        name: volume.window.volume.name.clone(),
        cause: "it is for LVM, but this disk has no LVM metadata; its volume group may have other disks"
            .to_owned(),
    };
    all.unreadable.extend(physical.iter().filter(|volume| !is_described(volume)).map(unknown));
    for (name, group) in groups {
        let Some(volumes) = group.section("logical_volumes") else { continue };
        // Skip internal volumes, such as a thin pool's data, which the guest never mounts.
        let visible = volumes.sections().filter(|(_, volume)| has_status(volume, "VISIBLE"));
        for (volume, section) in visible.take(VOLUMES_MAX) {
            let full_name = format!("logical volume {name}/{volume}");
            match segments(group, section, physical) {
                Ok(pieces) => {
                    let mapped = format!("{}-{}", name.replace('-', "--"), volume.replace('-', "--"));
                    let id = |section: &Section| section.text("id").unwrap_or_default().to_owned();
                    all.found.push(Volume {
                        name: full_name,
                        device: format!("/dev/mapper/{mapped}"),
                        aliases: vec![
                            format!("/dev/{name}/{volume}"),
                            format!("/dev/disk/by-id/dm-name-{mapped}"),
                            format!("/dev/disk/by-id/dm-uuid-LVM-{}{}", id(group), id(section)),
                        ],
                        grub: vec![format!("lvm/{mapped}"), format!("lvmid/{}/{}", id(group), id(section))],
                        bytes: pieces.iter().map(|piece| piece.bytes).sum(),
                        partition: None,
                        segments: pieces,
                    });
                }
                Err(cause) => all.unreadable.push(UnreadableVolume { name: full_name, cause }),
            }
        }
    }
}

fn has_status(section: &Section, wanted: &str) -> bool {
    has(section.list("status"), wanted)
}

fn has(values: &[Value], wanted: &str) -> bool {
    values.iter().any(|value| matches!(value, Value::Text(text) if text == wanted))
}

/// Returns a physical volume's UUID from the LVM metadata, with the dashes removed to match the form in its disk label.
fn uuid_of(section: &Section) -> String {
    section.text("id").unwrap_or_default().replace('-', "")
}

fn segments(group: &Section, volume: &Section, physical: &[PhysicalVolume]) -> Result<Vec<Segment>, String> {
    let damaged = || "its LVM metadata is damaged".to_owned();
    let extent_bytes = group.number("extent_size").and_then(|sectors| sectors.checked_mul(SECTOR));
    let extent_bytes = extent_bytes.filter(|bytes| *bytes > 0).ok_or_else(damaged)?;
    let mut segments: Vec<&Section> = volume.sections().map(|(_, segment)| segment).collect();
    segments.sort_by_key(|segment| segment.number("start_extent"));
    let (mut pieces, mut next) = (Vec::new(), 0);
    for segment in segments {
        let kind = segment.text("type").unwrap_or_default();
        if !matches!(kind, "striped" | "linear") {
            return Err(format!("LVM's type `{kind}` can't be read; only linear and striped volumes can"));
        }
        let extents = segment.number("extent_count").filter(|count| *count > 0).ok_or_else(damaged)?;
        if segment.number("start_extent") != Some(next) {
            return Err(damaged());
        }
        next = next.checked_add(extents).ok_or_else(damaged)?;
        let bytes = extents.checked_mul(extent_bytes).ok_or_else(damaged)?;
        let stripes = segment.list("stripes");
        let columns = stripes.len() as u64 / 2;
        let stripe_bytes = match columns {
            0 => return Err(damaged()),
            1 => bytes,
            _ => segment
                .number("stripe_size")
                .and_then(|sectors| sectors.checked_mul(SECTOR))
                .filter(|stripe| *stripe > 0)
                .ok_or_else(damaged)?,
        };
        let mut places = Vec::new();
        for stripe in stripes.chunks_exact(2) {
            let [Value::Text(name), Value::Number(first)] = stripe else { return Err(damaged()) };
            let first = u64::try_from(*first).ok().and_then(|first| first.checked_mul(extent_bytes));
            places.push(disk_offset(
                group,
                name,
                first.ok_or_else(damaged)?,
                bytes.div_ceil(columns),
                physical,
            )?);
        }
        pieces.push(Segment { bytes, stripe_bytes, disk_offsets: places });
    }
    if pieces.is_empty() { Err(damaged()) } else { Ok(pieces) }
}

/// Returns the disk offset of a byte range in the data area of physical volume `name`.
fn disk_offset(
    group: &Section,
    name: &str,
    first: u64,
    bytes: u64,
    physical: &[PhysicalVolume],
) -> Result<u64, String> {
    let damaged = || "its LVM metadata is damaged".to_owned();
    let section = group.section("physical_volumes").and_then(|volumes| volumes.section(name));
    let section = section.ok_or_else(damaged)?;
    let uuid = uuid_of(section);
    let Some(found) = physical.iter().find(|volume| volume.uuid == uuid) else {
        return Err("part of it is on another disk".to_owned());
    };
    // Refuse a physical volume flagged `MISSING`, as LVM does: it lacks the writes made while it was absent.
    if has(section.list("flags"), "MISSING") {
        let place = &found.window.volume.name;
        return Err(format!(
            "part of it is on {place}, which was missing while the group's other disks were written"
        ));
    }
    let start = section.number("pe_start").and_then(|sectors| sectors.checked_mul(SECTOR));
    let start = start.and_then(|start| start.checked_add(first)).ok_or_else(damaged)?;
    let part = found.window.volume.part(start, bytes);
    part.and_then(|part| part.locate(0)).map(|(place, _)| place).ok_or_else(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_kinds_of_volumes_are_refused_by_name() {
        let cause = |segment: &str| {
            let group =
                Section::parse(&format!("extent_size = 8192\nroot {{ one {{ {segment} }} }}")).unwrap();
            segments(&group, group.section("root").unwrap(), &[]).unwrap_err()
        };
        assert!(cause("start_extent = 0 extent_count = 1 type = \"thin\"").contains("`thin`"));
        assert!(cause("start_extent = 1 extent_count = 1 type = \"striped\"").contains("damaged"));
        assert!(cause("start_extent = 0 extent_count = 1 type = \"striped\"").contains("damaged"));
    }
}
