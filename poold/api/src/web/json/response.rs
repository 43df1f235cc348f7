//! Translates a gRPC response to JSON, or to NDJSON for a server stream.
//!
//! A stream's HTTP status is sent before its outcome is known. Each line is therefore `{"result": …}` or, at the end of
//! a failed stream, `{"error": …}`.

use super::calls::Call;
use super::failure::Failure;
use super::{NDJSON, blocking, response_of};
use crate::raw_decoder;
use crate::web::http_errors::error_json;
use bytes::Bytes;
use futures::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost_reflect::{DynamicMessage, SerializeOptions};
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Response, header};
use tonic::{Status, Streaming};

/// As in `poolctl -o json`, keys are in snake case, integers are numbers, and default values are present.
const FORM: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .stringify_64_bit_integers(false)
    .skip_default_fields(false);

/// Translates a response. Headers such as cookies and the state's age are kept, also for an error.
pub async fn from_grpc(call: &'static Call, answer: Response<Body>) -> Response<Body> {
    let (head, body) = answer.into_parts();
    let answer = match raw_decoder::messages(&head, body) {
        Err(status) => Err(status),
        Ok(messages) if call.method.is_server_streaming() => Ok(lines(call, messages)),
        Ok(messages) => single(call, messages).await,
    };
    let mut answer = answer.unwrap_or_else(|status| Failure::from(status).into_response());
    for (name, value) in &head.headers {
        if !["grpc-", "content-"].iter().any(|prefix| name.as_str().starts_with(prefix)) {
            answer.headers_mut().append(name, value.clone());
        }
    }
    answer
}

async fn single(call: &'static Call, mut messages: Streaming<Bytes>) -> Result<Response<Body>, Status> {
    let json = next_json(call, &mut messages).await?;
    Ok(response_of(json.ok_or_else(|| Status::internal("the call has sent no response"))? + "\n"))
}

fn lines(call: &'static Call, messages: Streaming<Bytes>) -> Response<Body> {
    let lines = stream::unfold(Some(messages), move |messages| async move {
        let mut messages = messages?;
        let (line, rest) = match next_json(call, &mut messages).await.transpose()? {
            Ok(json) => (format!("{{\"result\":{json}}}\n"), Some(messages)),
            Err(status) => (format!("{{\"error\":{}}}\n", error_json(&status)), None),
        };
        Some((Ok::<_, Status>(Frame::data(Bytes::from(line))), rest))
    });
    let mut answer = Response::new(Body::new(StreamBody::new(lines)));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    answer
}

async fn next_json(call: &'static Call, messages: &mut Streaming<Bytes>) -> Result<Option<String>, Status> {
    let Some(message) = messages.message().await? else { return Ok(None) };
    blocking(move || to_json(call, message)).await?.map(Some)
}

fn to_json(call: &Call, message: Bytes) -> Result<String, Status> {
    let failed = |error: &dyn std::error::Error| Status::internal(format!("can't convert to JSON: {error}"));
    let message = DynamicMessage::decode(call.method.output(), message).map_err(|error| failed(&error))?;
    let json = message.serialize_with_options(serde_json::value::Serializer, &FORM);
    let mut json = json.map_err(|error| failed(&error))?;
    // Protobuf maps have no order, but equal responses should be equal text.
    json.sort_all_objects();
    Ok(json.to_string())
}
