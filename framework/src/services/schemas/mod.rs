//! Stored schemas: the record of the shapes with which an application has written its data.
//!
//! The shapes are events of one stream in shard 0, of which every member has a copy. A node
//! compares its own shapes with them before it runs any entity ([`startup`]), and a client before
//! it sends a command ([`client`]).

pub(crate) mod client;
pub(crate) mod copied;
mod file;
mod histories;
mod multi_site;
mod names;
mod startup;
pub(crate) mod store;
mod stored;
pub(crate) mod usage;

use std::{collections::BTreeSet, mem::take};

use self::startup::{Recorder, Release};
pub use self::{
    file::{SchemaFile, SchemaFileError},
    stored::{ShapeOf, StoredSchemas, StoredShape},
};
use crate::{
    codec::{catalog::UnstorableType, command::Command, stored_name::StoredName},
    runtime::{
        error::NodeError,
        service::{Declarations, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    sharding::router::ClientAccess,
};

/// The name that stands in for an entity kind in the shapes of leader handlers.
pub(crate) const LEADER_KIND: &str = "duractor.leader";

#[derive(Default)]
pub(crate) struct SchemaService {
    /// The fingerprints of the shapes that the application declared to be equivalent.
    pub(crate) accepted: BTreeSet<u64>,
    pub(crate) retired: BTreeSet<StoredName>,
    /// The registered kinds, each with its `multi_site` setting.
    kinds: Vec<(&'static str, bool)>,
    /// Set while the node starts, if it records its shapes.
    recorder: Option<Recorder>,
}

impl Service for SchemaService {
    fn declare(&self, node: &mut Declarations) {
        // Any node with a replica answers a read, so the handler makes its own checks.
        node.handlers.kinds.push((store::KIND, Box::new(store::inbound)));
        node.client_commands.set(store::Read::NAME, ClientAccess::AllEntities);
        node.split.pinned.push(|shard, map| match shard {
            store::SHARD => Ok(vec![store::entity(map.initial())?]),
            _ => Ok(Vec::new()),
        });
    }

    fn check(&mut self, declared: &Declarations) -> Result<(), NodeError> {
        if let Some(unstorable) = UnstorableType::find(&declared.shapes, &self.accepted) {
            return Err(NodeError::Unstorable(unstorable));
        }
        let kinds = declared.kinds.iter();
        self.kinds = kinds.map(|kind| (kind.name(), kind.entity.settings().multi_site)).collect();
        Ok(())
    }

    fn prepare<'a>(&'a mut self, node: &'a mut Startup) -> Starting<'a> {
        Box::pin(async move {
            let is_alone = match &node.cluster {
                Some(cluster) => cluster.state().present().keys().eq([&cluster.me()]),
                None => node.shared.router.is_none(),
            };
            let mut shapes = take(&mut node.shapes);
            shapes.extend(self.kinds.iter().filter(|it| it.1).map(|it| multi_site::mark(it.0)));
            let kinds = take(&mut self.kinds);
            let (accepted, retired) = (take(&mut self.accepted), take(&mut self.retired));
            let release = Release { shapes, kinds, accepted, retired };
            let mut recorder = Recorder::check(&node.shared, release, is_alone).await?;
            if !node.quiet {
                recorder.record_locally(is_alone).await?;
            }
            node.catalog = recorder.catalog().clone();
            self.recorder = (!node.quiet).then_some(recorder);
            Ok(())
        })
    }

    fn start<'a>(&'a mut self, _: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            let Some(recorder) = self.recorder.take() else { return Ok(()) };
            keep(root, recorder.finish().await?)
        })
    }
}
