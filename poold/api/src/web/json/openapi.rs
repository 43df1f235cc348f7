//! Builds the OpenAPI 3.0 description from the descriptors, their comments and the access table.

use super::calls::{self, Call};
use super::{JSON, NDJSON};
use crate::access::Access;
use bytes::Bytes;
use poold_core::calls::descriptors;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;

const INTRODUCTION: &str = "Every host serves the whole API. Authenticate with an access token or a client certificate. \
    Sizes are in bytes, and timestamps in Unix milliseconds. A `ref` is a full name, or an ID such as `vm-17`. \
    A change is idempotent if it has a `meta.request_id`. Unknown fields in a request are refused; responses \
    may gain fields. Streams are NDJSON: each item of the described array is one line.";

/// Returns the description as JSON.
pub fn document() -> Bytes {
    static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| format!("{}\n", Builder::new().build()).into());
    DOCUMENT.clone()
}

struct Builder {
    /// The comments of the `.proto` files, by file name and path within the file's descriptor.
    comments: HashMap<(String, Vec<i32>), String>,
    /// The schemas of the messages that have been referenced so far.
    schemas: Map<String, Value>,
}

impl Builder {
    fn new() -> Self {
        let mut comments = HashMap::new();
        for file in descriptors().file {
            for location in file.source_code_info.iter().flat_map(|info| &info.location) {
                if let Some(text) = location.leading_comments.as_ref().or(location.trailing_comments.as_ref())
                {
                    let text = text.trim().replace("\n ", "\n");
                    comments.insert((file.name().to_owned(), location.path.clone()), text);
                }
            }
        }
        Self { comments, schemas: Map::from_iter([("Error".to_owned(), error_schema())]) }
    }

    fn build(mut self) -> Value {
        let (mut paths, mut tags) = (Map::new(), BTreeMap::new());
        for (path, call) in calls::all() {
            paths.insert(path.clone(), self.path_item(call));
            let service = call.method.parent_service();
            let comment = self.comment(&service.parent_file(), service.path());
            tags.insert(service.name(), described(json!({ "name": service.name() }), &comment));
        }
        json!({
            "openapi": "3.0.3",
            "info": { "title": "poold", "version": env!("CARGO_PKG_VERSION"), "description": INTRODUCTION },
            "servers": [{ "url": "/" }],
            "security": [{ "token": [] }],
            "tags": tags.into_values().collect::<Value>(),
            "paths": paths,
            "components": {
                "schemas": self.schemas,
                "responses": { "Failure": response("The call has failed.", JSON, &reference("Error")) },
                "securitySchemes": { "token": {
                    "type": "http", "scheme": "bearer", "description": "A token from `poolctl user token create`.",
                } },
                "headers": { "StateAge": {
                    "description": "Set by a host without quorum: the age of its state in milliseconds.",
                    "schema": { "type": "integer", "format": "int64" },
                } },
            },
        })
    }

    fn comment(&self, file: &FileDescriptor, path: &[i32]) -> String {
        self.comments.get(&(file.name().to_owned(), path.to_vec())).cloned().unwrap_or_default()
    }

    fn path_item(&mut self, call: &Call) -> Value {
        let input = call.method.input();
        let request = self.message(&input);
        let mut item = json!({ "post": self.operation(call, "") });
        item["post"]["requestBody"] = match call.method.is_client_streaming() {
            // Generators that don't know NDJSON can send the lines as a file.
            true => json!({ "required": true, "content": {
                NDJSON: { "schema": { "type": "array", "items": request } },
                "application/octet-stream": { "schema": { "type": "string", "format": "binary" } },
            } }),
            false => json!({ "content": { JSON: { "schema": request } } }),
        };
        if call.allows_get() {
            item["get"] = self.operation(call, "_Get");
            let scalars = input.fields().filter(|field| field.kind().as_message().is_none());
            item["get"]["parameters"] = scalars.map(|field| self.parameter(&field)).collect();
        }
        item
    }

