//! Random queries, whose results are compared with those of a model.

use std::collections::BTreeMap;

use duractor::tenant::Tenant;
use proptest::{prelude::*, sample::select, strategy::ValueTree, test_runner::TestRunner};
use wallets::{Wallet, WalletCommands};

use crate::prelude::*;

const TENANTS: &[&str] = &["default", "acme", "7"];
const KEYS: &[&str] = &["1", "01", "a", "A", "it's", "nobody"];
const QUERIES: usize = 120;

/// A wallet, or one of its events.
#[derive(Debug, Clone)]
struct Row {
    tenant: &'static str,
    key: &'static str,
    amount: i64,
}

#[derive(Debug, Clone)]
enum Condition {
    Tenant(Vec<&'static str>),
    Key(Vec<&'static str>),
    Below(i64),
    /// Whether the row is newer than a day, which all are.
    IsRecent(bool),
    Not(Box<Condition>),
    And(Box<Condition>, Box<Condition>),
    Or(Box<Condition>, Box<Condition>),
}

impl Condition {
    fn holds(&self, row: &Row) -> bool {
        match self {
            Self::Tenant(any) => any.contains(&row.tenant),
            Self::Key(any) => any.contains(&row.key),
            Self::Below(limit) => row.amount < *limit,
            Self::IsRecent(is_recent) => *is_recent,
            Self::Not(inner) => !inner.holds(row),
            Self::And(a, b) => a.holds(row) && b.holds(row),
            Self::Or(a, b) => a.holds(row) || b.holds(row),
        }
    }

    /// Returns the SQL, given the prefix of the columns and the names of the amount and the time.
    fn text(&self, names @ (of, amount, time): (&str, &str, &str)) -> String {
        let among = |column, any: &[&str]| {
            let quoted =
                Vec::from_iter(any.iter().map(|it| format!("'{}'", it.replace('\'', "''"))));
            match &quoted[..] {
                [one] if one == "'1'" => format!("1 = {of}{column}"),
                [one] => format!("{of}{column} = {one}"),
                all => format!("{of}{column} IN ({})", all.join(", ")),
            }
        };
        match self {
            Self::Tenant(any) => among("tenant", any),
            Self::Key(any) => among("KEY", any),
            Self::Below(limit) => format!("{of}{amount} < {limit}"),
            Self::IsRecent(true) => format!("'24h' <= {of}{time}"),
            Self::IsRecent(false) => {
                format!("{of}{time} BETWEEN '2000-01-01' AND datetime('now', '-1 day')")
            }
            Self::Not(inner) => format!("NOT ({})", inner.text(names)),
            Self::And(a, b) => format!("({} AND {})", a.text(names), b.text(names)),
            Self::Or(a, b) => format!("({} OR {})", a.text(names), b.text(names)),
        }
    }
}

fn condition() -> impl Strategy<Value = Condition> {
    let leaf = prop_oneof![
        3 => prop::collection::vec(select(TENANTS), 1..3).prop_map(Condition::Tenant),
        3 => prop::collection::vec(select(KEYS), 1..4).prop_map(Condition::Key),
        2 => (0..200_i64).prop_map(Condition::Below),
        1 => prop::bool::weighted(0.7).prop_map(Condition::IsRecent),
    ];
    leaf.prop_recursive(2, 4, 2, |inner| {
        let boxed = || inner.clone().prop_map(Box::new);
        prop_oneof![
            1 => boxed().prop_map(Condition::Not),
            2 => (boxed(), boxed()).prop_map(|(a, b)| Condition::And(a, b)),
            1 => (boxed(), boxed()).prop_map(|(a, b)| Condition::Or(a, b)),
        ]
    })
}

fn sorted(rows: impl IntoIterator<Item = Value>) -> Vec<String> {
    let mut rows = Vec::from_iter(rows.into_iter().map(|row| row.to_string()));
    rows.sort();
    rows
}

/// Returns a query in one of several forms, and its result.
fn query(
    form: u8,
    [a, b]: &[Condition; 2],
    wallets: &[Row],
    events: &[Row],
) -> (String, Vec<Value>) {
    let (state, event) = (|of| (of, "balance", "updated"), |of| (of, "cents", "time"));
    let row = |it: &Row| json!([it.tenant, it.key, it.amount]);
    let select = |rows: &[Row], by: &Condition| {
        Vec::from_iter(rows.iter().filter(|it| by.holds(it)).map(row))
    };
    let wallets_where = |it: &Condition| {
        format!("SELECT tenant, key, balance FROM wallet WHERE {}", it.text(state("")))
    };
    match form {
        0 => (wallets_where(a), select(wallets, a)),
        1 => {
            let both = format!("{} UNION ALL {}", wallets_where(a), wallets_where(b));
            (both, [select(wallets, a), select(wallets, b)].concat())
        }
        2 => {
            let mut sums = BTreeMap::<_, i64>::new();
            events
                .iter()
                .filter(|it| a.holds(it))
                .for_each(|it| *sums.entry(it.tenant).or_default() += it.amount);
            let sql = format!(
                "SELECT tenant, sum(cents) FROM wallet_events WHERE {} GROUP BY 1",
                a.text(event(""))
            );
            (sql, sums.iter().map(|sum| json!(sum)).collect())
        }
        3 => {
            let sql = format!(
                "SELECT w.key, e.cents FROM wallet w LEFT JOIN wallet_events AS e USING (tenant) WHERE {} AND {}",
                a.text(state("w.")),
                b.text(event("e.")),
            );
            let pairs = wallets.iter().flat_map(|wallet| events.iter().map(move |it| (wallet, it)));
            let pairs = pairs.filter(|(w, e)| w.tenant == e.tenant && a.holds(w) && b.holds(e));
            (sql, pairs.map(|(wallet, event)| json!([wallet.key, event.amount])).collect())
        }
        _ => {
            let sql = format!(
                "{} AND key NOT IN (SELECT key FROM wallet_events WHERE {})",
                wallets_where(a),
                b.text(event("")),
            );
            let is_other = |it: &&Row| !events.iter().any(|e| b.holds(e) && e.key == it.key);
            (sql, select(&Vec::from_iter(wallets.iter().filter(is_other).cloned()), a))
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_queries_agree_with_a_model() {
    let served = standalone_with(&[("admin.requests_per_s", "10000")], wallets::register).await;
    let mut runner = TestRunner::deterministic();
    let (mut wallets, mut events) = (Vec::new(), Vec::new());
    for (tenant, key) in TENANTS.iter().flat_map(|it| KEYS[..5].iter().map(move |key| (*it, *key)))
    {
        let wallet =
            served.node.tenant(tenant.parse::<Tenant>().unwrap()).entity::<Wallet>(key).unwrap();
        let amounts =
            prop::collection::vec(1..100_i64, 1..4).new_tree(&mut runner).unwrap().current();
        for amount in amounts.iter().copied() {
            wallet.deposit(amount).await.unwrap();
            events.push(Row { tenant, key, amount });
        }
        wallets.push(Row { tenant, key, amount: amounts.iter().sum() });
    }
    let (cases, mut non_empty) = ((0..5_u8, [condition(), condition()]), 0);
    for _ in 0..QUERIES {
        let (form, conditions) = cases.new_tree(&mut runner).unwrap().current();
        let (sql, expected) = query(form, &conditions, &wallets, &events);
        non_empty += usize::from(!expected.is_empty());
        let found = served.rows(&sql).await;
        assert_eq!(sorted(found.as_array().unwrap().clone()), sorted(expected), "{sql}");
    }
    assert!(non_empty > QUERIES / 2, "{non_empty}");
    served.kill().await;
}
