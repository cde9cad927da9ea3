//! A toy service, which shows that a feature needs only its folder and one line in the list of
//! services. It does nothing unless a test enables it.

mod tests;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::sync::mpsc::UnboundedSender;

use crate::{
    AskError, Command, Context, Effect, Event, EventSourced, Handle, Persist,
    runtime::{
        inbound::RateLimit,
        service::{Declarations, Inbound, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    sharding::router::ClientAccess,
    support::task::AbortOnDrop,
};

#[derive(Default)]
pub(super) struct ToyService {
    /// Enables the service. Its task sends one message here, and holds the channel open.
    heartbeat: Option<UnboundedSender<()>>,
}

impl Service for ToyService {
    fn declare(&self, node: &mut Declarations) {
        if self.heartbeat.is_none() {
            return;
        }
        node.kind(Notebook);
        node.state(Answered::default());
        node.command(ClientAccess::AllEntities, RateLimit::Counted, answer::<Public>);
        node.command(ClientAccess::ApplicationEntities, RateLimit::Exempt, answer::<Free>);
        node.command(ClientAccess::Denied, RateLimit::Counted, answer::<Private>);
    }

    fn start<'a>(&'a mut self, _: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            let Some(heartbeat) = self.heartbeat.take() else { return Ok(()) };
            let task = tokio::spawn(async move {
                heartbeat.send(()).unwrap();
                heartbeat.closed().await;
            });
            keep(root, AbortOnDrop::new(&task))
        })
    }
}

/// The number of commands that the node has answered.
#[derive(Default)]
struct Answered(AtomicU64);

async fn answer<C>(inbound: Inbound<C>) -> Result<u64, AskError> {
    Ok(inbound.shared.state::<Answered>().0.fetch_add(1, Relaxed) + 1)
}

#[derive(Command)]
#[command(reply = u64, name = "duractor.toy.public")]
struct Public {}

#[derive(Command)]
#[command(reply = u64, name = "duractor.toy.free")]
struct Free {}

#[derive(Command)]
#[command(reply = u64, name = "duractor.toy.private")]
struct Private {}

/// A system kind that counts its notes.
struct Notebook;

#[derive(Command)]
#[command(reply = u64)]
struct Note {}

#[derive(Event)]
struct Noted {}

impl EventSourced for Notebook {
    const KIND: &'static str = "duractor.toy";
    type State = u64;
    type Event = Noted;
    type Commands = (Note,);

    fn apply(notes: &mut u64, _: &Noted) {
        *notes += 1;
    }
}

impl Handle<Note> for Notebook {
    fn handle(&self, _: &u64, _: Note, _: &Context) -> Effect<Self, u64> {
        Self::persist(Noted {}).reply(|notes| *notes)
    }
}
