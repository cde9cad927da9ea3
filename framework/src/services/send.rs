//! Commands that operators send as JSON.
//!
//! Such a command is a delivery whose sender stands for the name of the send, and whose number is
//! always the same. An entity remembers its senders in its snapshots, so it executes the command once
//! however much later the send is repeated.

use std::time::Duration;

use bytes::Bytes;
use duractor_journal::{EntityId, Head, Seq, Tenant, Timestamp};
use futures_util::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};

use crate::{
    Command,
    codec::{CodecError, JsonSchemas, Schema, Shape, catalog::Subject, shape::parse::Unknown},
    entity::{
        command_set::{RawCommand, door},
        envelope::RemoteReply,
        erased_effect::Options,
        error::AskError,
        metadata::Metadata,
        system_state::{Call, DedupResult, Origin, is_reserved},
    },
    runtime::{
        dispatch::{ask_tracking_attempts as ask, dispatch},
        inbound::RateLimit,
        service::{Declarations, Inbound, Service},
        stored_reply,
    },
    services::{
        inspect::{Inspector, system_state},
        schemas::StoredSchemas,
    },
    sharding::router::ClientAccess,
    support::task::deadline,
};

/// The kind of the senders, which are not entities.
const SENDER_KIND: &str = "duractor.send";
/// The number of every such delivery. It is so high that no receiver takes it for an old one.
const NUMBER: u64 = u64::MAX >> 1;
const TIMEOUT: Duration = Duration::from_secs(12);
/// The most commands of one call that are in flight.
const CONCURRENCY: usize = 64;

/// A command to send with [`Inspector::send`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Dispatch {
    /// The name of the send. An entity executes only the first command that it gets under a name.
    pub name: String,
    /// The kind of the entities.
    pub kind: String,
    /// The command's stored name.
    pub command: String,
    /// The metadata of the command, and so of its events.
    pub metadata: Metadata,
    /// Whether the command also goes to an entity that does not exist.
    pub may_create: bool,
    /// Whether to find out only what would happen.
    pub is_dry_run: bool,
}

/// What became of an operator's command to one entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SendOutcome {
    /// The entity has handled the command.
    Handled,
    /// The entity had handled a command under this name before, and has ignored this one.
    Repeated,
    /// The entity does not exist, so nothing was sent.
    Missing,
    /// The command would be sent, if this were not a dry run.
    Ready,
}

/// The result of an operator's command to one entity.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sent {
    /// What happened.
    pub outcome: SendOutcome,
    /// The entity's reply, if it is known and can be rendered.
    pub reply: Option<Value>,
}

impl Sent {
    /// Returns whether the reply is the `Err` of a `Result`.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        let reply = self.reply.as_ref().and_then(Value::as_object);
        reply.is_some_and(|reply| reply.len() == 1 && reply.contains_key("Err"))
    }
}

/// Carries an operator's command to its entity's owner. It needs cluster level 10.
#[derive(Command)]
#[command(name = "duractor.send", reply = (SendOutcome, Bytes))]
struct Send {
    from: EntityId,
    call: Call,
    may_create: bool,
    is_dry_run: bool,
}

pub(super) struct SendService;

impl Service for SendService {
    fn declare(&self, node: &mut Declarations) {
        node.command(ClientAccess::Denied, RateLimit::Counted, inbound);
    }
}

async fn inbound(inbound: Inbound<Send>) -> Result<(SendOutcome, Bytes), AskError> {
    let Inbound { shared, entity, shard, options, command } = inbound;
    let Send { from, call, may_create, is_dry_run } = command;
    shared.confirm(shard).await?;
    let head = shared.journal.head_from(&entity, Seq::MAX).await.map_err(AskError::journal)?;
    if head == Head::ERASED {
        return Err(AskError::Erased { entity });
    }
    let state = system_state(&shared, &entity).await;
    let state = state.map_err(|reason| AskError::unavailable(shard, reason))?;
    let origin = |number| Origin::Delivery {
        from: from.clone(),
        number,
        since: Timestamp(0),
        wants_reply: true,
    };
    // An entity with very many senders evicts some, but its events still name them.
    if state.classify(&origin(1)) == DedupResult::TooLate
        && let Some(reply) =
            stored_reply::find(&*shared.journal, &entity, (from.clone(), NUMBER)).await?
    {
        return Ok((SendOutcome::Repeated, reply));
    }
    let exists = head.last_seq > Seq::ZERO && !state.is_deleted(head.last_seq);
    let outcome = match state.classify(&origin(NUMBER)) {
        DedupResult::New if !exists && !may_create => SendOutcome::Missing,
        DedupResult::New if is_dry_run => SendOutcome::Ready,
        DedupResult::New => SendOutcome::Handled,
        _ => SendOutcome::Repeated,
    };
    if is_dry_run || outcome == SendOutcome::Missing {
        return Ok((outcome, Bytes::new()));
    }
    let until = options.deadline.unwrap_or_else(|| deadline(TIMEOUT));
    let options = Options::durable(origin(NUMBER), options.metadata);
    Ok((outcome, dispatch(&shared, &entity, &call, options, (true, until)).await?))
}

