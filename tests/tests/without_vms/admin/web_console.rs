//! Tests of the web console as a local browser reaches it through `poolctl web`.

use anyhow::{Context as _, Result, ensure};
use prost::Message;
use proto::v1::{ImportUploadPart, ImportUploadRequest, LiveRequest, LiveUpdate};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tests::wait::wait_for;
use tests::{Pool, Running, in_turn, pool::Timing};

/// Timeout that covers a host failure, an election and a few retries, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

/// A simulated browser session and the `poolctl web` process that serves it. The process is killed on drop.
struct Browser {
    _program: Running,
    address: SocketAddr,
    cookie: String,
    /// Session secret that the web page keeps in browser storage.
    secret: String,
}

/// An HTTP response whose body has not been read yet.
struct Answer {
    head: String,
    body: BufReader<TcpStream>,
}

impl Browser {
    fn open(pool: &Pool) -> Result<Self> {
        let mut program = Running(pool.poolctl_command(&["web"]).stdout(Stdio::piped()).spawn()?);
        let mut printed = String::new();
        BufReader::new(program.0.stdout.take().context("it was piped")?).read_line(&mut printed)?;
        let place = printed.trim().strip_prefix("http://").context("an address")?;
        let (address, path) = place.split_once('/').context("a path")?;
        let mut browser = Self {
            _program: program,
            address: address.parse()?,
            cookie: String::new(),
            secret: String::new(),
        };
        let mut welcome = browser.get(&format!("/{path}"))?;
        let cookie = welcome.header("set-cookie").context("a cookie")?;
        browser.cookie = cookie.split(';').next().unwrap_or_default().to_owned();
        let text = welcome.text()?;
        let secret = text.split("data-secret=\"").nth(1).and_then(|rest| rest.split('"').next());
        browser.secret = secret.context("a secret")?.to_owned();
        Ok(browser)
    }

    fn ask(&self, method: &str, path: &str, headers: &str, body: &[u8]) -> Result<Answer> {
        let mut stream = TcpStream::connect(self.address)?;
        stream.set_read_timeout(Some(SOON))?;
        let (address, cookie, length) = (self.address, &self.cookie, body.len());
        let secret = &self.secret;
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: {address}\r\ncookie: {cookie}\r\npoolctl-web-secret: {secret}\r\n\
             content-length: {length}\r\n{headers}\r\n"
        );
        stream.write_all(&[head.as_bytes(), body].concat())?;
        let mut body = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(body.read_line(&mut head)? > 0, "the answer breaks off: {head}");
        }
        Ok(Answer { head: head.to_lowercase(), body })
    }

    fn get(&self, path: &str) -> Result<Answer> {
        self.ask("GET", path, "", &[])
    }

    /// Opens the stream of live updates for the whole pool.
    fn watch(&self) -> Result<Answer> {
        self.call("/pool.v1.LiveService/Watch", &LiveRequest {})
    }

    /// Makes a server-streaming gRPC-Web call.
    fn call(&self, path: &str, message: &impl Message) -> Result<Answer> {
        let message = message.encode_to_vec();
        let frame = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), &message].concat();
        let headers =
            format!("content-type: application/grpc-web+proto\r\norigin: http://{}\r\n", self.address);
        self.ask("POST", path, &headers, &frame)
    }
}

impl Answer {
    fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    fn is_ok(&self) -> bool {
        self.head.starts_with("http/1.1 200")
    }

    /// Reads a response body that has a `Content-Length` header.
    fn text(&mut self) -> Result<String> {
        let mut body = vec![0; self.header("content-length").context("a length")?.parse()?];
        self.body.read_exact(&mut body)?;
        Ok(String::from_utf8(body)?)
    }

    /// Reads the next chunk of a chunked response body.
    fn piece(&mut self) -> Result<Vec<u8>> {
        let mut size = String::new();
        self.body.read_line(&mut size)?;
        let mut piece = vec![0; usize::from_str_radix(size.trim(), 16).context("the size of a piece")?];
        self.body.read_exact(&mut piece)?;
        self.body.read_line(&mut String::new())?;
        Ok(piece)
    }

    /// Reads the next live update from the response stream.
    fn update(&mut self, rest: &mut Vec<u8>) -> Result<LiveUpdate> {
        self.message(rest)
    }

    fn message<T: Message + Default>(&mut self, rest: &mut Vec<u8>) -> Result<T> {
        loop {
            if let Some((head, body)) = rest.split_at_checked(5) {
                ensure!(head[0] == 0, "the stream ends: {}", String::from_utf8_lossy(body));
                let length = u32::from_be_bytes(head[1..].try_into()?) as usize;
                if body.len() >= length {
                    let message = T::decode(&body[..length])?;
                    rest.drain(..5 + length);
                    return Ok(message);
                }
            }
            let piece = self.piece()?;
            ensure!(!piece.is_empty(), "the stream ends without a word");
            rest.extend(piece);
        }
    }
}

