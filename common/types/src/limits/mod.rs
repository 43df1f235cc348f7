//! Limits that both ends of a connection, or several crates, rely on. A limit used by only one crate is defined there.

pub mod api;
pub mod pool;

/// Size of a volume block and of a guest page in bytes: the smallest unit that x86 and virtio-blk share.
pub const BLOCK_BYTES: usize = 4096;

/// Size of a huge page of guest memory in bytes: the next larger page size that every x86-64 CPU has.
pub const HUGE_PAGE_BYTES: u64 = 2 << 20;

/// Largest gRPC message in bytes; fits a 1 MiB image chunk or console log plus framing.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Largest Raft entry in bytes. Consensus is only for the control plane; bulk data never goes through it.
pub const RAFT_ENTRY_BYTES_MAX: usize = 256 << 10;

/// Size of the ring buffer in which a VM process keeps serial console output.
pub const CONSOLE_RING_BYTES: usize = 1 << 20;

/// Longest name of an object in bytes: a DNS label, so that a VM's name can be its host name.
pub const NAME_BYTES_MAX: usize = 63;

/// Longest host name in bytes (Linux's `HOST_NAME_MAX`), and longest label within one (RFC 1035, 2.3.4).
pub const HOST_NAME_BYTES_MAX: usize = 64;
pub const LABEL_BYTES_MAX: usize = 63;

/// Maximum number of writes by which two in-sync replicas may differ: twice the number that an owner keeps in flight.
pub const WRITES_APART_MAX: u64 = 8192;

/// Space reserved after a VM's saved memory for its vCPU and device state, in bytes. Only the used part is allocated.
pub const STORED_STATE_BYTES: u64 = 8 << 20;

/// Minimum size of a volume in bytes.
pub const VOLUME_BYTES_MIN: u64 = 1 << 20;

/// Size of the chunks that a pass of an import compares by their hashes.
pub const COMPARED_CHUNK_BYTES: usize = 256 << 10;

/// Size in bytes of the chunk of an image or snapshot that one message carries.
pub const CHUNK_BYTES: usize = 1 << 20;

const _: () = assert!(CHUNK_BYTES + 4096 <= GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(CONSOLE_RING_BYTES + 4096 <= GRPC_MESSAGE_BYTES_MAX);

/// Returns the size of the volume that holds a disk of `disk_bytes`: rounded up to whole blocks and to the minimum
/// volume size. The padding reads as zeros. An oversized disk stays oversized.
#[must_use]
pub fn volume_bytes(disk_bytes: u64) -> u64 {
    let whole = disk_bytes.checked_next_multiple_of(BLOCK_BYTES as u64).unwrap_or(u64::MAX);
    whole.max(VOLUME_BYTES_MIN)
}

/// Returns whether `name` is a valid object name: 1–63 of `a-z A-Z 0-9 . _ -`, alphanumeric at both ends, and not of
/// the form of an id.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    let bytes = name.as_bytes();
    let ends = [bytes.first(), bytes.last()];
    let id_prefixes =
        ["host-", "vm-", "vol-", "snap-", "img-", "task-", "mig-", "token-", "group-", "net-", "cluster-"];
    let is_id_form = id_prefixes.iter().any(|prefix| {
        name.strip_prefix(prefix)
            .is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_digit()))
    });
    bytes.len() <= NAME_BYTES_MAX
        && ends.iter().all(|end| end.is_some_and(|b| b.is_ascii_alphanumeric()))
        && bytes.iter().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(b))
        && !is_id_form
}

/// Largest kernel that `host check` sends in one message, in bytes. Distribution kernels have 8 to 16 MiB.
pub const CHECK_KERNEL_BYTES_MAX: usize = 64 << 20;

/// Largest `host check` message in bytes, including its kernel.
pub const CHECK_MESSAGE_BYTES_MAX: usize = CHECK_KERNEL_BYTES_MAX + (64 << 10);

/// Returns whether `name` is a valid host name (RFC 1123, 2.1). A name whose last label has no letter is rejected,
/// since it would be taken for an address.
#[must_use]
pub fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let has_letter = |label: &str| label.bytes().any(|byte| byte.is_ascii_alphabetic());
    name.len() <= HOST_NAME_BYTES_MAX
        && name.split('.').all(is_label)
        && name.rsplit('.').next().is_some_and(has_letter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_has_room_for_its_disk_and_one_that_no_pool_takes_is_not_made_small() {
        assert_eq!([0, 1 << 20, (1 << 20) + 1].map(volume_bytes), [1 << 20, 1 << 20, (1 << 20) + 4096]);
        assert_eq!(volume_bytes(u64::MAX - 7), u64::MAX);
    }

    #[test]
    fn host_names_are_those_of_the_internet() {
        for good in ["web", "web-1", "3com", "db.example.com", "A"] {
            assert!(is_host_name(good), "{good}");
        }
        let long = "a".repeat(64);
        for bad in
            ["", "-web", "web-", "web_1", "web..com", "web.", "10.0.0.1", "42", "wéb", "a b", "a\nb", &long]
        {
            assert!(!is_host_name(bad), "{bad}");
        }
    }

    #[test]
    fn names_are_labels_and_never_look_like_ids() {
        for good in ["web1", "a", "db.prod_2", "vm-web", "host-a1"] {
            assert!(is_valid_name(good), "{good}");
        }
        for bad in ["", "-a", "a-", "a/b", "a b", "vm-17", "cluster-3", "ü", &"x".repeat(64)] {
            assert!(!is_valid_name(bad), "{bad}");
        }
    }
}
