//! Serial numbers that let a guest distinguish its disks.
//!
//! udev creates a link per serial number, so two disks with the same number would compete for one link. The serial
//! number is the volume's name, truncated to virtio's limit. On a collision it includes the end of the name, where the
//! disks of one VM usually differ.

use std::collections::BTreeSet;

const ID_BYTES: usize = virtio_bindings::virtio_blk::VIRTIO_BLK_ID_BYTES as usize;

/// Number of bytes kept from the start and the end of a shortened name. Two dots separate them.
const HEAD_BYTES: usize = 12;
const TAIL_BYTES: usize = 6;

const _: () = assert!(HEAD_BYTES + TAIL_BYTES + 2 == ID_BYTES);

/// Returns the part of a serial number that fits in virtio's ID field.
pub fn visible(serial: &str) -> &[u8] {
    &serial.as_bytes()[..serial.len().min(ID_BYTES)]
}

/// Derives unique serial numbers from the disks' names. On a collision the first disk keeps its name, so adding disks
/// never changes an earlier disk's number.
pub fn serials(names: &[&str]) -> Vec<String> {
    let mut taken = BTreeSet::new();
    let own: Vec<bool> = names.iter().map(|name| taken.insert(visible(name).to_vec())).collect();
    let serial = |(name, own): (&&str, bool)| {
        if own {
            return (*name).to_owned();
        }
        let numbered = (2_u32..).map(|number| shortened(name, &number.to_string()));
        let candidates = std::iter::once(shortened(name, tail(name))).chain(numbered);
        let mut free = candidates.filter(|serial| taken.insert(visible(serial).to_vec()));
        free.next().expect("there are more numbers than disks")
    };
    names.iter().zip(own).map(serial).collect()
}

fn shortened(name: &str, end: &str) -> String {
    let mut head = HEAD_BYTES.min(name.len());
    while !name.is_char_boundary(head) {
        head -= 1;
    }
    format!("{}..{end}", &name[..head])
}

fn tail(name: &str) -> &str {
    let mut start = name.len().saturating_sub(TAIL_BYTES);
    while !name.is_char_boundary(start) {
        start += 1;
    }
    &name[start..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_differ_in_what_a_guest_sees_stay_as_they_are() {
        let names = ["web-disk", "customer-database-disk0", "data"];
        assert_eq!(serials(&names), names);
    }

    #[test]
    fn a_disk_that_would_look_like_one_before_it_shows_the_end_of_its_name() {
        let names = ["customer-database-disk0", "customer-database-disk1", "customer-database-disk2"];
        assert_eq!(serials(&names), [names[0], "customer-dat..-disk1", "customer-dat..-disk2"]);
    }

    #[test]
    fn no_two_disks_look_alike_whatever_their_names_are() {
        let long = format!("{}-middle-{}", "a".repeat(20), "z".repeat(20));
        let other = format!("{}-centre-{}", "a".repeat(20), "z".repeat(20));
        let names = [
            &long,
            &other,
            &other,
            "aaaaaaaaaaaa..zzzzzz",
            "aaaaaaaaaaaa..2",
            "",
            "",
            "ßßßßßßßßßßßßß0",
            "ßßßßßßßßßßßßß1",
        ];
        let serials = serials(&names);
        let seen: BTreeSet<&[u8]> = serials.iter().map(|serial| visible(serial)).collect();
        assert_eq!(seen.len(), names.len(), "{serials:?}");
        for unique in [0, 3, 4] {
            assert_eq!(serials[unique], names[unique], "it was unique before");
        }
    }
}