/// Sending commands.
impl Inspector {
    /// Returns the name and the JSON Schema of each command that can be [sent](Self::send) to a kind.
    /// The schemas refer to the definitions that this adds to `definitions`.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Journal`] if the stored shapes cannot be read.
    pub async fn commands(
        &self,
        kind: &str,
        definitions: &mut JsonSchemas,
    ) -> Result<Vec<(&'static str, Value)>, AskError> {
        let schemas = StoredSchemas::of(&self.shared).await?;
        let commands = self.sendable(&schemas, kind).into_iter();
        Ok(commands.map(|(schema, shape)| (schema.name, definitions.payload(shape))).collect())
    }

    /// Returns the running release's commands, without those that only the framework sends.
    fn sendable<'a>(&self, schemas: &'a StoredSchemas, kind: &str) -> Vec<(Schema, &'a Shape)> {
        let kind_here = self.shared.registry(kind).filter(|_| !is_reserved(kind));
        let all = kind_here.map(|it| it.rules.entity.command_schemas()).unwrap_or_default();
        let own = all.into_iter().filter(|it| !is_reserved(it.name) && !it.name.contains('#'));
        let with_shape = |schema: Schema| {
            let subject =
                Subject::Command { name: schema.name.to_owned(), version: schema.version };
            Some((schema, schemas.shape(kind, subject).ok().filter(|it| it.is_complete())?))
        };
        own.filter_map(with_shape).collect()
    }

    /// Sends a command to entities, given each one's tenant and key, and the command's fields as JSON.
    /// Returns one result for each. It is safe to repeat the call at any time.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::UnknownCommand`] unless the command is among the kind's
    /// [`commands`](Self::commands). One entity's result is [`AskError::Codec`] if its JSON does not
    /// fit the command, and can also be any error of a delivery.
    pub async fn send(
        &self,
        dispatch: &Dispatch,
        targets: &[(Tenant, &str, &RawValue)],
    ) -> Result<Vec<Result<Sent, AskError>>, AskError> {
        let Dispatch { name, kind, command, metadata, may_create, is_dry_run } = dispatch;
        let schemas = &StoredSchemas::of(&self.shared).await?;
        let known = self.sendable(schemas, kind).into_iter().find(|(it, _)| it.name == command);
        let decoder = self.shared.registry(kind).and_then(|it| door(&*it.rules.entity, command));
        let (Schema { version, .. }, decoder) = known
            .map(|it| it.0)
            .zip(decoder)
            .ok_or_else(|| AskError::unknown_command(kind, command))?;
        let shape =
            |version| schemas.shape(kind, Subject::Command { name: command.clone(), version });
        let only_lacks_fields = |earlier: &u16| {
            let [then, now] = [*earlier, version].map(|it| shape(it).map(Shape::columns));
            matches!((then, now), (Ok(then), Ok(now))
                if then.len() < now.len() && then.iter().all(|it| now.contains(it)))
        };
        let encode = |entity: &EntityId, version, json: &RawValue| {
            let malformed = |reason: String| {
                AskError::Codec(CodecError::Malformed { name: command.clone(), version, reason })
            };
            let shape = shape(version).map_err(|error| malformed(error.to_string()))?;
            let payload = shape.message_from_json(json.get(), Unknown::Refused);
            let payload = Bytes::from(payload.map_err(|error| malformed(error.to_string()))?);
            // A type can refuse a value that fits its shape.
            let (reply, refusal) = RemoteReply::channel(entity.clone());
            let raw = RawCommand {
                version,
                payload: payload.clone(),
                options: Options::default(),
                reply,
            };
            match decoder(raw).is_none().then(|| refusal.now_or_never()) {
                Some(Some(Ok(Err(error)))) => Err(error),
                _ => Ok(Call { command: command.clone(), version, payload }),
            }
        };
        let send = async |tenant: &Tenant, key: &str, json: &RawValue| {
            let (entity, from) =
                (tenant.entity_id(kind, key)?, tenant.entity_id(SENDER_KIND, name)?);
            // JSON that was written before fields were added gets their defaults.
            let mut call = encode(&entity, version, json);
            for version in (1..version).rev().filter(only_lacks_fields) {
                call = call.or_else(|error| encode(&entity, version, json).or(Err(error)));
            }
            let call = call?;
            let send = Send { from, call, may_create: *may_create, is_dry_run: *is_dry_run };
            let sent = ask(&self.shared, &entity, &send, metadata, (true, deadline(TIMEOUT))).await;
            if matches!(sent, Err(AskError::UnknownCommand { .. })) {
                self.shared.releases.check_level(10)?;
            }
            let ((outcome, reply), _) = sent?;
            Ok(Sent { outcome, reply: schemas.reply_json(kind, &reply).ok() })
        };
        let mut sends = Vec::new();
        for (tenant, key, json) in targets {
            sends.push(send(tenant, key, json).boxed());
        }
        Ok(stream::iter(sends).buffered(CONCURRENCY).boxed().collect().await)
    }
}
