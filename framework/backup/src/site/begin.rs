//! Recording a site's first role.

use duractor::{
    EntityId, Seq, ShardId,
    site::{
        SiteRole,
        internal::{PrimaryTerm, SiteLineage, SiteRecord, SiteRuntime},
    },
};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::{
    context::{Context, LEADER, SHORT},
    error::{Result, rejected, unavailable},
    greet, rivals, role,
    wire::{Hello, OwnerRequest, PeerRequest},
};

/// The number of entities that are listed at a time.
const PAGE: usize = 1024;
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
        // The site is passive with or without a record.
        context.runtime.end_asking();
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
    let hello = context.ask_site::<Hello>(site, PeerRequest::Hello, SHORT).await;
    let history = match (hello, &context.backups) {
        (Ok(hello), _) => hello.history,
        (Err(_), Some(backups)) => {
            let (_, newest, _) = backups.latest_with_erasures().await?;
            first_term(context, (site, 0, ""), newest.writer.lineage)
        }
        (Err(error), None) => return Err(error),
    };
    Ok((site.clone(), history))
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
        // A site that falls silent has not withdrawn its answer.
        match reply {
            Ok(Some(hello)) => drop(context.state().heard.insert(site.to_string(), hello)),
            Ok(None) => drop(context.state().heard.remove(*site)),
            Err(_) => {}
        }
    }
    if context.state().heard.is_empty() {
        return Ok(None);
    }
    let is_empty = any_entity(context).await?.is_none();
    let state = context.state();
    let source = rivals::choose_source(first, is_empty, &state.heard)?;
    Ok(source.map(|(site, hello)| (site.clone(), hello.history.clone())))
}

async fn any_entity(context: &Context) -> Result<Option<EntityId>> {
    let map = context.map();
    let requests = map.shards().map(|shard| (shard, OwnerRequest::FindData)).collect();
    let found: Vec<Option<EntityId>> = context.ask_owners(&map, requests).await?;
    Ok(found.into_iter().flatten().next())
}

pub(super) async fn find_data(context: &Context, shard: ShardId) -> Result<Option<EntityId>> {
    let mut after = None;
    loop {
        let page = context.node.journal().entities(shard, after.as_ref(), PAGE).await?;
        after = page.get(PAGE - 1).cloned();
        let found = page.into_iter().find(SiteRuntime::is_shared);
        if found.is_some() || after.is_none() {
            return Ok(found);
        }
    }
}
