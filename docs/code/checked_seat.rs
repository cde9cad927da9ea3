// The entity of the example on querying other systems in entities.md, and a run in a named tenant.
use duractor::{Tenant, prelude::*};

mod members {
    pub async fn has(name: &str) -> std::io::Result<bool> {
        Ok(name != "eve")
    }
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Seat {
    holder: Option<String>,
}

#[derive(Event)]
enum SeatEvent {
    Held { by: String },
    Released,
}

/// Holds the seat if it is free, and replies whether it was.
#[derive(Command)]
#[command(reply = bool)]
struct Hold(String);

struct Seats;

impl EventSourced for Seats {
    const KIND: &'static str = "seat";
    type State = Seat;
    type Event = SeatEvent;
    type Commands = (Hold, Check, Checked);

    fn apply(seat: &mut Seat, event: &SeatEvent) {
        seat.holder = match event {
            SeatEvent::Held { by } => Some(by.clone()),
            SeatEvent::Released => None,
        };
    }
}

impl Handle<Hold> for Seats {
    fn handle(&self, seat: &Seat, Hold(by): Hold, _: &Context) -> Effect<Self, bool> {
        match seat.holder {
            Some(_) => Effect::reply(false),
            None => Self::persist(SeatEvent::Held { by }).reply_with(true),
        }
    }
}

#[tokio::main]
async fn run() -> Result<(), duractor::BoxError> {
    let dir = tempfile::tempdir()?;
    let node = Node::builder(dir.path()).shards(1).register(Seats).start().await?;
    let seat = node.tenant(Tenant::new("acme")?).entity::<Seats>("17")?;
    assert!(seat.ask(Hold("eve".into())).await?);
    seat.ask(Check).await?;
    let released = async {
        while !seat.ask(Hold("ada".into())).await? {}
        Ok::<_, AskError>(())
    };
    tokio::time::timeout(Duration::from_secs(60), released).await??;
    node.shutdown().await;
    Ok(())
}
