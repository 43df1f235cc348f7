//! A relay in front of an S3 server, which answers chosen reads with `503 SlowDown`.

use anyhow::Result;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};

const SLOW_DOWN: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\r\n<Error><Code>SlowDown</Code></Error>";

#[derive(Debug, Default)]
struct Rule {
    /// Reads of paths with this text are counted, and refused after the first `allowed`.
    text: &'static str,
    allowed: usize,
    served: usize,
    refused: usize,
}

/// The relay, which ends with its process.
#[derive(Debug, Clone)]
pub struct Throttle {
    pub address: SocketAddr,
    rule: Arc<Mutex<Rule>>,
}

impl Throttle {
    /// Starts a relay to `server`.
    ///
    /// # Errors
    /// No port is free.
    pub fn start(server: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind((server.ip(), 0))?;
        let throttle = Self { address: listener.local_addr()?, rule: Arc::default() };
        throttle.end();
        let shared = throttle.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let throttle = shared.clone();
                std::thread::spawn(move || throttle.relay(client, server));
            }
        });
        Ok(throttle)
    }

    /// Refuses the reads of paths that contain `text`, after the first `allowed`.
    pub fn begin(&self, text: &'static str, allowed: usize) {
        *self.rule() = Rule { text, allowed, served: 0, refused: 0 };
    }

    /// Serves all reads again.
    pub fn end(&self) {
        self.rule().allowed = usize::MAX;
    }

    /// Returns how many of the chosen reads have been served, and how many refused.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let rule = self.rule();
        (rule.served, rule.refused)
    }

    fn rule(&self) -> std::sync::MutexGuard<'_, Rule> {
        self.rule.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refuses(&self, request: &[u8]) -> bool {
        let mut rule = self.rule();
        let path =
            request.strip_prefix(b"GET /").and_then(|rest| rest.split(|byte| b"? ".contains(byte)).next());
        if path.is_none_or(|path| !String::from_utf8_lossy(path).contains(rule.text)) {
            return false;
        }
        let refuses = rule.served >= rule.allowed;
        if refuses {
            rule.refused += 1;
        } else {
            rule.served += 1;
        }
        refuses
    }

    /// A client sends its next request only after an answer, so each request begins a read.
    fn relay(&self, mut client: TcpStream, server: SocketAddr) -> io::Result<()> {
        let mut server = TcpStream::connect(server)?;
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        let (mut from, mut to, mut buffer) = (server.try_clone()?, client.try_clone()?, vec![0; 1 << 16]);
        std::thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            if self.refuses(&buffer[..length]) {
                client.write_all(SLOW_DOWN)?;
                break;
            }
            server.write_all(&buffer[..length])?;
        }
        server.shutdown(Shutdown::Both)
    }
}
