//! Download tests against a local server that simulates both correct and faulty behaviour.

use crate::{Catalogue, FetchError, Fetcher, LocalImage, Proof, System};
use pool_http::proxy::{Proxy, ProxySettings};
use pool_http::{Connection, Dial, DialError, Dialing, HttpError, Resolver, connect_via_proxy};
use ring::digest::{SHA256, SHA512, digest};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use tests::proxy::{PASSWORD, Tinyproxy};
use tests::web::{Answer, Web};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use url::Url;

/// A dialer that connects to the test server for every URL.
#[derive(Clone)]
struct Everywhere(Web);

impl Dial for Everywhere {
    fn dial<'a>(&'a self, _url: &'a Url, _from: u64) -> Dialing<'a> {
        Box::pin(async {
            Ok(Connection { stream: TcpStream::connect(self.0.address).await.unwrap(), is_requested: false })
        })
    }
}

fn server() -> Web {
    Web::new(TcpListener::bind("127.0.0.1:0").unwrap())
}

fn fetcher(server: &Web) -> Fetcher {
    Fetcher::with_short_backoff(Arc::new(Everywhere(server.clone())))
}

fn image(seed: u8) -> Vec<u8> {
    (0..300_000_u32).map(|at| (at / 251) as u8 ^ seed).collect()
}

fn sums(file: &[u8]) -> Answer {
    let hex: String = digest(&SHA512, file).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    Answer::File(format!("{hex}  other.raw\n{hex}  disk.raw\n").into_bytes())
}

fn system(more: &str) -> System {
    let mut catalogue = Catalogue::default();
    let entry = "[systems.small]\ntitle = \"Small\"\nuser = \"me\"\nimage = \"http://a.example/d/disk.raw\"\nchecksums = \"SUMS\"\n";
    catalogue.add(&format!("{entry}{more}")).unwrap();
    catalogue.find("small").unwrap()
}

async fn fetch(server: &Web, system: &System, folder: &Path) -> Result<crate::Fetched, FetchError> {
    fetcher(server).fetch(system, folder, &mut |_, _| {}).await
}

fn files(folder: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test]
async fn an_image_comes_with_its_checksum_and_is_fetched_once() {
    let (server, folder) = (server(), tempfile::tempdir().unwrap());
    server.answer("/d/SUMS", &[sums(&image(1))]);
    server.answer("/d/disk.raw", &[Answer::File(image(1))]);
    let fetched = fetch(&server, &system(""), folder.path()).await.unwrap();
    assert!(!fetched.was_cached && fetched.kept.proof == Proof::Unproved);
    assert_eq!(std::fs::read(&fetched.kept.path).unwrap(), image(1));
    assert_eq!(files(folder.path()), ["small.raw", "small.toml"]);
    assert_eq!(LocalImage::open(folder.path(), "small").unwrap(), fetched.kept);
    let _ = server.asked();
    assert!(fetch(&server, &system(""), folder.path()).await.unwrap().was_cached);
    assert_eq!(server.asked(), ["/d/SUMS"]);
    // A corrupt cached image is downloaded again, and a newly published version is downloaded too.
    std::fs::write(&fetched.kept.path, "spoilt").unwrap();
    let spoilt = LocalImage::open(folder.path(), "small").unwrap_err().to_string();
    assert!(spoilt.contains("fetch it again"), "{spoilt}");
    assert!(!fetch(&server, &system(""), folder.path()).await.unwrap().was_cached);
    server.answer("/d/SUMS", &[sums(&image(2))]);
    server.answer("/d/disk.raw", &[Answer::File(image(2))]);
    let new = fetch(&server, &system(""), folder.path()).await.unwrap();
    assert_eq!(std::fs::read(new.kept.path).unwrap(), image(2));
}

#[tokio::test]
async fn a_broken_download_goes_on_where_it_ended() {
    let (server, folder) = (server(), tempfile::tempdir().unwrap());
    server.answer("/d/SUMS", &[sums(&image(1))]);
    let broken = Answer::Broken(image(1), 100_000);
    server.answer("/d/disk.raw", &[broken.clone(), broken, Answer::File(image(1))]);
    fetch(&server, &system(""), folder.path()).await.unwrap();
    let disk = "/d/disk.raw";
    assert_eq!(
        server.asked(),
        ["/d/SUMS", disk, &format!("{disk} from 100000"), &format!("{disk} from 200000")]
    );
    assert_eq!(std::fs::read(folder.path().join("small.raw")).unwrap(), image(1));
}

