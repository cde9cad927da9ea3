//! Recording a site's first role.

use std::time::Duration;

use duractor::{
    Seq,
    site::{
        SiteRole,
        internal::{PrimaryTerm, SiteLineage, SiteRecord},
    },
};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::{
    chain,
    contents::{self, any_entity},
    context::{Context, LEADER, SHORT, State},
    error::{Result, is_unnamed, no_role, rejected, unavailable},
    greet, rivals, role,
    wire::{Hello, PeerRequest, Trailing},
};

/// How long an empty cluster waits for a site that has just got its settings to record a role. That
/// site may be waiting for this one.
const FIRST_ROLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The range of the random part of a new standby's lineage, which tells two standbys apart.
const LINEAGE_SPREAD: u64 = 512;

/// A standby's source, and that site's history.
type Source = (String, Vec<PrimaryTerm>);

/// Records a role unless the cluster has one. Silent peers are asked again up to `until`.
pub(super) async fn begin(context: &Context, until: Instant) -> Result<()> {
    let settings = context.settings();
    let entropy = &context.node.env().entropy;
    context.runtime.confirm(LEADER).await?;
    if !context.node.knows_lineage() {
        return Err(unavailable("the cluster is still forming"));
    }
    if let Some((_, record)) = context.runtime.record() {
        let renamed = || rejected(format!("site.name must stay {:?}", record.name));
        return (record.name == settings.name).then_some(()).ok_or_else(renamed);
    }
    let id = entropy.next_u64();
    let lineage = context.runtime.base_lineage();
    let mut record = SiteRecord {
        name: settings.name.clone(),
        id,
        role: SiteRole::Primary,
        source: settings.follow.clone(),
        history: first_term(context, (&settings.name, id, &settings.address), lineage),
        lineage: None,
        diverged_after: None,
    };
    // A restored site starts as a primary, and is fenced before it serves if another outranks it.
    let source = if !settings.follow.is_empty() && role::promoted(context).await?.1 == 0 {
        Some(configured_source(context).await?)
    } else if context.node.lineage().restore_point().is_none() && !planted!(ServesUnasked) {
        find_source(context, &record.history, until).await?
    } else {
        None
    };
    if let Some(source) = source {
        (record.source, record.history) = source;
        // The standby's positions are its own, so cursors of another site must not pass for them.
        let mut lineage = role::next_lineage(context, &record, 0, 0)?;
        lineage.number += entropy.next_u64() % LINEAGE_SPREAD;
        (record.role, record.lineage) = (SiteRole::Standby, Some(lineage));
    }
    role::commit(context, Seq::ZERO, &record).await
}

fn first_term(
    context: &Context,
    (site, id, address): (&str, u64, &str),
    number: u64,
) -> Vec<PrimaryTerm> {
    let lineage = SiteLineage { number, at: context.now(), base: number, offset: 0 };
    let site = site.to_owned();
    let address = address.to_owned();
    vec![PrimaryTerm { site, id, address, lineage, start: Vec::new(), forced_at: None }]
}

async fn configured_source(context: &Context) -> Result<Source> {
    if let Some(entity) = any_entity(context).await? {
        return Err(rejected(format!(
            "a standby must start empty, but this cluster has entities of the kind {:?}; remove \
             site.follow, or start it with empty data",
            entity.kind()
        )));
    }
    let site = &context.settings().follow;
    if context.backups.is_none() && !context.peers().contains(site.as_str()) {
        return Err(rejected(format!("site.follow is {site:?}, which is not in site.peers")));
    }
    // The site is passive with or without a record.
    context.runtime.end_asking();
    let hello = context.ask_site::<Hello>(site, PeerRequest::Hello, SHORT).await;
    let history = match (hello, &context.backups) {
        (Ok(hello), _) if hello.role == SiteRole::Fenced => {
            return successor(context, site, hello.history);
        }
        (Ok(hello), _) => hello.history,
        (Err(_), Some(backups)) => {
            let (_, newest, _) = backups.latest_with_erasures().await?;
            first_term(context, (site, 0, ""), newest.writer.lineage)
        }
        (Err(error), None) if error == no_role(site) => {
            return chain::check(context, Vec::new(), site).await.and(Err(error));
        }
        (Err(error), None) => return Err(error),
    };
    Ok((site.clone(), history))
}

/// Returns the primary that a fenced site names. A fenced site never sends changes again.
fn successor(context: &Context, fenced: &str, history: Vec<PrimaryTerm>) -> Result<Source> {
    match history.last().map(|term| term.site.clone()) {
        Some(primary) if primary != fenced && context.peers().contains(&*primary) => {
            Ok((primary, history))
        }
        _ => Err(rejected(format!(
            "site.follow is {fenced:?}, which is fenced; set it to the primary, and add that site \
             to site.peers"
        ))),
    }
}

/// Asks the other sites whether this cluster may become a primary with the history `first`.
async fn find_source(
    context: &Context,
    first: &[PrimaryTerm],
    until: Instant,
) -> Result<Option<Source>> {
    let peers = context.peers();
    let polls: Vec<_> = peers.iter().map(|site| greet::poll(context, site, until)).collect();
    for (site, reply) in peers.iter().zip(join_all(polls).await) {
        record_reply(&mut context.state(), site, reply);
    }
    let unnamed = context.state().unnamed.keys().next().cloned();
    if unnamed.is_none() && context.state().heard.is_empty() {
        return Ok(None);
    }
    let is_empty = any_entity(context).await?.is_none();
    if !is_empty {
        challenge_primaries(context, first).await?;
    }
    let state = context.state();
    match (rivals::choose_source(first, is_empty, &state.heard)?, unnamed) {
        (None, Some(site)) if is_empty => Err(rejected(format!(
            "this cluster is empty, but {site} runs without site.name and may have data; give it \
             its site settings, or remove it from site.peers"
        ))),
        (source, _) => Ok(source.map(|(site, hello)| (site.clone(), hello.history.clone()))),
    }
}

fn record_reply(state: &mut State, site: &str, reply: Result<Option<Hello>>) {
    match reply {
        Ok(Some(hello)) => {
            state.unnamed.remove(site);
            state.heard.insert(site.to_owned(), hello);
        }
        Ok(None) => {
            state.heard.remove(site);
            if let Some(named) = state.unnamed.get_mut(site)
                && named.get_or_insert_with(Instant::now).elapsed() >= FIRST_ROLE_TIMEOUT
            {
                state.unnamed.remove(site);
            }
        }
        Err(error) if is_unnamed(&error) => drop(state.unnamed.insert(site.to_owned(), None)),
        // A site that falls silent has not withdrawn its answer.
        Err(_) => {}
    }
}

/// Has the primaries fenced that this cluster would outrank. If it is outranked itself, it stays
/// without a role, so that other settings can still start it.
async fn challenge_primaries(context: &Context, first: &[PrimaryTerm]) -> Result<()> {
    let unrelated = rivals::unrelated_primaries(first, &context.state().heard);
    for (site, is_followed) in unrelated {
        let mut age = contents::age(context).await;
        // A stray directory must not replace a primary that other sites rely on, unless that is
        // empty.
        age.created.take_if(|_| is_followed);
        let standing = Trailing(Some((0, Trailing(Some(age)))));
        let ours = Hello { role: SiteRole::Primary, history: first.to_vec(), standing };
        let theirs = greet::challenge(context, &site, ours).await?;
        context.state().heard.insert(site, theirs);
    }
    Ok(())
}
