//! The warnings and errors that Duractor has recently logged in this process.

use std::{collections::BTreeMap, fmt, sync::OnceLock};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tracing::{Event, Level, Subscriber, field::Field};
use tracing_subscriber::layer::{Context, Layer};

use crate::api::LoggedProblem;

/// The number of different messages that are kept, and the length of each.
const MAX_MESSAGES: usize = 64;
const MAX_CHARS: usize = 500;

/// Each message with its number of occurrences and its latest time, once a recorder exists. This is
/// global, as the subscriber is.
static LOGGED: OnceLock<Mutex<Messages>> = OnceLock::new();

type Messages = BTreeMap<(Level, String), (u64, Instant)>;

fn messages() -> Option<MutexGuard<'static, Messages>> {
    Some(LOGGED.get()?.lock())
}

/// Returns a layer that lets `duractor doctor` report the warnings and errors that Duractor has
/// recently logged. It keeps their messages without the fields, which can have keys and payloads.
/// See [`log_filter`](crate::log_filter) for an example.
#[must_use]
pub fn log_recorder<S: Subscriber>() -> impl Layer<S> {
    LOGGED.get_or_init(Mutex::default);
    Recorder
}

struct Recorder;

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        if level > Level::WARN || !event.metadata().target().starts_with("duractor") {
            return;
        }
        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                message = format!("{value:?}").chars().take(MAX_CHARS).collect();
            }
        });
        let Some(mut all) = messages() else { return };
        let now = Instant::now();
        let known = all.entry((level, message)).or_insert((0, now));
        *known = (known.0 + 1, now);
        if all.len() > MAX_MESSAGES
            && let Some(oldest) = all.iter().min_by_key(|(_, (_, at))| *at).map(|it| it.0.clone())
        {
            all.remove(&oldest);
        }
    }
}

/// Forgets the warnings from before the node was ready. It has since joined and reached its peers.
pub(crate) fn forget_warnings() {
    if let Some(mut all) = messages() {
        all.retain(|(level, _), _| *level == Level::ERROR);
    }
}

/// Returns the kept messages, errors first, or `None` if the application has no recorder.
pub(crate) fn recent() -> Option<Vec<LoggedProblem>> {
    let describe = |((level, message), (count, at)): (&(Level, String), &(u64, Instant))| {
        let age_ms = at.elapsed().as_millis() as u64;
        LoggedProblem {
            error: *level == Level::ERROR,
            message: message.clone(),
            count: *count,
            age_ms,
        }
    };
    Some(messages()?.iter().map(describe).collect())
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::prelude::*;

    use super::*;

    #[test]
    fn recorder_keeps_a_bounded_number_of_duractors_problems_without_their_fields() {
        let _default = tracing_subscriber::registry().with(log_recorder()).set_default();
        (0..100).for_each(|n| tracing::warn!("problem {n}"));
        (0..2).for_each(|_| tracing::error!(entity = "secret", "it failed"));
        tracing::info!("all is well");
        tracing::error!(target: "application", "not ours");
        let all = recent().unwrap();
        assert_eq!((all.len(), all[0].error, all[0].count), (MAX_MESSAGES, true, 2));
        assert_eq!(all[0].message, "it failed");
        assert!(all[1..].iter().all(|it| !it.error && it.message.starts_with("problem")));
        forget_warnings();
        assert_eq!(recent().unwrap().len(), 1);
    }
}
