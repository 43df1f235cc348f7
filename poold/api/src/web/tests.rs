use super::*;
use http_body_util::BodyExt as _;
use std::io::Read as _;

fn headers(all: &[(&'static str, &'static str)]) -> HeaderMap {
    let pairs =
        all.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
    pairs.collect()
}

fn asked(path: &str, all: &[(&'static str, &'static str)]) -> Response<Body> {
    answer(&PoolState::default(), || Health::Failing("cut off".to_owned()), path, &headers(all))
}

fn header_of(answer: &Response<Body>, name: &str) -> String {
    answer.headers().get(name).map(|value| value.to_str().unwrap().to_owned()).unwrap_or_default()
}

async fn content(answer: Response<Body>) -> Bytes {
    answer.into_body().collect().await.unwrap().to_bytes()
}

/// Tests that every console route serves the HTML page and that missing assets are not found. Passes whether or not
/// this build includes the web console.
#[test]
fn each_route_is_the_page_and_what_a_page_lacks_is_not_found() {
    for path in ["/", "/vms/web.example.org", "/hosts/h1/drain"] {
        let page = asked(path, &[("sec-fetch-dest", "document")]);
        assert!(header_of(&page, "content-type").starts_with("text/html"), "{path}");
        assert!(matches!(page.status(), StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE));
        let policy = header_of(&page, "content-security-policy");
        assert!(policy.starts_with("default-src 'none'") && policy.contains("frame-ancestors 'none'"));
        assert_eq!(header_of(&page, "x-content-type-options"), "nosniff");
        assert_eq!(header_of(&page, "referrer-policy"), "no-referrer");
    }
    assert_eq!(asked("/assets/gone-1234.js", &[]).status(), StatusCode::NOT_FOUND);
    assert_eq!(asked("/picture.png", &[("sec-fetch-dest", "image")]).status(), StatusCode::NOT_FOUND);
    assert_eq!(asked("/../../Cargo.toml", &[("sec-fetch-dest", "image")]).status(), StatusCode::NOT_FOUND);
}

#[test]
fn pages_of_other_hosts_may_ask_whether_this_one_serves() {
    let answer = asked("/alive", &[("origin", "https://192.0.2.2:7443")]);
    assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(header_of(&answer, "access-control-allow-origin"), "*");
    assert_eq!(header_of(&asked("/", &[]), "access-control-allow-origin"), "");
}

#[tokio::test]
async fn a_file_is_packed_for_who_can_read_that_and_sent_once() {
    let text = "let hosts = [];\n".repeat(100);
    let file = File::new("assets/a.js", Bytes::from(text.clone()), [7; 32]);
    let whole = send(&file, &headers(&[]), CACHE_IMMUTABLE);
    assert_eq!(header_of(&whole, "cache-control"), CACHE_IMMUTABLE);
    let tag = header_of(&whole, "etag");
    assert_eq!(content(whole).await, text);
    let packed = send(&file, &headers(&[("accept-encoding", "br, gzip")]), CACHE_IMMUTABLE);
    assert_eq!(header_of(&packed, "content-encoding"), "gzip");
    let packed = content(packed).await;
    assert!(packed.len() < text.len() / 2);
    let mut unpacked = String::new();
    flate2::read::GzDecoder::new(&packed[..]).read_to_string(&mut unpacked).unwrap();
    assert_eq!(unpacked, text);
    let mut known = headers(&[("accept-encoding", "gzip")]);
    known.insert(header::IF_NONE_MATCH, HeaderValue::from_str(&tag).unwrap());
    let nothing = send(&file, &known, CACHE_IMMUTABLE);
    assert_eq!(nothing.status(), StatusCode::NOT_MODIFIED);
    assert!(content(nothing).await.is_empty());
    let picture = File::new("assets/a.png", Bytes::from_static(b"png"), [8; 32]);
    assert!(picture.gzipped().is_none());
}

#[tokio::test]
async fn a_guessed_rest_path_is_not_found_and_names_the_api() {
    for path in ["/v1/vms", "/swagger.json", "/metrics"] {
        for headers in [&[][..], &[("sec-fetch-dest", "document")]] {
            let answer = asked(path, headers);
            assert_eq!(answer.status(), StatusCode::NOT_FOUND, "{path}");
            assert!(String::from_utf8_lossy(&content(answer).await).contains("/openapi.json"));
        }
    }
}

#[test]
fn the_sections_are_those_of_the_console() {
    let routes = include_str!("../../../../web/src/routes.tsx").split("path: \"/").skip(1);
    let sections = routes.filter_map(|rest| rest.split(['/', '"']).next()).filter(|it| !it.is_empty());
    assert_eq!(sections.collect::<std::collections::BTreeSet<_>>(), SECTIONS.into());
}
