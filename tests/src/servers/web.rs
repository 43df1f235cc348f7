//! An HTTP server for tests, with scripted correct and faulty responses.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};

/// A scripted response to an HTTP request.
#[derive(Debug, Clone)]
pub enum Answer {
    /// Sends the file, or the requested range of it.
    File(Vec<u8>),
    /// Sends only the given number of bytes of the file or requested range, then closes the connection.
    Broken(Vec<u8>, usize),
    /// Sends the whole file and ignores any `Range` header.
    Whole(Vec<u8>),
    /// Responds with the given HTTP status line and headers, and an empty body.
    Head(String),
}

/// A scripted HTTP server that runs until the process exits.
#[derive(Debug, Clone)]
pub struct Web {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    answers: BTreeMap<String, Vec<Answer>>,
    asked: Vec<String>,
}

impl Web {
    /// Starts serving on `listener`, which may belong to another network namespace.
    ///
    /// # Panics
    /// Panics if the listener has no local address.
    #[must_use]
    pub fn new(listener: TcpListener) -> Self {
        let address = listener.local_addr().expect("a bound socket");
        let web = Self { address, state: Arc::default() };
        let server = web.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                // Ignore errors: the client may close the connection early.
                let _ = stream.and_then(|stream| server.serve(stream));
            }
        });
        web
    }

    /// Sets the sequence of responses for a path. The last response repeats indefinitely.
    pub fn answer(&self, path: &str, answers: &[Answer]) {
        self.state().answers.insert(path.to_owned(), answers.to_vec());
    }

    /// Returns the requests received since the last call, each as `PATH [from BYTE] [with AUTHORIZATION]`.
    #[must_use]
    pub fn asked(&self) -> Vec<String> {
        std::mem::take(&mut self.state().asked)
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, mut stream: TcpStream) -> std::io::Result<()> {
        let (mut request, mut byte) = (Vec::new(), [0]);
        while !request.ends_with(b"\r\n\r\n") {
            stream.read_exact(&mut byte)?;
            request.push(byte[0]);
        }
        let request = String::from_utf8_lossy(&request).into_owned();
        let path = request.split(' ').nth(1).unwrap_or_default().to_owned();
        let range = request.lines().find_map(|line| line.strip_prefix("range: bytes="));
        let from = range.and_then(|range| range.trim_end_matches('-').parse().ok()).unwrap_or(0);
        let answer = {
            let mut state = self.state();
            let asked = if from > 0 { format!("{path} from {from}") } else { path.clone() };
            let login = request.lines().find_map(|line| line.strip_prefix("authorization: "));
            state.asked.push(login.map(|login| format!("{asked} with {login}")).unwrap_or(asked));
            let waiting = state.answers.get_mut(&path);
            waiting.map(|waiting| if waiting.len() > 1 { waiting.remove(0) } else { waiting[0].clone() })
        };
        let head = |head: &str| format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n").into_bytes();
        stream.write_all(&match answer {
            None => head("404 Not Found"),
            Some(Answer::Head(text)) => head(&text),
            Some(Answer::File(file)) => part(&file, from),
            Some(Answer::Whole(file)) => part(&file, 0),
            Some(Answer::Broken(file, len)) => {
                let mut bytes = part(&file, from);
                let head = bytes.windows(4).position(|end| end == b"\r\n\r\n").map_or(0, |at| at + 4);
                bytes.truncate(head + len);
                bytes
            }
        })
    }
}

fn part(file: &[u8], from: usize) -> Vec<u8> {
    let len = file.len();
    let head = match from {
        0 => format!("200 OK\r\ncontent-length: {len}"),
        from if from >= len => "416 Range Not Satisfiable\r\ncontent-length: 0".to_owned(),
        from => {
            let range = format!("bytes {from}-{}/{len}", len - 1);
            format!("206 Partial Content\r\ncontent-length: {}\r\ncontent-range: {range}", len - from)
        }
    };
    [format!("HTTP/1.1 {head}\r\n\r\n").as_bytes(), file.get(from..).unwrap_or_default()].concat()
}