    fn operation(&mut self, call: &Call, id_suffix: &str) -> Value {
        let (method, service) = (&call.method, call.method.parent_service().name());
        let (result, error) = (self.message(&method.output()), reference("Error"));
        let success = if method.is_server_streaming() {
            let line = json!({ "type": "object", "properties": { "result": result, "error": error } });
            let description = "A `result` on each line. If the stream fails, its last line has an `error`.";
            response(description, NDJSON, &json!({ "type": "array", "items": line }))
        } else {
            response("The call has succeeded.", JSON, &result)
        };
        let failure = json!({ "$ref": "#/components/responses/Failure" });
        let mut operation = json!({
            "operationId": format!("{service}_{}{id_suffix}", method.name()),
            "tags": [service],
            "responses": { "200": success, "4XX": failure, "5XX": failure },
        });
        let mut comment = self.comment(&method.parent_file(), method.path());
        if let Access::User(role) = call.access {
            comment += &format!("\n\nRequires the role `{}`.", role.as_str());
        } else {
            operation["security"] = json!([]);
        }
        described(operation, &comment)
    }

    fn parameter(&mut self, field: &FieldDescriptor) -> Value {
        let parameter = json!({ "name": field.name(), "in": "query", "schema": self.field_type(field) });
        described(parameter, &self.field_comment(field))
    }

    /// Returns a reference to a message's schema, and adds the schema if it is new.
    fn message(&mut self, message: &MessageDescriptor) -> Value {
        let name = message.full_name().trim_start_matches("pool.v1.");
        if !self.schemas.contains_key(name) {
            // The placeholder ends the recursion if a message contains itself.
            self.schemas.insert(name.to_owned(), Value::Null);
            let mut properties = Map::new();
            for field in message.fields() {
                let schema = described(self.field_type(&field), &self.field_comment(&field));
                properties.insert(field.name().to_owned(), schema);
            }
            let comment = self.comment(&message.parent_file(), message.path());
            self.schemas[name] = described(json!({ "type": "object", "properties": properties }), &comment);
        }
        reference(name)
    }

    fn field_comment(&self, field: &FieldDescriptor) -> String {
        let comment = self.comment(&field.parent_file(), field.path());
        let Some(oneof) = field.containing_oneof().filter(|oneof| oneof.fields().len() > 1) else {
            return comment;
        };
        let names: Vec<_> = oneof.fields().map(|field| format!("`{}`", field.name())).collect();
        format!("{comment} At most one of {} is set.", names.join(", "))
    }

    fn field_type(&mut self, field: &FieldDescriptor) -> Value {
        let single = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                json!({ "type": "object", "additionalProperties": self.field_type(&entry.map_entry_value_field()) })
            }
            Kind::Message(message) => self.message(&message),
            Kind::String | Kind::Enum(_) => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "format": "byte" }),
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::Double | Kind::Float => json!({ "type": "number", "format": "double" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({ "type": "integer", "format": "int32" }),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({ "type": "integer", "format": "int64" }),
            // OpenAPI 3.0 has no unsigned formats.
            Kind::Uint32 | Kind::Fixed32 => {
                json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX })
            }
            Kind::Uint64 | Kind::Fixed64 => json!({ "type": "integer", "format": "int64", "minimum": 0 }),
        };
        if field.is_list() { json!({ "type": "array", "items": single }) } else { single }
    }
}

fn reference(schema: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{schema}") })
}

fn described(mut object: Value, description: &str) -> Value {
    if !description.is_empty() {
        // OpenAPI 3.0 ignores the siblings of a reference.
        if object.get("$ref").is_some() {
            object = json!({ "allOf": [object] });
        }
        object["description"] = description.trim().into();
    }
    object
}

fn response(description: &str, media_type: &str, schema: &Value) -> Value {
    json!({
        "description": description,
        "headers": { proto::AGE_HEADER: { "$ref": "#/components/headers/StateAge" } },
        "content": { media_type: { "schema": schema } },
    })
}

fn error_schema() -> Value {
    let fields = [
        ("code", "Name of the gRPC status code, e.g. NOT_FOUND."),
        ("reason", "Stable reason code, e.g. VM_NOT_FOUND."),
        ("object", "The object that the error is about; may be empty."),
        ("message", "The cause of the error."),
        ("remedy", "How to resolve the error; may be empty."),
    ];
    let properties = fields.map(|(name, text)| (name, described(json!({ "type": "string" }), text)));
    json!({ "type": "object", "required": fields.map(|(name, _)| name), "properties": Value::from_iter(properties) })
}
