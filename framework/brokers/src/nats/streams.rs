//! Checking that a stream can be read without losses, and finding its bounds.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use async_nats::jetstream::{
    ErrorCode,
    context::GetStreamErrorKind,
    stream::{Config, Info, RetentionPolicy, Stream},
};
use duractor::broker::{Bounds, BrokerError};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::connection::{Connection, unavailable};

/// What this process has learned about the streams that it reads.
#[derive(Default)]
pub(super) struct Streams(Mutex<BTreeMap<String, Known>>);

#[derive(Default)]
struct Known {
    /// Two earlier ends of a mirror with their times, which are half its age limit apart.
    ends: Option<[(SystemTime, u64); 2]>,
    /// The stream is read without a consumer until this time.
    direct_until: Option<Instant>,
}

pub(super) async fn get(connection: &Connection, name: &str) -> Result<Stream, BrokerError> {
    let stream = connection.call(("STREAM.INFO", name), connection.jetstream.get_stream(name));
    stream.await?.map_err(|error| match error.kind() {
        GetStreamErrorKind::JetStream(it) if it.error_code() == ErrorCode::STREAM_NOT_FOUND => {
            BrokerError::NotFound(name.to_owned())
        }
        GetStreamErrorKind::Request => unavailable(format!(
            "JetStream does not answer; check that it is enabled, and nats.domain: {error}"
        )),
        _ => unavailable(error),
    })
}

/// Describes a setting with which a stream removes messages while it keeps older ones.
fn removes_from_middle(config: &Config) -> Option<&'static str> {
    let has_subject_limit = config.max_messages_per_subject > 0 && !config.discard_new_per_subject;
    (has_subject_limit.then_some("has a limit per subject"))
        .or(config.allow_message_ttl.then_some("allows a TTL per message"))
        .or(config.allow_rollup.then_some("allows rollups"))
}

impl Streams {
    fn with<T>(&self, name: &str, run: impl FnOnce(&mut Known) -> T) -> T {
        run(self.0.lock().entry(name.to_owned()).or_default())
    }

    /// Makes readers do without a consumer for some time.
    pub(super) fn avoid_consumers(&self, name: &str, time: Duration) {
        self.with(name, |it| it.direct_until = Some(Instant::now() + time));
    }

    pub(super) fn avoids_consumers(&self, name: &str) -> bool {
        self.with(name, |it| it.direct_until.is_some_and(|until| Instant::now() < until))
    }

    /// Returns a stream that keeps its messages after they are read, with its bounds.
    pub(super) async fn readable(
        &self,
        connection: &Connection,
        name: &str,
    ) -> Result<(Stream, Bounds), BrokerError> {
        let stream = get(connection, name).await?;
        let info = stream.cached_info();
        if info.config.retention != RetentionPolicy::Limits {
            return Err(BrokerError::Rejected(format!(
                "the stream {name:?} needs limits retention"
            )));
        }
        if let Some(setting) = removes_from_middle(&info.config) {
            return Err(BrokerError::Rejected(format!(
                "the stream {name:?} {setting}, which could remove unread records; use a stream \
                 that is limited only by age or size"
            )));
        }
        // The replicas of a stream without a leader may answer with old bounds.
        if info.cluster.as_ref().is_some_and(|it| it.leader.is_none()) {
            return Err(unavailable(format!("the stream {name:?} has no leader")));
        }
        let first = match info.config.mirror {
            Some(_) => self.first_of_mirror(info, connection.jetstream.client().max_payload()),
            None => info.state.first_sequence,
        };
        let (first, end) = (first.max(1), info.state.last_sequence + 1);
        let topic_id = Some(info.created.unix_timestamp_nanos() as u64);
        Ok((stream, Bounds { first, end, topic_id }))
    }

    /// Returns the lowest offset that a mirror's limits cannot have removed.
    ///
    /// A mirror skips the offsets of the messages that it does not copy, which raises its first
    /// offset as retention does. A message that came after a recent end cannot have expired yet.
    #[allow(clippy::disallowed_methods, reason = "a real broker is never simulated")]
    fn first_of_mirror(&self, Info { config, state, created, .. }: &Info, largest: usize) -> u64 {
        let (now, created) = (SystemTime::now(), SystemTime::from(*created));
        let end = state.last_sequence + 1;
        let ends = self.with(&config.name, |known| {
            let old = known.ends.filter(|[_, newer]| newer.0 >= created && newer.1 <= end);
            let [older, newer] = old.unwrap_or([(created, 1); 2]);
            let is_due = !config.max_age.is_zero() && now >= newer.0 + config.max_age / 2;
            *known.ends.insert(if is_due { [newer, (now, end)] } else { [older, newer] })
        });
        let is_below = |used: u64, limit: i64| limit <= 0 || used < limit as u64;
        let has_room = is_below(state.messages, config.max_messages)
            && is_below(state.bytes + 2 * largest as u64, config.max_bytes);
        let is_recent = |time| config.max_age.is_zero() || now < time + config.max_age;
        let kept = ends.into_iter().filter(|it| has_room && is_recent(it.0));
        kept.map(|it| it.1).fold(state.first_sequence, u64::min)
    }
}
