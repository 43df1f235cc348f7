//! Converts gRPC errors for plain HTTP clients to an HTTP status code and a JSON body.

use crate::rpc::errors::RpcStatus;
use prost::Message as _;
use proto::v1::ErrorDetail;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::codegen::http::{HeaderValue, Response, StatusCode, header};
use tonic::{Code, Status};

/// Returns the HTTP status code for a gRPC error.
pub fn code_of(status: &Status) -> StatusCode {
    match status.code() {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Unimplemented => StatusCode::METHOD_NOT_ALLOWED,
        Code::AlreadyExists | Code::FailedPrecondition => StatusCode::CONFLICT,
        // gRPC `Aborted` denotes a temporary condition that the client may retry, so map it to HTTP 423 (Locked).
        Code::Aborted => StatusCode::LOCKED,
        Code::ResourceExhausted => StatusCode::INSUFFICIENT_STORAGE,
        Code::DeadlineExceeded => StatusCode::REQUEST_TIMEOUT,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Extracts the `ErrorDetail` from a status, whether bare or wrapped in a `google.rpc.Status`.
fn detail_of(status: &Status) -> ErrorDetail {
    let rich = RpcStatus::decode(status.details()).ok().and_then(|rich| rich.details.into_iter().next());
    let detail = match rich {
        Some(detail) => ErrorDetail::decode(&detail.value[..]),
        None => ErrorDetail::decode(status.details()),
    };
    detail.unwrap_or_default()
}

/// Returns the JSON form of a gRPC error.
pub fn error_json(status: &Status) -> serde_json::Value {
    let ErrorDetail { reason, object, remedy } = detail_of(status);
    let code = proto::code_name(status.code());
    let reason = if reason.is_empty() { &code } else { &reason };
    serde_json::json!({
        "code": code, "message": status.message(), "reason": reason, "object": object, "remedy": remedy,
    })
}

/// Converts a gRPC error response to an HTTP error, keeping its other headers. Successful responses pass unchanged.
pub fn to_http_error(mut answer: Response<Body>) -> Response<Body> {
    let refusal = Status::from_header_map(answer.headers()).filter(|status| status.code() != Code::Ok);
    let Some(status) = refusal else { return answer };
    let said = error_json(&status);
    *answer.status_mut() = code_of(&status);
    *answer.body_mut() = Body::new(http_body_util::Full::new(Bytes::from(format!("{said}\n"))));
    let headers = answer.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use poold_core::status::detailed;

    #[tokio::test]
    async fn a_refusal_is_a_code_of_http_and_says_what_helps() {
        let mut status =
            detailed(Code::FailedPrecondition, "UPLOAD_OFFSET", "upload a", "go on", "too early");
        status.metadata_mut().insert("upload-offset", 5_u64.into());
        let answer = to_http_error(status.into_http());
        assert_eq!(answer.status(), StatusCode::CONFLICT);
        assert_eq!(answer.headers()["upload-offset"], "5");
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        let said: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!((&said["reason"], &said["remedy"]), (&"UPLOAD_OFFSET".into(), &"go on".into()));
        let fine = Response::builder().status(204).body(Body::empty()).unwrap();
        assert_eq!(to_http_error(fine).status(), StatusCode::NO_CONTENT);
    }
}
