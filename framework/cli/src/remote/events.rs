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
    text::{name, time},
};

/// The server sends a comment every 10 seconds, so a longer silence means a dead connection.
const SILENCE: Duration = Duration::from_secs(35);
const MAX_EVENT_BYTES: usize = 1 << 20;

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
        let mut parser = Parser::default();
        let mut seen = 0;
        let cause = loop {
            let frame = match timeout(SILENCE, body.frame()).await {
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(error))) => break root_cause(&error),
                Ok(None) => break "the node is stopping, or the credentials were revoked".into(),
                Err(_) => break "the node has stopped responding".into(),
            };
            for json in parser.push(&frame.into_data().unwrap_or_default())? {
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

/// A parser of server-sent events.
#[derive(Default)]
struct Parser {
    line: Vec<u8>,
    data: String,
    next_id: Option<String>,
    /// The id of the last complete event.
    id: Option<String>,
}

impl Parser {
    /// Returns the data of each event that these bytes complete.
    fn push(&mut self, bytes: &[u8]) -> Result<Vec<String>> {
        let mut events = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if self.line.len() + self.data.len() > MAX_EVENT_BYTES {
                return Err(Exit::Failed.because("an event is larger than 1 MiB"));
            }
            if !piece.ends_with(b"\n") {
                continue;
            }
            let line = std::mem::take(&mut self.line);
            match String::from_utf8_lossy(&line).split_once(':') {
                Some(("data", data)) => self.data += data,
                Some(("id", id)) => self.next_id = Some(id.trim().to_owned()),
                None if line.trim_ascii().is_empty() => {
                    self.id.clone_from(&self.next_id);
                    events.extend(Some(std::mem::take(&mut self.data)).filter(|it| !it.is_empty()));
                }
                _ => {}
            }
        }
        Ok(events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_survive_any_chunking() {
        let stream =
            ": hi\nid: 0\n\nid: 1\r\ndata: \"é:\"\r\n\r\ndata: [1,\ndata: 2]\n\nid: 2\ndata: 3";
        for size in 1..stream.len() {
            let mut parser = Parser::default();
            let events = stream.as_bytes().chunks(size).flat_map(|it| parser.push(it).unwrap());
            let events: Vec<_> = events.map(|event| event.trim().to_owned()).collect();
            assert_eq!(events, ["\"é:\"", "[1,\n 2]"]);
            assert_eq!(parser.id.as_deref(), Some("1"));
        }
    }
}
