//! The background tasks. Every node reads the role, and the owner of shard 0 runs the others.

use std::time::Duration;

use duractor::site::SiteRole;
use futures_util::{FutureExt, future::join_all};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    begin::begin,
    chain,
    context::{Context, FOLLOWING, LEADER, SHORT, State},
    error::Result,
    follow, greet,
    merge::Merger,
    promote, role,
};

/// How often a node reads the role from its replica, and checks whether it leads.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the sites exchange their histories.
const HELLO_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(context: &Context) {
    loop {
        read_role_until(context, true).await;
        context.state().since = Some(context.now());
        tokio::select! {
            biased;
            () = read_role_until(context, false) => {}
            () = lead(context) => {}
        }
        *context.state() = State::default();
    }
}

async fn read_role_until(context: &Context, leads: bool) {
    while context.runtime.leads(LEADER) != leads {
        sleep(POLL_INTERVAL).await;
        context.note("read the role", context.runtime.refresh().await.map_err(Into::into));
        if context.runtime.is_asking()
            && !context.runtime.leads(LEADER)
            && let Err(error) = context.runtime.end_asking_with_leader(SHORT).await
        {
            tracing::debug!(%error, "cannot confirm the site's role; will retry");
        }
    }
}

async fn lead(context: &Context) {
    let until = Instant::now() + Duration::from_millis(context.settings().startup_wait_ms);
    while context.note("join the sites", join(context, until).boxed().await).is_none() {
        sleep(POLL_INTERVAL).await;
    }
    let mut tasks = vec![
        keep_following(context).boxed(),
        limit_pauses(context).boxed(),
        keep_promotion(context).boxed(),
    ];
    for site in context.peers() {
        tasks.push(keep_greeting(context, site).boxed());
        if !context.runtime.multi_site_kinds().is_empty() {
            tasks.push(keep_merging(context, site).boxed());
        }
    }
    join_all(tasks).await;
}

async fn join(context: &Context, until: Instant) -> Result<()> {
    begin(context, until).await?;
    greet::confirm_role(context, until).await
}

/// Makes up for a promotion under a release that kept none in the backups.
async fn keep_promotion(context: &Context) {
    loop {
        let keep = async {
            let _turn = context.turn.lock().await;
            let (_, record) = context.record()?;
            role::keep_promotion(context, &record).await
        };
        if context.note("record the promotion", keep.await).is_some() {
            return;
        }
        sleep(HELLO_INTERVAL).await;
    }
}

async fn keep_following(context: &Context) {
    loop {
        let next = Instant::now() + context.interval();
        if context.note(FOLLOWING, follow::step(context).await) != Some(true) {
            sleep_until(next).await;
        }
    }
}

async fn keep_merging(context: &Context, site: &str) {
    let activity = format!("merge the multi-site entities of {site}");
    let backlogs = format!("merge every multi-site entity of {site}");
    let mut merger = Merger::default();
    loop {
        let next = Instant::now() + context.interval();
        let has_more = context.note(&activity, merger.step(context, site).await);
        context.note(&backlogs, merger.check_backlogs());
        if has_more != Some(true) {
            sleep_until(next).await;
        }
    }
}

async fn keep_greeting(context: &Context, site: &str) {
    let activity = format!("reach {site}");
    let relaying = format!("reach a primary through {site}");
    loop {
        let role = context.note(&activity, greet::greet(context, site).await);
        let is_source = context
            .record()
            .is_ok_and(|(_, record)| record.role == SiteRole::Standby && record.source == site);
        // Any other fault of the source makes this site's own requests for changes fail.
        let checked = match is_source && role == Some(SiteRole::Standby) {
            true => chain::check(context, Vec::new(), site).await,
            false => Ok(()),
        };
        context.note(&relaying, checked);
        sleep(HELLO_INTERVAL).await;
    }
}

/// Resumes a primary whose successor has not taken over in time.
async fn limit_pauses(context: &Context) {
    let limit = Duration::from_millis(context.settings().max_pause_ms);
    let mut seen = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let pause =
            context.runtime.record().filter(|it| it.1.role == SiteRole::Paused).map(|it| it.0);
        seen = pause
            .map(|pause| seen.filter(|(it, _)| *it == pause).unwrap_or((pause, Instant::now())));
        let resumed = match seen.filter(|(_, since)| since.elapsed() >= limit) {
            Some((pause, _)) => promote::resume(context, pause).await,
            None => Ok(()),
        };
        context.note("end a pause", resumed);
    }
}
