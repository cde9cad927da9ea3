//! Values that SQLite, a spreadsheet or a terminal would change.

use duractor::{codec::json::Json, prelude::*};
use duractor_journal::NewEvent;
use serde::{Deserialize, Serialize};

use crate::{notes::append, prelude::*};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Holding {
    wei: u128,
    serial: u64,
    /// As a decimal type writes it.
    price: String,
    version: String,
    /// This name is taken.
    key: String,
    lots: Vec<Lot>,
    open: bool,
    extra: Json<Value>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Lot {
    price: String,
}

#[derive(Event)]
enum Change {
    Set(Holding),
    #[event(version = 2)]
    Taxed {
        cents: u8,
        #[event(since = 2, default = "EUR".into())]
        currency: String,
    },
    Attached {
        file: Vec<u8>,
    },
}

struct Asset;

#[entity(kind = "Bank-Asset")]
impl Asset {
    fn apply(holding: &mut Holding, change: &Change) {
        if let Change::Set(new) = change {
            holding.clone_from(new);
        }
    }

    #[command]
    fn set(holding: Holding) -> Effect<Self, ()> {
        Self::persist(Change::Set(holding)).no_reply()
    }

    #[command]
    fn weigh(grams: Json<u64>, share: Json<f64>) -> Effect<Self, ()> {
        let _ = (grams, share);
        Effect::reply(())
    }

    #[command(version = 2)]
    fn tax(
        cents: u8,
        #[command(since = 2, default = "EUR".into())] currency: String,
    ) -> Effect<Self, ()> {
        Self::persist(Change::Taxed { cents, currency }).no_reply()
    }

    #[command]
    fn forward() -> Effect<Self, ()> {
        Effect::reply(()).deliver::<Self, _>("copy", Refuse)
    }

    #[command]
    fn refuse() -> Effect<Self, ()> {
        panic!("out of order")
    }

    #[command]
    fn attach(file: Vec<u8>) -> Effect<Self, ()> {
        let copy = Set { holding: Holding::default() };
        Self::persist(Change::Attached { file }).deliver::<Self, _>("copy", copy).no_reply()
    }
}

struct Meter;

#[entity(kind = "meter")]
impl Meter {
    fn apply(count: &mut u8, _: &Change) {
        *count += 1;
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(1).keep_snapshots(1).delete_events(true)
    }

    #[command]
    fn tick() -> Effect<Self, ()> {
        Self::persist(Change::Attached { file: Vec::new() })
            .deliver::<Asset, _>("copy", Refuse)
            .no_reply()
    }
}

async fn assets() -> Served {
    let served = standalone_with(&[], |node| node.register(Asset).register(Meter)).await;
    for (key, wei, serial, price, version, text) in [
        ("a", u128::MAX, u64::MAX, "0.10", "1.1", "=1+2"),
        ("b", u128::MAX - 1, 9, "0.20", "1.10", "two\nlines, \"quoted\""),
        ("c", 5, 10, "10.00", "1.2", PAYLOAD),
        ("d", 0, 0, "-9.5", "2.0", "-5"),
    ] {
        let (lots, extra) = (vec![Lot { price: price.into() }], Json(json!({ "n": serial })));
        let (price, version, open) = (price.into(), version.into(), key == "a");
        let holding = Holding { wei, serial, price, version, key: text.into(), lots, open, extra };
        served.node.entity::<Asset>(key).unwrap().set(holding).await.unwrap();
    }
    served
}

#[tokio::test(flavor = "multi_thread")]
async fn large_integers_and_decimals_stay_exact() {
    let served = assets().await;
    let max = u128::MAX.to_string();
    for (query, expected) in [
        ("SELECT key FROM T ORDER BY wei DESC", json!([["a"], ["b"], ["c"], ["d"]])),
        (&format!("SELECT key, wei FROM T WHERE wei = {max}"), json!([["a", max]])),
        ("SELECT sum(wei) - max(wei) * 2 FROM T", json!([["4"]])),
        ("SELECT key FROM T WHERE serial > 9 ORDER BY serial", json!([["c"], ["a"]])),
        ("SELECT serial + 1 FROM T WHERE open", json!([["18446744073709551616"]])),
        ("SELECT sum(price) FROM T WHERE price BETWEEN 0 AND 9", json!([["0.30"]])),
        (
            "SELECT price * 3, -price, price / 4 FROM T WHERE price = 0.1",
            json!([["0.30", "-0.10", "0.025"]]),
        ),
        (
            "SELECT key FROM T GROUP BY 1 HAVING sum(price) > 9 OR max(price) < -9",
            json!([["c"], ["d"]]),
        ),
        ("SELECT n + n FROM (SELECT sum(price) AS n FROM T) WHERE n < 1", json!([["1.60"]])),
        (
            "SELECT round(avg(price), 1), (SELECT min(price) FROM T) < -9 FROM T",
            json!([["0.2", true]]),
        ),
        ("SELECT sum(price) OVER (ORDER BY price) FROM T LIMIT 2", json!([["-9.5"], ["-9.40"]])),
        ("SELECT sum(decimal(lots ->> '$[0].price')) FROM T", json!([["0.80"]])),
        ("SELECT key FROM T WHERE version = '1.10'", json!([["b"]])),
        (
            "SELECT open, lots, extra FROM T WHERE key = 'a'",
            json!([[true, [{ "price": "0.10" }], { "n": u64::MAX }]]),
        ),
        (
            "SELECT max(updated) > '1h', min(updated) > datetime('now', '-1 hour') FROM T",
            json!([[true, true]]),
        ),
        (
            "SELECT max(price, 0), min(price, 9) FROM T WHERE key > 'b' ORDER BY key",
            json!([["10.00", "9"], ["0", "-9.5"]]),
        ),
        ("SELECT 0 UNION ALL SELECT price FROM T ORDER BY 1 LIMIT 2", json!([["-9.5"], ["0"]])),
        ("SELECT serial / 2, serial / 2.0 FROM T WHERE serial = 9", json!([["4", "4.5"]])),
        ("SELECT count(DISTINCT version) FROM T", json!([[4]])),
        ("SELECT key FROM T WHERE lots ->> '$[0].price' > 5", json!([["c"]])),
        ("SELECT millis('1970-01-01 00:01') FROM T LIMIT 1", json!([[60_000]])),
        ("SELECT json_object('a', json_array(key)) FROM T WHERE open", json!([[{ "a": ["a"] }]])),
    ] {
        assert_eq!(served.rows(&query.replace(" T", " bank_asset")).await, expected, "{query}");
    }
    for (query, says) in [
        ("SELECT max(updated) - min(updated) FROM T", "millis(TIME)"),
        ("SELECT key FROM T WHERE serial > '24h'", "serial is integer"),
        ("SELECT key FROM T WHERE open = 'false'", "without quotes"),
        ("SELECT count(*) OVER (ORDER BY price RANGE 1 PRECEDING) FROM T", "RANGE"),
    ] {
        served.run_with("sql", &query.replace(" T", " bank_asset")).await.exits(2).says(says);
    }
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn text_stays_text() {
    let served = assets().await;
    let query = "SELECT key_ AS \"=name\", price FROM bank_asset ORDER BY key";
    let expected = "'=name,price\n'=1+2,0.10\n\"two\nlines, \"\"quoted\"\"\",0.20\n\
                    planted-payload\\u{1b}[2J\\u{9b}\\u{7f}\\u{2066},10.00\n-5,-9.5\n";
    assert_eq!(served.run_with("sql --csv", query).await.exits(0).stdout, expected);
    served.run_with("sql", query).await.exits(0).says(r"two\nlines");
    assert_eq!(served.rows(query).await[2][0], PAYLOAD);
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_appear_as_the_application_reads_them() {
    let served = standalone_with(&[], |node| node.register(Asset)).await;
    append(&served.node, ("Bank-Asset", "old"), vec![NewEvent::new("Taxed", 1, vec![7])]).await;
    let taxed = "SELECT name, cents, currency FROM bank_asset_events WHERE time > '24h'";
    assert_eq!(served.rows(taxed).await, json!([["Taxed", 7, "EUR"]]));

    served.node.entity::<Asset>("new").unwrap().attach(vec![1, 255]).await.unwrap();
    let listed = served.run("entities events Bank-Asset new").await.exits(0).says("0x01ff");
    assert!(!listed.stdout.contains("duractor."), "{listed:?}");
    let newest = served.run("entities events Bank-Asset new --newest --limit 1").await;
    newest.exits(0).says("Attached");
    let internal = served.run("entities events Bank-Asset new --internal").await.exits(0);
    internal.says("duractor.deliver").says(r#""payload":{"holding":{"#);
    served.run("query --since 24h --until 0s").await.exits(0).says("0x01ff");
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_events_and_failing_deliveries_are_reported() {
    let served = assets().await;
    let events = async || served.run_with("sql", "SELECT count(*) FROM meter_events").await;
    assert!(!events().await.exits(0).stderr.contains("deleted"));
    served.node.entity::<Meter>("a").unwrap().tick().await.unwrap();
    until_says("have been deleted", events).await;

    served.node.entity::<Asset>("b").unwrap().forward().await.unwrap();
    // The meter's delivery is only in its snapshot.
    let failing = "SELECT group_concat(key ORDER BY key) AS keys FROM pending_work \
                   WHERE failures > 0 AND error LIKE '%out of order%'";
    until_says("a,b", async || served.run_with("sql", failing).await).await;
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn send_checks_values_as_their_types_do() {
    let served = assets().await;
    let send = async |command: &str, fields: &str| {
        served.run_with(&format!("send Bank-Asset {command} --to a --reason test"), fields).await
    };
    send("Weigh", r#"{"grams": 1, "share": 0.10}"#).await.exits(0);
    send("Weigh", r#"{"grams": 1, "share": 0.10000000000000001}"#).await.exits(0);
    send("Weigh", r#"{"grams": 1, "share": 12345678901234567.89}"#).await.exits(5).says("rounded");
    send("Weigh --dry-run", r#"{"grams": "many", "share": 1}"#).await.exits(5).says("`grams`");
    send("Tax", r#"{"cents": 3}"#).await.exits(0);
    let taxed = "SELECT cents, currency FROM bank_asset_events WHERE name = 'Taxed'";
    assert_eq!(served.rows(taxed).await, json!([[3, "EUR"]]));
    served.kill().await;
}
