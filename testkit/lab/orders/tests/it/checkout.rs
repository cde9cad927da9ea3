//! Tests of the checkout saga, its compensations, and the mailer that sends its notices.

use std::sync::{
    Mutex,
    atomic::{AtomicU32, Ordering::SeqCst},
};

use axum::http::HeaderMap;
use duractor::{Command, EntityRef, EventSourced, Outcome, codec::command::encode_reply};
use orders::{
    account::{Account, Deposit, LookAt, Reserve},
    checkout::{
        AfterDispatch, AfterPay, AfterReserve, AfterShip, AlreadyStarted, Checkout, LookAtCheckout,
        Stage, Start,
    },
    depot::{DEPOT, Depot, DepotEvent, Depots, Dispatch, LookInto, Stock},
    domain::{Cancel, Line, Order, Pay, Read, Ship, Status},
    outbox::{CountNotices, NUMBER, OUTBOX, Oldest, Outbox, TOKEN},
};

use crate::prelude::*;

/// Starts a node without a mailer.
async fn start(dir: &Path) -> Node {
    let builder = orders::payment::register(Node::builder(dir), None).register(Orders);
    let builder = builder.register(Checkouts).register(Accounts).register(Depots);
    builder.register(Outbox).start().await.unwrap()
}

/// Places an order for `pieces` pieces of tea at 500 cents each.
async fn place(node: &Node, id: &str, pieces: u32) {
    let lines = vec![Line { sku: "tea".into(), quantity: pieces, unit_cents: 500 }];
    let placed = node.entity::<Orders>(id).unwrap().ask(Place { customer: "ada".into(), lines });
    placed.await.unwrap().unwrap();
}

async fn buy(node: &Node, id: &str, amount_cents: u64) -> Result<Checkout, AlreadyStarted> {
    let start = Start { account: "ada".into(), amount_cents };
    node.entity::<Checkouts>(id).unwrap().ask(start).await.unwrap()
}

/// Polls `read` until its value is `wanted`, and returns that value.
async fn until<T: std::fmt::Debug>(read: impl AsyncFn() -> T, wanted: impl Fn(&T) -> bool) -> T {
    let check = async || match read().await {
        value if wanted(&value) => Ok(value),
        value => Err(value),
    };
    poll(PATIENCE, check).await.expect("the value changes in time")
}

async fn ended(node: &Node, id: &str) -> Checkout {
    let read = async || node.entity::<Checkouts>(id).unwrap().ask(LookAtCheckout).await.unwrap();
    until(read, |checkout| matches!(checkout.stage, Stage::Shipped | Stage::Refused)).await
}

async fn status(node: &Node, id: &str) -> Status {
    node.entity::<Orders>(id).unwrap().ask(Read).await.unwrap().unwrap().status
}

/// Returns the account once it has no reservations.
async fn account(node: &Node) -> Account {
    let read = async || node.entity::<Accounts>("ada").unwrap().ask(LookAt).await.unwrap();
    until(read, |account| account.reserved.is_empty()).await
}

async fn depot(node: &Node) -> Depot {
    node.entity::<Depots>(DEPOT).unwrap().ask(LookInto).await.unwrap()
}

async fn fund_and_stock(node: &Node, cents: u64, pieces: u64) {
    let deposit = node.entity::<Accounts>("ada").unwrap().ask(Deposit { cents });
    deposit.await.unwrap().unwrap();
    let stock = Stock { sku: "tea".into(), pieces };
    node.entity::<Depots>(DEPOT).unwrap().ask(stock).await.unwrap();
}

async fn notices(node: &Node) -> Vec<(String, String)> {
    let oldest = Oldest { count: 100 };
    let notices = node.entity::<Outbox>(OUTBOX).unwrap().ask(oldest).await.unwrap();
    notices.into_iter().map(|(_, notice)| (notice.order, notice.text)).collect()
}

