//! Block-aligned buffers for direct I/O.
//!
//! Large buffers are pooled: the allocator would return each one to the kernel, which would then zero every page of the
//! next one. They are placed in huge pages, two per page. A disk accepts a limited number of scatter-gather segments
//! per request (254 for a virtual disk) and each small page takes one, so small pages can't form a 1 MiB request.

use bytes::{Bytes, BytesMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Alignment of buffer addresses for direct I/O; no device requires more.
pub const ALIGNMENT: usize = 4096;

/// Capacity of a pooled buffer, equal to the largest payload of a frame.
const LARGE_BYTES: usize = crate::wire::DATA_BYTES_MAX;

/// Size of a huge page, which holds two pooled buffers.
const HUGE_PAGE_BYTES: usize = 2 << 20;

const _: () = assert!(2 * LARGE_BYTES == HUGE_PAGE_BYTES);

/// Minimum data length for which a large buffer is taken from the buffer pool.
const LARGE_FROM_BYTES: usize = 64 << 10;

/// Maximum number of pooled large buffers: as many as one volume has in flight.
const POOLED_MAX: usize = 32;

static BUFFER_POOL: Mutex<Vec<BytesMut>> = Mutex::new(Vec::new());

fn buffer_pool() -> MutexGuard<'static, Vec<BytesMut>> {
    BUFFER_POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns an empty buffer that is aligned to [`ALIGNMENT`] and has a capacity of at least `len` bytes.
#[must_use]
pub fn aligned(len: usize) -> BytesMut {
    if !(LARGE_FROM_BYTES..=LARGE_BYTES).contains(&len) {
        return allocate(len, ALIGNMENT);
    }
    let mut buffer = large();
    buffer.clear();
    buffer
}

/// Returns `len` bytes written by `fill`, which must overwrite all of them: a recycled buffer is not zeroed first.
///
/// # Errors
/// Returns the error of `fill`; the buffer's content is then never exposed.
pub fn filled_by<E>(len: usize, fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Bytes, E> {
    if !(LARGE_FROM_BYTES..=LARGE_BYTES).contains(&len) {
        let mut buffer = BytesMut::zeroed(len);
        return fill(&mut buffer).map(|()| buffer.freeze());
    }
    let mut buffer = large();
    // A recycled buffer keeps its previous length, so `resize` zeroes only the bytes beyond that length.
    buffer.resize(len, 0);
    fill(&mut buffer).map(|()| freeze_buffer(buffer))
}

/// Takes a large buffer from the pool or allocates one. A pooled buffer still has its previous content.
fn large() -> BytesMut {
    let used = buffer_pool().pop();
    used.unwrap_or_else(|| {
        let (buffer, other) = allocate_two();
        recycle(other);
        buffer
    })
}

fn allocate(len: usize, alignment: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(len + alignment - 1);
    let skip = buffer.as_ptr().align_offset(alignment);
    buffer.split_off(skip)
}

/// Allocates two large buffers, in one huge page if the kernel can provide it.
fn allocate_two() -> (BytesMut, BytesMut) {
    let mut buffer = allocate(HUGE_PAGE_BYTES, HUGE_PAGE_BYTES);
    let page = buffer.as_ptr().cast_mut().cast();
    // SAFETY: we own the memory, and the advice doesn't change its content.
    let result = unsafe { libc::madvise(page, HUGE_PAGE_BYTES, libc::MADV_HUGEPAGE) };
    if result != 0 {
        tracing::debug!(error = %std::io::Error::last_os_error(), "huge pages are unavailable for I/O buffers");
    }
    let other = buffer.split_off(LARGE_BYTES);
    (buffer, other)
}

/// Returns a large buffer to the pool, unless the pool is full.
fn recycle(buffer: BytesMut) {
    let mut kept = buffer_pool();
    if kept.len() < POOLED_MAX {
        kept.push(buffer);
    }
}

/// Converts a filled buffer into immutable `Bytes`. A large buffer from [`aligned`] returns to the buffer pool when its
/// last reference is dropped.
#[must_use]
pub fn freeze_buffer(buffer: BytesMut) -> Bytes {
    // A buffer that was allocated elsewhere, or was reallocated to grow, may be unaligned.
    let is_kept = buffer.len() >= LARGE_FROM_BYTES && buffer.capacity() >= LARGE_BYTES && is_aligned(&buffer);
    if !is_kept {
        return buffer.freeze();
    }
    Bytes::from_owner(PooledBuffer(buffer))
}

/// A large I/O buffer that returns to the buffer pool when it is dropped.
struct PooledBuffer(BytesMut);

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        recycle(std::mem::take(&mut self.0));
    }
}

