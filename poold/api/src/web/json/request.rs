//! Translates a JSON body, an NDJSON body or a query string to a gRPC request.
//!
//! A body is parsed only when the service reads it, and thus after authentication. `serde_json` limits its depth.

use super::calls::Call;
use super::failure::Failure;
use super::{JSON, NDJSON, blocking};
use crate::access::{Access, field_limit};
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{TryStreamExt as _, stream};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Body as _, Frame};
use prost::Message as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use proto::limits::GRPC_MESSAGE_BYTES_MAX;
use serde_json::{Map, Value};
use serde_path_to_error::{Segment, Track};
use std::sync::{Arc, OnceLock};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Method, Request, Version, header};

/// Maximum size of a body that is buffered for a client without credentials.
const ANONYMOUS_BYTES_MAX: usize = 16 << 10;

/// Windows programs put this at the start of a UTF-8 file.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The reason why a body could not be translated. The service sees only an interrupted request.
pub type BodyFailure = Arc<OnceLock<Failure>>;

/// Buffers a small body. A refusal that leaves a body unread resets an HTTP/2 stream, and the client may miss it.
pub async fn receive_if_small(request: Request<Body>) -> Result<Request<Body>, Failure> {
    if request.body().size_hint().exact().is_none_or(|bytes| bytes > ANONYMOUS_BYTES_MAX as u64) {
        return Ok(request);
    }
    let (head, body) = request.into_parts();
    let content = body.collect().await.map_err(interrupted)?.to_bytes();
    Ok(Request::from_parts(head, Body::new(Full::new(content))))
}

fn interrupted(_: Status) -> Failure {
    Failure::malformed("the body was interrupted", "send the request again")
}

/// Returns the gRPC request for a JSON request, with the same credentials.
pub fn to_grpc(call: &'static Call, request: Request<Body>) -> Result<(Request<Body>, BodyFailure), Failure> {
    let (mut head, body) = request.into_parts();
    let (query, failure) = (head.uri.query().unwrap_or_default(), BodyFailure::default());
    let body = if head.method == Method::POST {
        if !query.is_empty() {
            return Err(Failure::malformed("POST takes no query string", "put the fields in the JSON body"));
        }
        check_media_type(&head.headers)?;
        translate_body(call, body, failure.clone())
    } else if body.size_hint().lower() > 0 {
        return Err(Failure::malformed(
            "GET takes no body",
            "use POST, or put the fields in the query string",
        ));
    } else {
        let input = call.method.input();
        Body::new(Full::new(frame(&input, parse_query(&input, query)?, "the query")?))
    };
    (head.method, head.version, head.uri) = (Method::POST, Version::HTTP_2, call.grpc_path.clone());
    for name in ["content-length", "grpc-encoding", "grpc-accept-encoding"] {
        head.headers.remove(name);
    }
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok((Request::from_parts(head, body), failure))
}

/// Programs may declare any media type, as `curl -d` does. Browsers must declare JSON, which another site can't do
/// without a preflight. That also protects browsers that send no `Sec-Fetch-Site`.
fn check_media_type(headers: &HeaderMap) -> Result<(), Failure> {
    let declared =
        headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let essence = declared.split(';').next().unwrap_or_default().trim();
    let is_json = [JSON, NDJSON].iter().any(|known| essence.eq_ignore_ascii_case(known));
    if is_json || !headers.contains_key(header::ORIGIN) { Ok(()) } else { Err(Failure::wrong_media_type()) }
}

fn translate_body(call: &'static Call, body: Body, failure: BodyFailure) -> Body {
    let reader = MessageReader { call, body: Some(body), buffer: BytesMut::new(), line: 0 };
    let frames = stream::try_unfold(reader, |mut reader| async move {
        Ok(reader.next_frame().await?.map(|frame| (Frame::data(frame), reader)))
    });
    Body::new(StreamBody::new(frames.map_err(move |cause: Failure| {
        failure.get_or_init(|| cause);
        Status::invalid_argument("the request is malformed")
    })))
}

/// Splits a body into messages: one on each line for a client stream, and otherwise a single one.
struct MessageReader {
    call: &'static Call,
    /// The unread part of the body; `None` after its end.
    body: Option<Body>,
    buffer: BytesMut,
    /// Number of the last line that was read, counted from 1.
    line: u64,
}

impl MessageReader {
    async fn next_frame(&mut self) -> Result<Option<Bytes>, Failure> {
        while let Some(text) = self.next_text().await? {
            self.line += 1;
            let (text, place) = match (self.call.method.is_client_streaming(), text.trim_ascii().is_empty()) {
                (true, true) => {
                    tokio::task::coop::consume_budget().await;
                    continue;
                }
                (true, false) => (text, format!("line {}", self.line)),
                (false, true) => (Bytes::from_static(b"{}"), "the body".to_owned()),
                (false, false) => (text, "the body".to_owned()),
            };
            let input = self.call.method.input();
            return blocking(move || parse_json(&input, &text, &place)).await?.map(Some);
        }
        Ok(None)
    }

