//! The messages of erasure. They are JSON, so give any field that you add a `#[serde(default)]`.

use duractor_journal::{EntityId, Seq, ShardId, Tenant, Timestamp, erasure::Erasure};
use serde::{Deserialize, Serialize};

use super::model::ErasureStatus;
use crate::{Command, cluster::NodeQuery, codec::json::Json};

/// A request to a shard's owner, addressed to the shard's wakeup index. Its name is reserved, so
/// clients cannot send it. A release that does not know it rejects it without effect.
#[derive(Command)]
#[command(reply = Json<Response>, name = "duractor.erasure")]
pub(crate) struct AskErasure {
    pub(super) request: Json<Request>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    Erase {
        entity: EntityId,
        force: bool,
    },
    Status {
        digest: [u8; 32],
    },
    /// Lists the oldest incomplete erasures.
    Pending {
        limit: usize,
    },
    /// Removes the erased entities from some of the shard's coordinators.
    Redact {
        digests: Vec<[u8; 32]>,
        after: Option<EntityId>,
    },
    /// Asks to remove erased entities from the wakeup index of a shard that they were split off.
    CleanIndex {
        digests: Vec<[u8; 32]>,
    },
    /// Erases a tenant's entities among the next ones of the shard.
    EraseTenant {
        tenant: Tenant,
        after: Option<EntityId>,
    },
    /// Commits a tenant's tombstone, after which the owner erases the tenant's entities by itself.
    CloseTenant {
        digest: [u8; 32],
    },
    /// Asks the owner of shard 0 whether the backups lack the erased entities.
    EraseBackups {
        erasures: Vec<Erasure>,
    },
}

/// What one step of a tenant's erasure did.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Swept {
    /// The tenant's entities that it found, and those of them that it erased.
    pub(super) found: u64,
    pub(super) erased: u64,
    /// The owner's time after the last erasure.
    pub(super) at: Timestamp,
    /// The entity after which to continue, unless the shard has no more.
    pub(super) next: Option<EntityId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Response {
    Status(ErasureStatus),
    NotFound,
    Deliveries(u64),
    Locked,
    Unsupported(String),
    Pending {
        oldest: Vec<ErasureStatus>,
        total: usize,
    },
    /// Where the scan continues, and the event of the shard's register that nodes must purge up to.
    Redacted {
        next: Option<EntityId>,
        needs: Seq,
    },
    Swept(Swept),
    Closed,
    /// Why the backups may still have an entity.
    Backups(Result<(), String>),
}

/// Asks a member how far it has purged some shards, and makes it purge up to these events of their
/// registers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) needs: Vec<(ShardId, Seq)>,
}

/// How far a member has purged one shard, and why no further.
pub(super) type Purged = (ShardId, Seq, String);

impl NodeQuery for Progress {
    const NAME: &'static str = "duractor.erasure.progress";
    type Reply = Vec<Purged>;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other releases rely on this text. Never change the expected values.
    #[test]
    fn messages_match_golden_text() {
        let sweep = Request::EraseTenant { tenant: Tenant::new("t").unwrap(), after: None };
        assert_eq!(
            serde_json::to_string(&(sweep, Response::Swept(Swept::default()))).unwrap(),
            r#"[{"erase-tenant":{"tenant":"t","after":null}},{"swept":{"found":0,"erased":0,"at":0,"next":null}}]"#
        );
        let erase = Request::Erase { entity: EntityId::new("order", "17").unwrap(), force: true };
        let redacted = Response::Redacted { next: None, needs: Seq(4) };
        let progress = Progress { needs: vec![(ShardId(2), Seq(3))] };
        assert_eq!(
            serde_json::to_string(&(erase, redacted, Response::Deliveries(2), progress)).unwrap(),
            concat!(
                r#"[{"erase":{"entity":["order","17"],"force":true}},"#,
                r#"{"redacted":{"next":null,"needs":4}},{"deliveries":2},{"needs":[[2,3]]}]"#
            )
        );
    }
}