#[tokio::test]
async fn a_later_attempt_goes_on_too_also_with_servers_that_begin_anew() {
    let (server, folder) = (server(), tempfile::tempdir().unwrap());
    server.answer("/d/SUMS", &[sums(&image(1))]);
    server.answer("/d/disk.raw", &[Answer::Broken(image(1), 100_000), Answer::Head("503 Later".to_owned())]);
    let error = fetch(&server, &system(""), folder.path()).await.unwrap_err();
    assert!(error.to_string().contains("try again later"), "{error}");
    assert_eq!(files(folder.path()).len(), 1, "what has come stays");
    server.answer("/d/disk.raw", &[Answer::Whole(image(1))]);
    let _ = server.asked();
    let fetched = fetch(&server, &system(""), folder.path()).await.unwrap();
    assert_eq!(server.asked(), ["/d/SUMS", "/d/disk.raw from 100000"]);
    assert_eq!(std::fs::read(fetched.kept.path).unwrap(), image(1));
}

#[tokio::test]
async fn a_wrong_image_never_gets_its_name() {
    let (server, folder) = (server(), tempfile::tempdir().unwrap());
    server.answer("/d/SUMS", &[sums(&image(1))]);
    server.answer("/d/disk.raw", &[Answer::File(image(2))]);
    let error = fetch(&server, &system(""), folder.path()).await.unwrap_err();
    assert!(matches!(error, FetchError::Mismatch { .. }), "{error}");
    assert_eq!(files(folder.path()), [] as [&str; 0]);
    // A new image version is published during the download, so the checksum list must be fetched again.
    server.answer("/d/SUMS", &[sums(&image(1)), sums(&image(2))]);
    let fetched = fetch(&server, &system(""), folder.path()).await.unwrap();
    assert_eq!(std::fs::read(fetched.kept.path).unwrap(), image(2));
}

#[tokio::test]
async fn redirects_are_followed_and_bounded() {
    let (server, folder) = (server(), tempfile::tempdir().unwrap());
    let to = |place: &str| Answer::Head(format!("302 Found\r\nlocation: {place}"));
    server.answer("/d/SUMS", &[sums(&image(1))]);
    server.answer("/d/disk.raw", &[to("/e/disk")]);
    server.answer("/e/disk", &[to("http://b.example/f?x=1#here")]);
    server.answer("/f?x=1", &[Answer::File(image(1))]);
    fetch(&server, &system(""), folder.path()).await.unwrap();
    server.answer("/f?x=1", &[to("disk.raw")]);
    server.answer("/disk.raw", &[to("disk.raw")]);
    server.answer("/d/SUMS", &[sums(&image(2))]);
    let error = fetch(&server, &system(""), folder.path()).await.unwrap_err();
    assert!(matches!(error, FetchError::Http(HttpError::Redirects { .. })), "{error}");
    server.answer("/d/disk.raw", &[to("file:///etc/passwd")]);
    let error = fetch(&server, &system(""), folder.path()).await.unwrap_err();
    assert!(matches!(error, FetchError::Http(HttpError::Redirect { .. })), "{error}");
}

#[tokio::test]
async fn what_is_missing_is_named() {
    let (server, folder) = (server(), tempfile::tempdir().unwrap());
    let error = fetch(&server, &system(""), folder.path()).await.unwrap_err();
    assert!(error.to_string().contains("http://a.example/d/SUMS was answered with 404"), "{error}");
    server.answer("/d/SUMS", &[Answer::File(b"<html>here are no sums</html>".to_vec())]);
    let error = fetch(&server, &system(""), folder.path()).await.unwrap_err();
    assert!(matches!(error, FetchError::Unlisted { .. }), "{error}");
    server.answer("/d/SUMS", &[Answer::File(vec![b'0'; 5 << 20])]);
    let error = fetch(&server, &system(""), folder.path()).await.unwrap_err();
    assert!(matches!(error, FetchError::Http(HttpError::TooLarge { .. })), "{error}");
    let error = LocalImage::open(folder.path(), "small").unwrap_err();
    assert!(error.to_string().contains("poolctl template fetch small"), "{error}");
}

