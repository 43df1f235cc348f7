//! A minimal NBD client that knows exactly which requests were acknowledged: fixed newstyle, simple replies, one
//! request at a time.
//!
//! Features that the workloads don't need are deliberately omitted: structured replies, TLS, and several requests in
//! flight.

use anyhow::{Context, Result, bail, ensure};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

const NBDMAGIC: u64 = 0x4e42_444d_4147_4943;
const IHAVEOPT: u64 = 0x4948_4156_454f_5054;
const OPTION_REPLY: u64 = 0x0003_e889_0455_65a9;
const REQUEST: u32 = 0x2560_9513;
const SIMPLE_REPLY: u32 = 0x6744_6698;
/// Client flags: fixed newstyle, and no zero padding after the export's data.
const CLIENT_FLAGS: u32 = 0b11;
const OPTION_GO: u32 = 7;
const REPLY_ACK: u32 = 1;
const REPLY_INFO: u32 = 3;
const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;
const TRIM: u16 = 4;
const WRITE_ZEROES: u16 = 6;
/// Force unit access: the data is durable before the reply.
const FUA: u16 = 1;
/// Maximum length of an option reply during the handshake.
const REPLY_BYTES_MAX: u32 = 1 << 16;
/// Socket timeout, after which the server counts as hung or gone and the request's outcome is unknown.
const TIMEOUT: Duration = Duration::from_secs(4);

/// A connection to an NBD export.
#[derive(Debug)]
pub struct Export {
    stream: UnixStream,
    handle: u64,
}

impl Export {
    /// Connects to an export on a Unix socket.
    ///
    /// # Errors
    /// Fails if no server is listening or the export doesn't exist.
    pub fn open(socket: &Path, name: &str) -> Result<Self> {
        let stream = UnixStream::connect(socket).with_context(|| format!("connect {}", socket.display()))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut export = Self { stream, handle: 0 };
        ensure!(export.u64()? == NBDMAGIC && export.u64()? == IHAVEOPT, "the server speaks no NBD");
        let _flags = export.u16()?;
        let name_len = u32::try_from(name.len())?;
        let mut hello = CLIENT_FLAGS.to_be_bytes().to_vec();
        hello.extend(IHAVEOPT.to_be_bytes());
        hello.extend(OPTION_GO.to_be_bytes());
        hello.extend((4 + name_len + 2).to_be_bytes());
        hello.extend(name_len.to_be_bytes());
        hello.extend(name.as_bytes());
        // End the `NBD_OPT_GO` option with a count of zero information requests.
        hello.extend(0_u16.to_be_bytes());
        export.stream.write_all(&hello)?;
        loop {
            ensure!(export.u64()? == OPTION_REPLY, "an answer is none");
            let (_option, reply, len) = (export.u32()?, export.u32()?, export.u32()?);
            ensure!(len <= REPLY_BYTES_MAX, "an answer of {len} bytes");
            let mut data = vec![0; len as usize];
            export.stream.read_exact(&mut data)?;
            match reply {
                REPLY_INFO => {}
                REPLY_ACK => return Ok(export),
                _ => bail!("export `{name}` was refused: {}", String::from_utf8_lossy(&data)),
            }
        }
    }

    /// Writes data, which is durable on return.
    ///
    /// # Errors
    /// Fails on an error reply or a timeout. The write may have taken effect, or may still do so.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.ask(WRITE, FUA, offset, u32::try_from(data.len())?, data)
    }

    /// Discards a range; the discard is durable on return.
    ///
    /// # Errors
    /// See [`write`](Self::write).
    pub fn discard(&mut self, offset: u64, len: usize) -> Result<()> {
        self.ask(TRIM, 0, offset, u32::try_from(len)?, &[])?;
        self.ask(FLUSH, 0, 0, 0, &[])
    }

    /// Writes zeros, which are durable on return.
    ///
    /// # Errors
    /// See [`write`](Self::write).
    pub fn write_zeroes(&mut self, offset: u64, len: usize) -> Result<()> {
        self.ask(WRITE_ZEROES, FUA, offset, u32::try_from(len)?, &[])
    }

    /// Fills `out` with the data at `offset`.
    ///
    /// # Errors
    /// Fails on an error reply or a timeout.
    pub fn read(&mut self, offset: u64, out: &mut [u8]) -> Result<()> {
        self.ask(READ, 0, offset, u32::try_from(out.len())?, &[])?;
        Ok(self.stream.read_exact(out)?)
    }

    fn ask(&mut self, kind: u16, flags: u16, offset: u64, len: u32, data: &[u8]) -> Result<()> {
        self.handle += 1;
        let mut request = REQUEST.to_be_bytes().to_vec();
        request.extend(flags.to_be_bytes());
        request.extend(kind.to_be_bytes());
        request.extend(self.handle.to_be_bytes());
        request.extend(offset.to_be_bytes());
        request.extend(len.to_be_bytes());
        request.extend(data);
        self.stream.write_all(&request)?;
        let (magic, error, handle) = (self.u32()?, self.u32()?, self.u64()?);
        ensure!(magic == SIMPLE_REPLY && handle == self.handle, "an answer to something else");
        ensure!(error == 0, "the server answers with error {error}");
        Ok(())
    }

    fn u16(&mut self) -> Result<u16> {
        let mut bytes = [0; 2];
        self.stream.read_exact(&mut bytes)?;
        Ok(u16::from_be_bytes(bytes))
    }

    fn u32(&mut self) -> Result<u32> {
        let mut bytes = [0; 4];
        self.stream.read_exact(&mut bytes)?;
        Ok(u32::from_be_bytes(bytes))
    }

    fn u64(&mut self) -> Result<u64> {
        let mut bytes = [0; 8];
        self.stream.read_exact(&mut bytes)?;
        Ok(u64::from_be_bytes(bytes))
    }
}
