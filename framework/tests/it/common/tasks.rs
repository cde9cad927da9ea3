//! Running tasks, and waiting for them.

use super::*;

/// Sends a command now, and waits for its reply in a new task.
pub fn spawn_ask<A>(ask: A) -> JoinHandle<A::Output>
where
    A: IntoFuture<IntoFuture: Send + 'static, Output: Send + 'static>,
{
    tokio::spawn(ask.into_future())
}

pub async fn all_succeed<T, E: std::fmt::Debug>(tasks: Vec<JoinHandle<Result<T, E>>>) {
    for task in tasks {
        task.await.unwrap().unwrap();
    }
}

pub async fn yield_times(times: usize) {
    for _ in 0..times {
        tokio::task::yield_now().await;
    }
}

/// Runs every task that can make progress without advancing time.
pub async fn run_ready_tasks() {
    yield_times(1000).await;
}

pub async fn until_within(limit: Duration, what: &str, is_done: impl AsyncFn() -> bool) {
    let poll = async {
        while !is_done().await {
            sleep(millis(10)).await;
        }
    };
    timeout(limit, poll).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}
