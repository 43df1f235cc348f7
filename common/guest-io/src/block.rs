//! The interface between a virtio block device and its storage backend.

use bytes::{Bytes, BytesMut};

/// The reason why a block request failed. The guest sees an I/O error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BlockError {
    /// The requested byte range is outside the disk.
    #[error("bytes {offset}+{len} are outside the disk of {capacity} bytes")]
    OutOfRange { offset: u64, len: u64, capacity: u64 },
    /// The disk is read-only.
    #[error("the disk is read-only")]
    ReadOnly,
    /// The backend is out of space.
    #[error("no space left")]
    NoSpace,
    /// The request may or may not have taken effect, and must be submitted again. The guest sees no error.
    #[error("the request was interrupted")]
    Interrupted,
    /// The backend failed with an I/O error.
    #[error("{cause}")]
    Io { cause: String },
}

/// Size up to which every block backend accepts a single read or write. It equals the block store's largest frame.
pub const TRANSFER_BYTES_MAX: usize = 1 << 20;

/// Completion callback of a block request. It is called once, on any thread.
pub type BlockCompletion<T> = Box<dyn FnOnce(Result<T, BlockError>) + Send>;

/// Callback that fills a buffer completely with the data to write.
pub type FillData<'a> = &'a mut dyn FnMut(&mut [u8]) -> Result<(), BlockError>;

/// Storage backend of a block device. Requests are unordered; a flush covers the writes that completed before it was
/// submitted. Offsets and lengths are multiples of 512 bytes.
pub trait BlockBackend: Send + Sync + 'static {
    /// Returns the disk size in bytes.
    fn capacity_bytes(&self) -> u64;
    /// Returns the maximum size of one read or write. The device splits larger requests.
    fn transfer_bytes_max(&self) -> usize {
        TRANSFER_BYTES_MAX
    }
    /// Returns whether writes are waiting for space inside the backend. Such writes are already ordered, so they don't
    /// fail with [`BlockError::NoSpace`].
    fn lacks_space(&self) -> bool {
        false
    }
    /// Allocates a buffer of `len` bytes for a write, in memory that suits the backend, and calls `fill` to fill it.
    ///
    /// # Errors
    /// Propagates errors from `fill`.
    fn prepare_write_buffer(&self, len: usize, fill: FillData<'_>) -> Result<Bytes, BlockError> {
        let mut data = BytesMut::zeroed(len);
        fill(&mut data)?;
        Ok(data.freeze())
    }
    /// Reads `len` bytes at `offset`.
    fn read(&self, offset: u64, len: usize, done: BlockCompletion<Bytes>);
    /// Writes `data` at `offset`.
    fn write(&self, offset: u64, data: Bytes, done: BlockCompletion<()>);
    /// Makes all completed writes durable.
    fn flush(&self, done: BlockCompletion<()>);
    /// Discards a range that the guest no longer needs.
    fn discard(&self, offset: u64, len: u64, done: BlockCompletion<()>);
    /// Zeroes a range, and may deallocate it. If the guest wants the range to stay allocated, the device writes zeros
    /// with `write` instead.
    fn write_zeroes(&self, offset: u64, len: u64, done: BlockCompletion<()>);

    /// Ends the requests in flight with [`BlockError::Interrupted`], if possible. Their effects precede all later requests.
    fn interrupt(&self) {}
}
