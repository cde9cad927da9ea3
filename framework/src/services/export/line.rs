//! The format of a line. Files outlive releases, so fields may only be added.

use std::collections::BTreeMap;

use chrono::{DateTime, FixedOffset};
use data_encoding::HEXLOWER_PERMISSIVE;
use duractor_journal::{EntityId, RequestId, Tenant};
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};

use crate::codec::shape::parse::{integer, shorten};

/// The version of the format.
pub(super) const FORMAT: u32 = 1;
/// The highest sequence number, which leaves room for an entity's further events.
const MAX_SEQ: u64 = 1 << 62;
/// The end of the year 9999. A later time has the wrong unit.
const MAX_AT_MS: u64 = 253_402_300_799_999;

/// A line of an export that is neither an event nor a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "export", rename_all = "lowercase")]
#[non_exhaustive]
pub enum Marker {
    /// The first line.
    #[non_exhaustive]
    Start {
        /// The version of the format.
        format: u32,
        /// When the export began, in milliseconds since the Unix epoch.
        at_ms: u64,
        /// The number of shards of the exporting cluster.
        shards: u16,
    },
    /// The last line of a complete export.
    #[non_exhaustive]
    End {
        /// The number of events and snapshots in the export.
        lines: u64,
    },
    /// The last line of an export that failed.
    Failed {
        /// The cause.
        error: String,
    },
}

impl Marker {
    /// Returns the line, with its line break.
    #[must_use]
    pub fn to_line(&self) -> String {
        // Numbers and text cannot fail to serialize.
        serde_json::to_string(self).unwrap_or_default() + "\n"
    }
}

/// An event, a snapshot or a state as it is exported.
#[derive(Serialize, Default)]
pub(super) struct Exported<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tenant: Option<&'a str>,
    pub(super) kind: &'a str,
    pub(super) key: &'a str,
    pub(super) seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deleted_to: Option<u64>,
    pub(super) at_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) payload: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) payload_hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) state: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) snapshot_hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tags: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) metadata: Option<&'a BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) request_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reply_hex: Option<String>,
}

/// The fields of a line as JSON text. A field that is `null` counts as absent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fields<'a> {
    #[serde(borrow)]
    kind: Option<&'a RawValue>,
    key: Option<&'a RawValue>,
    tenant: Option<&'a RawValue>,
    seq: Option<&'a RawValue>,
    deleted_to: Option<&'a RawValue>,
    at_ms: Option<&'a RawValue>,
    #[serde(alias = "timestamp")]
    time: Option<&'a RawValue>,
    #[serde(alias = "event")]
    name: Option<&'a RawValue>,
    version: Option<&'a RawValue>,
    pub(super) payload: Option<&'a RawValue>,
    payload_hex: Option<&'a RawValue>,
    pub(super) state: Option<&'a RawValue>,
    snapshot_hex: Option<&'a RawValue>,
    tags: Option<&'a RawValue>,
    metadata: Option<&'a RawValue>,
    request_id: Option<&'a RawValue>,
    reply_hex: Option<&'a RawValue>,
    // `duractor dump` writes these, and they mean nothing in another cluster.
    #[serde(rename = "shard")]
    _shard: Option<&'a RawValue>,
    #[serde(rename = "position")]
    _position: Option<&'a RawValue>,
    #[serde(rename = "unconfirmed")]
    _unconfirmed: Option<&'a RawValue>,
}

/// An event or snapshot that has been read far enough to be sorted.
pub(super) struct Line<'a> {
    pub(super) entity: EntityId,
    /// The event's sequence number, or that of the last deleted event that the snapshot replaces.
    pub(super) seq: Option<u64>,
    /// The number of further events that the snapshot includes.
    pub(super) ahead: u64,
    /// The event's name, or `None` for a snapshot.
    pub(super) name: Option<String>,
    pub(super) fields: Fields<'a>,
}

pub(super) enum Parsed<'a> {
    Line(Box<Line<'a>>),
    Marker(Marker),
}

/// Parses a line without surrounding whitespace. With `into`, the line belongs to that tenant, and
/// must not name another.
pub(super) fn parse<'a>(text: &'a str, into: Option<&Tenant>) -> Result<Parsed<'a>, String> {
    if !text.starts_with('{') {
        let hint = if text.starts_with('[') { "; convert an array with `jq -c '.[]'`" } else { "" };
        return Err(format!("expected one JSON object, but found {}{hint}", shorten(text)));
    }
    let fields: Fields<'_> = match serde_json::from_str(text) {
        Ok(fields) => fields,
        Err(error) => {
            return serde_json::from_str(text)
                .map(Parsed::Marker)
                .map_err(|_| syntax(&error, text));
        }
    };
    let kind: String = typed(fields.kind, "kind", "a string")?.ok_or("`kind` is missing")?;
    let key = identifier(fields.key, "key")?.ok_or("`key` is missing")?;
    let tenant = match (identifier(fields.tenant, "tenant")?, into) {
        (Some(name), _) => name.parse::<Tenant>().map_err(|error| error.to_string())?,
        (None, into) => into.cloned().unwrap_or_default(),
    };
    if let Some(into) = into.filter(|into| **into != tenant) {
        return Err(format!("the line is of the tenant {tenant}, but the import is into {into}"));
    }
    let entity = tenant.entity_id(&kind, &key).map_err(|error| error.to_string())?;
    let seq = number(fields.seq, "seq", (1, MAX_SEQ))?;
    let name = typed(fields.name, "name", "a string")?;
    let of_event = [fields.name, fields.payload, fields.payload_hex];
    match (fields.snapshot_hex, fields.state) {
        (None, Some(_)) => Err(
            "a snapshot needs `snapshot_hex`; `state` alone is not enough, so an export of states cannot be imported",
        ),
        (None, None) if name.is_none() => Err("`name`, the name of the event, is missing"),
        (Some(_), _) if of_event.iter().any(Option::is_some) => {
            Err("a line is either an event, with `name`, or a snapshot, with `snapshot_hex`")
        }
        (Some(_), _) if seq.is_none() => Err("a snapshot needs `seq`"),
        (None, _) if fields.deleted_to.is_some() => Err("only a snapshot has `deleted_to`"),
        _ => Ok(()),
    }?;
    let deleted_to = number(fields.deleted_to, "deleted_to", (1, seq.unwrap_or_default()))?;
    let ahead = seq.zip(deleted_to).map_or(0, |(seq, deleted_to)| seq - deleted_to);
    let seq = deleted_to.or(seq);
    Ok(Parsed::Line(Box::new(Line { entity, seq, ahead, name, fields })))
}

