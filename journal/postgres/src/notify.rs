//! `LISTEN` and `NOTIFY`, which make nodes poll early. A lost notification only delays a node.
//!
//! A transaction that notifies holds a server-wide lock while it commits, so notifications are not
//! part of the group commits.

use std::{future::poll_fn, sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_postgres::AsyncMessage;

use crate::{database::Failure, session::Session};

/// The shortest time between two notifications of one node.
const MIN_INTERVAL: Duration = Duration::from_millis(25);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The subjects of notifications.
const LEASES: &str = "leases";
const COMMIT: &str = "commit";

pub(crate) async fn run(session: Arc<Session>) {
    loop {
        if let Err(error) = exchange(&session).await {
            tracing::debug!(%error, "the connection for notifications failed; will retry");
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Sends and receives notifications until the connection ends or hangs.
async fn exchange(session: &Session) -> Result<(), Failure> {
    let (config, tls) = session.database.address.parts();
    let limit = session.settings.timeout;
    let channel = &session.database.schema;
    let me = session.id.to_string();
    let Ok(connected) = timeout(limit, config.connect(tls)).await else { return Ok(()) };
    let (client, mut connection) = connected?;
    let receive = async {
        while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
            let AsyncMessage::Notification(notification) = message? else { continue };
            match notification.payload().split_once(' ') {
                Some((_, sender)) if sender == me => {}
                Some((COMMIT, _)) => session.on_remote_commit(),
                _ => session.poll.notify_one(),
            }
        }
        Ok(())
    };
    let send = async {
        let run = |sql: String| {
            let client = &client;
            async move {
                let late = |_| Failure::Unknown("no response".into());
                Ok::<_, Failure>(timeout(limit, client.batch_execute(&sql)).await.map_err(late)??)
            }
        };
        run(format!("LISTEN {channel}")).await?;
        // Earlier notifications were missed.
        session.poll.notify_one();
        loop {
            let subject = tokio::select! {
                biased;
                () = session.announce.notified() => LEASES,
                () = session.committed.notified() => COMMIT,
            };
            run(format!("NOTIFY {channel}, '{subject} {me}'")).await?;
            sleep(MIN_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        ended = receive => ended,
        ended = send => ended,
    }
}
