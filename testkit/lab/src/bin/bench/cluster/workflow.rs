//! A workflow of three activities, and the same one on Temporal.

use duractor::workflow::{Flow, Start, StepError, Workflow};
use tokio::process::Command;

use crate::{entity::Count, prelude::*};

#[derive(duractor::Command)]
#[command(reply = std::result::Result<u64, StepError>)]
pub(super) struct ThreeSteps;

impl Workflow for ThreeSteps {
    const KIND: &'static str = "three-steps";
    type Activities = (Count,);
    type Signals = ();

    async fn run(self, flow: Flow) -> std::result::Result<u64, StepError> {
        Ok(flow.call(Count).await? + flow.call(Count).await? + flow.call(Count).await?)
    }
}

/// Starts a workflow with a new key, and waits for its output.
pub(super) async fn complete(node: &Node) -> Result<u64> {
    let key = format!("{:016x}", node.env().entropy.next_u64());
    let run = node.entity::<duractor::workflow::Run<ThreeSteps>>(&key)?;
    run.ask(Start(ThreeSteps)).await?;
    Ok(run.result().await??)
}

/// Returns Temporal's workflows per second, and the share of a core that its worker used.
pub(super) async fn on_temporal(address: &str, callers: usize, seconds: f64) -> Result<(f64, f64)> {
    let mut python = Command::new("python3");
    python.args(["-c", include_str!("temporal.py"), address]).kill_on_drop(true);
    let output = python.args([callers.to_string(), seconds.to_string()]).output().await?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(format!("Temporal's worker failed: {}", error.trim()).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}
