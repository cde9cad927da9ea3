//! Strings in place of the integers that JavaScript would round.

use serde_json::{Value, json};

/// JavaScript's `Number.MAX_SAFE_INTEGER`.
const MAX_SAFE: i64 = (1 << 53) - 1;

fn is_unsafe(value: &Value) -> bool {
    let is_safe = value.as_i64().is_some_and(|it| (-MAX_SAFE..=MAX_SAFE).contains(&it));
    !is_safe && (value.is_i64() || value.is_u64())
}

/// Replaces each such integer with its digits.
pub(crate) fn quote(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(quote),
        Value::Object(members) => members.values_mut().for_each(quote),
        number if is_unsafe(number) => *number = number.to_string().into(),
        _ => {}
    }
}

/// Makes each schema of a 64-bit integer in a document allow those strings.
pub(crate) fn describe(document: &mut Value) {
    match document {
        schema if schema["type"] == "integer" && is_unsafe(&schema["maximum"]) => {
            let is_signed = schema["minimum"] != 0;
            let (least, pattern) =
                if is_signed { (-MAX_SAFE, "^-?[0-9]+$") } else { (0, "^[0-9]+$") };
            *schema = json!({ "oneOf": [
                { "type": "integer", "format": "int64", "minimum": least, "maximum": MAX_SAFE },
                { "type": "string", "pattern": pattern },
            ] });
        }
        Value::Array(items) => items.iter_mut().for_each(describe),
        Value::Object(members) => members.values_mut().for_each(describe),
        _ => {}
    }
}
