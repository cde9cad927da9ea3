//! The load generator, and the final check of its orders.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use axum::http::{Method, StatusCode};
use duractor::Env;
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use serde_json::Value;
use tokio::{sync::Semaphore, time::sleep};

use super::{
    Options, Plant,
    check::{Actual, Expected, Found},
    plan::{Step, steps},
    timeline::Request,
};
use crate::{Result, client::Client};

/// Results of the demo.
pub(super) struct Outcome {
    pub(super) sent: u64,
    pub(super) acknowledged: usize,
    /// Time from the first request to the last response.
    pub(super) took: Duration,
    /// Time from each kill to the first response after it.
    pub(super) back: Vec<Duration>,
    pub(super) found: Found,
}

/// Concurrent clients that send the requests of the [plan](super::plan).
pub struct Work {
    /// Sends all requests.
    pub client: Client,
    /// The number of orders to place. Set it to 0 to stop the load.
    pub orders: Cell<u32>,
    /// The pause before each request.
    pub pause: Duration,
    /// The acknowledged state of each order whose requests have all completed, by its number.
    pub done: RefCell<BTreeMap<u32, Expected>>,
    /// The times of each order's requests.
    pub(super) timeline: RefCell<BTreeMap<u32, Vec<Request>>>,
    /// Valid requests that were rejected. Their orders got no further requests.
    rejections: RefCell<Vec<String>>,
    plant: Option<Plant>,
    next: Cell<u32>,
    /// Gains one permit per completed request.
    completed: Semaphore,
    env: Env,
}

impl Work {
    /// Creates a load that does not end by itself.
    pub fn endless(client: Client, pause: Duration) -> Self {
        let (done, timeline, rejections, plant, next) = Default::default();
        let (orders, completed, env) = (u32::MAX.into(), Semaphore::new(0), Env::production());
        Self { client, orders, pause, done, timeline, rejections, plant, next, completed, env }
    }

    pub(super) fn new(client: Client, options: &Options) -> Self {
        let work = Self::endless(client, Duration::ZERO);
        Self { orders: options.orders.into(), plant: options.plant, ..work }
    }

    /// Waits until `requests` more requests have completed.
    pub(super) async fn wait_completed(&self, requests: u32) -> Result {
        self.completed.acquire_many(requests).await?.forget();
        Ok(())
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.timeline.borrow().values().flatten().filter(|it| it.acknowledged.is_some()).count()
    }

    /// Runs this many clients, each of which places orders in sequence until none are left.
    pub async fn run(&self, clients: u32) -> Result {
        let client = async |_| -> Result {
            while self.next.get() < self.orders.get() {
                let number = self.next.replace(self.next.get() + 1);
                let expected = self.place_order(number).await?;
                self.done.borrow_mut().insert(number, expected);
            }
            Ok(())
        };
        try_join_all((0..clients).map(client)).await.map(drop)
    }

    pub(super) async fn place_order(&self, number: u32) -> Result<Expected> {
        let (all, mut expected) = (steps(number), Expected::default());
        for (count, Step { method, path, body, events }) in all.iter().enumerate() {
            if !self.pause.is_zero() {
                sleep(self.pause).await;
            }
            let path = if count == 0 {
                "/orders".into()
            } else {
                format!("/orders/{}{path}", expected.id)
            };
            if self.plant == Some(Plant::Doubled) && (number, count) == (0, 1) {
                self.client.ask(method, &path, Some("another"), body).await?;
            }
            let request = Request { sent: self.env.clock.now(), acknowledged: None };
            self.timeline.borrow_mut().entry(number).or_default().push(request);
            let order = match self
                .client
                .ask(method, &path, Some(&key(number, count)), body)
                .await?
                .success()
            {
                Ok(order) => order,
                Err(error) => {
                    self.rejections.borrow_mut().push(format!("{method} {path}: {error}"));
                    // The kills are timed by request count, so count those that will not be sent.
                    self.completed.add_permits(all.len() - count);
                    break;
                }
            };
            self.timeline.borrow_mut().entry(number).or_default()[count].acknowledged =
                Some(self.env.clock.now());
            if count == 0 {
                expected.id = order["id"].as_str().unwrap_or_default().to_owned();
                expected.placed = order.clone();
            }
            expected.events.extend(events.iter().cloned());
            expected.order = order;
            self.completed.add_permits(1);
        }
        Ok(expected)
    }

    /// Compares every order with the stored data. If `local` is true, reads the history from the log
    /// of the one node that `client` uses.
    pub(super) async fn check(&self, client: &Client, clients: u32, local: bool) -> Result<Found> {
        let (mut found, done) = (Found::default(), self.done.borrow().clone());
        self.rejections.borrow().iter().for_each(|it| found.wrong(format!("rejected: {it}")));
        let placed = done.into_iter().filter(|(_, expected)| !expected.id.is_empty());
        let fetch = async |(number, expected): (u32, Expected)| {
            fetch_order(client, number, &expected.id, local).await.map(|actual| (expected, actual))
        };
        let mut fetched = stream::iter(placed).map(fetch).buffer_unordered(clients as usize);
        while let Some((expected, actual)) = fetched.try_next().await? {
            found.compare(&expected, &actual);
        }
        if self.plant == Some(Plant::Lost) {
            let (id, events) = ("0".repeat(32), steps(0).remove(0).events);
            let history = history(client, &id, local).await?;
            let never_placed = Expected { id, events, ..Expected::default() };
            found.compare(&never_placed, &Actual { history, ..Actual::default() });
        }
        Ok(found)
    }
}

/// Returns a request's idempotency key, which its retries share.
pub(super) fn key(number: u32, step: usize) -> String {
    format!("order-{number}-step-{step}")
}

/// Returns the number of requests between two kills. Even the last kill then happens under load.
pub(super) fn between_kills(options: &Options) -> u32 {
    (0..options.orders).map(|number| steps(number).len() as u32).sum::<u32>() / (options.kills + 1)
}

/// Fetches the stored state of an order, and places it again.
async fn fetch_order(client: &Client, number: u32, id: &str, local: bool) -> Result<Actual> {
    let order = get(client, &format!("/orders/{id}")).await?;
    let mut events = history(client, id, local).await?;
    let Step { method, body, .. } = &steps(number)[0];
    let placed_again = client.ask(method, "/orders", Some(&key(number, 0)), body).await?.body;
    // Placing the order again must not change its history. If it was lost, that creates a new one.
    if order.is_some() {
        events = history(client, id, local).await?;
    }
    Ok(Actual { order, history: events, placed_again: Some(placed_again) })
}

pub(super) async fn history(client: &Client, id: &str, local: bool) -> Result<Vec<Value>> {
    let page = get(client, &format!("/orders/{id}/history?local={local}")).await?;
    Ok(page.and_then(|page| page["events"].as_array().cloned()).unwrap_or_default())
}

async fn get(client: &Client, path: &str) -> Result<Option<Value>> {
    let reply = client.ask(&Method::GET, path, None, &Value::Null).await?;
    (reply.status != StatusCode::NOT_FOUND).then(|| reply.success()).transpose()
}