    async fn next_text(&mut self) -> Result<Option<Bytes>, Failure> {
        let Some(body) = &mut self.body else { return Ok(None) };
        let bytes_max =
            if self.call.access == Access::Open { ANONYMOUS_BYTES_MAX } else { GRPC_MESSAGE_BYTES_MAX };
        let mut searched = 0;
        loop {
            let line_end = match self.call.method.is_client_streaming() {
                true => {
                    self.buffer[searched..].iter().position(|byte| *byte == b'\n').map(|at| searched + at)
                }
                false => None,
            };
            searched = self.buffer.len();
            if line_end.unwrap_or(searched) > bytes_max {
                return Err(Failure::too_large(bytes_max));
            }
            if let Some(end) = line_end {
                return Ok(Some(self.buffer.split_to(end + 1).freeze()));
            }
            let Some(frame) = body.frame().await else {
                self.body = None;
                return Ok(Some(self.buffer.split().freeze()));
            };
            self.buffer.put(frame.map_err(interrupted)?.into_data().unwrap_or_default());
        }
    }
}

fn parse_json(input: &MessageDescriptor, text: &[u8], place: &str) -> Result<Bytes, Failure> {
    field_limit::check_json(text)?;
    let mut parser = serde_json::Deserializer::from_slice(text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text));
    let frame = frame(input, &mut parser, place)?;
    parser.end().map_err(|error| not_json(place, &error))?;
    Ok(frame)
}

fn not_json(place: &str, error: &serde_json::Error) -> Failure {
    let remedy = "send one JSON object; in an import, one on each line";
    Failure::malformed(&format!("{place} is not valid JSON: {error}"), remedy)
}

/// Converts a query string to the JSON form of a request. Numbers stay strings, which protobuf's JSON accepts.
fn parse_query(input: &MessageDescriptor, query: &str) -> Result<Value, Failure> {
    let mut fields = Map::new();
    for (name, text) in url::form_urlencoded::parse(query.as_bytes()) {
        let field = field_named(input, &name);
        let value = match (field.as_ref().map(FieldDescriptor::kind), text.parse()) {
            (Some(Kind::Bool), Ok(flag)) => Value::Bool(flag),
            _ => Value::from(text),
        };
        match fields.get_mut(&*name) {
            Some(Value::Array(values)) => values.push(value),
            Some(_) => {
                return Err(Failure::malformed(&format!("the query repeats `{name}`"), "give it once"));
            }
            None => {
                let is_list = field.is_some_and(|field| field.is_list());
                fields.insert(name.into_owned(), if is_list { Value::Array(vec![value]) } else { value });
            }
        }
    }
    Ok(Value::Object(fields))
}

fn field_named(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name))
}

/// Encodes JSON as a gRPC frame: a compression flag, a length and the protobuf message.
fn frame<'a>(
    input: &MessageDescriptor,
    json: impl serde::Deserializer<'a, Error = serde_json::Error>,
    place: &str,
) -> Result<Bytes, Failure> {
    let mut track = Track::new();
    let json = serde_path_to_error::Deserializer::new(json, &mut track);
    let message = match DynamicMessage::deserialize(input.clone(), json) {
        Ok(message) => message.encode_to_vec(),
        Err(error) if error.is_data() => return Err(mismatch(input, &track.path(), place, &error)),
        Err(error) => return Err(not_json(place, &error)),
    };
    let length = u32::try_from(message.len()).map_err(|_| Failure::too_large(GRPC_MESSAGE_BYTES_MAX))?;
    Ok([&[0][..], &length.to_be_bytes(), &message].concat().into())
}

/// Describes valid JSON that does not fit the request, and lists the fields of the innermost message on `path`.
fn mismatch(
    input: &MessageDescriptor,
    path: &serde_path_to_error::Path,
    place: &str,
    error: &serde_json::Error,
) -> Failure {
    let mut message = input.clone();
    for segment in path {
        if let Segment::Map { key } = segment {
            match field_named(&message, key).filter(|field| !field.is_map()).map(|field| field.kind()) {
                Some(Kind::Message(inner)) => message = inner,
                _ => break,
            }
        }
    }
    let names: Vec<_> = message.fields().map(|field| field.name().to_owned()).collect();
    let fields =
        if names.is_empty() { "no fields".to_owned() } else { format!("the fields {}", names.join(", ")) };
    let field = if path.iter().next().is_some() { format!(", field `{path}`") } else { String::new() };
    // The field's path replaces the parser's position, whose line is not that of the stream.
    let cause = error.to_string();
    let cause = cause.trim_end_matches(&format!(" at line {} column {}", error.line(), error.column()));
    let remedy = format!("{} has {fields}; see /openapi.json", message.name());
    Failure::malformed(&format!("{place}{field}: {cause}"), &remedy)
}
