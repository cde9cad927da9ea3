//! Runs a node with the wallets, and creates as many as the variable `WALLETS` says.

use std::env;

use duractor::{BoxError, Node};
use duractor_admin::WithAdmin;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    duractor_admin::init_logging();
    let count = env::var("WALLETS").map_or(Ok(0), |count| count.parse())?;
    let node = wallets::register(Node::from_args()?).start_with_admin().await?;
    wallets::populate(&node, 0..count).await?;
    println!("Ready. Press Ctrl-C to stop.");
    duractor_admin::shutdown_signal()?.await;
    Ok(node.try_shutdown().await?)
}
