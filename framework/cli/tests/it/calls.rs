//! Listing, retrying and failing a call to an activity, and restarting and terminating a workflow.

use std::time::Duration;

use duractor::{
    activity::{ActivityError, ActivitySettings, Finished},
    prelude::*,
    workflow::{Flow, Run, Start, Workflow},
};

use crate::prelude::*;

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
    served.run("workflows restart broken 17").await.exits(2).says("--yes");
    served.run("workflows restart broken 17 --yes").await.says("is quarantined");
    served.run("workflows terminate broken 17 --yes --reason bug").await.exits(0);
    served.run("workflows restart broken 17 --yes").await.says("is not quarantined");
    served.run("entities state broken 17").await.says("bug");
    served.run("workflows terminate broken 18 --yes").await.exits(5).says("nothing is stored");
    served.kill().await;
}
