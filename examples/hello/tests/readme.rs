//! Checks that the README shows this example verbatim, and runs the invoice that it links to.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use duractor::{BoxError, Seq};

include!("../../../docs/code/invoice.rs");

/// Returns the code that follows the leading comments.
fn shown() -> &'static str {
    let code = include_str!("../src/main.rs");
    code.find("use duractor").map_or(code, |at| &code[at..])
}

#[test]
fn readme_shows_this_code() {
    let readme = include_str!("../../../README.md");
    let block = format!("```rust\n{}```\n", shown());
    assert!(
        readme.contains(&block),
        "put this into README.md, under \"Write an entity\":\n\n{block}"
    );
}

#[test]
fn counter_fits_in_18_lines() {
    let lines = shown().lines().map(str::trim).take_while(|line| *line != "#[tokio::main]");
    let count = lines.filter(|line| !line.is_empty() && !line.starts_with("//")).count();
    assert!(count <= 18, "the counter has {count} lines of code before `main`");
}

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
