//! The query with which an observing node polls the members, and their reports. Both are sent as
//! JSON, so their field names must not change.

use std::collections::BTreeMap;

use duractor_journal::{EntityId, NodeId, ShardId, Term};
use serde::{Deserialize, Serialize};

use crate::cluster::NodeQuery;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GetReport {
    /// The cursor from the member's previous report.
    pub(super) after: Option<Cursor>,
    /// How long the observer has been watching. Older quarantines are left out.
    pub(super) watching_ms: u64,
}

impl NodeQuery for GetReport {
    const NAME: &'static str = "duractor.events";
    /// `None` if the node has been dropped.
    type Reply = Option<Report>;
}

/// A position in a member's log of quarantines.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) run: u64,
    pub(super) number: u64,
}

/// What one member knows at first hand.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// The member's replicas.
    pub(super) shards: Vec<Replica>,
    pub(super) has_problems: bool,
    pub(super) disk_full: bool,
    /// The entities quarantined after the query's cursor.
    pub(super) quarantined: Vec<EntityId>,
    /// The number of further ones that the member no longer remembers.
    pub(super) missed: u64,
    pub(super) cursor: Cursor,
    /// The groups in which the member has a subscriber, and since when.
    pub(super) groups: BTreeMap<String, u64>,
    /// The number of events that its subscribers in each group have handled, unless that is 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) handled: BTreeMap<String, u64>,
}

/// A shard as one of its replicas sees it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Replica {
    pub(super) shard: ShardId,
    pub(super) term: Term,
    pub(super) leader: Option<NodeId>,
    pub(super) voters: Vec<NodeId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_stable() {
        let query = r#"{"after":{"run":5,"number":2},"watching_ms":9}"#;
        let parsed: GetReport = serde_json::from_str(query).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), query);
        let entity = serde_json::to_string(&EntityId::new("order", "1").unwrap()).unwrap();
        assert_eq!(entity, r#"["order","1"]"#);
        let report = concat!(
            r#"{"shards":[{"shard":3,"term":7,"leader":2,"voters":[1,2]}],"has_problems":true,"#,
            r#""disk_full":false,"quarantined":[["order","1"]],"missed":0,"#,
            r#""cursor":{"run":5,"number":3},"groups":{"g":6}}"#
        );
        for report in [report, &report.replace("6}}", r#"6},"handled":{"g":1}}"#)] {
            let parsed: Report = serde_json::from_str(report).unwrap();
            assert_eq!(serde_json::to_string(&parsed).unwrap(), report);
        }
    }
}
