//! Tests that a workflow's children, updates and calls with details keep opening as cluster level 9
//! stores them. The run deletes its events, so its snapshot is the only copy.

use std::{future::pending, path::Path, time::Duration};

use duractor::{
    RequestId,
    activity::{ActivityError, ActivitySettings, Attempt, CallOptions},
    prelude::*,
    workflow::{ClosePolicy, Flow, Run, RunCommands, Workflow, WorkflowError},
};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{app::TIMEOUT, until, waiters::unpack};

/// A trip that has yet to begin its work and continue if it is true.
#[derive(Command)]
#[command(reply = ())]
struct Trip(bool);

#[derive(Command)]
#[command(reply = ())]
struct Upload;

#[derive(Command)]
#[command(reply = ())]
struct Go;

#[derive(Command)]
#[command(reply = u64)]
struct Double(u64);

impl Workflow for Trip {
    const KIND: &'static str = "trip";
    type Activities = (Upload,);
    type Signals = (Go, Double);

    async fn run(self, flow: Flow) {
        if self.0 {
            let options = CallOptions::default().backoff(Duration::ZERO, Duration::ZERO);
            let flow = flow.with_close_policy(ClosePolicy::Terminate).with_options(options);
            drop((flow.child("leg", Self(false)), flow.call(Upload)));
        }
        flow.signal::<Go>().await.unwrap();
        if self.0 {
            return flow.continue_as_new(Self(false)).await;
        }
        let (Double(number), responder) = flow.update().await.unwrap();
        responder.reply(2 * number);
    }

    fn settings() -> EntitySettings {
        EntitySettings::default().delete_events(true).keep_snapshots(1)
    }
}

/// Starts a node, and returns it with the checkpoints of the attempts that have one.
async fn start(root: &Path) -> (Node, UnboundedReceiver<u64>) {
    let (sender, checkpoints) = unbounded_channel();
    let upload = move |Upload, attempt: Attempt| {
        let found = attempt.checkpoint().map(|checkpoint| sender.send(checkpoint));
        async move {
            if found.is_some() {
                pending::<()>().await;
            }
            attempt.heartbeat_with(&7)?;
            Err(ActivityError::retry("the connection broke"))
        }
    };
    let settings = ActivitySettings::default().shutdown_grace(Duration::ZERO);
    let mut config = duractor::config::Config::default();
    config.log.segment_bytes = super::app::SEGMENT_BYTES;
    let node = Node::builder(root).storage(&config).workflow::<Trip>().activity(settings, upload);
    (node.start().await.unwrap(), checkpoints)
}

fn double(run: &EntityRef<Run<Trip>>) -> impl Future<Output = Option<u64>> + use<> {
    let update = run.update(Double(21)).request_id(RequestId::new("d").unwrap()).timeout(TIMEOUT);
    let update = update.into_future();
    async { update.await.ok() }
}

pub(super) async fn write(root: &Path) {
    let (node, mut checkpoints) = start(root).await;
    let run = node.entity::<Run<Trip>>("trip").unwrap();
    run.start(Trip(true)).await.unwrap();
    checkpoints.recv().await.unwrap();
    drop(double(&run));
    run.signal(Go).await.unwrap();
    let is_trimmed = async || node.journal().head(run.id()).await.unwrap().deleted_to.0 > 0;
    until("the events are deleted", is_trimmed).await;
    node.shutdown().await;
}

#[tokio::test]
async fn stored_run_answers_its_update_and_stops_its_child() {
    let root = unpack("trees.bin");
    let (node, mut checkpoints) = start(root.path()).await;
    let [run, leg] = ["trip", "leg"].map(|key| node.entity::<Run<Trip>>(key).unwrap());
    assert_eq!(checkpoints.recv().await, Some(7));
    let answer = double(&run);
    run.signal(Go).await.unwrap();
    assert_eq!(answer.await, Some(42));
    assert!(matches!(leg.result().await, Err(WorkflowError::Terminated(_))));
    node.shutdown().await;
}
