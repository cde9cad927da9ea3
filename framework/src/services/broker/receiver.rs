//! Sending records to their entity, and giving up on one that the entity keeps rejecting.
//!
//! The entity stores the highest number from each sender with the command's events, and ignores
//! lower ones. A record that is sent while its predecessor is incomplete names that predecessor, and
//! is refused unless that has been executed.
//!
//! A deposed reader may execute a record while its successor gives up on it, so the entity decides.
//! It stores the abandonment in place of the execution, and reports it to every reader that sends
//! the record. No reader continues with that entity until the dead letter is committed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesOrdered};

use super::{
    progress::COMMAND_TIMEOUT,
    source::{MULTI_SITE, Route},
};
use crate::{
    Command,
    codec::command::{decode_reply, encode_reply},
    entity::{
        context::Context,
        erased::{DynEntity, DynState},
        erased_effect::{ErasedEffect, Options},
        error::{AskError, is_unreadable},
        system_state::{
            DedupResult, Origin, Reserved, SystemRequest, SystemState,
            inbox::{PartitionId, SenderId},
        },
    },
    runtime::{
        actor::work::is_rejection,
        dispatch::{ask, dispatch},
        node_context::NodeContext,
        service::Inbound,
        system_commands::{SystemCommand, offer},
    },
    services::projection::mask_key,
    support::task::{Backoff, deadline},
};

/// The number of rejections after which a record is abandoned.
const ATTEMPTS: u32 = 3;
/// The delays between attempts that complete no record.
const BACKOFF: Backoff = Backoff::from_millis(50, 2_000);
/// The most bytes of a reason that are stored.
const MAX_REASON_BYTES: usize = 400;

/// A record with the number under which its entity remembers it. Numbers start at 1.
pub(super) struct Numbered {
    pub(super) number: u64,
    pub(super) hash: u64,
    pub(super) route: Route,
}

/// The result of sending consecutive records to one entity.
pub(super) struct Round {
    /// The number of records, from the first, that have taken effect.
    pub(super) executed: usize,
    /// Why the next record is a dead letter, if it is.
    pub(super) rejected: Option<String>,
}

/// The sender of one partition's records to one entity.
pub(super) struct Sender<'a> {
    shared: &'a Arc<NodeContext>,
    from: &'a PartitionId,
    rejections: u32,
    backoff: Backoff,
}

/// Shortens a reason to the length that is stored.
pub(super) fn brief(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
    reason
}

impl<'a> Sender<'a> {
    pub(super) fn new(shared: &'a Arc<NodeContext>, from: &'a PartitionId) -> Self {
        Self { shared, from, rejections: 0, backoff: BACKOFF }
    }

    /// Sends records together, once all earlier ones are complete. If that completes none, returns
    /// the reason and the delay before the next attempt.
    pub(super) async fn send(
        &mut self,
        records: &[Arc<Numbered>],
    ) -> Result<Round, (String, Duration)> {
        let before = [0].into_iter().chain(records.iter().map(|it| it.number));
        let mut replies = FuturesOrdered::new();
        for (record, after) in records.iter().zip(before) {
            replies.push_back(execute(self.shared, self.from, record, after));
        }
        let mut round = Round { executed: 0, rejected: None };
        while round.rejected.is_none()
            && let Some(mut reply) = replies.next().await
        {
            if round.executed == 0
                && let Err(error) = reply
            {
                reply = self.failed(&records[0], error).await;
            }
            match reply {
                Ok(None) => round.executed += 1,
                Ok(reason) => round.rejected = reason,
                Err(_) if round.executed > 0 => break,
                Err(error) => return Err((describe(&records[0], &error), self.backoff.advance())),
            }
        }
        (self.rejections, self.backoff) = (0, BACKOFF);
        Ok(round)
    }

