//! Real S3 servers, and a scripted one for responses that they don't give.

use crate::support::{conforms, credentials, enter, fails, run_confined, target};
use backup_protocol::{Location, S3Credentials, SecretText};
use backup_store::{Sandbox, Target, open};
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use tests::proxy::{PASSWORD, Tinyproxy};
use tests::s3::S3Server;

fn at(url: String, credentials: &S3Credentials) -> Location {
    Location::S3 { url, credentials: credentials.clone() }
}

fn check_server(server: &S3Server, good: &S3Credentials) {
    conforms(&at(server.url() + "/site%20a/one/", good));
    fails(target(&at(server.url(), good)).create(), "contains \"site a\"");
    fails(target(&at(server.url() + "-absent", good)).create(), "create the bucket");
    let with = |wrong| target(&at(server.url(), &wrong)).probe();
    fails(with(S3Credentials { region: String::new(), ..good.clone() }), "test-1; set the bucket's region");
    fails(with(S3Credentials { access_key_id: "GK00".into(), ..good.clone() }), "check the access key ID");
    fails(
        with(S3Credentials { secret_access_key: SecretText("mistyped".into()), ..good.clone() }),
        "check the secret",
    );

    let proxy = Tinyproxy::start(Ipv4Addr::LOCALHOST.into()).unwrap();
    let (location, url) = (at(server.url() + "/confined", good), proxy.url(PASSWORD));
    let other = proxy.address.to_string();
    run_confined(&location, &[("OTHER", &other)]);
    let other = server.address().to_string();
    run_confined(&location, &[("OTHER", &other), ("http_proxy", &url), ("https_proxy", &url)]);
    assert!(!proxy.requests().unwrap().is_empty());
}

fn check_confined(target: &Target) {
    target.create().unwrap();
    assert!(std::fs::read_dir(std::env::temp_dir()).is_err());
    assert!(std::net::TcpStream::connect(std::env::var("OTHER").unwrap()).is_err());
    assert!(std::net::ToSocketAddrs::to_socket_addrs("localhost:1").is_ok());
}

#[test]
fn garage_conforms_and_may_restart_or_fill_up() {
    if let Some(target) = enter() {
        return check_confined(&target);
    }
    let mut server = S3Server::garage();
    check_server(&server, &credentials(&server));
    let store = open(&at(server.url(), &credentials(&server)), Sandbox::None).unwrap();
    store.write("file", "old".into()).unwrap();
    server.kill();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(store.read("file", None).unwrap(), "old"));
        server.restart().unwrap();
    });
    server.set_quota(Some(1000)).unwrap();
    fails(store.write("large", vec![0; 10_000].into()), "raise the bucket's quota");
}

#[test]
#[ignore = "starts MinIO twice and waits for a timeout: `cargo xtask test --long`"]
fn minio_conforms_with_a_self_signed_certificate() {
    if let Some(target) = enter() {
        return check_confined(&target);
    }
    let mut server = S3Server::minio();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut certificate = rcgen::CertificateParams::new([server.address().ip().to_string()]).unwrap();
    certificate.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca_pem = certificate.self_signed(&key).unwrap().pem();
    server.enable_tls(&ca_pem, &key.serialize_pem()).unwrap();
    fails(target(&at(server.url(), &credentials(&server))).probe(), "the server's CA");
    let trusting = S3Credentials { ca_pem, ..credentials(&server) };
    check_server(&server, &trusting);

    let location = at(server.url(), &trusting);
    let store = open(&location, Sandbox::None).unwrap();
    (0..1010).for_each(|index| store.write(&format!("many/{index}/file"), "x".into()).unwrap());
    assert_eq!((store.list("many").unwrap().len(), store.folders("many").unwrap().len()), (1010, 1010));
    server.pause().unwrap();
    fails(target(&location).probe(), "did not respond");
}

fn any_credentials() -> S3Credentials {
    let secret_access_key = SecretText("hush".into());
    S3Credentials {
        access_key_id: "id".into(),
        secret_access_key,
        region: String::new(),
        ca_pem: String::new(),
    }
}

/// Serves pairs of status and body in turn. The request line replaces `REQUEST`. A new connection is accepted only after
/// an error, so successive calls must reuse theirs.
fn scripted(responses: &[(&'static str, &str)]) -> Target {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/bucket", listener.local_addr().unwrap());
    let responses: Vec<_> = responses.iter().map(|(head, body)| (*head, body.to_string())).collect();
    std::thread::spawn(move || {
        for run in responses.split_inclusive(|(head, _)| !head.starts_with('2')) {
            let stream = listener.accept().unwrap().0;
            for (head, body) in run {
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let request: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let body = body.replace("REQUEST", &request[0]);
                write!(&stream, "HTTP/1.1 {head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
            }
        }
    });
    target(&at(url, &any_credentials()))
}

#[test]
fn odd_responses_are_named_and_never_taken_for_data_or_absence() {
    for (head, body, words) in [
        ("404 Not Found", "<html>", "S3 port"),
        ("307 Moved\r\nlocation: /other", "", "redirects are not followed"),
        ("403 Forbidden\r\ndate: Mon, 01 Jan 2001 00:00:00 GMT", "", "clocks"),
        ("403 Forbidden", "<Code>AccessDenied</Code><Message>REQUEST</Message>", "AccessDenied; allow"),
        ("200 OK", "whole file", "more than the expected 2 bytes"),
        ("206 Partial\r\ncontent-range: bytes 0-1/9", "ab", "requested range"),
    ] {
        let read = scripted(&[(head, body)]).store().read("file", Some(2..4));
        assert_ne!(read.as_ref().unwrap_err().kind(), ErrorKind::NotFound);
        fails(read, words);
    }
    fails(scripted(&[("503 Busy", "<Code>SlowDown</Code>"); 4]).probe(), "SlowDown");
}

#[test]
fn listings_are_retried_paged_and_bounded() {
    let page = |key: &str, rest: &str| {
        format!(
            "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             <Contents><Key>{key}</Key><Size>1</Size></Contents>{rest}</ListBucketResult>"
        )
    };
    let list = |responses: &[(&'static str, &str)]| scripted(responses).store().list("a");
    let first = page("a/1", "<NextContinuationToken>t</NextContinuationToken>");
    assert_eq!(list(&[("500 Oops", ""), ("200 OK", &first), ("200 OK", &page("a/2", ""))]).unwrap().len(), 2);
    fails(list(&[("200 OK", &first), ("200 OK", &first)]), "does not end");
    for body in [
        "",
        "<html/>",
        &page("b", ""),
        &page("a/1", "<IsTruncated>true</IsTruncated>"),
        &first[..first.find("<Next").unwrap()],
    ] {
        fails(list(&[("200 OK", body)]), "not a valid S3 listing");
    }
}

#[test]
fn invalid_urls_are_refused_without_being_quoted() {
    for url in
        ["", "s3://bucket/a", "https://s3.invalid", "https://id:hush@s3.invalid/b", "http://s3.invalid/b//c"]
    {
        let opened = open(&at(url.to_owned(), &any_credentials()), Sandbox::None);
        assert!(!fails(opened, "https://SERVER/BUCKET").contains("hush"));
    }
}
