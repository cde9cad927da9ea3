//! Following the stream of cluster events.

use std::time::Duration;

use axum::http::HeaderValue;
use clap::Args;
use duractor_admin::api::NodeEvent;
use http_body_util::BodyExt;
use tokio::time::timeout;

use super::Remote;
use crate::{
    client::{Reply, Route, root_cause},
    failure::{Exit, Result},
    parse::EventParser,
    text::{name, time},
};

/// The server sends a comment every 10 seconds, so a longer silence means a dead connection.
const SILENCE: Duration = Duration::from_secs(35);

#[derive(Args)]
pub(crate) struct Follow {
    /// Resume after the event with this id, which must come from the same node
    #[arg(long, value_name = "ID", value_parser = |id: &str| HeaderValue::from_str(id))]
    after: Option<HeaderValue>,
    /// Exit after this many events
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

impl Remote<'_> {
    pub(crate) async fn events(&self, Follow { after, count }: Follow) -> Result {
        let mut body = self.client.events(Route::api("events"), after).await?;
        self.out.note("Waiting for events.");
        let mut parser = EventParser::default();
        let mut seen = 0;
        let cause = loop {
            let frame = match timeout(SILENCE, body.frame()).await {
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(error))) => break root_cause(&error),
                Ok(None) => break "the node is stopping, or the credentials were revoked".into(),
                Err(_) => break "the node has stopped responding".into(),
            };
            let events = parser.push(&frame.into_data().unwrap_or_default());
            for json in events.map_err(|error| Exit::Failed.because(error))? {
                let value = serde_json::from_str(&json)
                    .map_err(|error| Exit::Failed.because(format!("invalid event: {error}")))?;
                Reply { json, value }.print(self.out, |out, it: &NodeEvent| {
                    let at = time(it.at_ms);
                    out.line(format!("{at}  {:18}  {}", name(it.event_type), it.message));
                });
                seen += 1;
                if Some(seen) == count || self.out.is_closed() {
                    return Ok(());
                }
            }
        };
        let resume = parser.id.map(|id| format!("; resume with --after {id}")).unwrap_or_default();
        Err(Exit::Unreachable.because(format!("the stream ended: {cause}{resume}")))
    }
}