/// Whether `bytes` starts at an address that is aligned for direct I/O.
#[must_use]
pub fn is_aligned(bytes: &[u8]) -> bool {
    bytes.as_ptr().align_offset(ALIGNMENT) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filled_buffer_stays_where_it_was_aligned() {
        for len in [1, 4096, 4097, LARGE_FROM_BYTES, LARGE_BYTES, LARGE_BYTES + 1] {
            for round in 0..3 {
                let mut buffer = aligned(len);
                assert!(buffer.is_empty() && buffer.capacity() >= len);
                buffer.resize(len, round);
                let bytes = freeze_buffer(buffer);
                assert!(bytes.len() == len && is_aligned(&bytes) && bytes.iter().all(|byte| *byte == round));
            }
        }
        let unaligned = vec![0; 8192];
        let at = unaligned.as_ptr().align_offset(ALIGNMENT) + 1;
        assert!(!is_aligned(&unaligned[at..]));
    }

    #[test]
    fn a_buffer_that_was_made_elsewhere_is_not_handed_out() {
        let mut elsewhere = aligned(LARGE_BYTES + 1);
        elsewhere.resize(LARGE_BYTES + 1, 0);
        let shifted = elsewhere.split_off(1);
        assert!(shifted.len() == LARGE_BYTES && !is_aligned(&shifted));
        drop(freeze_buffer(shifted));
        let buffers: Vec<BytesMut> = (0..=POOLED_MAX).map(|_| aligned(LARGE_BYTES)).collect();
        assert!(buffers.iter().all(|buffer| is_aligned(buffer)));
    }

    /// Whether the mapping that contains `address` was marked with `MADV_HUGEPAGE`.
    fn is_advised(address: usize) -> bool {
        let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut is_inside = false;
        for line in mappings.lines() {
            let range = line.split_once(' ').and_then(|(range, _)| range.split_once('-'));
            let ends = range.map(|(from, to)| [from, to].map(|end| usize::from_str_radix(end, 16)));
            if let Some([Ok(from), Ok(to)]) = ends {
                is_inside = (from..to).contains(&address);
            } else if let Some(flags) = line.strip_prefix("VmFlags:").filter(|_| is_inside) {
                return flags.split_whitespace().any(|flag| flag == "hg");
            }
        }
        false
    }

    #[test]
    fn large_buffers_lie_in_huge_pages() {
        if !std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists() {
            skip::skip(skip::Need::Machine("transparent huge pages"));
        }
        let (first, second) = allocate_two();
        for buffer in [&first, &second] {
            let begin = buffer.as_ptr() as usize;
            assert!(buffer.is_empty() && buffer.capacity() >= LARGE_BYTES && is_advised(begin));
            let end = begin + LARGE_BYTES - 1;
            assert_eq!(begin / HUGE_PAGE_BYTES, end / HUGE_PAGE_BYTES, "all of it lies in one");
        }
    }

    #[test]
    fn what_is_filled_holds_nothing_of_what_was_there_before() {
        for (round, len) in (1..).zip([LARGE_BYTES, LARGE_FROM_BYTES, LARGE_BYTES, 4096, 0]) {
            let fill = |out: &mut [u8]| {
                assert_eq!(out.len(), len);
                out.fill(round);
                Ok::<_, ()>(())
            };
            let bytes = filled_by(len, fill).unwrap();
            assert!(bytes.len() == len && bytes.iter().all(|byte| *byte == round));
        }
        assert_eq!(
            filled_by(LARGE_BYTES, |_| Err("the guest has taken it back")),
            Err("the guest has taken it back")
        );
        assert!(aligned(LARGE_BYTES).is_empty());
    }

    #[test]
    fn a_buffer_in_use_is_nobody_elses() {
        let fill = |value: u8| {
            let mut buffer = aligned(LARGE_BYTES);
            buffer.resize(LARGE_BYTES, value);
            freeze_buffer(buffer)
        };
        let first = fill(1);
        let part = first.slice(4096..8192);
        drop(first);
        let second = fill(2);
        assert!(part.iter().all(|byte| *byte == 1) && second.iter().all(|byte| *byte == 2));
    }
}
