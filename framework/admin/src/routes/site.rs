//! Standby sites and migration, and the requests of other sites.

use std::time::Duration;

use axum::body::Bytes;
use duractor_backup::site::{self, Promotion, SiteError};
use tokio::time::timeout;

use crate::{
    api::{
        FollowRequest, PromoteRequest, Promoted, SitePeer, SiteRole, SiteStatus, SiteVerification,
        SwitchoverRequest,
    },
    routes::prelude::*,
};

const SUMMARY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(site_status));
    registry.add(Access::Admin, routes!(switch_over));
    registry.add(Access::Admin, routes!(promote));
    registry.add(Access::Admin, routes!(follow_site));
    registry.add(Access::Operator, routes!(verify_site));
    registry.add(Access::Operator, routes!(stop_verifying_site));
    registry.add(Access::Peer, routes!(answer_site));
}

/// Returns the cluster's role among its sites, its lag, and the roles of the others.
#[utoipa::path(get, path = "/api/v1/site", tag = "site",
    responses((status = OK, description = "The state of the site", body = SiteStatus)))]
async fn site_status(State(context): State<Shared>) -> ApiResult<SiteStatus> {
    let role = role(context.node()?.site_role());
    match context.site.get() {
        Some(site) => status(site.status().await?),
        None => Ok(Json(SiteStatus { role, ..SiteStatus::default() })),
    }
}

/// Makes this standby the primary without losing a write. The primary becomes its standby.
#[utoipa::path(post, path = "/api/v1/site/switchover", tag = "site", request_body = Option<SwitchoverRequest>,
    responses((status = OK, description = "The site is the primary", body = Promoted)))]
async fn switch_over(
    State(context): State<Shared>,
    JsonBody(request): JsonBody<SwitchoverRequest>,
) -> ApiResult<Promoted> {
    let site = context.site()?;
    promoted(if request.verified {
        site.verified_switchover().await
    } else {
        site.switchover().await
    })
}

/// Makes this standby the primary at its last complete cut. Later writes are lost.
#[utoipa::path(post, path = "/api/v1/site/promote", tag = "site", request_body = Option<PromoteRequest>,
    responses((status = OK, description = "The site is the primary", body = Promoted)))]
async fn promote(
    State(context): State<Shared>,
    JsonBody(request): JsonBody<PromoteRequest>,
) -> ApiResult<Promoted> {
    let mut options = Promotion::default();
    (options.force, options.discard_delayed) = (request.force, request.discard_delayed);
    promoted(context.site()?.promote(options).await)
}

/// Makes this standby read from another site.
#[utoipa::path(post, path = "/api/v1/site/follow", tag = "site", request_body = FollowRequest,
    responses((status = OK, description = "The state of the site", body = SiteStatus)))]
async fn follow_site(
    State(context): State<Shared>,
    JsonBody(request): JsonBody<FollowRequest>,
) -> ApiResult<SiteStatus> {
    status(context.site()?.follow(&request.source).await.map_err(unknown_outcome)?)
}

/// Starts comparing every entity of this standby with its source's. A new leader forgets this.
#[utoipa::path(post, path = "/api/v1/site/verification", tag = "site", request_body = Option<Reason>,
    responses((status = OK, description = "The state of the site", body = SiteStatus)))]
async fn verify_site(State(context): State<Shared>, _: JsonBody<Reason>) -> ApiResult<SiteStatus> {
    status(context.site()?.verify().await?)
}

/// Ends the verification, and forgets its result.
#[utoipa::path(post, path = "/api/v1/site/verification/cancel", tag = "site", request_body = Option<Reason>,
    responses((status = OK, description = "The state of the site", body = SiteStatus)))]
async fn stop_verifying_site(
    State(context): State<Shared>,
    _: JsonBody<Reason>,
) -> ApiResult<SiteStatus> {
    status(context.site()?.stop_verifying().await?)
}

/// Answers another site. The format is internal. This also needs the `payloads` permission, and is
/// neither audited nor rate limited.
#[utoipa::path(post, path = "/api/v1/site/peer", tag = "site",
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = OK, description = "The reply", body = String, content_type = "application/octet-stream")))]
async fn answer_site(State(context): State<Shared>, request: Bytes) -> Result<Bytes, ApiError> {
    Ok(context.site()?.answer(&request).await?)
}

fn unknown_outcome(error: SiteError) -> ApiError {
    match error {
        SiteError::Unavailable(reason) => ErrorCode::OutcomeUnknown.because(reason),
        error => error.into(),
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

/// Returns the state of the site if it has a name, without waiting long for the cluster leader.
pub(super) async fn summary(context: &Shared, node: &Node) -> Option<SiteStatus> {
    let asked = timeout(SUMMARY_TIMEOUT, context.site.get()?.status()).await;
    let known = asked.ok().and_then(|it| status(it.ok()?).ok());
    Some(known.map_or_else(
        || SiteStatus {
            name: Some(context.policy().config.site.name.clone()),
            role: role(node.site_role()),
            problems: vec!["the cluster leader did not report the site's state".to_owned()],
            ..SiteStatus::default()
        },
        |Json(status)| status,
    ))
}

pub(super) fn role(role: duractor::site::SiteRole) -> SiteRole {
    match role {
        duractor::site::SiteRole::Primary => SiteRole::Primary,
        duractor::site::SiteRole::Paused => SiteRole::Paused,
        duractor::site::SiteRole::Standby => SiteRole::Standby,
        _ => SiteRole::Fenced,
    }
}

fn promoted(result: Result<site::Promoted, SiteError>) -> ApiResult<Promoted> {
    let site::Promoted { lineage, pause, lost_after, .. } = result.map_err(unknown_outcome)?;
    let lost_after_ms = lost_after.map(|it| it.0);
    Ok(Json(Promoted { lineage, pause_ms: pause.map(millis), lost_after_ms }))
}

fn status(status: site::SiteStatus) -> ApiResult<SiteStatus> {
    let peer = |it: site::PeerStatus| SitePeer {
        name: it.name,
        role: it.role.map(role),
        merge_lag_ms: it.merge_lag.map(millis),
    };
    let verification = status.verification.map(|it| SiteVerification {
        entities: it.entities,
        complete: it.is_complete,
        mismatch: it.mismatch,
    });
    Ok(Json(SiteStatus {
        name: Some(status.name),
        role: role(status.role),
        primary: Some(status.primary),
        source: status.source,
        lag_ms: status.lag.map(millis),
        events: status.events,
        verification,
        peers: status.peers.into_iter().map(peer).collect(),
        problems: status.problems,
    }))
}
