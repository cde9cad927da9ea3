//! Recording a site's first role, and learning of promotions from the other sites.

use duractor::{
    EntityId, Seq, ShardId,
    site::{
        SiteRole,
        internal::{PrimaryTerm, SiteLineage, SiteRecord, SiteRuntime, SiteStream},
    },
};

use super::{
    context::{Context, LEADER, SHORT, term_of},
    error::{Result, rejected, unavailable},
    history,
    inbox::Inbox,
    wire::{Hello, OwnerRequest, PeerRequest},
};

/// The number of entities that are listed at a time.
const PAGE: usize = 1024;
/// The range of the random part of a new standby's lineage, which tells two standbys apart.
const LINEAGE_SPREAD: u64 = 512;

/// Replaces the record at `version`. Each node notices that shortly afterwards.
pub(super) async fn commit(context: &Context, version: Seq, record: &SiteRecord) -> Result<()> {
    context.store((SiteStream::Role, version), record, None).await?;
    let role = record.role;
    let primary = &term_of(record)?.site;
    match role {
        SiteRole::Fenced => {
            tracing::error!(primary, "another site was promoted; this site is fenced")
        }
        _ => tracing::info!(?role, primary, "recorded the site's role"),
    }
    Ok(context.runtime.refresh().await?)
}

/// Returns a lineage that follows the current primary's and this site's own, and `unknown` more.
pub(super) fn next_lineage(
    context: &Context,
    record: &SiteRecord,
    unknown: u64,
    epoch: u64,
) -> Result<SiteLineage> {
    let own = (context.runtime.base_lineage(), epoch);
    let now = context.now();
    let previous = [term_of(record)?.lineage].into_iter().chain(record.lineage);
    let next: Option<Vec<_>> =
        previous.map(|it| SiteLineage::after((it, unknown), own, now)).collect();
    let highest = next.and_then(|next| next.into_iter().max_by_key(|it| it.number));
    highest.ok_or_else(|| rejected("a site's clock is decades in the future"))
}

/// Records the role that the settings ask for, unless the cluster has one.
pub(super) async fn begin(context: &Context) -> Result<()> {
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
    let first = |site: &str, id, address: &str, number| {
        let lineage = SiteLineage { number, at: context.now(), base: number, offset: 0 };
        let site = site.to_owned();
        let address = address.to_owned();
        vec![PrimaryTerm { site, id, address, lineage, start: Vec::new(), forced_at: None }]
    };
    let name = settings.name.clone();
    let source = settings.follow.clone();
    let id = entropy.next_u64();
    let history = first(&name, id, &settings.address, context.runtime.base_lineage());
    let role = SiteRole::Primary;
    let mut record =
        SiteRecord { name, id, role, source, history, lineage: None, diverged_after: None };
    if !settings.follow.is_empty() {
        check_empty(context).await?;
        let hello = context.ask_site::<Hello>(&settings.follow, PeerRequest::Hello, SHORT).await;
        record.history = match (hello, &context.backups) {
            (Ok(hello), _) => hello.history,
            (Err(_), Some(backups)) => {
                let (_, newest, _) = backups.latest_with_erasures().await?;
                first(&settings.follow, 0, "", newest.writer.lineage)
            }
            (Err(error), None) => return Err(error),
        };
        // The standby's positions are its own, so cursors of another site must not pass for them.
        let mut lineage = next_lineage(context, &record, 0, 0)?;
        lineage.number += entropy.next_u64() % LINEAGE_SPREAD;
        (record.role, record.lineage) = (SiteRole::Standby, Some(lineage));
    }
    commit(context, Seq::ZERO, &record).await
}

async fn check_empty(context: &Context) -> Result<()> {
    let map = context.map();
    let requests = map.shards().map(|shard| (shard, OwnerRequest::FindData)).collect();
    let found: Vec<Option<EntityId>> = context.ask_owners(&map, requests).await?;
    found.into_iter().flatten().next().map_or(Ok(()), |entity| {
        Err(rejected(format!(
            "a standby must start empty, but this cluster has entities of the kind {:?}; remove \
             site.follow, or start it with empty data",
            entity.kind()
        )))
    })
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

/// Exchanges histories with another site, and returns its role.
pub(super) async fn greet(context: &Context, site: &str) -> Result<SiteRole> {
    let hello = context.ask_site::<Hello>(site, PeerRequest::Hello, SHORT).await;
    context.state().peers.entry(site.into()).or_default().role =
        hello.as_ref().ok().map(|it| it.role);
    let Hello { role, history } = hello?;
    learn(context, &history).await.map(|()| role)
}

/// Adopts another site's history if it is newer.
pub(super) async fn learn(context: &Context, theirs: &[PrimaryTerm]) -> Result<()> {
    if history::is_newer(&context.record()?.1.history, theirs) {
        let _turn = context.turn.lock().await;
        adopt(context, theirs).await?;
    }
    Ok(())
}

/// Like [`learn`], for a caller that has the turn.
pub(super) async fn adopt(context: &Context, theirs: &[PrimaryTerm]) -> Result<()> {
    let mut inbox = Inbox::open(context).await?;
    let (version, ours) = context.record()?;
    if !history::is_newer(&ours.history, theirs) {
        return Ok(());
    }
    // The save fails an earlier write to the inbox whose outcome is unknown.
    inbox.apply(std::time::Duration::MAX).await?;
    inbox.save().await?;
    commit(context, version, &history::adopt(&ours, inbox.progress.received.as_ref(), theirs)).await
}
