//! The load generator, the kills during the load, and the final check.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::http::{Method, StatusCode};
use serde_json::Value;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    Options, Plant,
    check::{Actual, Expected, Found},
    client::Client,
    plan::{Step, steps},
    reporting,
    server::Server,
    timeline::Timeline,
};

/// Each client's pause after an order, so that the load lasts until all nodes are restarted.
pub(super) const REST: Duration = Duration::from_millis(50);

/// Results of the demo.
pub(crate) struct Outcome {
    pub(crate) sent: u64,
    pub(crate) acknowledged: u64,
    /// Time from the first request to the last response.
    pub(crate) took: Duration,
    /// Time from each kill to the first response after it.
    pub(crate) back: Vec<Duration>,
    pub(crate) found: Found,
}

/// An order whose requests have all completed.
pub(crate) struct Done {
    /// The order's number, or `None` if it was never placed.
    number: Option<u32>,
    pub(crate) expected: Expected,
    /// How many of its requests were acknowledged.
    pub(crate) steps: u64,
    /// A valid request that was rejected. No further requests were sent.
    rejection: Option<String>,
}

pub(crate) async fn run(options: &Options) -> Result<Outcome, String> {
    let dir = tempfile::Builder::new().prefix("duractor-orders-").tempdir();
    let dir = dir.map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let server = Server::start_alone(dir.path(), &reporting::arguments(options), &[]).await?;
    let client = Client::new(vec![server.address]);
    println!("  server started, data in {}", dir.path().display());

    let start = Instant::now();
    let work = Arc::new(Work::new(options, client.clone()));
    let mut back = Vec::new();
    let kills = kill_meanwhile(options, &work, server, dir.path(), &mut back);
    let (server, mut orders) = tokio::try_join!(kills, place_all(options, &work))?;
    let took = start.elapsed();
    let sent = client.sent();
    let acknowledged = orders.iter().map(|done| done.steps).sum();

    // Kill the server once more, so that nothing that is checked can come from its memory.
    let last = "the last request, so that the check reads from disk";
    let server = kill(options, server, dir.path(), &client, last, &mut back).await?;
    if options.plant == Some(Plant::Lost) {
        orders.push(never_placed(options.orders));
    }
    let orders = Arc::new(orders);
    let mut found = check_all(options, &client, &orders, false).await?;
    reporting::check(options, orders.iter().map(|done| &done.expected).collect(), &mut found)
        .await?;
    let killed = server.kill().await;
    killed.map_err(|error| format!("cannot kill the server: {error}"))?;
    Ok(Outcome { sent, acknowledged, took, back, found })
}

/// State shared by the clients.
pub(crate) struct Work {
    client: Client,
    /// Total number of orders to place.
    orders: AtomicU32,
    /// Pause after each order.
    rest: Duration,
    plant: Option<Plant>,
    next: AtomicU32,
    /// Gains one permit per completed request.
    completed: Semaphore,
    timeline: Option<Arc<Timeline>>,
}

impl Work {
    pub(crate) fn new(options: &Options, client: Client) -> Self {
        let &Options { orders, plant, rolling, .. } = options;
        // In a rolling restart, the clients continue until all nodes are restarted.
        let (orders, rest) = if rolling { (u32::MAX, REST) } else { (orders, Duration::ZERO) };
        let orders = AtomicU32::new(orders);
        let next = AtomicU32::new(0);
        Self { client, orders, rest, plant, next, completed: Semaphore::new(0), timeline: None }
    }

    /// Creates work that does not end by itself, and records the times of its requests.
    pub(super) fn endless(client: Client, timeline: Arc<Timeline>) -> Self {
        let orders = AtomicU32::new(u32::MAX);
        let next = AtomicU32::new(0);
        let completed = Semaphore::new(0);
        let timeline = Some(timeline);
        Self { client, orders, rest: Duration::ZERO, plant: None, next, completed, timeline }
    }

    /// Stops the clients from starting new orders.
    pub(crate) fn stop(&self) {
        self.orders.store(0, Relaxed);
    }

    /// Waits until `requests` more requests have completed.
    pub(crate) async fn wait_completed(&self, requests: u32) -> Result<(), String> {
        let permits = self.completed.acquire_many(requests).await;
        permits.map_err(|error| error.to_string())?.forget();
        Ok(())
    }

    /// Runs one client, which places orders in sequence until none are left.
    async fn place_orders(self: Arc<Self>) -> Result<Vec<Done>, String> {
        let mut done = Vec::new();
        loop {
            let number = self.next.fetch_add(1, Relaxed);
            if number >= self.orders.load(Relaxed) {
                return Ok(done);
            }
            done.push(self.place_order(number).await?);
            if !self.rest.is_zero() {
                sleep(self.rest).await;
            }
        }
    }

    async fn place_order(&self, number: u32) -> Result<Done, String> {
        let nothing = Expected::default();
        let no_id = String::new();
        let mut done = Done { number: Some(number), expected: nothing, steps: 0, rejection: None };
        let all = steps(number);
        let left = all.len();
        for (count, step) in (0..).zip(all) {
            let id = if count == 0 { &no_id } else { &done.expected.id };
            let path = path(id, &step.path);
            if self.plant == Some(Plant::Doubled) && (number, count) == (0, 1) {
                self.client.request(&step.method, &path, Some("another"), &step.body).await?;
            }
            let key = key(number, count);
            self.timeline.iter().for_each(|timeline| timeline.send(number));
            let response = self.client.request(&step.method, &path, Some(&key), &step.body).await?;
            let (StatusCode::OK | StatusCode::CREATED, order) = response else {
                done.rejection =
                    Some(format!("{} {path}: {}: {}", step.method, response.0, response.1));
                // The kills are timed by request count, so count the requests that will not be
                // sent.
                self.completed.add_permits(left - count as usize);
                return Ok(done);
            };
            self.timeline.iter().for_each(|timeline| timeline.acknowledge(number));
            done.acknowledge(step, order);
            self.completed.add_permits(1);
        }
        Ok(done)
    }
}

