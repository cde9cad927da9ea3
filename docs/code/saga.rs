// The entities of the saga in messages.md, and a run of its compensation in a named tenant.
use duractor::{prelude::*, tenant::Tenant};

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

#[derive(Event)]
struct Refunded;

struct Wallet;

type Depot = Wallet;

#[entity(kind = "wallet")]
impl Wallet {
    fn apply(is_refunded: &mut bool, _: &Refunded) {
        *is_refunded = true;
    }

    #[command]
    fn charge() -> Result<(), String> {
        Ok(())
    }

    /// The charge of another release, whose reply the saga cannot read.
    #[command]
    fn old_charge() {}

    #[command]
    fn ship(order: u64) {
        let _ = order;
    }

    #[command]
    fn refund(order: u64) -> Effect<Self, ()> {
        let _ = order;
        Self::persist(Refunded).no_reply()
    }

    #[command]
    fn is_refunded(is_refunded: &bool) -> bool {
        *is_refunded
    }
}

/// Reads the outcome of the other release's charge as one of this release's.
fn reread(outcome: Outcome<OldCharge>) -> Outcome<Charge> {
    let bytes = OldCharged { outcome }.encode().expect("it was decoded");
    Charged::decode(1, &bytes).expect("outcomes encode alike").outcome
}

#[tokio::main]
async fn run() -> Result<(), duractor::BoxError> {
    let dir = tempfile::tempdir()?;
    let node = Node::builder(dir.path()).shards(1).register(Order).register(Wallet).start().await?;
    let acme = node.tenant(Tenant::new("acme")?);
    acme.entity::<Order>("17")?.place().await?;
    let refunded = async {
        while !acme.entity::<Wallet>("ada")?.is_refunded().await? {}
        Ok::<_, AskError>(())
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), refunded).await??;
    node.shutdown().await;
    Ok(())
}
