//! Parses a block request from a descriptor chain. The guest wrote the chain, so it is untrusted.

use guest_io::BlockError;
use guest_memory::memory::GuestRam;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use virtio_bindings::virtio_blk::{
    VIRTIO_BLK_T_DISCARD, VIRTIO_BLK_T_FLUSH, VIRTIO_BLK_T_GET_ID, VIRTIO_BLK_T_IN, VIRTIO_BLK_T_OUT,
    VIRTIO_BLK_T_WRITE_ZEROES, VIRTIO_BLK_WRITE_ZEROES_FLAG_UNMAP,
};
use virtio_queue::{DescriptorChain, Reader};
use vm_memory::bitmap::BitmapSlice;

/// Size of a virtio sector, regardless of the block size.
pub const SECTOR: u64 = 512;

/// Size of a request header, which holds the type and the start sector.
pub const HEADER_BYTES: usize = 16;

/// Size in bytes of the disk serial number that a virtio-blk `GET_ID` request returns.
pub const ID_BYTES: usize = 20;

/// Size of a discard or write-zeroes segment.
const SEGMENT_BYTES: usize = 16;

/// The operation of a block request.
#[derive(Debug, PartialEq, Eq)]
pub enum Operation {
    /// An operation on a byte range of the disk.
    Transfer(TransferKind, Range<u64>),
    Flush,
    GetId,
    Unsupported,
}

/// The kind of operation on a byte range of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferKind {
    Read,
    Write,
    /// Discard the byte range, whose data the guest no longer needs.
    Discard,
    /// Write zeroes, and allow the range's space to be freed.
    Free,
    /// Write zeroes, and keep the range allocated.
    Zero,
}

/// The reason why a block request can't be executed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The descriptor chain has a loop, an invalid address or no status byte, so the device can't even report an error.
    #[error("malformed descriptor chain: {cause}")]
    Malformed { cause: String },
    /// The block request is invalid, so the guest gets an I/O error.
    #[error(transparent)]
    Invalid(#[from] BlockError),
}

/// A parsed virtio-blk request. Read data goes into the writable part of its descriptor chain, whose last byte takes
/// the status.
pub struct Request {
    /// The block operation that the guest requested, or the error to return to the guest if the request is invalid.
    pub operation: Result<Operation, BlockError>,
    /// The virtqueue descriptor chain that holds the request's buffers.
    pub chain: Chain,
}

/// A descriptor chain that keeps its guest memory alive.
pub type Chain = DescriptorChain<Arc<GuestRam>>;

fn malformed(error: impl std::fmt::Display) -> RequestError {
    RequestError::Malformed { cause: error.to_string() }
}

/// Parses the block request in `chain`.
///
/// # Errors
/// The chain has no readable header or no writable byte for the status.
pub fn parse(chain: Chain, ram: &GuestRam, capacity: u64) -> Result<Request, RequestError> {
    let mut reader = chain.clone().reader(ram).map_err(malformed)?;
    let writer = chain.clone().writer(ram).map_err(malformed)?;
    if writer.available_bytes() == 0 {
        return Err(malformed("no space for the status byte"));
    }
    let mut header = [0; HEADER_BYTES];
    reader.read_exact(&mut header).map_err(malformed)?;
    let kind = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let mut sector = [0; 8];
    sector.copy_from_slice(&header[8..]);
    let offset = u64::from_le_bytes(sector).checked_mul(SECTOR);
    let operation = operation(kind, offset, &mut reader, writer.available_bytes() - 1, capacity);
    let operation = match operation {
        Ok(operation) => Ok(operation),
        Err(RequestError::Invalid(error)) => Err(error),
        Err(error) => return Err(error),
    };
    Ok(Request { operation, chain })
}

fn operation<S: BitmapSlice>(
    kind: u32,
    offset: Option<u64>,
    reader: &mut Reader<'_, S>,
    writable: usize,
    capacity: u64,
) -> Result<Operation, RequestError> {
    let offset = offset.unwrap_or(u64::MAX);
    Ok(match kind {
        VIRTIO_BLK_T_IN => {
            Operation::Transfer(TransferKind::Read, whole_sectors(offset, writable as u64, capacity)?)
        }
        VIRTIO_BLK_T_OUT => {
            let len = reader.available_bytes() as u64;
            Operation::Transfer(TransferKind::Write, whole_sectors(offset, len, capacity)?)
        }
        VIRTIO_BLK_T_FLUSH => Operation::Flush,
        VIRTIO_BLK_T_GET_ID => Operation::GetId,
        VIRTIO_BLK_T_DISCARD | VIRTIO_BLK_T_WRITE_ZEROES => {
            let segment = segment(reader).map_err(malformed)?;
            // Reject a discard or write-zeroes request with several segments: executing only the first would report
            // success for all of them.
            if reader.available_bytes() > 0 {
                let cause = "it has several segments, but only one is supported".to_owned();
                return Err(BlockError::Io { cause }.into());
            }
            // Virtio 1.2, 5.2.6.2: discard takes no flags, and write-zeroes takes only `UNMAP`.
            let work = match (kind, segment.flags) {
                (VIRTIO_BLK_T_DISCARD, 0) => TransferKind::Discard,
                (VIRTIO_BLK_T_WRITE_ZEROES, 0) => TransferKind::Zero,
                (VIRTIO_BLK_T_WRITE_ZEROES, VIRTIO_BLK_WRITE_ZEROES_FLAG_UNMAP) => TransferKind::Free,
                _ => return Ok(Operation::Unsupported),
            };
            Operation::Transfer(work, within(segment.offset, segment.len, capacity)?)
        }
        _ => Operation::Unsupported,
    })
}

/// The range and flags of a discard or write-zeroes request.
struct Segment {
    offset: u64,
    len: u64,
    flags: u32,
}

fn segment<S: BitmapSlice>(reader: &mut Reader<'_, S>) -> io::Result<Segment> {
    let mut bytes = [0; SEGMENT_BYTES];
    reader.read_exact(&mut bytes)?;
    let word = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    let sector = u64::from(word(0)) | u64::from(word(4)) << 32;
    Ok(Segment { offset: sector.saturating_mul(SECTOR), len: u64::from(word(8)) * SECTOR, flags: word(12) })
}

fn whole_sectors(offset: u64, len: u64, capacity: u64) -> Result<Range<u64>, BlockError> {
    if !len.is_multiple_of(SECTOR) {
        return Err(BlockError::OutOfRange { offset, len, capacity });
    }
    within(offset, len, capacity)
}

fn within(offset: u64, len: u64, capacity: u64) -> Result<Range<u64>, BlockError> {
    match offset.checked_add(len) {
        Some(end) if end <= capacity => Ok(offset..end),
        _ => Err(BlockError::OutOfRange { offset, len, capacity }),
    }
}