#[tokio::test]
async fn checkout_ships_or_is_fully_compensated() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fund_and_stock(&node, 3000, 3).await;

    place(&node, "good", 2).await;
    assert_eq!(buy(&node, "good", 1000).await.unwrap().stage, Stage::Reserving);
    assert_eq!(buy(&node, "good", 1000).await, Err(AlreadyStarted));
    let good = ended(&node, "good").await;
    assert_eq!((good.stage, good.tracking.as_deref()), (Stage::Shipped, Some("parcel-1")));
    assert_eq!(status(&node, "good").await, Status::Shipped);
    assert_eq!(account(&node).await.spent_cents, 1000);

    // The order exceeds the stock, so it is paid and then cancelled.
    place(&node, "large", 2).await;
    buy(&node, "large", 1000).await.unwrap();
    let large = ended(&node, "large").await;
    assert_eq!(large.stage, Stage::Refused);
    assert_eq!(large.why.as_deref(), Some("\"tea\" is out of stock"));
    assert_eq!(status(&node, "large").await, Status::Cancelled);
    // Insufficient funds, the wrong amount, and an order that does not exist.
    place(&node, "dear", 5).await;
    buy(&node, "dear", 2500).await.unwrap();
    place(&node, "other", 1).await;
    buy(&node, "other", 499).await.unwrap();
    buy(&node, "none", 1).await.unwrap();
    for id in ["dear", "other", "none"] {
        assert_eq!(ended(&node, id).await.stage, Stage::Refused, "{id}");
    }
    assert_eq!(status(&node, "dear").await, Status::Open);
    assert_eq!(status(&node, "other").await, Status::Open);

    let Account { free_cents, spent_cents, orders_paid, .. } = account(&node).await;
    assert_eq!((free_cents, spent_cents, orders_paid), (2000, 1000, 1));
    let Depot { stock, parcels, taken_back } = depot(&node).await;
    assert_eq!((stock["tea"], parcels, taken_back), (1, 1, 0));
    node.shutdown().await;
    // No mailer has run, so the outbox holds one notice per checkout.
    let node = start(dir.path()).await;
    let mut outbox_data = until(async || notices(&node).await, |all| all.len() >= 5).await;
    outbox_data.sort();
    let orders: Vec<_> = outbox_data.iter().map(|(order, _)| order.as_str()).collect();
    assert_eq!(orders, ["dear", "good", "large", "none", "other"]);
    assert!(
        outbox_data.iter().all(|(order, text)| (text == "shipped") == (order == "good")),
        "{outbox_data:?}"
    );
    node.shutdown().await;
}

#[tokio::test]
async fn rejected_checkout_can_be_retried() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fund_and_stock(&node, 500, 1).await;
    for id in ["dear", "large"] {
        place(&node, id, 2).await;
        buy(&node, id, 1000).await.unwrap();
        assert_eq!(ended(&node, id).await.stage, Stage::Refused);
    }
    fund_and_stock(&node, 1500, 1).await;
    assert_eq!(buy(&node, "dear", 1000).await.unwrap().why, None);
    let dear = ended(&node, "dear").await;
    assert_eq!((dear.stage, dear.why), (Stage::Shipped, None));

    // The funds now suffice, but the tea is out of stock. That cancels the order, which is final.
    buy(&node, "large", 1000).await.unwrap();
    assert_eq!(ended(&node, "large").await.stage, Stage::Refused);
    fund_and_stock(&node, 1000, 2).await;
    buy(&node, "large", 1000).await.unwrap();
    let large = ended(&node, "large").await;
    assert_eq!(large.stage, Stage::Refused);
    assert!(large.why.unwrap().contains("the order is cancelled"));
    assert_eq!(account(&node).await.spent_cents, 1000);
    node.shutdown().await;
}

/// A cancellation races with the checkout. Whichever comes first wins, and the money and the stock
/// must match the order's status.
#[tokio::test]
async fn concurrently_cancelled_order_is_shipped_or_taken_back() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fund_and_stock(&node, 100_000, 100).await;
    for n in 0..20 {
        let id = format!("o{n}");
        place(&node, &id, 1).await;
        buy(&node, &id, 500).await.unwrap();
        let order = node.entity::<Orders>(&id).unwrap();
        let cancelled = match order.ask(Cancel { reason: "no".into() }).await.unwrap() {
            Ok(_) => true,
            Err(_) if status(&node, &id).await == Status::Shipped => false,
            Err(rejection) => panic!("{rejection}"),
        };
        let stage = ended(&node, &id).await.stage;
        assert_eq!(stage == Stage::Refused, cancelled, "{id}");
    }
    let (Account { free_cents, spent_cents, .. }, depot) =
        (account(&node).await, depot(&node).await);
    assert_eq!(free_cents + spent_cents, 100_000);
    assert_eq!(spent_cents, (depot.parcels - depot.taken_back) * 500);
    assert_eq!(depot.stock["tea"], 100 - spent_cents / 500);
    node.shutdown().await;
}

/// Builds a step's outcome, as the framework would deliver it.
fn outcome<C: Command>(reply: &[u8]) -> Outcome<C> {
    let outbox_data = json!({ "by": ["any", "one"], "number": 1, "result": { "Ok": reply } });
    serde_json::from_value(outbox_data).unwrap()
}

fn replied<C: Command>(reply: C::Reply) -> Outcome<C> {
    outcome::<C>(&encode_reply::<C>(&reply).unwrap())
}

/// Builds the outcome of a step that was executed, but whose reply has a version unknown to this
/// release.
fn unreadable<C: Command>() -> Outcome<C> {
    outcome::<C>(&[])
}

