//! Layout of a suspended q35 VM in its memory volume.
//!
//! ```text
//!  block 0    "poolstr1" │ the header as JSON, padded with spaces
//!  from 1     the device layout │ QEMU's stream │ the host state        each padded to whole blocks
//! ```
//! The header is written last. The block store checksums every block. Future releases must read this format.

use bytes::Bytes;
use migrate::wire::STATE_BYTES_MAX;
use proto::limits::BLOCK_BYTES;
use qemu::qmp::printable;
use serde::{Deserialize, Serialize};
use std::ops::Range;

const MAGIC: &[u8] = b"poolstr";
const VERSION: u8 = b'1';

/// The hypervisor that wrote a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Writer {
    Qemu,
}

/// Describes a saved VM. The ranges are byte offsets in the volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    pub(super) engine: Writer,
    pub(super) machine_type: String,
    pub(super) qemu_version: String,
    pub(super) layout: Range<u64>,
    pub(super) stream: Range<u64>,
    pub(super) host_state: Range<u64>,
}

/// Reasons why a header is unusable.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("the memory volume holds no suspended q35 VM")]
    Missing,
    #[error("the memory was saved in a newer format, which needs an upgrade of this host")]
    Version,
    #[error("the header of the saved memory is damaged")]
    Damaged,
    #[error("the memory was saved on machine type {saved}, but the VM has {configured}")]
    MachineType { saved: String, configured: String },
}

impl Header {
    pub(super) fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("text and numbers");
        let mut block = [MAGIC, &[VERSION], &json].concat();
        block.resize(BLOCK_BYTES, b' ');
        block.into()
    }

    /// Decodes the first block of a volume of `volume_bytes`, for a VM of `machine_type`.
    pub(super) fn decode(block: &[u8], volume_bytes: u64, machine_type: &str) -> Result<Self, HeaderError> {
        let json = match block.strip_prefix(MAGIC) {
            Some([VERSION, json @ ..]) => json,
            Some(_) => return Err(HeaderError::Version),
            None => return Err(HeaderError::Missing),
        };
        let header: Self = serde_json::from_slice(json).map_err(|_| HeaderError::Damaged)?;
        let fits = |part: &Range<u64>, bytes_max: u64| {
            part.start < part.end && part.end <= volume_bytes && part.end - part.start <= bytes_max
        };
        let small = STATE_BYTES_MAX as u64;
        if !(fits(&header.layout, small) && fits(&header.host_state, small) && fits(&header.stream, u64::MAX))
        {
            return Err(HeaderError::Damaged);
        }
        if header.machine_type != machine_type {
            let (saved, configured) = (printable(&header.machine_type), machine_type.to_owned());
            return Err(HeaderError::MachineType { saved, configured });
        }
        Ok(header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = concat!(
        r#"poolstr1{"engine":"qemu","machine_type":"pc-q35-7.2","qemu_version":"7.2.22","#,
        r#""layout":{"start":4096,"end":4200},"stream":{"start":8192,"end":20000},"#,
        r#""host_state":{"start":20480,"end":21000}}"#
    );

    fn decode(text: &str) -> Result<Header, HeaderError> {
        Header::decode(text.as_bytes(), 1 << 30, "pc-q35-7.2")
    }

    #[test]
    fn the_format_does_not_change() {
        let block = format!("{SAMPLE:BLOCK_BYTES$}");
        assert_eq!(decode(&block).unwrap().encode(), block);
    }

    #[test]
    fn an_unusable_header_is_refused_with_its_cause() {
        for (from, to, cause) in [
            ("poolstr", "poolmem", "holds no"),
            ("str1", "str2", "newer format"),
            ("\"qemu\"", "\"other\"", "damaged"),
            ("4200", "4000", "damaged"),
            ("21000", "999000000", "damaged"),
            ("20000", "18446744073709551615", "damaged"),
            ("q35-7.2", "q35-8.0", "saved on machine type pc-q35-8.0"),
        ] {
            let error = decode(&SAMPLE.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(cause), "{to}: {error}");
        }
        assert!((0..SAMPLE.len()).all(|end| decode(&SAMPLE[..end]).is_err()));
    }
}
