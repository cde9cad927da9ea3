//! Dispatching the requests that reach a shard's owner.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{
    AskError,
    erasure::Erasure,
    site::{SiteRole, internal::SiteHooks},
    storage::ShardId,
};
use futures_util::{FutureExt, future::BoxFuture};
use serde::Serialize;

use super::{
    chain, contents,
    context::{Context, term_of},
    erase,
    error::{Result, rejected, unavailable, unrelated},
    greet, history,
    inbox::{self, Inbox},
    merge, promote, role, source,
    status::{PeerStatus, SiteStatus},
    verify,
    wire::{Extra, Operation, OwnerRequest, PeerMessage, PeerRequest, decode, encode},
};

impl SiteHooks for Context {
    fn answer(
        self: Arc<Self>,
        shard: ShardId,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, AskError>> {
        Box::pin(async move {
            let reply = async { owner(&self, shard, decode(&request)?).await }.await;
            if reply.is_err() && !self.runtime.leads(shard) {
                // The sender retries at the next owner.
                return Err(AskError::NotOwner { shard, leader: None });
            }
            encode(&reply).map_err(|it| AskError::Unavailable { shard, reason: it.to_string() })
        })
    }

    fn erase(
        self: Arc<Self>,
        erasures: Vec<(Erasure, String)>,
    ) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move { erase::check(&self, erasures).await })
    }

    fn readings(&self) -> (Duration, u64) {
        let merge_lag = peers(self).iter().filter_map(|peer| peer.merge_lag).max();
        let state = self.state();
        let delay = Duration::from_millis(self.settings().delay_ms);
        let applied = state.since.map(|since| state.applied.unwrap_or(since));
        let applied = applied.filter(|_| self.node.site_role() == SiteRole::Standby);
        let lag = applied.map(|time| self.now().since(time).saturating_sub(delay));
        (lag.max(merge_lag).unwrap_or_default(), state.problems().len() as u64)
    }
}

type Reply<'a> = BoxFuture<'a, Result<Bytes>>;

fn reply<'a, T: Serialize>(work: impl Future<Output = Result<T>> + Send + 'a) -> Reply<'a> {
    Box::pin(async { encode(&work.await?) })
}

fn owner(cx: &Context, shard: ShardId, request: OwnerRequest) -> Reply<'_> {
    match request {
        OwnerRequest::Peer(message) => peer(cx, message).boxed(),
        OwnerRequest::Operator(operation) => operator(cx, operation),
        OwnerRequest::FindData => reply(contents::find_data(cx, shard)),
        OwnerRequest::Read { task, max_bytes } => reply(source::read_here(cx, task, max_bytes)),
        OwnerRequest::Changed { task, max_bytes } => {
            reply(verify::changed_here(cx, task, max_bytes))
        }
        OwnerRequest::Scan { after, through } => {
            reply(verify::scan_here(cx, (shard, after), through))
        }
        OwnerRequest::Compare(digests) => reply(verify::compare_here(cx, digests)),
        OwnerRequest::Apply(frame) => reply(inbox::apply_here(cx, shard, frame)),
        OwnerRequest::ReadMultiSite { after, reader, max_bytes } => {
            reply(merge::read_here(cx, (shard, after), reader, max_bytes))
        }
        OwnerRequest::Merge(data, keeps_backlogs) => {
            reply(merge::merge_here(cx, shard, data, keeps_backlogs.0 == Some(true)))
        }
        OwnerRequest::Unpurged { erasures, commit } => {
            reply(async move { Ok(cx.runtime.unpurged(shard, erasures, commit).await?) })
        }
        OwnerRequest::UnpurgedInbox(erasures) => reply(erase::unpurged_inbox(cx, erasures)),
        OwnerRequest::Applied => reply(inbox::applied(cx)),
    }
}