/// Returns a checkout whose first `steps` steps have succeeded.
async fn after(node: &Node, steps: usize) -> EntityRef<Checkouts> {
    let id = format!("after-{steps}");
    buy(node, &id, 1000).await.unwrap();
    let checkout = node.entity::<Checkouts>(&id).unwrap();
    if steps > 0 {
        let reserved = replied::<Reserve>(Ok(()));
        checkout.ask(AfterReserve::from(reserved)).await.unwrap();
    }
    if steps > 1 {
        let order = Order { customer: "ada".into(), status: Status::Paid, lines: Vec::new() };
        checkout.ask(AfterPay::from(replied::<Pay>(Ok(order)))).await.unwrap();
    }
    if steps > 2 {
        let dispatched = replied::<Dispatch>(Ok("parcel-1".into()));
        checkout.ask(AfterDispatch::from(dispatched)).await.unwrap();
    }
    checkout
}

/// Returns the names of the checkout's pending deliveries, in order.
async fn sent(checkout: &EntityRef<Checkouts>) -> Vec<String> {
    let deliveries = checkout.pending_work().await.unwrap().deliveries;
    deliveries.into_iter().map(|delivery| delivery.command).collect()
}

/// A step that replies in an unknown version, as during an upgrade, may have been executed.
#[tokio::test]
async fn step_with_undecodable_reply_is_compensated() {
    let dir = tempfile::tempdir().unwrap();
    // No other kind is registered, so all steps stay pending and the test supplies their outcomes.
    let node = Node::builder(dir.path()).register(Checkouts).start().await.unwrap();

    let reserving = after(&node, 0).await;
    reserving.ask(AfterReserve::from(unreadable::<Reserve>())).await.unwrap();
    assert_eq!(sent(&reserving).await, ["reserve", "release"]);

    let paying = after(&node, 1).await;
    paying.ask(AfterPay::from(unreadable::<Pay>())).await.unwrap();
    assert_eq!(sent(&paying).await, ["reserve", "Pay", "Cancel", "release"]);

    let dispatching = after(&node, 2).await;
    dispatching.ask(AfterDispatch::from(unreadable::<Dispatch>())).await.unwrap();
    let all = ["reserve", "Pay", "dispatch", "Cancel", "take-back", "release"];
    assert_eq!(sent(&dispatching).await, all);

    // After the last step, only the capture remains.
    let shipping = after(&node, 3).await;
    shipping.ask(AfterShip::from(unreadable::<Ship>())).await.unwrap();
    assert_eq!(sent(&shipping).await, ["reserve", "Pay", "dispatch", "Ship", "put", "capture"]);
    node.shutdown().await;
}

/// Waits until `notices` notices have been added to the outbox and it is empty.
async fn emptied(node: &Node, notices: u64) {
    let outbox = node.entity::<Outbox>(OUTBOX).unwrap();
    until(async || outbox.ask(CountNotices).await.unwrap(), |it| *it == (notices, 0)).await;
}

#[tokio::test]
async fn outbox_is_emptied_without_a_receiver() {
    let dir = tempfile::tempdir().unwrap();
    let (_, node) = start_app(dir.path(), &[]).await;
    for id in ["a", "b"] {
        buy(&node, id, 1).await.unwrap();
    }
    emptied(&node, 2).await;
    node.shutdown().await;
}

/// The receiver acknowledges only every third request. It records the others too, but responds with
/// an error.
#[tokio::test]
async fn mailer_retries_until_acknowledged() {
    let seen: Arc<Mutex<Vec<(u64, u64)>>> = Arc::default();
    let (taken, count) = (seen.clone(), Arc::new(AtomicU32::new(0)));
    let handler = async move |headers: HeaderMap| {
        let number = |name| headers[name].to_str().unwrap().parse::<u64>().unwrap();
        taken.lock().unwrap().push((number(NUMBER), number(TOKEN)));
        match count.fetch_add(1, SeqCst) % 3 {
            2 => StatusCode::OK,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    };
    let (server, address) = serve(Router::new().route("/", post(handler))).await;
    let dir = tempfile::tempdir().unwrap();
    let (_, node) = start_app(dir.path(), &[&format!("--notify=http://{address}/")]).await;
    for id in ["a", "b", "c"] {
        buy(&node, id, 1).await.unwrap();
    }
    emptied(&node, 3).await;
    node.shutdown().await;
    server.abort();
    let seen = seen.lock().unwrap();
    assert!(seen.len() >= 9, "each notice should be resent until acknowledged: {seen:?}");
    assert!([1, 2, 3].iter().all(|number| seen.iter().any(|(n, _)| n == number)), "{seen:?}");
    assert!(seen.iter().all(|(_, token)| *token > 0) && seen.iter().map(|(_, t)| t).is_sorted());
}

/// `apply` runs on whatever is stored, so a panic in it would make the depot permanently
/// unavailable.
#[test]
fn take_back_does_not_overflow_full_depot() {
    let stock = [("tea".to_owned(), u64::MAX)].into();
    let mut depot = Depot { stock, ..Depot::default() };
    let (order, pieces) = ("o".to_owned(), vec![("tea".to_owned(), 1)]);
    Depots::apply(&mut depot, &DepotEvent::TakenBack { order, pieces });
    assert_eq!((depot.stock["tea"], depot.taken_back), (u64::MAX, 1));
}
