//! Streaming JSON lines to a user with the `payloads` permission.

use std::{io, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::{header, request::Parts},
    response::{IntoResponse, Response},
};
use duractor::{AskError, export::Marker, tenant::Tenant};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::time::Instant;

use crate::{api::User, context::Shared};

/// How long a stream may be silent before it sends a space, so that proxies keep it open.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

pub(super) fn respond(
    context: Shared,
    user: User,
    request: Parts,
    chunks: BoxStream<'static, Result<Bytes, AskError>>,
) -> Response {
    tracing::info!(user = user.name, path = request.uri.path(), "streaming payloads");
    let download = Download { context, request, limited_to: user.tenant, chunks: Some(chunks) };
    let body = stream::try_unfold(download, |mut download| async move {
        Ok::<_, io::Error>(download.next().await?.map(|chunk| (chunk, download)))
    });
    ([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(body)).into_response()
}

struct Download {
    context: Shared,
    request: Parts,
    /// The tenant to which the user was limited when the export began.
    limited_to: Option<Tenant>,
    /// `None` after a failure.
    chunks: Option<BoxStream<'static, Result<Bytes, AskError>>>,
}

impl Download {
    /// Returns the next part of the response. After a failure, that is a line with the cause, and
    /// then an error, which breaks the connection so that no client takes the response as complete.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let Some(chunks) = &mut self.chunks else {
            // Let the server send the cause first.
            tokio::task::yield_now().await;
            return Err(io::Error::other("the export failed"));
        };
        let started = Instant::now();
        let error = loop {
            let user = self.context.policy().users.authenticate(&self.request);
            if !user.is_ok_and(|user| user.payloads && user.tenant == self.limited_to) {
                break "the credentials were revoked".to_owned();
            }
            if self.context.stopping.get().is_some() {
                break "this node is stopping; use another node".to_owned();
            }
            match chunks.next().await {
                None => return Ok(None),
                Some(Err(AskError::Quarantined { entity, reason })) => {
                    break format!("cannot read {entity}: {reason}");
                }
                Some(Err(error)) => break error.to_string(),
                Some(Ok(lines)) if !lines.is_empty() => return Ok(Some(lines)),
                Some(Ok(_)) if started.elapsed() >= KEEP_ALIVE => return Ok(Some(" ".into())),
                Some(Ok(_)) => {}
            }
        };
        self.chunks = None;
        Ok(Some(Marker::Failed { error }.to_line().into()))
    }
}
