//! A blocking, read-only NBD client with several requests in flight.
//!
//! Protocol: <https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md>, fixed newstyle, without TLS.

use crate::bytes::{big, index};
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    ops::Range,
};

const OPT_GO: u32 = 7;
const OPT_STRUCTURED_REPLY: u32 = 8;
const OPT_SET_META_CONTEXT: u32 = 10;
const REP_ACK: u64 = 1;
const REP_INFO: u64 = 3;
const REP_META_CONTEXT: u64 = 4;

pub const CMD_READ: u32 = 0;
const CMD_DISC: u32 = 2;
pub const CMD_BLOCK_STATUS: u32 = 7;

const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_REPLY_MAGIC: u64 = 0x6744_6698;
const CHUNK_MAGIC: u64 = 0x668e_33ef;
const CHUNK_NONE: u64 = 0;
const CHUNK_DATA: u64 = 1;
const CHUNK_HOLE: u64 = 2;
const CHUNK_BLOCK_STATUS: u64 = 5;

/// Limits of the replies to an option, and of any other payload than data. QEMU and nbdkit send up to 8 MiB of extents.
const OPTION_REPLIES_MAX: usize = 16;
const OPTION_BYTES_MAX: u64 = 16 << 10;
const PAYLOAD_BYTES_MAX: u64 = 9 << 20;

pub trait Socket: Read + Write + Send {}
impl<T: Read + Write + Send> Socket for T {}

/// The result of a request.
#[derive(Default)]
pub struct Reply {
    offset: u64,
    /// The length of a read.
    len: usize,
    pub data: Vec<u8>,
    filled: usize,
    /// The extent descriptors of each metadata context.
    pub status: BTreeMap<u64, Vec<u8>>,
    is_done: bool,
}

pub struct Client {
    socket: Box<dyn Socket>,
    pub size: u64,
    /// The IDs of the metadata contexts that the server has.
    pub contexts: BTreeMap<String, u64>,
    pending: BTreeMap<u64, Reply>,
    cookie: u64,
}

pub fn violation() -> io::Error {
    io::Error::other("the server violates the NBD protocol")
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Reads into a buffer that is not cleared first.
fn receive(socket: &mut dyn Socket, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(index(len));
    match socket.take(len).read_to_end(&mut bytes) {
        Ok(count) if count == index(len) => Ok(bytes),
        Ok(_) => Err(io::Error::other("the NBD server has closed the connection")),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::Error::other("the NBD server does not answer"))
        }
        Err(error) => Err(error),
    }
}

impl Reply {
    /// Returns the part of the data that a chunk covers.
    fn part(&mut self, offset: u64, len: u64) -> io::Result<&mut [u8]> {
        self.filled += index(len);
        self.data.resize(self.len, 0);
        let start = offset.checked_sub(self.offset).filter(|_| len > 0 && self.filled <= self.data.len());
        start.and_then(|start| self.data.get_mut(index(start)..)?.get_mut(..index(len))).ok_or_else(violation)
    }

    /// Receives a chunk of the data, which usually is all of it.
    fn fill(&mut self, socket: &mut dyn Socket, offset: u64, len: u64) -> io::Result<()> {
        if (offset, index(len), self.filled) == (self.offset, self.len, 0) && len > 0 {
            (self.data, self.filled) = (receive(socket, len)?, self.len);
        } else {
            self.part(offset, len)?.copy_from_slice(&receive(socket, len)?);
        }
        Ok(())
    }

    fn failed(&self, code: u64) -> io::Error {
        let cause = io::Error::from_raw_os_error(code as i32);
        io::Error::other(format!("the NBD server can't read from byte {}: {cause}", self.offset))
    }
}

impl Client {
    /// Opens an export with those of the metadata contexts that it has.
    pub fn open(mut socket: Box<dyn Socket>, export: &[u8], contexts: &[&str]) -> io::Result<Self> {
        if receive(&mut socket, 8)? != b"NBDMAGIC" || !receive(&mut socket, 10)?.starts_with(b"IHAVEOPT") {
            return Err(io::Error::other("the server does not speak the newstyle NBD protocol"));
        }
        socket.write_all(&1_u32.to_be_bytes())?;
        let mut client =
            Self { socket, size: 0, contexts: BTreeMap::new(), pending: BTreeMap::new(), cookie: 0 };
        if client.option(OPT_STRUCTURED_REPLY, &[])?.is_none() {
            let mut query = [with_length(export), (contexts.len() as u32).to_be_bytes().to_vec()].concat();
            query.extend(contexts.iter().flat_map(|name| with_length(name.as_bytes())));
            client.option(OPT_SET_META_CONTEXT, &query)?;
        }
        match client.option(OPT_GO, &[with_length(export), vec![0; 2]].concat())? {
            None => Ok(client),
            Some(cause) => Err(io::Error::other(format!("the NBD server refuses the export: {cause}"))),
        }
    }

