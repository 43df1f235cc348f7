//! Turns an S3 server's error response into an error with a remedy.

use super::endpoint::SIGNATURE_LIFETIME;
use crate::error::advise;
use bytes::Bytes;
use hyper::Response;
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use std::io::{self, ErrorKind};

/// Characters that are quoted from each field of a response.
const QUOTED_CHARS_MAX: usize = 200;

/// Describes a response. The kind is `Other` if a retry may help.
pub(super) fn refusal(response: &Response<Bytes>, secret: &str) -> io::Error {
    let body = String::from_utf8_lossy(response.body());
    let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
    let field = |name: &str| {
        let rest = body.split_once(&format!("<{name}>"));
        quote(rest.and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default(), secret)
    };
    let (status, code, message) = (response.status(), field("Code"), field("Message"));
    let region = header("x-amz-bucket-region").map_or_else(|| field("Region"), |name| quote(name, secret));
    let time = header("date").and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
    let is_skewed =
        time.is_some_and(|time| time.duration_since(Timestamp::now()).unsigned_abs() > SIGNATURE_LIFETIME);
    // Garage has one code for many causes, so the message counts too.
    let text = format!("{code} {message}").to_lowercase();
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let (kind, remedy) = match (status.as_u16(), code.as_str()) {
        // A bare 404 may come from a gateway whose server is down.
        (404, "NoSuchKey") => (ErrorKind::NotFound, "check the target's URL"),
        (416, _) => (ErrorKind::UnexpectedEof, "verify the backups, since the file is too short"),
        (_, "NoSuchBucket") => (ErrorKind::InvalidInput, "create the bucket, or correct its name in the URL"),
        (_, "InvalidObjectState") => {
            (ErrorKind::InvalidInput, "move the files out of the archive storage class")
        }
        (407, _) => (ErrorKind::PermissionDenied, "check the user and password in the proxy's address"),
        (status, _) if status == 507 || says(&["quota", "storagefull", "cap exceeded", "no space left"]) => {
            (ErrorKind::StorageFull, "raise the bucket's quota or capacity, or delete backups and prune it")
        }
        (408 | 429 | 500 | 502.., _)
        | (_, "RequestTimeout" | "BadDigest" | "IncompleteBody" | "OperationAborted") => {
            (ErrorKind::Other, "check the server, or try again later")
        }
        (400 | 403, _)
            if is_skewed || says(&["skewed", "request has expired", "not valid yet", "not yet valid"]) =>
        {
            (ErrorKind::PermissionDenied, "synchronize the clocks of this host and the server")
        }
        (300..400, _) => {
            (ErrorKind::InvalidInput, "use the URL of the bucket's own region; redirects are not followed")
        }
        _ if says(&["region", "unexpected scope"]) => {
            (ErrorKind::InvalidInput, "set the bucket's region in the target's credentials")
        }
        _ if says(&["invalidaccesskeyid", "no such key"]) => {
            (ErrorKind::PermissionDenied, "check the access key ID")
        }
        _ if says(&["signature"]) => (ErrorKind::PermissionDenied, "check the secret access key"),
        (401 | 403, _) => (
            ErrorKind::PermissionDenied,
            "allow the access key to list the bucket, and to get, put and delete objects",
        ),
        _ => (ErrorKind::InvalidInput, "check that the URL names the server's S3 port and a bucket"),
    };
    let region = if region.is_empty() || !remedy.contains("region") {
        String::new()
    } else {
        format!("its region is {region}")
    };
    let mut parts = vec![format!("the server answered {status}"), code, message, region];
    parts.retain(|part| !part.is_empty());
    advise(kind, parts.join(": "), remedy)
}

/// Shortens a server's text, and omits it if it repeats the signed request or the secret.
fn quote(text: &str, secret: &str) -> String {
    if text.to_lowercase().contains("x-amz-signature") || text.contains(secret) {
        return String::new();
    }
    let text =
        text.trim_end_matches('.').replace("&#39;", "'").replace("&apos;", "'").replace("&quot;", "\"");
    text.chars().filter(|char| !char.is_control()).take(QUOTED_CHARS_MAX).collect()
}
