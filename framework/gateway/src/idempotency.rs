//! What makes two requests with one `Idempotency-Key` the same request.
//!
//! Entities store a digest of this, so it must not change between releases.

use std::collections::BTreeMap;

use axum::http::{
    header::{AUTHORIZATION, COOKIE},
    request::Parts,
};
use duractor::entities::Metadata;
use serde_json::value::RawValue;

/// JSON below this depth is compared as text.
const MAX_DEPTH: usize = 128;

pub(crate) type Identify = dyn Fn(&Parts, &Metadata) -> String + Send + Sync;

/// Identifies a caller by the hook's metadata without the trace context, which differs in each
/// attempt, or else by its credentials. Returns an empty text if there are neither.
pub(crate) fn infer_caller(request: &Parts, metadata: &Metadata) -> String {
    let metadata = metadata.clone().with_trace(None);
    if !metadata.is_empty() {
        return metadata
            .iter()
            .map(|(key, value)| format!("{key} {} {value}", value.len()))
            .collect();
    }
    let header = if request.headers.contains_key(AUTHORIZATION) { AUTHORIZATION } else { COOKIE };
    let values = request.headers.get_all(header).iter();
    values.map(|value| format!("\n{}", String::from_utf8_lossy(value.as_bytes()))).collect()
}

/// Returns bytes that are equal only for the same command, caller and JSON value.
pub(crate) fn identity(command: &str, caller: &str, body: &[u8]) -> Vec<u8> {
    let body = serde_json::from_slice(body)
        .and_then(|json| canonical(json, 0))
        .map_or_else(|_| body.to_vec(), String::into_bytes);
    let head = format!("{} {command}{} {caller}", command.len(), caller.len());
    [head.into_bytes(), body].concat()
}

/// Removes whitespace and needless escapes, and sorts keys. Numbers stay text, because a
/// `serde_json::Value` would round large ones.
fn canonical(json: &RawValue, depth: usize) -> serde_json::Result<String> {
    let text = json.get();
    let part = |json: &RawValue| RawValue::from_string(canonical(json, depth + 1)?);
    match text.as_bytes().first().filter(|_| depth < MAX_DEPTH) {
        Some(b'{') => {
            let members = serde_json::from_str::<BTreeMap<String, &RawValue>>(text)?.into_iter();
            let members = members.map(|(name, value)| Ok((name, part(value)?)));
            serde_json::to_string(&members.collect::<serde_json::Result<BTreeMap<_, _>>>()?)
        }
        Some(b'[') => {
            let items = serde_json::from_str::<Vec<&RawValue>>(text)?.into_iter().map(part);
            serde_json::to_string(&items.collect::<serde_json::Result<Vec<_>>>()?)
        }
        Some(b'"') => serde_json::to_string(&serde_json::from_str::<String>(text)?),
        _ => Ok(text.to_owned()),
    }
}

/// Returns the contents of a key that is written as a quoted string, as in RFC 8941.
pub(crate) fn unquote(key: &str) -> Option<String> {
    let mut quoted = key.strip_prefix('"')?.strip_suffix('"')?.chars();
    let mut contents = String::new();
    while let Some(next) = quoted.next() {
        contents.push(match next {
            '\\' => quoted.next().filter(|escaped| matches!(escaped, '\\' | '"'))?,
            '"' => return None,
            _ => next,
        });
    }
    Some(contents)
}
