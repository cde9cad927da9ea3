//! `--keep`: servers that stay up under light load, for trying the dashboard and the CLI.

use std::{env, time::Duration};

use futures_util::{StreamExt, stream};

use super::{Options, load::Work, nodes};
use crate::{Result, cluster::ADMIN_TOKEN};

const CLIENTS: usize = 4;
/// Each client's pause between two requests.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn run(options: &Options) -> Result {
    let mut nodes = nodes::prepare(options)?;
    if let Some(token) = env::var(ADMIN_TOKEN).ok().filter(|token| !token.trim().is_empty()) {
        nodes.set(&[(ADMIN_TOKEN, &token)], &[]);
    }
    nodes::start(&mut nodes).await?;
    println!("The order service is running under light load. Press Ctrl-C to stop it.\n");
    for (number, node) in (1..).zip(nodes.iter()) {
        let (pid, admin, service) = (node.pid, node.admin, node.service);
        println!("  node {number}: process {pid}, admin http://{admin}, orders http://{service}");
    }
    let (admin, token) = (nodes[0].admin, &nodes[0].env[ADMIN_TOKEN]);
    println!("\n  Dashboard: http://{admin}/#token={token}\n");
    println!("  export {ADMIN_TOKEN}={token}");
    println!("  cargo run -p duractor-cli -- --at http://{admin} status");

    let work = Work::endless(nodes.client(), PAUSE);
    // An order is abandoned if a request fails, as when nodes are stopped.
    let place = async |number| drop(work.place_order(number).await);
    stream::iter(0..u32::MAX).for_each_concurrent(CLIENTS, place).await;
    Ok(())
}
