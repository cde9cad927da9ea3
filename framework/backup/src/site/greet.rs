//! Exchanging histories with the other sites, from which a primary learns that it is fenced.

use std::time::Duration;

use duractor::site::{SiteRole, internal::SiteRecord};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::{
    contents,
    context::{Context, SHORT},
    error::{Result, SiteError, no_role, unrelated},
    history, role,
    wire::{Extra, Hello, PeerMessage, PeerRequest, Trailing},
};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns what this site tells the others.
pub(super) async fn hello(context: &Context) -> Result<Hello> {
    let standing = Trailing(Some((role::promoted(context).await?.1, Trailing(None))));
    let (_, record) = context.record()?;
    Ok(Hello { role: record.role, history: record.history.clone(), standing })
}

/// Returns what this site tells one whose history is unrelated.
pub(super) async fn rival_hello(context: &Context) -> Result<Hello> {
    // A primary that is yielding because it is empty must not report a write that has just arrived.
    let is_primary = hello(context).await?.is_primary();
    let _turn = if is_primary { Some(context.turn.lock().await) } else { None };
    hello_with_age(context).await
}

async fn hello_with_age(context: &Context) -> Result<Hello> {
    let mut hello = hello(context).await?;
    if let (true, Some((_, age))) = (hello.is_primary(), &mut hello.standing.0) {
        age.0 = Some(contents::age(context).await);
    }
    Ok(hello)
}

/// Tells another site about this one. It replies after it has recorded any new role. Also returns
/// whether that site has rejected this one's history, which shows that it is up.
async fn hail(context: &Context, site: &str) -> (Result<Hello>, bool) {
    match context.ask_site(site, PeerRequest::Hello, SHORT).await {
        Err(SiteError::Rejected(_)) if context.record().is_ok() => {
            (async { challenge(context, site, rival_hello(context).await?).await }.await, true)
        }
        reply => (reply, false),
    }
}

/// Sends a hello to a site with an unrelated history, which is fenced if it is outranked.
pub(super) async fn challenge(context: &Context, site: &str, ours: Hello) -> Result<Hello> {
    let extra = Trailing(Some(Extra::Rival(ours)));
    let request = PeerRequest::Hello;
    let message = PeerMessage { to: site.into(), history: Vec::new(), request, extra };
    context.send(&message, SHORT).await
}

/// Records the role that follows from another site's hello. Returns this site's own if the other is
/// a rival, so that a reply does not determine the age again.
pub(super) async fn consider(context: &Context, theirs: &Hello) -> Result<Option<Hello>> {
    if history::is_related(&context.record()?.1.history, &theirs.history) {
        return role::learn(context, &theirs.history).await.map(|()| None);
    }
    let _turn = context.turn.lock().await;
    let (version, record) = context.record()?;
    let ours = hello_with_age(context).await?;
    if history::is_related(&record.history, &theirs.history)
        || !ours.yields_to(theirs)
        || planted!(NoFencing)
    {
        return Ok(Some(ours));
    }
    let fenced = SiteRecord {
        role: SiteRole::Fenced,
        history: theirs.history.clone(),
        diverged_after: Some(Vec::new()),
        ..(*record).clone()
    };
    role::commit(context, version, &fenced).await.map(|()| None)
}

/// Exchanges histories with another site, and returns its role.
pub(super) async fn greet(context: &Context, site: &str) -> Result<SiteRole> {
    let (hello, _) = hail(context, site).await;
    note_role(context, site, &hello);
    let hello = hello?;
    consider(context, &hello).await?;
    let is_related = history::is_related(&context.record()?.1.history, &hello.history);
    is_related.then_some(hello.role).ok_or_else(|| unrelated(site))
}

/// Asks for the roles of the sites that a new leader has not greeted yet, so that they do not count
/// as silent.
pub(super) async fn learn_roles(context: &Context) {
    let asks: Vec<_> = context.peers().into_iter().map(|it| learn_role(context, it)).collect();
    join_all(asks).await;
}

async fn learn_role(context: &Context, site: &str) {
    if !context.state().peers.get(site).is_some_and(|peer| peer.is_greeted) {
        // An operator's request waits for this, within its own limit.
        note_role(context, site, &context.ask_site(site, PeerRequest::Hello, SHORT / 3).await);
    }
}

fn note_role(context: &Context, site: &str, hello: &Result<Hello>) {
    let mut state = context.state();
    let peer = state.peers.entry(site.into()).or_default();
    (peer.is_greeted, peer.role) = (true, hello.as_ref().ok().map(|it| it.role));
}

/// Asks a site at least once, and again until it responds. Returns `None` if it has no role or its
/// URL is wrong, and an error if it is silent at `until` or later. A rival that is slow to compare
/// the histories is not silent, and may be accepting writes.
pub(super) async fn poll(context: &Context, site: &str, until: Instant) -> Result<Option<Hello>> {
    loop {
        match hail(context, site).await {
            (Err(error @ SiteError::Unavailable(_)), is_rival) if error != no_role(site) => {
                if !is_rival && Instant::now() >= until {
                    return Err(error);
                }
                sleep(RETRY_DELAY).await;
            }
            (reply, _) => return Ok(reply.ok()),
        }
    }
}

/// Lets a node that has just started act in its role. A primary first asks the other sites.
pub(super) async fn confirm_role(context: &Context, until: Instant) -> Result<()> {
    if !context.runtime.is_asking() {
        return Ok(());
    }
    if hello(context).await?.is_primary() && !planted!(ServesUnasked) {
        let asks: Vec<_> = context.peers().into_iter().map(|it| ask(context, it, until)).collect();
        try_join_all(asks).await?;
    }
    context.runtime.end_asking();
    Ok(())
}

async fn ask(context: &Context, site: &str, until: Instant) -> Result<()> {
    match poll(context, site, until).await {
        Ok(Some(hello)) => return consider(context, &hello).await.map(drop),
        Ok(None) => {}
        Err(error) => tracing::warn!(site, %error, "starting without an answer from another site"),
    }
    Ok(())
}
