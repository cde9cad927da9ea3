//! An HTTP service on a Duractor node.

mod counter;

use std::{env, error::Error, process::ExitCode};

use axum::{
    Json, Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    routing::post,
};
use duractor::{AskError, Node, RequestId, config::Loader};
use duractor_admin::{WithAdmin, http::Bounds};
use tokio::net::TcpListener;

use crate::counter::{Counter, CounterCommands};

#[tokio::main]
async fn main() -> ExitCode {
    duractor_admin::init_logging();
    if let Err(error) = serve().await {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn serve() -> Result<(), Box<dyn Error>> {
    let config = Loader::new().file("config.toml").environment().load()?;
    let listener = TcpListener::bind(env::var("LISTEN").unwrap_or("127.0.0.1:8080".into())).await?;
    let node = Node::clustered(config).register(Counter).start_with_admin().await?;

    let stop = duractor_admin::shutdown_signal()?;
    let routes = Router::new().route("/counters/{key}", post(increment)).with_state(node.clone());
    println!("listening on http://{}", listener.local_addr()?);
    // Unlike `axum::serve`, this limits the connections, and closes idle and stalled ones.
    duractor_admin::http::serve(listener, routes, Bounds::default(), stop).await;
    Ok(node.try_shutdown().await?)
}

/// Adds 1 to a counter. A retry with the same `idempotency-key` header counts only once.
async fn increment(
    State(node): State<Node>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<Json<u64>, (StatusCode, String)> {
    let counter = node.entity::<Counter>(&key).map_err(bad_request)?;
    let ask = match headers.get("idempotency-key") {
        Some(header) => {
            let id = RequestId::new(header.to_str().map_err(bad_request)?).map_err(bad_request)?;
            counter.add(1).request_id(id)
        }
        None => counter.add(1).with_generated_request_id(),
    };
    ask.await.map(Json).map_err(failed)
}

fn bad_request(error: impl Error) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, error.to_string())
}

fn failed(error: AskError) -> (StatusCode, String) {
    match error.is_transient() {
        true => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        false => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}
