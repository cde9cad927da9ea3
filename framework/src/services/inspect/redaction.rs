//! Removing the parts of a reason that can quote a payload.

/// The reasons that are kept up to and including this text, after which the application's own text
/// follows.
const CUT_AFTER: &[&str] =
    &["`apply` panicked", "the workflow panicked", "crashed while handling the command"];
/// The starts of reasons that contain only names and numbers.
const HARMLESS: &[&str] = &[
    "unknown name \"",
    "no decoder for version ",
    "the entity has events up to ",
    "the journal is corrupt",
    "entity kind \"",
    "the handler fails on every attempt",
    "workflow step ",
    "the workflow's ",
];

/// Shortens the reason of a quarantine or of an abandoned delivery so that it quotes no payload.
///
/// Panic messages and decoding errors come from the application, and can contain any value. The
/// result keeps only text that is known to be the framework's, with names and numbers.
///
/// # Examples
///
/// ```
/// let reason = "event 5: `apply` panicked: no account for alice@example.com";
/// assert_eq!(duractor::inspect::redact(reason), "event 5: `apply` panicked");
/// ```
#[must_use]
pub fn redact(reason: &str) -> String {
    let is_digit = |character: char| character.is_ascii_digit();
    let numbered = reason.strip_prefix("event ").map(|rest| rest.trim_start_matches(is_digit));
    if numbered.is_some_and(|rest| rest.starts_with(" is missing: ")) {
        return reason.to_owned();
    }
    let cause = numbered.and_then(|rest| rest.strip_prefix(": ")).unwrap_or(reason);
    let event = &reason[..reason.len() - cause.len()];
    let kept = if HARMLESS.iter().any(|start| cause.starts_with(start)) {
        cause
    } else if cause.starts_with("cannot decode the payload of ") {
        cause.split(": ").next().unwrap_or_default()
    } else {
        // Only the marker is kept, because it may itself be part of the application's text.
        let marker = CUT_AFTER.iter().find(|marker| cause.contains(**marker));
        marker.copied().unwrap_or("the cause is withheld because it may quote a payload")
    };
    format!("{event}{kept}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AskError, EntityId, codec::CodecError};

    #[test]
    fn text_from_the_application_is_removed() {
        let (entity, secret) = (EntityId::new("k", "1").unwrap(), || "secret".to_owned());
        let malformed = CodecError::Malformed { name: "X".into(), version: 1, reason: secret() };
        let crashed = AskError::Crashed { entity, reason: secret() };
        let unencodable = CodecError::Encode { name: "X".into(), reason: secret() };
        let withheld = "the cause is withheld because it may quote a payload";
        for (reason, expected) in [
            (
                format!("event 5: {malformed}"),
                "event 5: cannot decode the payload of \"X\" version 1",
            ),
            (crashed.to_string(), "crashed while handling the command"),
            (unencodable.to_string(), withheld),
            (format!("{unencodable} `apply` panicked"), "`apply` panicked"),
        ] {
            assert_eq!(redact(&reason), expected);
        }
    }

    #[test]
    fn names_and_numbers_are_kept() {
        let unknown = AskError::UnknownCommand { kind: "k".into(), command: "C".into() };
        let version = CodecError::UnknownVersion { name: "X".into(), version: 2, newest: 1 };
        for reason in [
            unknown.to_string(),
            format!("event 12: {version}"),
            format!("event 1: {}", CodecError::UnknownName { name: "X".into() }),
            "event 5 is missing: the next one is 7".to_owned(),
        ] {
            assert_eq!(redact(&reason), reason);
        }
    }
}