    /// Gives up on a record if that is due. Returns what [`execute`] does.
    async fn failed(
        &mut self,
        record: &Numbered,
        error: AskError,
    ) -> Result<Option<String>, AskError> {
        if matches!(error, AskError::Erased { .. }) {
            return Ok(Some(describe(record, &error)));
        }
        // These end with an upgrade, a change of the site's role, or the entity's own progress.
        let may_pass = is_unreadable(&error)
            || matches!(error, AskError::Standby { .. } | AskError::LimitReached { .. });
        self.rejections += u32::from(is_rejection(&error) && !may_pass);
        if self.rejections < ATTEMPTS {
            return Err(error);
        }
        let (from, reason) = (SenderId::Partition(self.from.clone()), describe(record, &error));
        let abandon = Abandon { from, number: record.number, reason };
        ask(self.shared, &record.route.to, &abandon, (true, deadline(COMMAND_TIMEOUT))).await
    }
}

/// Sends a record, and returns the reason if it was abandoned instead of executed.
async fn execute(
    shared: &Arc<NodeContext>,
    from: &PartitionId,
    Numbered { number, route, .. }: &Numbered,
    after: u64,
) -> Result<Option<String>, AskError> {
    if shared.registry(route.to.kind()).is_some_and(|it| it.settings().multi_site) {
        return Ok(Some(MULTI_SITE.to_owned()));
    }
    let origin = Origin::Record { from: from.clone(), number: *number, after };
    let options = Options::durable(origin, route.metadata.clone());
    let reply =
        dispatch(shared, &route.to, &route.call, options, (true, deadline(COMMAND_TIMEOUT)));
    Ok(abandonment(&reply.await?))
}

/// Returns the reason in a stored reply that stands for an abandonment.
fn abandonment(reply: &[u8]) -> Option<String> {
    let (name, _) = postcard::take_from_bytes::<&str>(reply).ok()?;
    (name == Abandon::NAME).then(|| decode_reply::<Abandon>(reply).ok())??
}

/// Describes an error without the entity's key, because an erasure does not reach the text.
fn describe(record: &Numbered, error: &AskError) -> String {
    brief(mask_key(&error.to_string(), record.route.to.local_key(), "KEY"))
}

/// Abandons a record unless it was executed. Replies with the stored reason if it is abandoned.
#[derive(Command)]
#[command(name = "duractor.abandon-record", reply = Option<String>)]
pub(super) struct Abandon {
    from: SenderId,
    number: u64,
    reason: String,
}

pub(super) async fn answer(inbound: Inbound<Abandon>) -> Result<Option<String>, AskError> {
    let Inbound { shared, entity, options, command: Abandon { from, number, reason }, .. } =
        inbound;
    let unknown = || AskError::unknown_command(entity.kind(), Abandon::NAME);
    let kind = shared.registry(entity.kind()).ok_or_else(unknown)?;
    let SenderId::Partition(from) = from else { return Err(unknown()) };
    let reply = encode_reply::<Abandon>(&Some(reason)).map_err(AskError::Codec)?;
    let command = Abandoning { from, number, reply, known: DedupResult::New };
    offer(&kind, &entity, command, options.deadline)?.await
}

struct Abandoning {
    from: PartitionId,
    number: u64,
    reply: Bytes,
    known: DedupResult,
}

impl SystemCommand for Abandoning {
    type Reply = Option<String>;
    const NAME: &'static str = "(abandon record)";
    const IS_ACCEPTED_WORK: bool = true;

    fn inspect(&mut self, meta: &SystemState) {
        let (from, number) = (self.from.clone(), self.number);
        self.known = meta.classify(&Origin::Record { from, number, after: 0 });
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        let (from, reply) = (SenderId::Partition(self.from.clone()), Some(self.reply.clone()));
        let write = SystemRequest::Write(Reserved::Received { from, number: self.number, reply });
        let requests = Vec::from_iter((self.known == DedupResult::New).then_some(write));
        ErasedEffect { requests, ..ErasedEffect::default() }
    }

    fn reply(self) -> Option<Option<String>> {
        Some(match self.known {
            DedupResult::Repeat(stored) => stored.and_then(|reply| abandonment(&reply)),
            _ => abandonment(&self.reply),
        })
    }
}
