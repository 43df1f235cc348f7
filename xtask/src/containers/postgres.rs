//! A PostgreSQL client for simple queries without a password. It never reconnects.

use anyhow::{Context as _, Result, bail};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

/// Protocol version 3.0, and the session's parameters.
const STARTUP: &[u8] = b"\0\x03\0\0user\0postgres\0\0";

/// A database session.
pub struct Session(pub TcpStream);

impl Session {
    /// Logs in. This fails while the server is starting.
    pub fn open(stream: TcpStream) -> Result<Self> {
        let session = Self(stream);
        session.call(b"", STARTUP)?;
        Ok(session)
    }

    /// Runs and commits a statement, and returns its single value, if any.
    pub fn query(&self, statement: &str) -> Result<String> {
        self.call(b"Q", format!("{statement}\0").as_bytes())
    }

    fn call(&self, kind: &[u8], body: &[u8]) -> Result<String> {
        let mut stream = &self.0;
        stream.write_all(&[kind, &u32::try_from(body.len() + 4)?.to_be_bytes(), body].concat())?;
        let mut value = String::new();
        loop {
            let mut header = [0; 5];
            stream.read_exact(&mut header).context("read PostgreSQL's response")?;
            let [kind, length @ ..] = header;
            let mut body = vec![0; u32::from_be_bytes(length).saturating_sub(4) as usize];
            stream.read_exact(&mut body)?;
            match kind {
                // A row starts with its number of columns and the length of the first one.
                b'D' => value = String::from_utf8(body.split_off(6))?,
                b'E' => bail!("PostgreSQL: {}", String::from_utf8_lossy(&body).replace('\0', " ")),
                b'Z' => return Ok(value),
                _ => {}
            }
        }
    }
}
