//! The OpenAPI document.

use duractor::codec::JsonSchemas;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::{
    access::Operation,
    endpoint::Endpoint,
    problem::{self, Problem},
};

/// A quoted key, or a bare one. HTTP removes spaces from both ends of a header.
const KEY_PATTERN: &str = r#"^("([ !#-\[\]-~]|\\["\\]){1,128}"|[!#-~]([ -~]{0,126}[!-~])?)$"#;

/// Returns the document for these endpoints. `schemas` has the types of their outputs.
pub(crate) fn document(
    info: Value,
    endpoints: &[Endpoint],
    mut schemas: JsonSchemas,
    (has_tenants, has_tokens): (bool, bool),
) -> Value {
    let problem = schemas.add("Problem", Problem::schema());
    let mut paths = json!({});
    for endpoint in endpoints {
        let Endpoint { kind, operation, output, .. } = endpoint;
        let name = operation.name();
        let id = format!("{kind}_{}{name}", if operation.is_read() { "get_" } else { "" });
        let mut item = json!({
            "operationId": id,
            "tags": [kind],
            "parameters": parameters(endpoint, has_tenants),
            "responses": {
                "200": success(*operation, output, &problem),
                "default": {
                    "description": "An error, in the format of RFC 9457.",
                    "content": { problem::MEDIA_TYPE: { "schema": problem } },
                },
            },
        });
        if has_tokens && !operation.is_read() && !endpoint.can_wait {
            let description = "Lets a reader of a read model wait for this command.";
            let header = json!({ "description": description, "schema": { "type": "string" } });
            item["responses"]["200"]["headers"] = json!({ "Consistency-Token": header });
        }
        if let Some((_, form)) = &endpoint.input {
            let mut schema = schemas.describe(form);
            let has_fields = schema["properties"] != json!({});
            if schema["type"] == "object" {
                schema = schemas.add(&id, schema);
            }
            let content = json!({ "application/json": { "schema": schema } });
            item["requestBody"] = json!({ "required": has_fields, "content": content });
        }
        let path = format!("/{}/{{key}}/{}", escape(kind), escape(name));
        paths[&path][if operation.is_read() { "get" } else { "post" }] = item;
    }
    json!({
        "openapi": "3.1.0",
        "info": info,
        "paths": paths,
        "components": { "schemas": schemas.into_map() },
    })
}

fn success(operation: Operation, output: &Value, problem: &Value) -> Value {
    let description = match operation {
        Operation::Events | Operation::State | Operation::Live => {
            let data = json!({
                "type": "string",
                "contentMediaType": "application/json",
                "contentSchema": { "anyOf": [output, problem] },
            });
            // OpenAPI 3.1 has no schema for the items of a stream. Some tools apply this one to the
            // whole text, and others to each message.
            let schema = json!({ "type": ["string", "object"], "properties": { "data": data } });
            return json!({
                "description": "Server-sent events with JSON data. A `problem` ends the stream.",
                "content": { "text/event-stream": { "schema": schema } },
            });
        }
        Operation::Command(_) => "The reply, which may be a rejection by the application's rules.",
        Operation::Status => "The workflow's status, with its result once it has finished.",
        Operation::Progress => "The workflow's progress, or null if it has set none.",
    };
    json!({ "description": description, "content": { "application/json": { "schema": output } } })
}

fn parameters(endpoint: &Endpoint, has_tenants: bool) -> Vec<Value> {
    let text = |most: usize| json!({ "type": "string", "minLength": 1, "maxLength": most });
    let number = |least: u8| json!({ "type": "integer", "minimum": least });
    let parameter = |place: &str, name: &str, schema: Value, description: &str| {
        json!({
            "in": place,
            "name": name,
            "required": place == "path",
            "schema": schema,
            "description": description,
        })
    };
    let mut all = vec![parameter("path", "key", text(255), "The key of the entity.")];
    if has_tenants {
        all.push(parameter("header", "X-Tenant", text(64), "The tenant, if not the default one."));
    }
    let wait = |description| parameter("query", "wait_ms", number(0), description);
    if endpoint.can_wait {
        all.push(wait("How long to wait for the workflow to end. The response is its status."));
    }
    let ends = [
        parameter("query", "limit", number(1), "Ends the stream after this many messages."),
        wait("Ends the stream after this time."),
    ];
    match endpoint.operation {
        Operation::Events | Operation::State => all.extend(
            [
                parameter(
                    "header",
                    "Last-Event-ID",
                    text(64),
                    "The id of the last message received.",
                ),
                parameter(
                    "query",
                    "after",
                    text(64),
                    "An id, or `now`. `Last-Event-ID` overrides it.",
                ),
            ]
            .into_iter()
            .chain(ends),
        ),
        Operation::Live => all.extend(ends),
        Operation::Status | Operation::Progress => {}
        Operation::Command(_) => {
            let description = "The same request with this key gets the original reply, and another \
                               422. A key has 1 to 128 printable ASCII characters, and may be \
                               written as a quoted string.";
            let key = json!({ "type": "string", "pattern": KEY_PATTERN });
            all.push(parameter("header", "Idempotency-Key", key, description));
        }
    }
    all
}

/// Percent-encodes a segment of a path.
fn escape(segment: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(segment, RESERVED).to_string()
}
