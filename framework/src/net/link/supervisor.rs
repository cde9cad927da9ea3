//! The link supervisor: the parent actor of a link's session.
//!
//! ```text
//! root supervisor ── link supervisor ── NodeServer ── NodeSession ── connection
//!                                                          └──────── local proxy of the peer's gateway
//! ```
//!
//! Each link has its own NodeServer. As a result, ractor_cluster's rules for choosing between
//! sessions of one peer never apply, only the two sides know the cookie, and sessions cannot affect
//! each other. A NodeServer always has a listener; it is bound to loopback, and no other party
//! knows the cookie that it accepts.
//!
//! The link supervisor monitors the proxy of the peer's gateway. When the session ends for any
//! reason, the proxy stops, and the supervisor gets the usual supervision event and announces the
//! end of the link.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::spawn::spawn_failure;
use ractor::{
    Actor, ActorCell, ActorProcessingErr, ActorRef, ActorStatus, SupervisionEvent,
    registry::pid_registry,
};
use ractor_cluster::{
    NodeEventSubscription, NodeServer, NodeServerMessage, NodeSessionMessage,
    node::{NodeConnectionMode, NodeServerSessionInformation},
};

use super::{
    config::MAX_CONTROL_BYTES,
    connection::Wire,
    core::LinkContext,
    forming::announce_if_complete,
    peer::Link,
    peer_identity::is_client,
    stream::{CLIENT_BYTES, SessionStream},
};

/// The maximum size of a message on a member's session: a full window of Control frames plus
/// framing.
const MAX_SESSION_MESSAGE: u64 = 2 * MAX_CONTROL_BYTES as u64 + (1 << 20);

enum SupervisorMessage {
    /// The session is ready.
    Ready(ActorRef<NodeSessionMessage>),
    /// The session ended.
    Over,
}

// This message is never sent to another node.
impl ractor::Message for SupervisorMessage {}

struct LinkSupervisor {
    core: Arc<LinkContext>,
    link: Arc<Link>,
}

/// Starts a link's session on its connection. The link ends if it is not fully established in time.
pub(crate) fn start(core: &Arc<LinkContext>, link: &Arc<Link>, wire: Wire) {
    let (core, link) = (core.clone(), link.clone());
    tokio::spawn(async move {
        if let Err(reason) = spawn(&core, &link, wire).await {
            tracing::warn!(peer = %link.peer, reason, "failed to start a link session");
            return core.end(&link);
        }
        tokio::time::sleep(Duration::from_millis(core.config.handshake_ms)).await;
        if link.is_forming() {
            link.close("not all of the link's connections were established in time");
            core.end(&link);
        }
    });
}

async fn spawn(core: &Arc<LinkContext>, link: &Arc<Link>, wire: Wire) -> Result<(), String> {
    let Some(overseer) = core.root_supervisor.get() else {
        return Err("the links are not started".to_owned());
    };
    let supervisor = LinkSupervisor { core: core.clone(), link: link.clone() };
    let (supervisor, _) = Actor::spawn_linked(None, supervisor, wire, overseer.clone())
        .await
        .map_err(|error| spawn_failure(&error))?;
    link.set_supervisor(supervisor.get_cell());
    // The link may have ended before its supervisor was registered.
    if !link.is_forming() && !link.is_up() {
        supervisor.stop(None);
    }
    Ok(())
}

