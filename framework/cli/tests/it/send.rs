//! `send`, and the routes behind it.

use duractor::tenant::Tenant;
use wallets::{Wallet, WalletCommands};

use crate::prelude::*;

const OVERDRAWN: &str = "SELECT tenant, key, -balance AS cents FROM wallet WHERE balance < 0";
const CORRECTIONS: &str = "SELECT count(*) FROM wallet_events WHERE name = 'Corrected'";

#[tokio::test(flavor = "multi_thread")]
async fn one_entity_gets_a_command_once_under_a_name() {
    let served = standalone_with(&[], wallets::register).await;
    let wallet = served.node.entity::<Wallet>("planted-ada").unwrap();
    wallet.deposit(5).await.unwrap();
    let send = async |flags: &str, fields: &str| {
        served.run_with(&format!("send --reason ticket-1,planted-ada wallet {flags}"), fields).await
    };
    let fields = r#"{"cents": 9007199254740993, "note": "planted-note"}"#;
    send("Correct --to planted-ada --dry-run", fields).await.exits(0).says("would get");
    let sent = send("Correct --to planted-ada --name a", fields).await.exits(0);
    assert_eq!(sent.json(), json!({ "Ok": 9_007_199_254_740_998_u64 }));
    let again = send("Correct --to planted-ada --name a", r#"{"cents": 1}"#).await.exits(0);
    assert_eq!(again.says("having got \"a\" before").stdout, sent.stdout);
    let who =
        "SELECT metadata ->> 'operator', metadata ->> 'send' FROM wallet_events WHERE seq > 1";
    assert_eq!(served.rows(who).await, json!([["admin-token", "a"]]));

    send("Correct --to planted-typo", fields).await.exits(5).says("does not exist");
    send("Deposit --to new --create", r#"{"cents": 2}"#).await.exits(0);
    send("Correct --to new", r#"{"cent": 1}"#).await.exits(5).says("cent");
    send("Correct --to new", "{").await.exits(2).says("invalid JSON");
    send("Corect --to new", "{}").await.exits(5).says("Charge, Correct, Deposit, Freeze");
    send("Freeze --to new", "{}").await.exits(0);
    send("Correct --to new", fields).await.exits(5).says("rejected: \"the wallet is frozen\"");
    served.run("send wallet Freeze --to new").await.exits(2).says("--reason");
    assert_eq!(served.rows(CORRECTIONS).await, json!([[1]]));
    let audit = fs::read_to_string(served.data().join("admin-audit.jsonl")).unwrap();
    assert!(audit.contains("wallet/Correct") && audit.contains("ticket-1"), "{audit}");
    let first = audit.lines().next().unwrap();
    assert!(!first.contains("planted") && !audit.contains("planted-note"), "{audit}");
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_send_shows_its_plan_and_reports_each_rejection() {
    let served = standalone_with(&[], wallets::register).await;
    wallets::populate(&served.node, 0..603).await.unwrap();
    let shop = served.node.tenant(Tenant::new("shop-1").unwrap());
    shop.entity::<Wallet>("w1").unwrap().freeze().await.unwrap();
    let send = async |flags: &str, query: &str| {
        let arguments = format!("send wallet Correct --name fix --reason bug {flags} --query");
        served.run_with(&arguments, query).await
    };
    send("--dry-run", OVERDRAWN).await.exits(0).says(r#"{"cents":202}"#).says("3 would get");
    send("", OVERDRAWN).await.exits(2).says("3 would get").says("--yes");
    send("--yes", "SELECT key, 1 AS cents FROM wallet").await.exits(2).says("column tenant");
    let unfit = "SELECT tenant, key, iif(key = 'w2', 'x', 1) AS cents FROM wallet";
    send("--yes", unfit).await.exits(5).says("nothing was sent");
    let twice = "SELECT tenant, key, cents FROM wallet_events WHERE cents";
    send("--yes", twice).await.exits(2).says("twice");
    assert_eq!(served.rows(CORRECTIONS).await, json!([[0]]));

    let rejection = "wallet/w1: rejected: \"the wallet is frozen\"";
    send("--yes", OVERDRAWN)
        .await
        .exits(7)
        .says(rejection)
        .says("2 handled the command, 1 rejected");
    let all = "SELECT tenant, key, 1 AS cents FROM wallet WHERE balance <= 0";
    send("--yes", all).await.exits(7).says(rejection).says("2 ignored it");
    assert_eq!(served.rows(CORRECTIONS).await, json!([[2]]));
    assert_eq!(served.rows(OVERDRAWN).await, json!([["shop-1", "w1", 202]]));
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_send_is_completed_by_repeating_it() {
    let served = standalone_with(&[], wallets::register).await;
    wallets::populate(&served.node, 0..40).await.unwrap();
    let (arguments, all) = (
        r#"send wallet Correct {"cents":1} --name bonus --reason promise --yes"#,
        "SELECT tenant, key FROM wallet",
    );
    let mut slow = served.command(&format!("{arguments} --rate 1 --query"));
    let mut slow = slow.arg(all).spawn().unwrap();
    let begun =
        "SELECT iif(count(*) > 0, 'begun', '') AS n FROM wallet_events WHERE name = 'Corrected'";
    until_says("begun", async || served.run_with("sql", begun).await).await;
    slow.kill().await.unwrap();
    let rest = served.run_with(&format!("{arguments} --query"), all).await.exits(0);
    rest.says("handled the command").says("ignored it");
    assert_eq!(served.rows(CORRECTIONS).await, json!([[40]]));
    served.kill().await;
}
