//! `sql`, and the routes behind it.

mod random;
mod values;

use duractor::{
    tenant::Tenant,
    workflow::{Run, RunCommands},
};
use futures_util::TryStreamExt;
use wallets::{Approve, Payout, Wallet, WalletCommands};

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn example_answers_the_questions_of_the_manual() {
    let served = standalone_with(&[], wallets::register).await;
    wallets::populate(&served.node, 0..402).await.unwrap();
    let shop = served.node.tenant(Tenant::new("shop-7").unwrap());
    let approved = shop.entity::<Run<Payout>>("approved").unwrap();
    approved.start(Payout { wallet: "w0".into(), cents: 3 }).await.unwrap();
    approved.signal(Approve).await.unwrap();
    approved.result().await.unwrap().unwrap();

    let below_zero = "SELECT key, balance FROM wallet WHERE balance < 0";
    served.run_with("sql", below_zero).await.exits(0).says("w1   -202").says("2 rows");
    let top = "SELECT tenant, sum(cents) FROM wallet_events WHERE name = 'Charged' GROUP BY 1 \
               ORDER BY 2 DESC LIMIT 10";
    let rows = served.rows(top).await;
    assert_eq!((&rows[0], &rows[9]), (&json!(["shop-1", 1606]), &json!(["shop-192", 586])));
    let waiting =
        "SELECT key FROM workflows WHERE status = 'running' AND progress = 'awaiting approval'";
    assert_eq!(served.rows(waiting).await, json!([["payout-0"]]));
    let ended = "SELECT status, progress FROM workflows WHERE key = 'approved'";
    assert_eq!(served.rows(ended).await, json!([["finished", "approved"]]));
    let work = "SELECT tenant, key, type FROM pending_work WHERE due > '0s' AND key = 'payout-0'";
    assert_eq!(served.rows(work).await, json!([["shop-7", "payout-0", "reminder"]]));
    let joined = "SELECT count(*) || '/' || sum(c.cents = 3) AS n FROM wallet \
                  JOIN spending_last_charge c USING (tenant, key)";
    until_says("402/2", async || served.run_with("sql", joined).await).await;
    let one_tenant = "SELECT key FROM spending_last_charge WHERE tenant = 'shop-1'";
    assert_eq!(served.rows(one_tenant).await, json!([["w0"], ["w1"], ["w2"]]));

    served.run("sql").await.exits(0).says("balance integer, frozen boolean").says("wallet_events");
    let states = served.run("export --states --tenant shop-1").await.exits(0).json_lines();
    let overdrawn = states.iter().find(|line| line["key"] == "w1").unwrap();
    assert_eq!((states.len(), &overdrawn["state"]["balance"]), (3 + 2, &json!(-202)));
    assert_eq!(shop.states::<Wallet>().try_collect::<Vec<_>>().await.unwrap().len(), 2);
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_are_named_before_anything_is_read() {
    let served = standalone_with(&[], wallets::register).await;
    served.node.entity::<Wallet>("a").unwrap().deposit(5).await.unwrap();
    for (query, says) in [
        ("SELECT * FROM wallets", "the tables are: notes, "),
        (r#"SELECT "blance" FROM wallet"#, "wallet has: tenant, key, revision, updated, balance"),
        ("UPDATE wallet SET balance = 0", "`duractor send` changes entities"),
        ("WITH a AS (SELECT 1) DELETE FROM wallet", "one SELECT"),
        ("SELECT 1; SELECT 2", "one SELECT"),
        ("SELECT FROM WHERE", "error: "),
        ("SELECT * FROM wallet_events WHERE time > 'yesterday'", "is not a time"),
        ("SELECT * FROM wallet WHERE updated > 1700000000 OR 0", "is not a time"),
    ] {
        assert_eq!(served.run_with("sql", query).await.exits(2).says(says).stdout, "");
    }
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn result_is_whole_or_an_error_and_is_audited_without_values() {
    let served = standalone(&[]).await;
    served.note("planted-good", PAYLOAD).await;
    served.quarantine("bad").await;
    for table in ["notes", "notes_events"] {
        let query = format!("SELECT key FROM {table}");
        let failed = served.run_with("sql", &query).await.exits(4).says("cannot read notes/bad");
        assert_eq!(failed.says("--skip-unreadable").stdout, "");
        let skipped = served.run_with("sql --skip-unreadable", &query).await.exits(0);
        skipped.says("planted-good").says("skipped notes/bad");
        // The unreadable entity shows whether a condition reaches the node.
        for only in ["key = 'planted-good'", "key IN ('planted-good', 1) AND tenant = 'default'"] {
            assert_eq!(
                served.rows(&format!("{query} WHERE {only}")).await,
                json!([["planted-good"]])
            );
        }
        assert_eq!(served.rows(&format!("{query} t WHERE t.tenant = 'other'")).await, json!([]));
    }
    assert_eq!(served.rows("SELECT key FROM notes_events WHERE time < '24h'").await, json!([]));
    served.run("export --states").await.exits(4).says("cannot read notes/bad");
    let audit = fs::read_to_string(served.data().join("admin-audit.jsonl")).unwrap();
    assert!(audit.contains("SELECT key FROM notes WHERE key = ?") && !audit.contains("planted"));
    served.kill().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn query_survives_one_node_and_fails_without_a_quorum() {
        let certs = tempfile::tempdir().unwrap();
        let nodes = cluster_with(certs.path(), &[], wallets::register).await;
        wallets::populate(&nodes[0].node, 0..300).await.unwrap();
        let query = "SELECT count(*) FROM wallet";
        nodes[2].kill().await;
        assert_eq!(nodes[1].rows(query).await, json!([[300]]));
        nodes[0].kill().await;
        assert_eq!(nodes[1].run_with("sql", query).await.exits(4).says("is incomplete").stdout, "");
        nodes[1].kill().await;
    }
}
