//! Tests of the toy service on a running node, which is linked in memory to one caller.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    EntityId, Limits, Member, MemoryJournal, ShardId, Tenant,
    transport::{Event, Priority, Receiver, SendError},
};
use duractor_snapshot::MemorySnapshots;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{Free, Note, Notebook, Private, Public, ToyService};
use crate::{
    AskError, Command, EventSourced, Node, NodeBuilder,
    config::TenantsSection,
    entity::erased_effect::Options,
    net::{
        link::FIRST_CLIENT,
        mock_transport::{ME, MockTransport, PEER, Wire},
    },
    sharding::router::{Outgoing, Route, Router},
    support::task::deadline,
};

const CLIENT: Member = Member::new(FIRST_CLIENT, 1);

type Inbox = Arc<OnceLock<Arc<dyn Receiver>>>;

/// One end of a link between two routers.
struct End {
    /// The member that the other end sees.
    sender: Member,
    own: Inbox,
    other: Inbox,
}

impl MockTransport for End {
    fn send(&self, _: Priority, frame: Bytes) -> Result<(), SendError> {
        self.other.get().unwrap().event(Event::Frame { from: self.sender, session: 1, frame });
        Ok(())
    }

    fn listen(&self, receiver: Arc<dyn Receiver>) {
        // A node's router is its first listener.
        self.own.get_or_init(|| receiver);
    }
}

struct World {
    node: Node,
    caller: Arc<Router>,
    heartbeat: UnboundedReceiver<()>,
}

fn builder() -> NodeBuilder {
    Node::builder("not used")
        .journal(MemoryJournal::new(1, Limits::default()))
        .snapshots(Arc::new(MemorySnapshots::new()))
}

impl World {
    /// Starts a node with the toy service. The default tenant may send one command per second.
    async fn start(caller: Member) -> Self {
        let [of_node, of_caller] = [Inbox::default(), Inbox::default()];
        let end = End { sender: caller, own: of_caller.clone(), other: of_node.clone() };
        let caller = Router::for_test(Wire::new(end));
        let end = End { sender: PEER, own: of_node, other: of_caller };
        let mut builder = builder()
            .replicas(Wire::new(end), |_| BTreeSet::from([ME]))
            .tenant_limits(TenantsSection::default().with_override(Tenant::DEFAULT, 1));
        let (sender, heartbeat) = unbounded_channel();
        builder.services.get_mut::<ToyService>().heartbeat = Some(sender);
        Self { node: builder.start().await.unwrap(), caller, heartbeat }
    }

    /// Sends a command over the link, to an entity of this kind.
    async fn ask<C: Command>(&self, kind: &str, command: C) -> Result<C::Reply, AskError> {
        let entity = EntityId::new(kind, "1").unwrap();
        let payload = command.encode_oldest().unwrap();
        let options = Options::default();
        let outgoing = Outgoing::of::<C>(&entity, &payload, &options);
        let until = deadline(Duration::from_secs(60));
        let mut route = Route::new(Some(self.caller.clone()), ShardId(0), false, until);
        route.ask::<C>(&outgoing, Some(PEER)).await
    }
}

fn is_unknown(reply: &Result<u64, AskError>) -> bool {
    matches!(reply, Err(AskError::UnknownCommand { .. }))
}

#[tokio::test]
async fn command_state_kind_and_task_work() {
    let mut world = World::start(PEER).await;
    assert_eq!(world.ask(Notebook::KIND, Private {}).await.unwrap(), 1);
    assert_eq!(world.ask("order", Public {}).await.unwrap(), 2);
    assert_eq!(world.ask(Notebook::KIND, Note {}).await.unwrap(), 1);
    assert_eq!(world.ask(Notebook::KIND, Note {}).await.unwrap(), 2);
    assert_eq!(world.heartbeat.recv().await, Some(()));
    assert!(!world.heartbeat.is_closed(), "the task runs with the node");
    world.node.kill().await;
    assert_eq!(world.heartbeat.recv().await, None, "the task ends with the node");
}

#[tokio::test]
async fn client_access_is_honored() {
    let world = World::start(CLIENT).await;
    assert!(is_unknown(&world.ask("order", Private {}).await));
    assert!(is_unknown(&world.ask(Notebook::KIND, Free {}).await));
    assert!(is_unknown(&world.ask(Notebook::KIND, Note {}).await));
    assert_eq!(world.ask("order", Free {}).await.unwrap(), 1);
    assert_eq!(world.ask(Notebook::KIND, Public {}).await.unwrap(), 2);
    world.node.kill().await;
}

#[tokio::test]
async fn rate_limit_applies_only_to_the_counted_commands_of_clients() {
    for (caller, is_limited) in [(CLIENT, true), (PEER, false)] {
        let world = World::start(caller).await;
        let mut rejections = 0;
        for _ in 0..50 {
            world.ask("order", Free {}).await.unwrap();
            match world.ask("order", Public {}).await {
                Err(AskError::RateLimited { .. }) => rejections += 1,
                reply => assert!(reply.is_ok(), "{reply:?}"),
            }
        }
        assert_eq!(rejections > 0, is_limited, "{caller}");
        world.node.kill().await;
    }
}

#[tokio::test]
async fn other_nodes_lack_the_service() {
    let node = builder().start().await.unwrap();
    assert!(matches!(node.entity::<Notebook>("1"), Err(AskError::NotRegistered { .. })));
    node.kill().await;
}
