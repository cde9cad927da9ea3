//! Standby sites, migration to another cluster, and the exchange of multi-site entities.
//!
//! Each node starts a [`Site`], with the `site.*` settings of the node. The admin API does that, and
//! connects the sites over HTTPS, so an application that calls `start_with_admin` needs no code.

mod answer;
mod begin;
mod chain;
mod contents;
mod context;
mod erase;
mod error;
mod follow;
mod from_backups;
mod fuzz;
mod greet;
mod history;
mod inbox;
mod merge;
mod promote;
mod rivals;
mod role;
mod source;
mod status;
mod stored;
mod tasks;
mod verify;
mod wire;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{AskError, Node};
use duractor_journal::wait::spawn;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use serde::de::DeserializeOwned;

#[doc(hidden)]
pub use self::fuzz::fuzz_wire;
pub use self::{
    context::SiteLink,
    error::SiteError,
    status::{PeerStatus, Promoted, Promotion, SiteStatus, Verification},
};
use self::{
    context::{Context, LEADER, LONG, MAX_BYTES, SHORT},
    error::rejected,
    wire::{Operation, OwnerRequest, PeerMessage, encode},
};
use crate::{capture::reader::Task, format::data::Data, location::Location};

/// A node's part in the replication between sites. Cheap to clone.
///
/// Start it on every node. It runs until the node has stopped, also if this handle is dropped. Any
/// node answers for its whole site. An operation continues if its future is dropped.
#[derive(Clone)]
pub struct Site(Arc<Context>);