    /// Negotiates an option, and returns the server's reason if it refuses.
    fn option(&mut self, option: u32, data: &[u8]) -> io::Result<Option<String>> {
        self.socket.write_all(&[&b"IHAVEOPT"[..], &option.to_be_bytes(), &with_length(data)].concat())?;
        for _ in 0..OPTION_REPLIES_MAX {
            let head = receive(&mut self.socket, 20)?;
            let len = Some(big(&head, 16, 4)).filter(|len| *len <= OPTION_BYTES_MAX).ok_or_else(violation)?;
            let body = receive(&mut self.socket, len)?;
            let text = |from| String::from_utf8_lossy(body.get(from..).unwrap_or_default()).into_owned();
            match big(&head, 12, 4) {
                REP_ACK => return Ok(None),
                REP_INFO if big(&body, 0, 2) == 0 => self.size = big(&body, 2, 8),
                REP_INFO => {}
                REP_META_CONTEXT => drop(self.contexts.insert(text(4), big(&body, 0, 4))),
                code => return Ok(Some(format!("{:?} (error {})", text(0), code & 0xff))),
            }
        }
        Err(violation())
    }

    /// Sends a request, and returns its cookie.
    pub fn request(&mut self, command: u32, range: Range<u64>) -> io::Result<u64> {
        let (offset, len) = (range.start, (range.end - range.start) as u32);
        self.cookie += 1;
        let head = [REQUEST_MAGIC, command].map(u32::to_be_bytes).concat();
        self.socket.write_all(
            &[&head[..], &self.cookie.to_be_bytes(), &offset.to_be_bytes(), &len.to_be_bytes()].concat(),
        )?;
        let len = if command == CMD_READ { len as usize } else { 0 };
        self.pending.insert(self.cookie, Reply { offset, len, ..Reply::default() });
        Ok(self.cookie)
    }

    /// Waits for the reply to a request.
    pub fn wait(&mut self, cookie: u64) -> io::Result<Reply> {
        while self.pending.get(&cookie).is_some_and(|it| !it.is_done) {
            self.receive_chunk()?;
        }
        self.pending.remove(&cookie).filter(|it| it.filled == it.len).ok_or_else(violation)
    }

    fn receive_chunk(&mut self) -> io::Result<()> {
        let socket = &mut *self.socket;
        let head = receive(socket, 16)?;
        let reply = self.pending.get_mut(&big(&head, 8, 8)).filter(|it| !it.is_done).ok_or_else(violation)?;
        match (big(&head, 0, 4), big(&head, 4, 4)) {
            (CHUNK_MAGIC, _) => reply.is_done = head[5] & 1 == 1,
            (SIMPLE_REPLY_MAGIC, 0) => {
                reply.is_done = true;
                return reply.fill(socket, reply.offset, reply.len as u64);
            }
            (SIMPLE_REPLY_MAGIC, code) => return Err(reply.failed(code)),
            _ => return Err(violation()),
        }
        match (big(&head, 6, 2), big(&receive(socket, 4)?, 0, 4)) {
            (CHUNK_NONE, 0) if reply.is_done => Ok(()),
            (CHUNK_DATA, len @ 8..) => {
                let offset = big(&receive(socket, 8)?, 0, 8);
                reply.fill(socket, offset, len - 8)
            }
            (CHUNK_HOLE, 12) => {
                receive(socket, 12).and_then(|it| reply.part(big(&it, 0, 8), big(&it, 8, 4)).map(drop))
            }
            (CHUNK_BLOCK_STATUS, len @ 12..PAYLOAD_BYTES_MAX)
                if reply.len == 0 && reply.status.len() < self.contexts.len() =>
            {
                let id = big(&receive(socket, 4)?, 0, 4);
                reply.status.insert(id, receive(socket, len - 4)?).map_or(Ok(()), |_| Err(violation()))
            }
            (0x8000.., 4..) => Err(reply.failed(big(&receive(socket, 4)?, 0, 4))),
            _ => Err(violation()),
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // The connection may be broken already.
        let _ = self.request(CMD_DISC, 0..0);
    }
}
