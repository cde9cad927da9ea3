//! Notifications, which make nodes poll early. A lost notification only delays a node.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use tokio::time::sleep;

use crate::{database::Notice, session::Session};

/// The shortest time between two notifications of one node.
const MIN_INTERVAL: Duration = Duration::from_millis(25);
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn run(session: Arc<Session>) {
    let session = &*session;
    let incoming = |notice| match notice {
        Notice::Leases => session.poll.notify_one(),
        Notice::Commit => session.on_remote_commit(),
    };
    loop {
        let outgoing = stream::unfold((), move |()| async move {
            sleep(MIN_INTERVAL).await;
            tokio::select! {
                biased;
                () = session.announce.notified() => Some((Notice::Leases, ())),
                () = session.committed.notified() => Some((Notice::Commit, ())),
            }
        });
        if let Err(error) = session.database.exchange(session.id, outgoing.boxed(), &incoming).await
        {
            tracing::debug!(%error, "the connection for notifications failed; will retry");
        }
        sleep(RETRY_DELAY).await;
    }
}