#[tokio::test]
async fn lists_are_requested_again_and_so_is_a_file_that_one_mirror_lacks() {
    let (server, folder) = (server(), tempfile::tempdir().unwrap());
    let to = |mirror: &str| Answer::Head(format!("302 Found\r\nlocation: http://{mirror}.example/{mirror}"));
    server.answer("/d/SUMS", &[Answer::Head("503 Later".to_owned()), to("stale"), sums(&image(1))]);
    server.answer("/d/disk.raw", &[to("stale"), to("good")]);
    server.answer("/good", &[Answer::File(image(1))]);
    fetch(&server, &system(""), folder.path()).await.unwrap();
    // A download that is redirected to a failing mirror is retried a limited number of times. A file that is missing on
    // the distributor's own server is not retried.
    for (answer, attempts, words) in
        [(to("stale"), 3, "redirects to a failing mirror"), (to("a"), 1, "no longer exists")]
    {
        server.answer("/d/SUMS", &[answer]);
        let _ = server.asked();
        let error = fetch(&server, &system(""), folder.path()).await.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
        assert_eq!(server.asked().iter().filter(|path| *path == "/d/SUMS").count(), attempts);
    }
}

/// A dialer that uses a proxy without the address filter, which would refuse the test server.
struct Unchecked(Proxy);

impl Dial for Unchecked {
    fn dial<'a>(&'a self, url: &'a Url, from: u64) -> Dialing<'a> {
        Box::pin(connect_via_proxy(&self.0, url, from))
    }
}

fn tinyproxy() -> Tinyproxy {
    Tinyproxy::start([127, 0, 0, 1].into()).unwrap()
}

#[tokio::test]
async fn a_download_through_a_proxy_continues_where_it_broke() {
    let (server, folder, proxy) = (server(), tempfile::tempdir().unwrap(), tinyproxy());
    let at = |path: &str| format!("http://{}{path}", server.address).parse().unwrap();
    let system = System { image: at("/disk.raw"), checksums: at("/SUMS"), ..system("") };
    server.answer("/SUMS", &[sums(&image(1))]);
    server.answer("/disk.raw", &[Answer::Broken(image(1), 100_000), Answer::File(image(1))]);
    let fetcher = Fetcher::with_short_backoff(Arc::new(Unchecked(proxy.url(PASSWORD).parse().unwrap())));
    let fetched = fetcher.fetch(&system, folder.path(), &mut |_, _| {}).await.unwrap();
    assert_eq!(std::fs::read(fetched.kept.path).unwrap(), image(1));
    assert_eq!(server.asked(), ["/SUMS", "/disk.raw", "/disk.raw from 100000"]);
    let anonymous =
        Fetcher::with_short_backoff(Arc::new(Unchecked(proxy.address.to_string().parse().unwrap())));
    let error = anonymous.published(&system).await.unwrap_err().to_string();
    assert!(error.contains("password in the proxy's address"), "{error}");
}

#[tokio::test]
async fn https_gets_a_tunnel_or_the_reason_why_not() {
    let (server, proxy) = (server(), tinyproxy());
    server.answer("/file", &[Answer::File(b"content".to_vec())]);
    let url: Url = format!("https://{}/file", server.address).parse().unwrap();
    let right: Proxy = proxy.url(PASSWORD).parse().unwrap();
    let Connection { mut stream, is_requested } = connect_via_proxy(&right, &url, 0).await.unwrap();
    assert_eq!(proxy.requests().unwrap(), [format!("CONNECT {} HTTP/1.1", server.address)]);
    stream.write_all(b"GET /file HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(
        !is_requested && answer.starts_with("HTTP/1.1 200 OK") && answer.ends_with("content"),
        "{answer}"
    );
    let error = connect_via_proxy(&proxy.url("wr0ng").parse().unwrap(), &url, 0).await.unwrap_err();
    let text = format!("{error} {error:?}");
    assert!(
        !error.is_transient() && text.contains("check the user and password") && !text.contains("wr0ng"),
        "{text}"
    );
}

#[tokio::test]
async fn a_proxy_is_not_asked_for_a_server_on_this_host() {
    let (server, proxy) = (server(), tinyproxy());
    let settings = ProxySettings { proxy: Some(proxy.url(PASSWORD).parse().unwrap()), no_proxy: None };
    let resolver = Resolver::new(Vec::new(), settings.with(|_| None).unwrap()).unwrap();
    for host in [
        "http://127.0.0.1",
        "https://127.0.0.1",
        "http://2130706433",
        "http://localhost",
        "https://a.localhost.",
    ] {
        let url = format!("{host}:{}/", server.address.port()).parse().unwrap();
        let error = resolver.dial(&url, 0).await.unwrap_err();
        assert!(matches!(error, DialError::Refused { .. }), "{host}: {error}");
    }
    assert_eq!(proxy.requests().unwrap(), [] as [&str; 0]);
}

