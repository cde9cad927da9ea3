//! The command with which a watcher reads from its entity's owner.
//!
//! Requests are JSON, and replies are postcard, so add variants only at the end and do not change
//! fields.

use duractor_journal::Seq;
use serde::{Deserialize, Serialize};

use crate::{
    Command,
    codec::json::Json,
    runtime::live::{Cursor, Page},
    services::query::wire::{Record, StateImage},
};

/// A request that is addressed to the watched entity, but does not reach its actor.
#[derive(Command)]
#[command(reply = Reply, name = "duractor.watch")]
pub(crate) struct Read {
    pub(super) request: Json<Request>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) phase: Phase,
    pub(super) from: Start,
    pub(super) wants_state: bool,
    /// The names of the only events that the watcher waits for, if any. Such a wait fails while the
    /// entity is quarantined.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) awaited: Vec<String>,
    /// Set if the watcher wants live output instead. An owner below cluster level 10 ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) live: Option<Cursor>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Phase {
    /// Like `Resume`, for a watch's first request, which counts against its tenant's rate limit.
    Open,
    /// The owner confirms that it is the owner, and replies without waiting for a commit.
    Resume,
    /// The owner waits for a commit if it has nothing to send.
    Wait,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Start {
    /// The oldest stored event, or the current state.
    Oldest,
    Now,
    After(Seq),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Reply {
    /// The number of the owner's lineage.
    pub(super) lineage: u64,
    pub(crate) body: Body,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Body {
    /// The events and deletions up to a sequence number.
    Records(Vec<Record>, Seq),
    State(StateImage),
    /// The events up to this one are deleted, including the next one that the watcher needs.
    Missed(Seq),
    /// This is the newest event, although the watcher has seen a later one.
    Ahead(Seq),
    Live(Page),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::live::Entry;

    /// Other releases rely on these bytes. Never change the expected values.
    #[test]
    fn wire_format_is_stable() {
        assert_eq!(Read::NAME, "duractor.watch");
        let requests = concat!(
            r#"[{"phase":"open","from":"oldest","wants_state":true},"#,
            r#"{"phase":"resume","from":"now","wants_state":false},"#,
            r#"{"phase":"wait","from":{"after":3},"wants_state":false},"#,
            r#"{"phase":"open","from":"now","wants_state":false,"awaited":["a"]},"#,
            r#"{"phase":"wait","from":"now","wants_state":false,"live":{"channel":1,"next":2}}]"#,
        );
        let decoded: Vec<Request> = serde_json::from_str(requests).unwrap();
        assert_eq!(serde_json::to_string(&decoded).unwrap(), requests);

        let image = bytes::Bytes::from_static(b"p");
        let state = StateImage { revision: Seq(1), is_deleted: false, version: 2, image };
        let join = Some(crate::runtime::live::Join { at: 5, running: [(7, 3)].into() });
        let entries = [Entry::Started(7), Entry::Ended(7)].into();
        let page = Page { join, entries, end: Cursor::default() };
        for (body, golden) in [
            (Body::Records(Vec::new(), Seq(4)), &b"\x09\x00\x00\x04"[..]),
            (Body::State(state), b"\x09\x01\x01\x00\x02\x01p"),
            (Body::Missed(Seq(5)), b"\x09\x02\x05"),
            (Body::Ahead(Seq(6)), b"\x09\x03\x06"),
            (Body::Live(page), b"\x09\x04\x01\x05\x01\x07\x03\x02\x00\x07\x02\x07\x00\x00"),
        ] {
            let reply = Reply { lineage: 9, body };
            assert_eq!(postcard::to_extend(&reply, Vec::new()).unwrap(), golden);
        }
    }
}