impl Done {
    fn acknowledge(&mut self, step: Step, order: Value) {
        let expected = &mut self.expected;
        if self.steps == 0 {
            expected.id = order["id"].as_str().unwrap_or_default().to_owned();
            expected.placed = order.clone();
        }
        self.steps += 1;
        expected.events.extend(step.events);
        expected.order = order;
    }
}

/// Returns the path of a step. The first step has no order ID yet.
fn path(id: &str, rest: &str) -> String {
    if id.is_empty() { format!("/orders{rest}") } else { format!("/orders/{id}{rest}") }
}

/// Returns a request's idempotency key, which its retries share.
pub(super) fn key(number: u32, step: u32) -> String {
    format!("order-{number}-step-{step}")
}

pub(crate) fn requests(options: &Options) -> usize {
    (0..options.orders).map(|number| steps(number).len()).sum()
}

pub(crate) async fn place_all(options: &Options, work: &Arc<Work>) -> Result<Vec<Done>, String> {
    let mut clients = JoinSet::new();
    for _ in 0..options.clients {
        clients.spawn(work.clone().place_orders());
    }
    all(clients).await
}

pub(super) async fn all<T: 'static>(
    mut tasks: JoinSet<Result<Vec<T>, String>>,
) -> Result<Vec<T>, String> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.extend(result.map_err(|error| error.to_string())??);
    }
    Ok(results)
}

/// Kills the server at even intervals, measured in acknowledged requests, so that even the last
/// kill happens under load.
async fn kill_meanwhile(
    options: &Options,
    work: &Work,
    mut server: Server,
    dir: &Path,
    back: &mut Vec<Duration>,
) -> Result<Server, String> {
    let between = requests(options) as u32 / (options.kills + 1);
    for count in 1..=options.kills {
        work.wait_completed(between).await?;
        let when = format!("{} requests", count * between);
        server = kill(options, server, dir, &work.client, &when, back).await?;
    }
    Ok(server)
}

/// Kills the server, starts a new one in the same directory, and waits for its first response.
async fn kill(
    options: &Options,
    server: Server,
    dir: &Path,
    client: &Client,
    when: &str,
    back: &mut Vec<Duration>,
) -> Result<Server, String> {
    let start = Instant::now();
    server.kill().await.map_err(|error| format!("cannot kill the server: {error}"))?;
    let server = Server::start_alone(dir, &reporting::arguments(options), &[]).await?;
    client.set_address(server.address);
    client.request(&Method::GET, "/health", None, &Value::Null).await?;
    let took = start.elapsed();
    println!("  SIGKILL after {when}: responding again after {} ms", took.as_millis());
    back.push(took);
    Ok(server)
}

/// Compares every order with the stored data. If `local` is true, reads the history from the log of
/// the one node that the client uses.
pub(crate) async fn check_all(
    options: &Options,
    client: &Client,
    orders: &Arc<Vec<Done>>,
    local: bool,
) -> Result<Found, String> {
    let mut found = Found::default();
    let mut checkers = JoinSet::new();
    for first in 0..options.clients as usize {
        let client = client.clone();
        let orders = orders.clone();
        let step = options.clients as usize;
        checkers.spawn(async move {
            let mut actual = Vec::new();
            for place in (first..orders.len()).step_by(step) {
                actual.push((place, fetch_order(&client, &orders[place], local).await?));
            }
            Ok(actual)
        });
    }
    for (place, actual) in all(checkers).await? {
        let Done { expected, rejection, .. } = &orders[place];
        found.compare(expected, &actual);
        if let Some(rejection) = rejection {
            found.refused(rejection);
        }
    }
    Ok(found)
}

/// Fetches the stored state of an order.
async fn fetch_order(client: &Client, done: &Done, local: bool) -> Result<Actual, String> {
    let mut actual = Actual::default();
    if done.expected.id.is_empty() {
        // Placing the order was rejected, so there is nothing to fetch.
        return Ok(actual);
    }
    let order = format!("/orders/{}", done.expected.id);
    actual.order = get(client, &order).await?;
    actual.history = history(client, &order, local).await?;
    if let Some(number) = done.number {
        let Step { method, body, .. } = &steps(number)[0];
        let response = client.request(method, "/orders", Some(&key(number, 0)), body).await?;
        actual.placed_again = Some(response.1);
        if actual.order.is_some() {
            // Placing the order again must not change its history. If the order was lost, this
            // creates a new one.
            actual.history = history(client, &order, local).await?;
        }
    }
    Ok(actual)
}

pub(super) async fn history(
    client: &Client,
    order: &str,
    local: bool,
) -> Result<Vec<Value>, String> {
    let page = get(client, &format!("{order}/history?local={local}")).await?;
    Ok(page.and_then(|page| page["events"].as_array().cloned()).unwrap_or_default())
}

async fn get(client: &Client, path: &str) -> Result<Option<Value>, String> {
    match client.request(&Method::GET, path, None, &Value::Null).await? {
        (StatusCode::OK, body) => Ok(Some(body)),
        (StatusCode::NOT_FOUND, _) => Ok(None),
        (status, body) => Err(format!("GET {path}: {status}: {body}")),
    }
}

/// Returns a fake order that looks acknowledged, for [`Plant::Lost`].
pub(crate) fn never_placed(number: u32) -> Done {
    let id = format!("{number:032x}");
    let events = steps(number)[0].events.clone();
    let expected = Expected { id, events, ..Expected::default() };
    Done { number: None, expected, steps: 0, rejection: None }
}
