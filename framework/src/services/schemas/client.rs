//! The check that a client's commands and replies have the shapes that the cluster recorded.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, ShardId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::store::{self, Read, SHARD};
use crate::{
    codec::{
        CodecError,
        catalog::{Catalog, Declared, Role, Subject, Verdict},
        command::Command,
        declare::CommandLayout,
    },
    entity::{erased_effect::Options, error::AskError},
    sharding::router::{Outgoing, Route, Router},
    support::task::deadline,
};

/// How long a catalog that lacks a command is used before it is fetched again.
const MAX_AGE: Duration = Duration::from_secs(1);
/// The timeout of one request. A node that has not started yet does not reply.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// A client's copy of the recorded shapes.
///
/// They can change only when a node starts, so the copy is fetched again after a link was
/// established.
pub(crate) struct ClientShapes {
    router: Arc<Router>,
    shards: u16,
    known: Mutex<Option<Known>>,
    /// Lets one command at a time fetch the shapes.
    fetching: tokio::sync::Mutex<()>,
}

struct Known {
    catalog: Catalog,
    /// The router's number of sessions, and the time, when the catalog was requested.
    sessions: u64,
    at: Instant,
    /// The kind, name and version of the commands that passed the check.
    passed: BTreeSet<(&'static str, &'static str, u16)>,
    /// Those that the catalog lacks, which the cluster rejects or cannot describe.
    unrecorded: BTreeSet<(&'static str, &'static str, u16)>,
}

impl ClientShapes {
    pub(crate) fn new(router: Arc<Router>, shards: u16) -> Self {
        Self { router, shards, known: Mutex::default(), fetching: tokio::sync::Mutex::default() }
    }

    /// Checks a command before it is sent to an entity of `kind` in `shard`. An error means that it
    /// must not be sent.
    pub(crate) async fn check(
        &self,
        (kind, shard): (&'static str, ShardId),
        command: &CommandLayout,
        until: Instant,
    ) -> Result<(), AskError> {
        if let Some(verdict) = self.judge(kind, command, true) {
            return verdict;
        }
        let Ok(_turn) = tokio::time::timeout_at(until, self.fetching.lock()).await else {
            return Err(unavailable(shard, "timed out"));
        };
        if let Some(verdict) = self.judge(kind, command, true) {
            return verdict;
        }
        self.fetch(until).await.map_err(|error| unavailable(shard, error))?;
        self.judge(kind, command, false).unwrap_or(Ok(()))
    }

    /// Checks that these types read what the cluster has stored in `shard`.
    pub(crate) async fn check_reads(
        &self,
        own: &[Declared],
        shard: ShardId,
        until: Instant,
    ) -> Result<(), AskError> {
        if own.is_empty() {
            return Ok(());
        }
        let Ok(_turn) = tokio::time::timeout_at(until, self.fetching.lock()).await else {
            return Err(unavailable(shard, "timed out"));
        };
        let verdict = || {
            let known = self.known.lock();
            let known = known.as_ref()?;
            let agrees = |own: &Declared| agree(&known.catalog, own).map_err(|it| misread(own, it));
            let verdict = own.iter().try_for_each(agrees);
            let is_fresh = verdict.is_ok() || known.at.elapsed() < MAX_AGE;
            Some((verdict, is_fresh && known.sessions == self.router.sessions()))
        };
        if !verdict().is_some_and(|(_, is_current)| is_current) {
            self.fetch(until).await.map_err(|error| unavailable(shard, error))?;
        }
        verdict().map_or(Ok(()), |(verdict, _)| verdict)
    }

    /// Fetches the shapes from any node.
    pub(crate) async fn fetch(&self, until: Instant) -> Result<(), AskError> {
        let sessions = self.router.sessions();
        let at = Instant::now();
        let catalog = store::catalog(&self.read(&store::entity(self.shards)?, until).await?);
        let (passed, unrecorded) = Default::default();
        *self.known.lock() = Some(Known { catalog, sessions, at, passed, unrecorded });
        Ok(())
    }

    async fn read(&self, entity: &EntityId, until: Instant) -> Result<Vec<Bytes>, AskError> {
        let payload = &Bytes::new();
        let options = &Options::default();
        let read = Outgoing { entity, command: Read::NAME, version: 1, payload, options };
        let mut way = Route::new(Some(self.router.clone()), SHARD, true, until);
        loop {
            way.limit_attempt(deadline(ATTEMPT_TIMEOUT));
            match way.ask::<Read>(&read, None).await {
                Ok(events) => return Ok(events),
                Err(AskError::Timeout { .. }) if Instant::now() < until => {}
                Err(error) => way.failed(error, || None).await?,
            }
        }
    }

    /// Returns the verdict, or `None` if `needs_fresh` and the catalog must be fetched first.
    fn judge(
        &self,
        kind: &'static str,
        command: &CommandLayout,
        needs_fresh: bool,
    ) -> Option<Result<(), AskError>> {
        let mut known = self.known.lock();
        let is_current = |known: &&mut Known| known.sessions == self.router.sessions();
        let known = known.as_mut().filter(|known| !needs_fresh || is_current(known))?;
        let id = (kind, command.name, command.version);
        if !known.passed.contains(&id) && !known.unrecorded.contains(&id) {
            match compare(&known.catalog, kind, command) {
                Ok(true) => known.passed.insert(id),
                Ok(false) => known.unrecorded.insert(id),
                // A node that has just started may have replaced the shape.
                Err(_) if needs_fresh && known.at.elapsed() >= MAX_AGE => return None,
                Err(error) => return Some(Err(AskError::Codec(error))),
            };
        }
        (known.passed.contains(&id) || known.at.elapsed() < MAX_AGE).then_some(Ok(()))
    }
}

/// Compares a command and its reply with the catalog, and returns whether both are recorded. Either
/// side may be the newer one.
fn compare(catalog: &Catalog, kind: &str, command: &CommandLayout) -> Result<bool, CodecError> {
    let mut is_recorded = true;
    for own in command.declare(kind) {
        if matches!(own.key.subject, Subject::Command { version, .. } if version != command.version)
        {
            continue;
        }
        is_recorded &= own.role == Role::OldReply || catalog.newest(&own.key).is_some();
        agree(catalog, &own)
            .map_err(|reason| CodecError::Encode { name: command.name.to_owned(), reason })?;
    }
    Ok(is_recorded)
}

/// Checks that a shape and the recorded one, if any, are versions of each other.
fn agree(catalog: &Catalog, own: &Declared) -> Result<(), String> {
    match (catalog.judge(own), catalog.newest(&own.key)) {
        (Verdict::Incompatible { conflict, .. }, Some(newest))
            if newest.shape.reads(&own.shape, own.renames()).is_err() =>
        {
            Err(format!("this client differs from the cluster: {conflict}"))
        }
        _ => Ok(()),
    }
}

fn misread(own: &Declared, reason: String) -> AskError {
    let (name, version) = match &own.key.subject {
        Subject::Event { name, version } => (name.clone(), *version),
        Subject::State { version } => ("state".to_owned(), *version),
        _ => (own.key.kind.clone(), 0),
    };
    AskError::Codec(CodecError::Malformed { name, version, reason })
}

fn unavailable(shard: ShardId, cause: impl std::fmt::Display) -> AskError {
    let reason = format!("cannot fetch the shapes that the cluster recorded: {cause}");
    AskError::Unavailable { shard, reason }
}
