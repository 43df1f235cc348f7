//! Errors of the JSON API, with their HTTP status codes.

use super::response_of;
use crate::rpc::refusals::DONE_BEFORE;
use crate::web::http_errors::{code_of, error_json};
use poold_core::status::{detailed, reason};
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Method, Response, StatusCode, header};
use tonic::{Code, Status};

/// Maximum length of a message, which may quote the client's input.
const MESSAGE_CHARS_MAX: usize = 400;

/// A failed request.
#[derive(Debug, Clone)]
pub struct Failure {
    http: StatusCode,
    status: Status,
    /// The `Allow` header of a 405.
    allowed: Option<&'static str>,
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        // The upload endpoint gives these codes a meaning of its own.
        let http = match status.code() {
            Code::Aborted => StatusCode::CONFLICT,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::OutOfRange if reason(&status) == "REQUEST_TOO_LARGE" => StatusCode::PAYLOAD_TOO_LARGE,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::DeadlineExceeded if status.message() == DONE_BEFORE => StatusCode::CONFLICT,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            _ => code_of(&status),
        };
        Self { http, status, allowed: None }
    }
}

impl Failure {
    fn new(code: Code, reason: &str, message: &str, remedy: &str) -> Self {
        let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
        detailed(code, reason, "the request", remedy, &message).into()
    }

    /// The body or query is not a message of the call.
    pub fn malformed(message: &str, remedy: &str) -> Self {
        Self::new(Code::InvalidArgument, "MALFORMED_REQUEST", message, remedy)
    }

    /// No public call has this path.
    pub fn unknown_path(path: &str) -> Self {
        let remedy = "use a path such as /api/v1/VmService/List; /openapi.json lists all calls";
        Self::new(Code::NotFound, "UNKNOWN_CALL", &format!("there is no call {path}"), remedy)
    }

    /// The path exists, but only for the `allowed` HTTP methods.
    pub fn wrong_method(method: &Method, path: &str, allowed: &'static str) -> Self {
        let (message, remedy) = (format!("{path} does not accept {method}"), format!("use {allowed}"));
        let failure = Self::new(Code::InvalidArgument, "METHOD_NOT_ALLOWED", &message, &remedy);
        Self { http: StatusCode::METHOD_NOT_ALLOWED, allowed: Some(allowed), ..failure }
    }

    /// A message exceeds the size limit.
    pub fn too_large(bytes_max: usize) -> Self {
        let message = format!("a message has more than {bytes_max} bytes");
        let remedy = "send less; in an import, put each piece on a line of its own";
        Self::new(Code::OutOfRange, "REQUEST_TOO_LARGE", &message, remedy)
    }

    /// A browser's request could have come from an HTML form.
    pub fn wrong_media_type() -> Self {
        let message = "a request from a browser must declare that it is JSON";
        let remedy = "send the header `content-type: application/json`";
        let failure = Self::new(Code::InvalidArgument, "UNSUPPORTED_MEDIA_TYPE", message, remedy);
        Self { http: StatusCode::UNSUPPORTED_MEDIA_TYPE, ..failure }
    }

    /// Builds the error response.
    pub fn into_response(self) -> Response<Body> {
        let mut answer = response_of(format!("{}\n", error_json(&self.status)));
        *answer.status_mut() = self.http;
        if let Some(allowed) = self.allowed {
            answer.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
        }
        if self.http == StatusCode::UNAUTHORIZED {
            answer.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        answer
    }
}
