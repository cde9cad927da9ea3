//! `orders demo --keep`: servers that stay up under light load, for trying the dashboard and the CLI.

use std::{env, error::Error, process::ExitCode, time::Duration};

use duractor::Env;
use duractor_admin::shutdown_signal;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{Options, client::Client, nodes::Nodes, plan::steps, reporting, server::Server};

const CLIENTS: u32 = 4;
/// Each client's pause between two requests.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn run(options: &Options) -> Result<ExitCode, Box<dyn Error>> {
    let dir = tempfile::Builder::new().prefix("duractor-orders-").tempdir()?;
    let entropy = Env::production().entropy;
    let token = env::var("DURACTOR_ADMIN_TOKEN").ok().filter(|token| !token.trim().is_empty());
    let token =
        token.unwrap_or_else(|| format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64()));
    let variables = [("DURACTOR_ADMIN_LISTEN", "127.0.0.1:0"), ("DURACTOR_ADMIN_TOKEN", &token)];
    let work = async {
        let mut servers = match options.nodes {
            1 => vec![
                Server::start_alone(dir.path(), &reporting::arguments(options), &variables).await?,
            ],
            _ => Nodes::start(dir.path(), options, &[], &variables).await?.into_servers(),
        };
        describe(&mut servers, &token).await?;
        let client = Client::new(servers.iter().map(|server| server.address).collect());
        join_all((0..CLIENTS).map(|first| place_orders(&client, first))).await;
        Ok::<_, String>(())
    };
    tokio::select! {
        biased;
        // Dropping the work kills the servers.
        () = shutdown_signal()? => println!("\nThe servers were stopped and their data removed."),
        result = work => result?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn describe(servers: &mut [Server], token: &str) -> Result<(), String> {
    let mut urls = Vec::new();
    println!("The order service is running under light load. Press Ctrl-C to stop it.\n");
    for (number, server) in (1..).zip(servers) {
        let url = server.admin_url().await?;
        let (process, address) = (server.process_id(), server.address);
        println!("  node {number}: process {process}, admin {url}, orders http://{address}");
        urls.push(url);
    }
    let url = &urls[0];
    println!("\n  Dashboard: {url}/#token={token}\n");
    println!("  export DURACTOR_ADMIN_TOKEN={token}");
    println!("  cargo run -p duractor-cli -- --at {url} status");
    Ok(())
}

/// Places and updates orders. An order is abandoned if a request fails, as when nodes are stopped.
async fn place_orders(client: &Client, first: u32) {
    for n in (first..u32::MAX).step_by(CLIENTS as usize) {
        let mut order = "/orders".to_owned();
        for (at, step) in steps(n).iter().enumerate() {
            sleep(PAUSE).await;
            let path = format!("{order}{}", step.path);
            let key = format!("demo-{n}-{at}");
            let Ok(reply) = client.ask(&step.method, &path, Some(&key), &step.body).await else {
                break;
            };
            if at == 0 {
                order = format!("/orders/{}", reply.body["id"].as_str().unwrap_or_default());
            }
        }
    }
}
