//! Reader for Linux software RAID 1 (md). Each member holds the full content, so one disk suffices. Supports superblock
//! versions 0.90, 1.0, 1.1 and 1.2, as defined in `linux/raid/md_p.h`.

use super::{Volume, VolumeReader};
use crate::DiskBootError;
use crate::numbers::{u32_at, u64_at};

const MAGIC: u32 = 0xa92b_4efc;
const KIB: u64 = 1024;
const SECTOR: u64 = 512;

/// A version 0.90 superblock starts 64 KiB before the end of the device, rounded down to a multiple of 64 KiB.
const OLD_RESERVED: u64 = 64 * KIB;
/// An md version 1.0 superblock starts `END_RESERVED` bytes before the end of the device, rounded down to a multiple of
/// `END_ALIGNMENT`.
const END_RESERVED: u64 = 8 * KIB;
const END_ALIGNMENT: u64 = 4 * KIB;

/// `feature_map` flags of a version 1 md superblock: this member is only partly rebuilt; the array is being reshaped.
const RECOVERING: u32 = 2;
const RESHAPING: u32 = 4;
/// md role number of a journal device. Members with this role or a higher one (faulty, spare) hold no usable data.
const ROLE_JOURNAL: u16 = 0xfffd;

const MIRROR: i32 = 1;

/// The result of probing a volume for RAID membership.
pub enum Member {
    /// The volume has no md superblock.
    None,
    /// The volume is a RAID 1 member with a full copy of `content`. `events` counts the updates of its superblock.
    Mirror {
        content: Volume,
        events: u64,
    },
    Refused {
        cause: String,
    },
}

/// Checks whether a volume is a RAID member, and returns the mirrored content if so.
pub fn content(window: &VolumeReader) -> Result<Member, DiskBootError> {
    let bytes = window.volume.bytes;
    let end = bytes.checked_sub(END_RESERVED).map(|at| at / END_ALIGNMENT * END_ALIGNMENT);
    for at in [Some(4 * KIB), Some(0), end].into_iter().flatten() {
        // Read 1,024 bytes, which cover a version 1 md superblock including the roles of up to 384 members.
        if let Some(found) = window.peek::<1024>(at)?
            && u32_at(&found, 0) == MAGIC
            && u32_at(&found, 4) == 1
            && u64_at(&found, 144) == at / SECTOR
        {
            return Ok(parse_v1(&window.volume, &found));
        }
    }
    let old = (bytes / OLD_RESERVED * OLD_RESERVED).checked_sub(OLD_RESERVED);
    if let Some(at) = old
        && let Some(found) = window.peek::<4096>(at)?
        && u32_at(&found, 0) == MAGIC
        && u32_at(&found, 4) == 0
    {
        return Ok(parse_v0_90(&window.volume, &found));
    }
    Ok(Member::None)
}

fn parse_v1(volume: &Volume, superblock: &[u8; 1024]) -> Member {
    let level = u32_at(superblock, 72).cast_signed();
    if level != MIRROR {
        return refused_level(level);
    }
    let features = u32_at(superblock, 8);
    let (offset, sectors) = (u64_at(superblock, 128), u64_at(superblock, 80));
    let member = usize::try_from(u32_at(superblock, 160)).unwrap_or(usize::MAX);
    let role = member.checked_mul(2).and_then(|at| superblock.get(256..)?.get(at..at.checked_add(2)?));
    // Assume that the RAID member is active if its entry in the role table lies beyond the bytes read.
    let role = role.map_or(0, |role| u16::from_le_bytes([role[0], role[1]]));
    if role >= ROLE_JOURNAL {
        return refused("it is a spare or faulty member of a RAID array");
    }
    if features & RESHAPING != 0 {
        return refused("its RAID array is being reshaped; wait until the reshape has finished");
    }
    if features & RECOVERING != 0 && u64_at(superblock, 152) < sectors {
        return refused("it is a member of a RAID array that is still being rebuilt");
    }
    let name: String =
        superblock[32..64].iter().take_while(|byte| **byte != 0).map(|byte| char::from(*byte)).collect();
    // Strip the host from the RAID array's name, which has the form `host:name`.
    let name = name.rsplit(':').next().unwrap_or_default().to_owned();
    let uuid: String = superblock[16..32].iter().map(|byte| format!("{byte:02x}")).collect();
    let is_number = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit());
    let device = if is_number { format!("/dev/md{name}") } else { format!("/dev/md/{name}") };
    let part = offset.checked_mul(SECTOR).zip(sectors.checked_mul(SECTOR));
    mirror(
        part.and_then(|(offset, bytes)| volume.part(offset, bytes)),
        device,
        &name,
        &uuid,
        u64_at(superblock, 200),
    )
}

fn parse_v0_90(volume: &Volume, superblock: &[u8; 4096]) -> Member {
    let field = |at: usize| u32_at(superblock, at * 4);
    let level = field(7).cast_signed();
    if level != MIRROR {
        return refused_level(level);
    }
    // Check the state in this RAID member's own descriptor, the last in the superblock. Bit 2 means that it is in sync.
    if field(992 + 4) & 4 == 0 {
        return refused("it is a spare or faulty member of a RAID array");
    }
    let uuid: String = [5, 13, 14, 15].iter().map(|at| format!("{:08x}", field(*at))).collect();
    let minor = field(11).to_string();
    mirror(
        volume.part(0, u64::from(field(8)) * KIB),
        format!("/dev/md{minor}"),
        &minor,
        &uuid,
        u64_at(superblock, 39 * 4),
    )
}

fn mirror(content: Option<Volume>, device: String, name: &str, uuid: &str, events: u64) -> Member {
    let Some(content) = content else {
        return refused("its RAID superblock is damaged: the data range is outside the device");
    };
    let content = Volume {
        name: format!("{} (RAID 1)", content.name),
        device,
        grub: vec![format!("mduuid/{uuid}"), format!("md/{name}")],
        partition: None,
        aliases: vec![format!("/dev/disk/by-id/md-uuid-{uuid}"), format!("/dev/md/{name}")],
        ..content
    };
    Member::Mirror { content, events }
}

fn refused_level(level: i32) -> Member {
    let level = match level {
        -1 => "linear".to_owned(),
        level => format!("level {level}"),
    };
    refused(&format!("it is a member of a RAID array ({level}), and only RAID 1 can be read from one disk"))
}

fn refused(cause: &str) -> Member {
    Member::Refused { cause: cause.to_owned() }
}
