//! The messages of projections. They are JSON, so give any field that you add a `#[serde(default)]`.

use duractor_journal::{Position, follow::Backlog};
use serde::{Deserialize, Serialize};

use crate::{
    Command,
    cluster::{NodeQuery, model::lineage::Lineage},
    codec::json::Json,
    runtime::readers::{Controls, NamedReport},
};

/// A request to a shard's owner, addressed to the shard's wakeup index. It changes nothing, and
/// clients may send it.
#[derive(Command)]
#[command(reply = Json<Response>, name = "duractor.projection")]
pub(crate) struct AskProjection {
    pub(crate) request: Json<Request>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Asks for a position after everything that the shard has committed.
    End,
    Backlog {
        name: String,
        version: u32,
        after: Position,
    },
    /// Waits briefly until readers of a projection see an entity's events up to a position.
    Wait {
        name: String,
        position: Position,
        entity: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Response {
    End {
        position: Position,
        lineage: Lineage,
    },
    Backlog(Backlog),
    Reached,
    /// The projection has not reached the position. It has the worker's error, if there is one.
    Behind(Option<String>),
    Parked,
    /// The owner does not have this projection, or each node has its own copy of it.
    Unknown,
}

/// Asks a member for the reports of its workers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Gather {
    /// Controls for the member to obey. Its workers also check their dead-letter queues.
    pub(super) controls: Option<Controls>,
    /// Whether the member should measure the lag first.
    pub(super) with_lag: bool,
}

/// A member's answer to [`Gather`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Gathered {
    pub(super) reports: Vec<NamedReport>,
    /// The active version of each projection, as the member sees it.
    pub(super) active: Vec<(String, u32)>,
    /// The versions that the member has registered.
    pub(super) versions: Vec<(String, u32)>,
    /// Whether the member's node has stopped, so that this says nothing about its workers.
    pub(super) is_stopped: bool,
}

impl NodeQuery for Gather {
    const NAME: &'static str = "duractor.projections";
    type Reply = Gathered;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other releases rely on this text. Never change the expected values.
    #[test]
    fn messages_match_golden_text() {
        assert_eq!(AskProjection::NAME, "duractor.projection");
        let wait = Request::Wait { name: "p".into(), position: Position::from_u64(3), entity: 4 };
        let text =
            serde_json::to_string(&(wait, Request::End, Response::Behind(None), Gather::default()));
        assert_eq!(
            text.unwrap(),
            r#"[{"wait":{"name":"p","position":3,"entity":4}},"end",{"behind":null},{"controls":null,"with_lag":false}]"#
        );
    }
}