// The state is the session's server.
#[ractor::actor(message = SupervisorMessage, state = ActorRef<NodeServerMessage>, arguments = Wire)]
impl LinkSupervisor {
    async fn pre_start(
        &self,
        myself: ActorRef<SupervisorMessage>,
        wire: Wire,
    ) -> Result<Self::State, ActorProcessingErr> {
        let me = self.core.config.me;
        let boot = self.core.boot;
        let number = self.link.number;
        let max_message_bytes =
            if is_client(self.link.peer) { CLIENT_BYTES } else { MAX_SESSION_MESSAGE };
        // Names are only compared, and must be unique across all servers.
        let server = NodeServer::new(
            0,
            self.link.cookie.clone(),
            format!("{me}-{boot:016x}-{number}"),
            format!("{me}-{boot:016x}-{number}"),
            None,
            Some(NodeConnectionMode::Isolated),
        )
        .with_listen_addr(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .with_max_inbound_frame_size(max_message_bytes);
        let (server, _) = Actor::spawn_linked(None, server, (), myself.get_cell()).await?;
        server.cast(NodeServerMessage::SubscribeToEvents {
            id: "keeper".to_owned(),
            subscription: Box::new(Subscription {
                supervisor: myself,
                label: self.link.peer.to_string(),
            }),
        })?;
        server.cast(NodeServerMessage::ConnectionOpenedExternal {
            stream: Box::new(SessionStream { wire, link: self.link.clone() }),
            is_server: !self.link.dialled,
        })?;
        Ok(server)
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMessage>,
        message: SupervisorMessage,
        _: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            SupervisorMessage::Ready(session) => self.ready(&myself, &session),
            SupervisorMessage::Over => self.core.end(&self.link),
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<SupervisorMessage>,
        event: SupervisionEvent,
        server: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let ended = match event {
            SupervisionEvent::ActorFailed(actor, _)
            | SupervisionEvent::ActorTerminated(actor, ..) => actor.get_id(),
            _ => return Ok(()),
        };
        let twin = self.link.remote_gateway().map(|twin| twin.get_id());
        if Some(ended) == twin || ended == server.get_id() {
            self.core.end(&self.link);
        }
        Ok(())
    }
}

impl LinkSupervisor {
    /// Finds the peer's gateway once the session is ready and the peer's actors are known.
    fn ready(&self, myself: &ActorRef<SupervisorMessage>, session: &ActorRef<NodeSessionMessage>) {
        // The session has announced our gateway to the peer. Unsubscribe it, or it would be
        // notified of every actor that starts or stops in this process, which includes every
        // entity.
        pid_registry::demonitor(session.get_id());
        let twin = session.get_cell().get_children().into_iter().find(|child| {
            let id = child.get_id();
            !id.is_local() && id.pid() == self.link.gateway
        });
        let Some(twin) = twin else {
            return self.link.close("the peer has no gateway");
        };
        myself.get_cell().monitor(twin.clone());
        self.link.set_remote_gateway(twin.clone().into());
        // A proxy that stopped before it was monitored sends no event.
        if twin.get_status() >= ActorStatus::Stopping {
            return self.core.end(&self.link);
        }
        announce_if_complete(&self.core, &self.link);
    }
}

/// Forwards the events of the link's session to its supervisor. The server also has a listener;
/// connections to it are closed, and their end does not end the link.
struct Subscription {
    supervisor: ActorRef<SupervisorMessage>,
    /// The server's label for the link's session, taken from its stream. Any other session is
    /// labeled with an address.
    label: String,
}

impl Subscription {
    fn is_ours(&self, session: &NodeServerSessionInformation) -> bool {
        session.peer_addr == self.label
    }
}

impl NodeEventSubscription for Subscription {
    fn node_session_opened(&self, session: NodeServerSessionInformation) {
        if !self.is_ours(&session) {
            session.actor.stop(None);
        }
    }

    fn node_session_authenticated(&self, _: NodeServerSessionInformation) {}

    // The supervisor has stopped only if the link has already ended.
    fn node_session_ready(&self, session: NodeServerSessionInformation) {
        let _ = self.supervisor.cast(SupervisorMessage::Ready(session.actor));
    }

    fn node_session_disconnected(&self, session: NodeServerSessionInformation) {
        if self.is_ours(&session) {
            let _ = self.supervisor.cast(SupervisorMessage::Over);
        }
    }
}

enum Nothing {}

// This message is never sent to another node.
impl ractor::Message for Nothing {}

/// The root supervisor, which outlives the link supervisors and the gateway.
struct RootSupervisor(Weak<LinkContext>);

#[ractor::actor(message = Nothing)]
impl RootSupervisor {
    async fn pre_start(&self, _: ActorRef<Nothing>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Nothing>,
        event: SupervisionEvent,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        let SupervisionEvent::ActorFailed(actor, error) = event else { return Ok(()) };
        tracing::error!(actor = %actor.get_id(), %error, "a link actor failed");
        let Some(core) = self.0.upgrade() else { return Ok(()) };
        // Peers are not notified when the gateway stops. They would consider this node healthy
        // although it could no longer receive Control frames.
        if core.gateway.get().is_some_and(|gateway| gateway.get_id() == actor.get_id()) {
            core.close();
        }
        Ok(())
    }
}

/// Starts the root supervisor.
pub(crate) async fn spawn_root_supervisor(
    core: Weak<LinkContext>,
) -> Result<ActorCell, ractor::SpawnErr> {
    Ok(Actor::spawn(None, RootSupervisor(core), ()).await?.0.get_cell())
}
