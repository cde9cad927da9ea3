//! Listing, retrying and failing a call to an activity, and the commands for workflows.

use std::time::Duration;

use duractor::{
    activity::{ActivityError, ActivitySettings, Finished},
    prelude::*,
    workflow::{Flow, Run, Start, Workflow},
};

use crate::{billing, prelude::*};

#[derive(Command)]
#[command(reply = ())]
struct Charge;

#[derive(Event)]
struct Unpaid(String);

struct Order;

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = String;
    type Event = Unpaid;
    type Commands = (Charge, Finished<Charge>);

    fn apply(state: &mut String, Unpaid(reason): &Unpaid) {
        state.clone_from(reason);
    }
}

impl Handle<Charge> for Order {
    fn handle(&self, _: &String, charge: Charge, _: &Context) -> Effect<Self, ()> {
        Effect::reply(()).call(charge)
    }
}

impl Handle<Finished<Charge>> for Order {
    fn handle(&self, _: &String, charge: Finished<Charge>, _: &Context) -> Effect<Self, ()> {
        Self::persist(Unpaid(charge.result.unwrap_err().to_string())).no_reply()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_lists_retries_and_fails_a_call() {
    let dir = tempfile::tempdir().unwrap();
    let (config, hour) = (config(&dir, &[]), Duration::from_secs(3_600));
    let builder = Node::builder(&config.node.data_dir).register(Order).activity(
        ActivitySettings::default().backoff(hour, hour),
        |_: Charge, attempt| async move {
            Err(ActivityError::retry(format!("<b>down\u{1b} {}", attempt.number())))
        },
    );
    let served = Served::start(dir, config, builder).await;
    served.run("calls").await.exits(0).says("No pending calls");
    served.node.entity::<Order>("17").unwrap().ask(Charge).await.unwrap();
    until_says(r"down\u{1b} 1", async || served.run("calls").await).await;
    let number = served.run("calls --json").await.json()["calls"][0]["number"].clone();

    served.run(&format!("calls retry order 17 {number}")).await.exits(0).says("is due now");
    until_says(r"down\u{1b} 2", async || served.run("calls").await).await;
    served.run("metrics").await.says(r#"duractor_activity_failures_total{activity="Charge"} 2"#);
    let fail = format!("calls fail order 17 {number} --reason expired");
    served.run(&fail).await.exits(2).says("--yes");
    served.run(&format!("{fail} --yes")).await.exits(0);
    until_says("failed the call: expired", async || served.run("entities state order 17").await)
        .await;
    served.run(&format!("{fail} --yes")).await.exits(5).says("has no pending call");
    served.kill().await;
}

#[derive(Command)]
#[command(reply = ())]
struct Broken;

impl Workflow for Broken {
    const KIND: &'static str = "broken";
    type Activities = ();
    type Signals = ();

    async fn run(self, _: Flow) {
        std::future::pending().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_restarts_and_terminates_a_workflow() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir, &[]);
    let builder = Node::builder(&config.node.data_dir).workflow::<Broken>();
    let served = Served::start(dir, config, builder).await;
    served.node.entity::<Run<Broken>>("17").unwrap().ask(Start(Broken)).await.unwrap();
    until_says("not a step", async || served.run("quarantine").await).await;
    served.run("workflows list --status quarantined").await.exits(0).says("not a step");
    served.run("workflows show broken 17").await.exits(0).says("Status: quarantined");
    served.run("workflows restart broken 17").await.exits(2).says("--yes");
    served.run("workflows restart broken 17 --yes").await.says("is quarantined");
    served.run("workflows terminate broken 17 --yes --reason bug").await.exits(0);
    served.run("workflows restart broken 17 --yes").await.says("is not quarantined");
    served.run("entities state broken 17").await.says("bug");
    served.run("workflows terminate broken 18 --yes").await.exits(5).says("nothing is stored");
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_lists_and_shows_runs() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir, &[]);
    let builder = billing::register(Node::builder(&config.node.data_dir));
    let served = Served::start(dir, config, builder).await;
    billing::bill_and_cancel(&served.node.entity(KEY).unwrap(), PAYLOAD).await;
    served.run("workflows list --status running").await.exits(0).says("No runs");
    served.run("workflows list --status asleep").await.exits(2).says("quarantined");
    served.run("workflows list --kind notes").await.exits(5).says("invoice, subscription");
    let pages = served.run("workflows list --limit 1 --all --json").await.exits(0).json_lines();
    assert_eq!(pages.iter().flat_map(|page| page["runs"].as_array().unwrap()).count(), 2);

    let shown = served.run("workflows show subscription KEY --limit 3 --all").await.exits(0);
    let shown = shown.says("Status: finished").says("call Charge").says("(3 attempts)");
    let shown = shown.says(r#"result: {"gross":4800,"tax":800}"#);
    shown.says(r"the bank of planted-payload\u{1b}[2J");
    let newest = served.run("workflows show subscription KEY --newest --limit 4").await;
    newest.exits(0).says(r#"result: {"Ok":1}"#).says("--before");
    served.kill().await;
}
