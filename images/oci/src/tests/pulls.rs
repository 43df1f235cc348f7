//! Pulls from a scripted server, for the faults that a real registry does not show on demand.

use super::*;
use crate::{Progress, PullError, pull};
use ::tests::web::{Answer, Web};
use catalogue::confined::PullOrder;
use pool_http::{Http, Resolver};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::backup::SecretText;

const TAG: &str = "/v2/app/manifests/1";
const LAYER: &[u8] = b"0123456789";

struct Server {
    web: Web,
    http: Http,
    folder: TempDir,
    /// The path of the only layer.
    blob: String,
    known_digest: String,
}

fn web(ip: &str) -> Web {
    Web::new(TcpListener::bind((ip, 0)).unwrap())
}

fn head(text: impl Into<String>) -> Answer {
    Answer::Head(text.into())
}

fn redirect(to: &Web) -> Answer {
    head(format!("307 Moved\r\nlocation: http://{}/blob", to.address))
}

impl Server {
    fn new() -> Self {
        let (web, config) = (web("127.0.0.1"), config("amd64", &[LAYER]));
        let manifest = bytes(&json!({"config": descriptor(&config), "layers": [descriptor(LAYER)]}));
        web.answer(TAG, &[Answer::File(index("amd64", &manifest))]);
        web.answer(&format!("/v2/app/manifests/{}", digest(&manifest)), &[Answer::File(manifest)]);
        web.answer(&format!("/v2/app/blobs/{}", digest(&config)), &[Answer::File(config)]);
        let http = Http::new(Arc::new(Resolver::default().with_registry(&web.address.to_string())));
        Self {
            web,
            http,
            folder: folder(),
            blob: format!("/v2/app/blobs/{}", digest(LAYER)),
            known_digest: String::new(),
        }
    }

    async fn pull(&self, path: &str, answers: &[Answer]) -> Result<Option<String>, PullError> {
        self.web.answer(path, answers);
        let order = PullOrder {
            reference: format!("{}/app:1", self.web.address),
            known_digest: self.known_digest.clone(),
            user: "ann".into(),
            password: SecretText("pw".into()),
            plain_http: true,
            ca_pem: String::new(),
        };
        pull(&self.http, &order, self.folder.path(), &Progress::default()).await
    }
}

#[tokio::test]
async fn a_broken_download_is_resumed_and_a_damaged_one_is_repeated() {
    let server = Server::new();
    let (blob, whole) = (&server.blob, [Answer::File(LAYER.into())]);
    assert_refused(
        server.pull(blob, &[Answer::Broken(LAYER.into(), 4), head("503 Busy")]).await,
        "has a problem",
    );
    server.pull(blob, &whole).await.unwrap();
    assert_eq!(server.web.asked().pop(), Some(format!("{blob} from 4")));
    let file = server.folder.path().join(Digest::of(LAYER).unwrap().hex());
    fs::write(&file, "xx").unwrap();
    server.pull(blob, &whole).await.unwrap();
    assert_eq!(fs::read(file).unwrap(), LAYER);
}

#[tokio::test]
async fn a_redirect_gets_no_credentials_and_passes_the_address_filter() {
    let (server, store, other) = (Server::new(), web("127.0.0.1"), web("127.0.0.2"));
    assert_refused(server.pull(&server.blob, &[redirect(&other)]).await, "belongs to this host");
    let challenge =
        head(format!("401 No\r\nwww-authenticate: Bearer realm=\"http://{}/token\"", store.address));
    store.answer("/blob", &[challenge, Answer::File(LAYER.into())]);
    assert_refused(server.pull(&server.blob, &[redirect(&store)]).await, "401");
    server.pull(&server.blob, &[head("401 No\r\nwww-authenticate: Basic"), redirect(&store)]).await.unwrap();
    assert!(server.web.asked().pop().unwrap().ends_with("with Basic YW5uOnB3"));
    assert_eq!([store.asked(), other.asked()].concat(), ["/blob", "/blob"]);
}

#[tokio::test]
async fn each_refusal_is_named_and_leaves_no_data() {
    let server = Server::new();
    let huge = json!({"config": descriptor(b""), "layers": [{"digest": digest(b""), "size": u64::MAX}]});
    let chart = json!({"config": {"mediaType": "application/vnd.cncf.helm.config.v1+json", "digest": digest(b""), "size": 0}});
    for (path, answer, cause) in [
        (&*server.blob, Answer::File(b"9876543210".into()), "layer 1: wrong digest"),
        (&server.blob, Answer::File(LAYER.repeat(2)), "is not the 10 bytes"),
        (TAG, head("403 No"), "denies user ann"),
        (TAG, head("429 Slow"), "rate limit"),
        (TAG, Answer::File(index("arm64", b"")), "(windows/amd64, linux/arm64)"),
        (TAG, Answer::File(bytes(&huge)), "size limit"),
        (TAG, Answer::File(bytes(&chart)), "helm"),
        (TAG, Answer::File(br#"{"schemaVersion": 1}"#.into()), "schema 1"),
        (TAG, Answer::File(br#"{"config": {"digest": "sha256:../a"}}"#.into()), "not a SHA-256 digest"),
        (TAG, Answer::File(vec![b' '; 5 << 20]), "the limit for a manifest"),
    ] {
        assert_refused(server.pull(path, &[answer]).await, cause);
        assert_eq!(listing(server.folder.path(), ""), [""; 0]);
    }
}

#[tokio::test]
async fn a_short_rate_limit_is_awaited_and_a_long_one_is_named() {
    let (server, start) = (Server::new(), Instant::now());
    let limited = |seconds| [head(format!("429 Slow\r\nretry-after: {seconds}")), Answer::File(LAYER.into())];
    server.pull(&server.blob, &limited(2)).await.unwrap();
    assert!(start.elapsed() >= Duration::from_secs(2));
    assert_refused(server.pull(TAG, &limited(3600)).await, "try again in 3600 s");
}

#[tokio::test]
async fn an_unchanged_tag_needs_no_manifest_unless_head_fails() {
    let server = Server { known_digest: digest(b"old"), ..Server::new() };
    let stating = |content| head(format!("200 OK\r\ndocker-content-digest: {}", digest(content)));
    assert_eq!(server.pull(TAG, &[stating(b"old")]).await.unwrap(), None);
    assert_eq!(server.web.asked().len(), 1);
    assert_eq!(server.pull(TAG, &[head("405 No"), Answer::File(b"old".into())]).await.unwrap(), None);
    assert_refused(server.pull(TAG, &[stating(b"new"), Answer::File(index("arm64", b""))]).await, "arm64");
}
