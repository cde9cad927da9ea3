//! The sessions of a node.

use std::{
    sync::{
        Arc, Mutex, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{
    options::SessionOptions,
    session::{Inner, Session},
};
use crate::{entity::context::Kinds, runtime::node_context::Shared};

/// So long a shutdown waits for what is held to be given back.
const RETURN: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(5);

/// All sessions of one node, and its own.
#[derive(Default)]
pub(crate) struct Sessions {
    own: OnceLock<Session>,
    all: Mutex<Vec<Weak<Inner>>>,
    /// The node shuts down. Set and read while `all` is locked.
    closed: AtomicBool,
}

impl Sessions {
    pub(crate) fn open(
        &self,
        shared: &Arc<Shared>,
        kinds: &Arc<Kinds>,
        options: SessionOptions,
    ) -> Session {
        let session = Session::open(shared, kinds, options);
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() == all.capacity() {
            all.retain(|session| session.strong_count() > 0);
            // Not again before there are twice as many: this looks at each of them.
            let live = all.len();
            all.reserve(live + 1);
        }
        all.push(session.downgrade());
        if self.closed.load(Relaxed) {
            session.inner.close();
        }
        session
    }

    /// The node's own session, with these options where it is used first.
    pub(crate) fn own(
        &self,
        shared: &Arc<Shared>,
        kinds: &Arc<Kinds>,
        options: &SessionOptions,
    ) -> &Session {
        self.own.get_or_init(|| self.open(shared, kinds, options.clone().shared()))
    }

    /// The node is about to take no more commands: tells those who hold something or wait, and waits itself,
    /// for a moment, until all has been given back. What is not stays taken until its lease runs out:
    /// somebody may be in the middle of something. Sessions that are opened from now on take nothing.
    pub(crate) async fn settle(&self) {
        let until = Instant::now() + RETURN;
        let all: Vec<_> = {
            let all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
            self.closed.store(true, Relaxed);
            all.iter().filter_map(Weak::upgrade).collect()
        };
        all.iter().for_each(|session| session.close());
        while !all.iter().all(|session| session.is_idle()) && Instant::now() < until {
            sleep(LOOK).await;
        }
    }
}