impl Site {
    /// Starts the replication. `backups` is the location of `site.backup_url`.
    ///
    /// A node with other sites in its settings accepts no writes before this call. A primary then
    /// asks them for their roles, and waits up to `site.startup_wait_ms` for those that are silent.
    ///
    /// Problems never stop the node. They are retried and logged, and appear in the
    /// [status](Self::status) and the metrics.
    ///
    /// # Errors
    ///
    /// Returns [`SiteError::Rejected`] if the node was started without `site.name`.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime.
    pub fn start(
        node: &Node,
        link: Arc<dyn SiteLink>,
        backups: Option<Location>,
    ) -> Result<Self, SiteError> {
        if node.site_runtime().settings().name.is_empty() {
            return Err(rejected(
                "the node was started without site.name; see `NodeBuilder::site`",
            ));
        }
        let context = Arc::new(Context::new(node, link, backups));
        context.runtime.attach(Arc::<Context>::downgrade(&context));
        let site = Self(context.clone());
        spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = context.node.stopped() => {}
                () = tasks::run(&context) => {}
            }
        }));
        Ok(site)
    }

    /// Answers a request that another site has sent through its [`SiteLink`]. The sender can read
    /// all data and change this site's role, so authenticate it first.
    ///
    /// # Errors
    ///
    /// Fails if the request is malformed, or the site has no leader.
    pub async fn answer(&self, request: &[u8]) -> Result<Bytes, SiteError> {
        let request = encode(&OwnerRequest::Peer(PeerMessage::parse(request)?))?;
        Ok(self.0.runtime.ask(LEADER, request, LONG).await?)
    }

    async fn run<T: DeserializeOwned>(
        &self,
        operation: Operation,
        limit: Duration,
    ) -> Result<T, SiteError> {
        self.0.ask_owner(LEADER, &OwnerRequest::Operator(operation), limit).await
    }

    /// Returns the state of this site.
    ///
    /// # Errors
    ///
    /// Returns [`SiteError::Unavailable`] if the site has no leader.
    pub async fn status(&self) -> Result<SiteStatus, SiteError> {
        self.run(Operation::Status, SHORT).await
    }

    /// Makes this standby the primary without losing a write. The primary pauses briefly, and then
    /// follows this site. Does nothing on the primary.
    ///
    /// # Errors
    ///
    /// Fails if the standby cannot catch up or reach the primary. A primary that was paused then
    /// resumes, unless it had already handed over.
    pub async fn switchover(&self) -> Result<Promoted, SiteError> {
        self.run(Operation::Switchover { verified: false }, LONG).await
    }

    /// Starts comparing every entity of this standby with its source's, unless that has begun. A new
    /// leader forgets it, so repeat the call until [`SiteStatus::verification`] is complete.
    ///
    /// Snapshots are not compared, but an entity with deleted events must recover from its own.
    ///
    /// # Errors
    ///
    /// Returns [`SiteError::Rejected`] unless the site is a standby without a delay.
    pub async fn verify(&self) -> Result<SiteStatus, SiteError> {
        self.run(Operation::Verify(true), LONG).await
    }

    /// Ends a verification, and forgets its result.
    ///
    /// # Errors
    ///
    /// Returns [`SiteError::Rejected`] unless the site is a standby.
    pub async fn stop_verifying(&self) -> Result<SiteStatus, SiteError> {
        self.run(Operation::Verify(false), LONG).await
    }

    /// Completes a migration: a [`switchover`](Self::switchover) that needs a complete
    /// [verification](Self::verify), and compares the last changes during the pause. It also
    /// waits for the multi-site events that the primary had acknowledged before the pause.
    ///
    /// # Errors
    ///
    /// Fails like a switchover, or with [`SiteError::Mismatch`].
    pub async fn verified_switchover(&self) -> Result<Promoted, SiteError> {
        self.run(Operation::Switchover { verified: true }, LONG).await
    }

    /// Makes this standby the primary at its last complete cut, without the current primary. The
    /// writes after that cut are **lost**, and that primary is fenced when it learns of this.
    ///
    /// # Errors
    ///
    /// Returns [`SiteError::Rejected`] if the site has no complete copy or is fenced, or if the
    /// primary responds and [`Promotion::force`] is not set.
    pub async fn promote(&self, options: Promotion) -> Result<Promoted, SiteError> {
        self.run(Operation::Promote(options), LONG).await
    }

    /// Makes this standby read from another site, which sends all its data once.
    ///
    /// # Errors
    ///
    /// Returns [`SiteError::Rejected`] and keeps the current source unless this standby has a
    /// complete copy, and the other site is in `site.peers` and leads to a primary that responds.
    /// A site that would close a cycle is therefore rejected.
    pub async fn follow(&self, source: &str) -> Result<SiteStatus, SiteError> {
        self.run(Operation::Follow(source.to_owned()), LONG).await
    }

    /// Returns the events of this fenced primary that its successor lacks, as the JSON lines of an
    /// export. Events that were deleted since may be missing.
    ///
    /// # Errors
    ///
    /// Returns [`SiteError::Rejected`] unless the site was fenced as a primary.
    pub async fn divergent_events(
        &self,
    ) -> Result<BoxStream<'static, Result<Bytes, AskError>>, SiteError> {
        let context = self.0.clone();
        context.runtime.enforce_role(LONG).await?;
        context.runtime.read_role().await?;
        let since = context.record()?.1.diverged_after.clone();
        let since = since.ok_or_else(|| rejected("this site is not a fenced primary"))?;
        let through = context.ends().await?;
        let tasks = Task::between(&context.map(), &since, &through);
        let next = async |(context, mut tasks): (Arc<Context>, Vec<Task>)| {
            if tasks.iter().all(Task::is_done) {
                return Ok(None);
            }
            let (parts, _) = source::read(&context, &mut tasks, MAX_BYTES).await?;
            Ok(Some((Data::from_plain(&parts.concat())?.events, (context, tasks))))
        };
        let failed =
            |it: SiteError| AskError::Unavailable { shard: LEADER, reason: it.to_string() };
        let records = stream::try_unfold((context, tasks), next).map_err(failed).boxed();
        Ok(self.0.runtime.export(records).await?)
    }
}
