//! Runs the invoice that the README links to.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use duractor::{BoxError, Seq};

include!("../../../docs/code/invoice.rs");

/// A payment provider that records the idempotency key of each attempt.
#[derive(Clone, Default)]
struct Payments(Arc<Mutex<Vec<String>>>);

impl Payments {
    /// Fails once, and then returns a receipt.
    async fn charge(&self, key: &str, cents: u64) -> io::Result<String> {
        let mut keys = self.0.lock().expect("no holder panics");
        keys.push(key.to_owned());
        if keys.len() == 1 { Err(io::ErrorKind::TimedOut.into()) } else { Ok(cents.to_string()) }
    }
}

#[tokio::test]
async fn readme_activity_retries_with_one_key() -> Result<(), BoxError> {
    let dir = tempfile::tempdir()?;
    let payments = Payments::default();
    let node = with_invoices(Node::builder(dir.path()), payments.clone()).start().await?;
    let invoice = node.entity::<Invoice>("17")?;
    invoice.issue(500).await?;
    invoice.issue(500).await?;
    let second_event = async {
        loop {
            if let Some(it) = invoice.history(Seq(1), 100).await?.into_iter().nth(1) {
                return Ok::<_, BoxError>(it.event);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let event = tokio::time::timeout(Duration::from_secs(60), second_event).await??;
    assert!(matches!(event, InvoiceEvent::Paid { receipt } if receipt == "500"));
    node.shutdown().await;
    let keys = payments.0.lock().expect("no holder panics");
    assert_eq!(*keys, [&*keys[0]; 2]);
    Ok(())
}
