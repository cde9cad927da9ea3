//! Confirming erasures between sites.
//!
//! A standby receives an erasure with its source's other changes. A fenced site receives none, so it
//! commits those that it is asked about. A primary never takes one from another site.

use std::{collections::BTreeMap, time::Duration};

use duractor::{
    Seq,
    erasure::Erasure,
    site::{SiteRole, internal::SiteStream},
};
use futures_util::future::join_all;

use super::{
    context::{Context, LEADER},
    error::Result,
    inbox::Inbox,
    wire::{OwnerRequest, PeerRequest},
};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Erased entities, each with its kind.
type Erasures = Vec<(Erasure, String)>;

/// Succeeds if neither this site's inbox nor another site has a copy. Runs on any node.
pub(super) async fn check(context: &Context, erasures: Erasures) -> Result<(), String> {
    let mut peers = context.peers();
    peers.retain(|_| !planted!(ErasureIgnoresSites));
    let asks: Vec<_> = peers.iter().map(|site| ask(context, site, erasures.clone())).collect();
    let mut reasons: Vec<_> = join_all(asks).await.into_iter().flatten().collect();
    if has_inbox(context).await.unwrap_or(true) {
        let request = OwnerRequest::UnpurgedInbox(erasures.iter().map(|it| it.0).collect());
        let reason = context.ask_owner(LEADER, &request, TIMEOUT).await;
        let reason: Option<String> = reason.unwrap_or_else(|error| Some(error.to_string()));
        reasons.extend(reason.map(|reason| format!("this site: {reason}")));
    }
    if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
}

async fn ask(context: &Context, site: &str, erasures: Erasures) -> Option<String> {
    match context.ask_site::<Option<String>>(site, PeerRequest::Erase(erasures), TIMEOUT).await {
        Ok(reason) => reason.map(|reason| format!("the site {site}: {reason}")),
        Err(error) => Some(format!(
            "the site {site}: {error} (if it will not recover, remove it from site.peers)"
        )),
    }
}

/// Answers [`PeerRequest::Erase`].
pub(super) async fn answer(context: &Context, erasures: Erasures) -> Result<Option<String>> {
    let commit = context.record()?.1.role == SiteRole::Fenced;
    let all: Vec<_> = erasures.iter().map(|it| it.0).collect();
    let map = context.map();
    let mut shards = BTreeMap::<_, Erasures>::new();
    for erasure in erasures {
        shards.entry(map.of_hash(erasure.0.hash64())).or_default().push(erasure);
    }
    let request = |(shard, erasures)| (shard, OwnerRequest::Unpurged { erasures, commit });
    let requests = shards.into_iter().map(request).collect();
    let reasons: Vec<Option<String>> = context.ask_owners(&map, requests).await?;
    if let Some(reason) = reasons.into_iter().flatten().next() {
        return Ok(Some(reason));
    }
    if let Some(reason) = unpurged_inbox(context, all.clone()).await? {
        return Ok(Some(reason));
    }
    let erased = context.runtime.erase_backups(all).await;
    Ok(erased.err().map(|reason| format!("its backups: {reason}")))
}

async fn has_inbox(context: &Context) -> Result<bool> {
    let inbox = context.runtime.stream(SiteStream::Inbox)?;
    Ok(context.node.journal().head(&inbox).await?.last_seq > Seq::ZERO)
}

/// Returns why the frames of the inbox may still have entities whose erasure is committed here.
pub(super) async fn unpurged_inbox(
    context: &Context,
    erasures: Vec<Erasure>,
) -> Result<Option<String>> {
    if !has_inbox(context).await? {
        return Ok(None);
    }
    let turn = context.turn.lock().await;
    let mut inbox = Inbox::open(context).await?;
    if context.record()?.1.role != SiteRole::Standby {
        inbox.clear().await?;
        context.runtime.purge_inbox().await?;
    }
    if inbox.progress.must_purge || inbox.progress.applied < inbox.progress.applying {
        return Ok(Some("it is applying the changes that it has received".to_owned()));
    }
    drop(turn);
    let (trimmed, purged) = context.runtime.purge_progress().await?;
    // Later erasures trim the inbox again, and these must not wait for that.
    let needs = &mut context.state().inbox_purges;
    let needed = erasures.iter().map(|it| *needs.entry(it.digest).or_insert(trimmed)).max();
    Ok((Some(purged) < needed).then(|| "its nodes are purging the received changes".to_owned()))
}
