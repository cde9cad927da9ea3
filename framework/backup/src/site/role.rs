//! Recording a site's role, and learning of promotions from the other sites.

use duractor::{
    Seq,
    site::{
        SiteRole,
        internal::{PrimaryTerm, SiteLineage, SiteRecord, SiteStream},
    },
};

use super::{
    context::{Context, term_of},
    error::{Result, rejected},
    history,
    inbox::Inbox,
    rivals,
};

/// Replaces the record at `version`. Each node notices that shortly afterwards.
pub(super) async fn commit(context: &Context, version: Seq, record: &SiteRecord) -> Result<()> {
    keep_promotion(context, record).await?;
    context.store((SiteStream::Role, version), record, None).await?;
    let role = record.role;
    let primary = &term_of(record)?.site;
    match role {
        SiteRole::Fenced => {
            tracing::error!(primary, "another site is the primary; this site is fenced")
        }
        _ => tracing::info!(?role, primary, "recorded the site's role"),
    }
    Ok(context.runtime.refresh().await?)
}

/// Returns the lineage that this site's last promotion began, or 0, after the value's version.
pub(super) async fn promoted(context: &Context) -> Result<(Seq, u64)> {
    context.load_from(&context.runtime.promotion_stream()?).await
}

/// Stores a primary's promotion where a restore keeps it, which the record is not.
pub(super) async fn keep_promotion(context: &Context, record: &SiteRecord) -> Result<()> {
    let promotion = rivals::last_promotion(&record.history);
    let (version, known) = promoted(context).await?;
    if record.role == SiteRole::Primary && promotion > known {
        context.store_in((context.runtime.promotion_stream()?, version), &promotion, None).await?;
    }
    Ok(())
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
    let received = inbox.progress.received.as_ref().filter(|_| !inbox.progress.feed.has_diverged);
    commit(context, version, &history::adopt(&ours, received, theirs)).await
}