/// Creates keys and signatures with GnuPG.
struct Signer(tempfile::TempDir);

impl Signer {
    fn new() -> Self {
        let signer = Self(tempfile::tempdir().unwrap());
        signer.gpg(
            &["--passphrase", "", "--quick-generate-key", "Images <images@a.example>", "rsa2048", "sign"],
            b"",
        );
        signer
    }

    fn gpg(&self, arguments: &[&str], input: &[u8]) -> Vec<u8> {
        use std::io::Write as _;
        use std::process::Stdio;
        skip::require_tools("gpg-agent gpgv");
        let mut gpg = skip::command("gpg");
        gpg.arg("--homedir").arg(self.0.path()).args(["--batch", "--quiet", "--pinentry-mode", "loopback"]);
        let gpg = gpg.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = gpg.spawn().expect("gpg makes the signatures of this test (Debian's package gpg)");
        child.stdin.take().unwrap().write_all(input).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    fn fingerprint(&self) -> String {
        let listed = String::from_utf8(self.gpg(&["--with-colons", "--fingerprint"], b"")).unwrap();
        let line = listed.lines().find(|line| line.starts_with("fpr")).unwrap();
        line.trim_matches(|letter: char| !letter.is_ascii_hexdigit())
            .rsplit(':')
            .find(|part| part.len() == 40)
            .unwrap()
            .to_owned()
    }
}

impl Drop for Signer {
    fn drop(&mut self) {
        // gpg-agent exits eventually when its sockets disappear; stop it immediately instead.
        let _ = std::process::Command::new("gpgconf")
            .arg("--homedir")
            .arg(self.0.path())
            .args(["--kill", "all"])
            .status();
    }
}

#[tokio::test]
async fn a_signed_list_counts_only_with_the_right_key() {
    let (server, folder, signer) = (server(), tempfile::tempdir().unwrap(), Signer::new());
    let Answer::File(list) = sums(&image(1)) else { unreachable!("a list") };
    let key = |fingerprint: &str| {
        format!("key = {{ from = \"http://a.example/key\", fingerprint = \"{fingerprint}\" }}\n")
    };
    server.answer("/key", &[Answer::File(signer.gpg(&["--armor", "--export"], b""))]);
    server.answer("/d/disk.raw", &[Answer::File(image(1))]);
    let right = signer.fingerprint();
    let wrong = format!("{}{}", &right[1..], &right[..1]);

    let detached = |fingerprint: &str| system(&format!("signature = \"SUMS.gpg\"\n{}", key(fingerprint)));
    server.answer("/d/SUMS", &[Answer::File(list.clone())]);
    server.answer("/d/SUMS.gpg", &[Answer::File(signer.gpg(&["--detach-sign", "--output", "-"], &list))]);
    let fetched = fetch(&server, &detached(&right), folder.path()).await.unwrap();
    assert_eq!(fetched.kept.proof, Proof::Signed { fingerprint: right.clone() });
    let error = fetch(&server, &detached(&wrong), folder.path()).await.unwrap_err();
    assert!(matches!(error, FetchError::Signature { .. }), "{error}");
    server.answer("/d/SUMS", &[Answer::File([&list[..], b" "].concat())]);
    let error = fetch(&server, &detached(&right), folder.path()).await.unwrap_err();
    assert!(error.to_string().contains("BAD signature"), "{error}");

    let inline = system(&format!("signature = \"inline\"\n{}", key(&right)));
    let signed = signer.gpg(&["--clear-sign", "--output", "-"], &list);
    server.answer("/d/SUMS", &[Answer::File(signed.clone())]);
    assert_eq!(
        fetch(&server, &inline, folder.path()).await.unwrap().kept.proof,
        Proof::Signed { fingerprint: right }
    );
    // A checksum line outside the signed block of the list must be ignored.
    let hex: String = digest(&SHA256, b"").as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let unsigned = [format!("{}  disk.raw\n\n", hex.repeat(2)).as_bytes(), &signed].concat();
    server.answer("/d/SUMS", &[Answer::File(unsigned)]);
    assert!(fetch(&server, &inline, folder.path()).await.unwrap().was_cached, "the signed checksum counts");
    server.answer("/d/SUMS", &[Answer::File(list)]);
    let error = fetch(&server, &inline, folder.path()).await.unwrap_err();
    assert!(matches!(error, FetchError::Signature { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_reaches_nothing_fetches_by_its_daemon() {
    use crate::confined::{Event, Inside, Order, Work, serve};
    let (server, folder, signer) = (server(), tempfile::tempdir().unwrap(), Signer::new());
    let Answer::File(list) = sums(&image(1)) else { unreachable!("a list") };
    server.answer("/key", &[Answer::File(signer.gpg(&["--armor", "--export"], b""))]);
    server.answer("/d/SUMS", &[Answer::File(signer.gpg(&["--clear-sign", "--output", "-"], &list))]);
    server.answer("/d/disk.raw", &[Answer::Broken(image(1), 5), Answer::File(image(1))]);
    let fingerprint = signer.fingerprint();
    let wanted = system(&format!(
        "signature = \"inline\"\nkey = {{ from = \"http://a.example/key\", fingerprint = \"{fingerprint}\" }}\n"
    ));
    let (here, there) = std::os::unix::net::UnixStream::pair().unwrap();
    let (runtime, dial, asked_for) =
        (tokio::runtime::Handle::current(), Everywhere(server.clone()), wanted.clone());
    let daemon = std::thread::spawn(move || {
        let mut events = Vec::new();
        let work = Work::Fetch { system: &asked_for, known: Some("no checksum"), dial: &dial };
        serve(&there, &work, &runtime, |event| events.push(event)).unwrap();
        events
    });
    let inside = Inside::new(here);
    let Order::Fetch(system, known) = inside.order().unwrap() else { panic!("there is a system") };
    assert_eq!((&*system, known), (&wanted, None));
    let fetcher =
        Fetcher::with_short_backoff(Arc::new(inside.clone())).with_verifier(Arc::new(inside.clone()));
    let fetched = fetcher
        .fetch(&system, folder.path(), &mut |have, of| inside.report_progress(have, of).unwrap())
        .await;
    let kept = fetched.unwrap().kept;
    assert_eq!(kept.proof, Proof::Signed { fingerprint });
    inside.report_complete(300_000, kept.proof.clone(), &kept.checksum).unwrap();
    inside.failed("no disk after all".to_owned()).unwrap();
    drop((fetcher, inside));
    let events = daemon.join().unwrap();
    assert!(events.contains(&Event::Reached { have: 300_000, of: Some(300_000) }), "{events:?}");
    assert_eq!(events.last(), Some(&Event::Failed { problem: "no disk after all".to_owned() }));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reader_of_an_upload_gets_its_file_and_no_connection() {
    use crate::confined::{Event, Inside, Order, Work, serve};
    let (here, there) = std::os::unix::net::UnixStream::pair().unwrap();
    let runtime = tokio::runtime::Handle::current();
    let daemon = std::thread::spawn(move || {
        let mut events = Vec::new();
        serve(&there, &Work::Read { file: "image" }, &runtime, |event| events.push(event)).unwrap();
        events
    });
    let inside = Inside::new(here);
    let order = inside.order().unwrap();
    assert!(matches!(&order, Order::Read(file) if file == "image"), "{order:?}");
    let refused = inside.dial(&system("").image, 0).await.unwrap_err();
    assert!(!refused.is_transient() && refused.to_string().contains("no connection"), "{refused}");
    inside.opened(4096).unwrap();
    drop(inside);
    let whole = Event::Whole { bytes: 4096, proof: Proof::Unproved, checksum: String::new() };
    assert_eq!(daemon.join().unwrap(), [whole]);
}

#[test]
fn pieces_of_a_disk_come_as_they_are() {
    use crate::confined::{Piece, read_piece, write_piece};
    let mut pipe = Vec::new();
    write_piece(&mut pipe, 4096, b"data").unwrap();
    write_piece(&mut pipe, 8192, b"").unwrap();
    let mut pipe = &pipe[..];
    assert_eq!(read_piece(&mut pipe).unwrap(), Piece { offset: 4096, data: b"data".to_vec() });
    assert_eq!(read_piece(&mut pipe).unwrap(), Piece { offset: 8192, data: Vec::new() });
    assert!(read_piece(&mut pipe).is_err(), "it ended without a last piece");
    assert!(read_piece(&mut &[0xff; 64][..]).is_err(), "a piece of 4 GiB");
}
