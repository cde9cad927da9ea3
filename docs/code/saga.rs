// The entities of the saga in messages.md, and a run of its compensation in a named tenant.
use duractor::{entities::Outcome, prelude::*, tenant::Tenant};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct OrderState {
    number: u64,
}

#[derive(Event)]
enum OrderEvent {
    Paid,
    Rejected { reason: String },
}

use OrderEvent::{Paid, Rejected};

struct Order;

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = OrderState;
    type Event = OrderEvent;
    type Commands = (Place, OldCharged, Charged, Shipped);
    fn apply(_: &mut OrderState, _: &OrderEvent) {}
}

#[derive(Event)]
struct Refunded;

struct Wallet;

type Depot = Wallet;

impl EventSourced for Wallet {
    const KIND: &'static str = "wallet";
    type State = bool;
    type Event = Refunded;
    type Commands = (OldCharge, Ship, Refund, IsRefunded);
    fn apply(is_refunded: &mut bool, _: &Refunded) {
        *is_refunded = true;
    }
}

macro_rules! steps {
    ($($step:ident -> $reply:ty, $outcome:ident;)*) => {$(
        #[derive(Command)]
        #[command(reply = $reply)]
        struct $step;

        #[derive(Command)]
        #[command(reply = ())]
        struct $outcome(Outcome<$step>);

        impl From<Outcome<$step>> for $outcome {
            fn from(outcome: Outcome<$step>) -> Self {
                Self(outcome)
            }
        }
    )*};
}

steps! {
    Charge -> Result<(), String>, Charged;
    OldCharge -> (), OldCharged;
    Ship -> (), Shipped;
}

#[derive(Command)]
#[command(reply = ())]
struct Place;

#[derive(Command)]
#[command(reply = ())]
struct Refund {
    order: u64,
}

#[derive(Command)]
#[command(reply = bool)]
struct IsRefunded;

fn ship(_: &Context) -> Ship {
    Ship
}

macro_rules! handlers {
    ($($entity:ty, $command:ty, |$state:pat_param| $effect:expr;)*) => {$(
        impl Handle<$command> for $entity {
            fn handle(
                &self,
                $state: &Self::State,
                _: $command,
                _: &Context,
            ) -> Effect<Self, <$command as Command>::Reply> {
                $effect
            }
        }
    )*};
}

handlers! {
    Order, Place, |_| {
        Effect::nothing().deliver_then::<Wallet, _, OldCharged>("ada", OldCharge).no_reply()
    };
    Order, Shipped, |_| Effect::reply(());
    Wallet, OldCharge, |_| Effect::reply(());
    Wallet, Ship, |_| Effect::reply(());
    Wallet, Refund, |_| Self::persist(Refunded).no_reply();
    Wallet, IsRefunded, |is_refunded| Effect::reply(*is_refunded);
}

/// Passes on the reply of another release, which the saga cannot read.
impl Handle<OldCharged> for Order {
    fn handle(&self, order: &OrderState, old: OldCharged, cx: &Context) -> Effect<Self, ()> {
        let bytes = old.encode().expect("it was decoded");
        self.handle(order, Charged::decode(1, &bytes).expect("outcomes encode alike"), cx)
    }
}

#[tokio::main]
async fn run() -> Result<(), duractor::BoxError> {
    let dir = tempfile::tempdir()?;
    let node = Node::builder(dir.path()).shards(1).register(Order).register(Wallet).start().await?;
    let acme = node.tenant(Tenant::new("acme")?);
    acme.entity::<Order>("17")?.ask(Place).await?;
    let refunded = async {
        while !acme.entity::<Wallet>("ada")?.ask(IsRefunded).await? {}
        Ok::<_, AskError>(())
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), refunded).await??;
    node.shutdown().await;
    Ok(())
}
