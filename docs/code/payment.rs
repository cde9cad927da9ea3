// The rest of the example in activities.md, and a run in a named tenant.
use duractor::{prelude::*, tenant::Tenant};

#[derive(Clone, Default)]
struct Payments(std::sync::Arc<std::sync::atomic::AtomicBool>);

impl Payments {
    /// Fails once. Returns a receipt, or `None` if the card is declined.
    async fn charge(&self, key: &str, cents: u64) -> std::io::Result<Option<String>> {
        match self.0.swap(true, std::sync::atomic::Ordering::SeqCst) {
            true => Ok((cents < 10_000).then(|| format!("receipt for {key}"))),
            false => Err(std::io::ErrorKind::TimedOut.into()),
        }
    }
}

#[derive(Event)]
enum OrderEvent {
    Placed,
    Paid { receipt: String },
    Declined { reason: String },
    NeedsReview { reason: String },
}

#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
enum Stage {
    #[default]
    New,
    Placed,
    Paid,
}

struct Order;

#[tokio::main]
async fn run() -> Result<(), duractor::BoxError> {
    let dir = tempfile::tempdir()?;
    let builder = with_payments(Node::builder(dir.path()), Payments::default());
    let node = builder.start().await?;
    let order = node.tenant(Tenant::new("acme")?).entity::<Order>("17")?;
    order.place(500).await?;
    let paid = async {
        while !order.is_paid().await? {}
        Ok::<_, AskError>(())
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), paid).await??;
    node.shutdown().await;
    Ok(())
}