#[test]
fn a_browser_sees_the_pool_live_and_goes_on_when_its_host_dies() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(3).timing(Timing::Fast).start()?;
    let mut browser = Browser::open(&pool)?;
    // Browsers send the cookie to every server on 127.0.0.1, so the cookie alone must not grant access.
    let secret = std::mem::take(&mut browser.secret);
    let with_cookie = browser.watch()?;
    ensure!(with_cookie.head.starts_with("http/1.1 403"), "{}", with_cookie.head);
    let read = browser.get("/api/v1/VmService/List")?;
    ensure!(read.head.starts_with("http/1.1 403"), "{}", read.head);
    browser.secret = secret;
    ensure!(browser.get("/api/v1/VmService/List")?.is_ok());
    let mut page = browser.get("/volumes/data")?;
    ensure!(page.text()?.contains("<head><script src=\"/poolctl-web.js\">"), "the page sends no secret");
    ensure!(
        page.header("content-security-policy").is_some_and(|it| it.contains("default-src 'none'")),
        "{}",
        page.head
    );
    let stranger = TcpStream::connect(browser.address)?;
    (&stranger).write_all(format!("GET / HTTP/1.1\r\nhost: {}\r\n\r\n", browser.address).as_bytes())?;
    let mut refused = String::new();
    BufReader::new(stranger).read_line(&mut refused)?;
    ensure!(refused.starts_with("HTTP/1.1 403"), "{refused}");

    let (mut stream, mut rest) = (browser.watch()?, Vec::new());
    ensure!(stream.is_ok(), "{}", stream.head);
    let first = stream.update(&mut rest)?;
    ensure!(first.reset && first.hosts.len() == 3 && first.pool.is_some(), "{first:?}");
    pool.poolctl(&["volume", "create", "data", "--size", "64MiB"])?.ok()?;
    let (mut revision, start) = (first.revision, Instant::now());
    loop {
        let update = stream.update(&mut rest)?;
        ensure!(!update.reset && update.revision >= revision);
        revision = update.revision;
        if update.volumes.iter().any(|volume| volume.name == "data" && volume.health == "healthy") {
            break;
        }
        // Check a deadline here: the stream's heartbeats keep reads from timing out, so the loop could otherwise run
        // forever.
        ensure!(start.elapsed() < SOON, "the new volume does not come: {update:?}");
    }

    pool.host_named(&first.host)?.kill9_host()?;
    wait_for(SOON, "another host shows that the first one is lost", || {
        let Ok(mut stream) = browser.watch() else { return Ok(false) };
        let Ok(update) = stream.update(&mut Vec::new()) else { return Ok(false) };
        Ok(update.host != first.host
            && update.hosts.iter().any(|it| it.name == first.host && it.state == "lost"))
    })?;
    let explained = pool.json(&["volume", "explain", "data"])?;
    let reason = format!("its replica on {} is missing: the host is down", first.host);
    ensure!(explained["reasons"].to_string().contains(&reason), "{explained}");
    Ok(())
}

#[test]
fn an_image_that_a_browser_sends_in_pieces_becomes_a_volume_or_an_image() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let browser = Browser::open(&pool)?;
    let image: Vec<u8> = (0..3_000_007_u32).map(|at| (at / 4093) as u8).collect();
    let (half, all) = (image.len() / 2, image.len());
    let send = |from: usize, to: usize| {
        let path = format!("/upload/disk-0001?size={all}&offset={from}");
        let headers = format!("origin: http://{}\r\n", browser.address);
        browser.ask("PUT", &path, &headers, &image[from..to])
    };
    let next = |answer: &Answer| answer.header("upload-offset").and_then(|next| next.parse::<usize>().ok());
    let first = send(0, half)?;
    ensure!(first.head.starts_with("http/1.1 204") && next(&first) == Some(half), "{}", first.head);
    let twice = send(0, half)?;
    ensure!(twice.head.starts_with("http/1.1 409") && next(&twice) == Some(half), "{}", twice.head);
    let last = send(half, all)?;
    ensure!(next(&last) == Some(all), "{}", last.head);

    let (upload, volume) = ("disk-0001".to_owned(), "data".to_owned());
    let request = ImportUploadRequest { upload, volume, ..ImportUploadRequest::default() };
    let (mut parts, mut rest) = (browser.call("/pool.v1.UploadService/Import", &request)?, Vec::new());
    let volume = loop {
        if let Some(volume) = parts.message::<ImportUploadPart>(&mut rest)?.volume {
            break volume;
        }
    };
    ensure!(volume.name == "data" && volume.size_bytes >= all as u64, "{volume:?}");
    let file = pool.dir().join("data.raw");
    pool.poolctl(&["volume", "export", "data", file.to_str().context("a name")?])?.ok()?;
    let found = std::fs::read(&file)?;
    ensure!(found[..all] == image && found[all..].iter().all(|byte| *byte == 0), "it holds something else");
    wait_for(SOON, "nothing is left of the upload", || {
        Ok(!pool.host(0).data_dir().join("uploads/disk-0001").exists())
    })?;

    send(0, all)?;
    let request = ImportUploadRequest { volume: String::new(), image: "kernel".to_owned(), ..request };
    let last: ImportUploadPart =
        browser.call("/pool.v1.UploadService/Import", &request)?.message(&mut Vec::new())?;
    ensure!(last.image.context("an image")?.blake3 == blake3::hash(&image).to_string());
    Ok(())
}