async fn peer(cx: &Context, message: PeerMessage) -> Result<Bytes> {
    let PeerMessage { to, history, request, extra } = message;
    // This comes first, because sites whose settings form a cycle never get a role.
    if let Some(Extra::Chain(readers)) = &extra.0
        && to == cx.settings().name
    {
        chain::answer(cx, readers.clone()).await?;
    }
    let (_, record) = cx.record()?;
    if to != record.name {
        return Err(rejected(format!(
            "the URL of {to} in site.peers leads to the site {}",
            record.name
        )));
    }
    if !history.is_empty() && !history::is_related(&record.history, &history) {
        return Err(unrelated(&to));
    }
    role::learn(cx, &history).await?;
    let receipt = match extra.0 {
        Some(Extra::Receipt(receipt)) => Some(receipt),
        Some(Extra::Rival(theirs)) => {
            return match greet::consider(cx, &theirs).await? {
                Some(ours) => encode(&ours),
                None => reply(greet::rival_hello(cx)).await,
            };
        }
        Some(Extra::Chain(_)) | None => None,
    };
    let agrees = || {
        let (_, record) = cx.record()?;
        let is_same =
            history.last().zip(record.history.last()).is_some_and(|(a, b)| history::is_same(a, b));
        is_same.then_some(()).ok_or_else(|| {
            unavailable(format!(
                "{to} knows of another primary, or was replaced by a cluster with other data"
            ))
        })
    };
    if !matches!(request, PeerRequest::Hello | PeerRequest::Merge { .. }) {
        agrees()?;
    }
    match request {
        PeerRequest::Hello => reply(greet::hello(cx)).await,
        PeerRequest::Shapes => encode(&cx.runtime.shapes().await?),
        PeerRequest::Pull { cursor, tasks, budget } => {
            let pulled = reply(source::pull(cx, (cursor, receipt), tasks, budget)).await;
            // The standby must know the primary of everything that it receives.
            agrees().and(pulled)
        }
        PeerRequest::Merge { cursor, reader, budget } => {
            reply(merge::read(cx, (cursor, receipt), reader, budget)).await
        }
        PeerRequest::Scan { from, through } => reply(verify::scan(cx, from, through)).await,
        PeerRequest::Changed { since, through, tasks } => {
            reply(verify::changed(cx, [&since, &through], tasks)).await
        }
        PeerRequest::Pause { successor } => reply(promote::pause(cx, &successor)).await,
        PeerRequest::Resume { pause } => reply(promote::resume(cx, pause)).await,
        PeerRequest::Yield { pause, term, cut } => {
            reply(promote::yield_to(cx, pause, term, cut)).await
        }
        PeerRequest::Erase(erasures) => reply(erase::answer(cx, erasures)).await,
    }
}

fn operator(cx: &Context, operation: Operation) -> Reply<'_> {
    match operation {
        Operation::Status => reply(status(cx)),
        Operation::Verify(is_wanted) => reply(async move {
            let _turn = cx.turn.lock().await;
            if cx.node.site_role() != SiteRole::Standby {
                return Err(rejected("this site is not a standby"));
            } else if !is_wanted {
                cx.state().verifier = None;
            } else if cx.settings().delay_ms > 0 {
                return Err(rejected("a standby with site.delay_ms cannot be verified"));
            } else {
                cx.state().verifier.get_or_insert_default();
            }
            status(cx).await
        }),
        Operation::Follow(site) => reply(async move {
            promote::follow_site(cx, site).await?;
            status(cx).await
        }),
        Operation::Switchover { verified } => reply(promote::switch_over(cx, verified)),
        Operation::Promote(options) => reply(promote::force(cx, options)),
    }
}

async fn status(cx: &Context) -> Result<SiteStatus> {
    greet::learn_roles(cx).await;
    let inbox = Inbox::open(cx).await?;
    let settings = cx.settings();
    let role = cx.node.site_role();
    let is_standby = role == SiteRole::Standby;
    let (primary, source) = match cx.runtime.record() {
        Some((_, record)) => (term_of(&record)?.site.clone(), record.source.clone()),
        None if is_standby => (settings.follow.clone(), settings.follow.clone()),
        None => (settings.name.clone(), String::new()),
    };
    let lag = inbox.time().filter(|_| is_standby).map(|time| cx.now().since(time));
    let peers = peers(cx);
    let state = cx.state();
    Ok(SiteStatus {
        name: settings.name.clone(),
        role,
        primary,
        source: is_standby.then_some(source),
        lag,
        events: inbox.progress.events,
        verification: state.verifier.as_ref().map(|verifier| verifier.status.clone()),
        peers,
        problems: state.problems(),
    })
}

fn peers(cx: &Context) -> Vec<PeerStatus> {
    let state = cx.state();
    let since = state.since.filter(|_| !cx.runtime.multi_site_kinds().is_empty());
    let status = |name: &str| {
        let (role, merged) =
            state.peers.get(name).map(|it| (it.role, it.merged)).unwrap_or_default();
        let merge_lag = since.map(|since| cx.now().since(merged.unwrap_or(since)));
        PeerStatus { name: name.into(), role, merge_lag }
    };
    cx.peers().into_iter().map(status).collect()
}
