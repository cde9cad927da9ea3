//! Asking the other members whether a volume that may be a clone is the original.
//!
//! A reboot looks like a clone if the disk has no world-wide id. But a member whose directory has
//! been unchanged since before that reboot belongs to the real cluster, and so does this node.

use std::{future::pending, time::Duration};

use duractor::{Node, cluster::NodeQuery};
use duractor_journal::{Timestamp, backoff::Backoff, origin::Origin};
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// The bounds of the time between two rounds of questions.
const BACKOFF: Backoff = Backoff::from_millis(100, 10_000);

/// Asks a node since when its directory is known to be the original, if it is.
#[derive(Serialize, Deserialize)]
struct OriginalSince {}

impl NodeQuery for OriginalSince {
    const NAME: &'static str = "duractor.tier.original-since";
    type Reply = Option<Timestamp>;
}

/// Answers the other members, and asks them while this node is unsure. Never returns.
pub(super) async fn resolve_doubt(node: &Node) {
    let Some((cluster, directory)) = node.cluster().zip(node.journal().directory()) else {
        return pending().await;
    };
    let own = directory.clone();
    cluster.answer(move |OriginalSince {}| {
        let since = own.origin().filter(|it| it.0 == Origin::Same).map(|it| it.1);
        async move { since }.boxed()
    });
    let mut backoff = BACKOFF;
    while let Some((Origin::Unsure, since)) = directory.origin() {
        // A node that its cluster has rejected is never ready.
        let members = cluster.state().present().into_keys().filter(|_| node.readiness().is_ok());
        for member in members.collect::<Vec<_>>() {
            let reply = cluster.query(member, &OriginalSince {}, ASK_TIMEOUT).await;
            if reply.is_ok_and(|it| it.is_some_and(|theirs| theirs < since)) {
                let directory = directory.clone();
                node.env().offload(move || directory.confirm(Origin::Unsure)).await;
                break;
            }
        }
        sleep(backoff.advance()).await;
    }
    pending().await
}