fn syntax(error: &serde_json::Error, text: &str) -> String {
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(&*message, |(start, _)| start);
    if let Some((unknown, _)) = message.rsplit_once(", expected one of `kind`") {
        return format!(
            "{}; an event has `kind`, `key`, `name` and `payload`, and may have `seq`, `at_ms` or \
             `time`, `version`, `tags`, `metadata`, `request_id` and `tenant`",
            shorten(unknown)
        );
    }
    let hint = match error.is_eof() {
        true => "; each object must be complete on one line",
        false if text.contains('\r') => "; lines must end with LF or CRLF",
        false => "",
    };
    format!("invalid JSON at column {}: {message}{hint}", error.column())
}

fn wrong(name: &str, what: &str, value: &RawValue) -> String {
    format!("`{name}` must be {what}, but is {}", shorten(value.get()))
}

fn typed<'a, T: Deserialize<'a>>(
    value: Option<&'a RawValue>,
    name: &str,
    what: &str,
) -> Result<Option<T>, String> {
    value.map(|it| serde_json::from_str(it.get()).map_err(|_| wrong(name, what, it))).transpose()
}

/// Reads a string, or an integer as its digits.
fn identifier(value: Option<&RawValue>, name: &str) -> Result<Option<String>, String> {
    match value.map(RawValue::get) {
        Some(text) if text.trim_start_matches('-').bytes().all(|it| it.is_ascii_digit()) => {
            Ok(Some(text.to_owned()))
        }
        _ => typed(value, name, "a string"),
    }
}

fn number(
    value: Option<&RawValue>,
    name: &str,
    (min, max): (u64, u64),
) -> Result<Option<u64>, String> {
    let Some(value) = value else { return Ok(None) };
    let number = integer(value.get()).filter(|number: &u64| (min..=max).contains(number));
    number.map(Some).ok_or_else(|| wrong(name, &format!("an integer from {min} to {max}"), value))
}

fn from_hex(value: Option<&RawValue>, name: &str) -> Result<Option<Vec<u8>>, String> {
    const WHAT: &str = "a string of pairs of hexadecimal digits";
    let (Some(value), Some(text)) = (value, typed::<&str>(value, name, WHAT)?) else {
        return Ok(None);
    };
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map(Some).map_err(|_| wrong(name, WHAT, value))
}

/// The fields that are read only once the line is sorted.
impl Fields<'_> {
    pub(super) fn at_ms(&self) -> Result<Option<u64>, String> {
        const WHAT: &str = "a time since 1970 in RFC 3339, with an offset, such as \
                            \"2025-03-01T12:00:00Z\" (use `at_ms` for milliseconds)";
        let Some(time) = self.time else { return number(self.at_ms, "at_ms", (0, MAX_AT_MS)) };
        if self.at_ms.is_some() {
            return Err("give only one of `at_ms` and `time`".to_owned());
        }
        let text: String = typed(self.time, "time", WHAT)?.unwrap_or_default();
        let at = text.parse::<DateTime<FixedOffset>>().ok();
        let at_ms = at.and_then(|at| u64::try_from(at.timestamp_millis()).ok());
        at_ms.map(Some).ok_or_else(|| wrong("time", WHAT, time))
    }

    pub(super) fn version(&self) -> Result<Option<u16>, String> {
        Ok(number(self.version, "version", (0, u16::MAX.into()))?.map(|version| version as u16))
    }

    pub(super) fn payload_bytes(&self) -> Result<Option<Vec<u8>>, String> {
        from_hex(self.payload_hex, "payload_hex")
    }

    pub(super) fn snapshot_bytes(&self) -> Result<Option<Vec<u8>>, String> {
        from_hex(self.snapshot_hex, "snapshot_hex")
    }

    pub(super) fn tags(&self) -> Result<Option<Vec<String>>, String> {
        typed(self.tags, "tags", "an array of strings")
    }

    pub(super) fn metadata(&self) -> Result<Option<BTreeMap<String, String>>, String> {
        typed(self.metadata, "metadata", "an object of strings")
    }

    /// Returns the request id with its reply, which is empty if it is unknown.
    pub(super) fn request(&self) -> Result<Option<(RequestId, Vec<u8>)>, String> {
        let reply = from_hex(self.reply_hex, "reply_hex")?;
        match identifier(self.request_id, "request_id")? {
            None if reply.is_some() => Err("`reply_hex` needs `request_id`".to_owned()),
            None => Ok(None),
            Some(id) => {
                let id = RequestId::new(&id).map_err(|error| error.to_string())?;
                Ok(Some((id, reply.unwrap_or_default())))
            }
        }
    }
}
