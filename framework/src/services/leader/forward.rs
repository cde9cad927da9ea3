//! Forwarding of calls to the leader, over the cluster's links or an application's own transport.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    CommitStatus, Env, Member, Transport,
    transport::{Channel, Event, Receiver, SendError},
};
use futures_util::future::BoxFuture;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};

use super::{
    error::{LeaderError, LeaderInfo},
    handlers::LeaderCall,
    wire::{Call, Frame},
};
use crate::{
    net::{framing::Rejection, pending_requests::PendingRequests},
    sharding::router::{DeferredReplies, class_of},
    support::task::{deadline, spawn},
};

/// The maximum number of concurrent calls from other nodes. Further calls are rejected. The same
/// limit applies to outgoing calls.
const MAX_CALLS: usize = 1024;

/// A transport that forwards calls to the leader. The default uses the cluster's links.
///
/// An application's own implementation, such as one over HTTP, passes each call that it receives to
/// [`Leader::handle`](super::Leader::handle) and sends back the result.
pub trait Forward: Send + Sync + 'static {
    /// Sends the call to the leader and waits at most `timeout` for the reply.
    ///
    /// Calls that fail with [`LeaderError::NotLeader`], or with [`LeaderError::Unreachable`] and
    /// [`CommitStatus::None`], are retried. Return these errors only if the handler was not called.
    fn forward(
        &self,
        to: LeaderInfo,
        call: LeaderCall,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LeaderError>>;
}

/// A handler of calls from other nodes.
pub(super) trait Host: Send + Sync {
    fn handle(&self, call: LeaderCall) -> BoxFuture<'static, Result<Bytes, LeaderError>>;
}

/// The forwarder that uses the cluster's links.
pub(super) struct Links {
    transport: Arc<dyn Transport>,
    host: OnceLock<Weak<dyn Host>>,
    pending: PendingRequests<Result<Bytes, Rejection>>,
    late: Arc<DeferredReplies>,
    handled: Arc<Semaphore>,
    me: Weak<Links>,
}

impl Links {
    /// Starts listening for calls from other nodes.
    pub(super) fn start(transport: Arc<dyn Transport>, env: &Env) -> Arc<Self> {
        let links = Arc::new_cyclic(|me| Self {
            late: DeferredReplies::new(transport.clone(), Channel::Leader),
            transport,
            host: OnceLock::new(),
            pending: PendingRequests::new(env.entropy.next_u64()),
            handled: Arc::new(Semaphore::new(MAX_CALLS)),
            me: me.clone(),
        });
        links.transport.listen(Channel::Leader, Arc::new(EventReceiver(Arc::downgrade(&links))));
        links
    }

    pub(super) fn host(&self, host: Weak<dyn Host>) {
        // This is called only once.
        let _ = self.host.set(host);
    }

    async fn ask(
        self: Arc<Self>,
        to: Member,
        call: LeaderCall,
        time_limit: Duration,
    ) -> Result<Bytes, LeaderError> {
        let busy = |_| LeaderError::Busy { limit: MAX_CALLS };
        let mut request = self.pending.ask(to, MAX_CALLS).map_err(busy)?;
        let id = request.id;
        let LeaderCall { name, version, payload } = call;
        let timeout_ms = time_limit.as_millis() as u64;
        let frame = Frame::Call(Call { id, name, version, timeout_ms, payload }).encode();
        let unreachable = |reason, effect| LeaderError::Unreachable { leader: to, reason, effect };
        let frame = frame.map_err(|reason| unreachable(reason, CommitStatus::None))?;
        if let Err(error) = self.send_frame(to, &frame) {
            return Err(unreachable(error.to_string(), CommitStatus::None));
        }
        match timeout(time_limit, &mut request.response).await {
            Ok(Ok(reply)) => reply.map_err(|rejection| rejection.leader_error(to)),
            Ok(Err(_)) => Err(unreachable(
                "the link to the leader was lost".to_owned(),
                CommitStatus::Unknown,
            )),
            Err(_) => Err(LeaderError::Timeout),
        }
    }

    fn on_call(self: &Arc<Self>, from: Member, call: Call) {
        let Call { id, name, version, timeout_ms, payload } = call;
        let until = deadline(Duration::from_millis(timeout_ms));
        let back = (from, id, until);
        let Some(host) = self.host.get().and_then(Weak::upgrade) else {
            return self.reply(back, Err(LeaderError::NotLeader { leader: None }));
        };
        let Ok(permit) = self.handled.clone().try_acquire_owned() else {
            return self.reply(back, Err(LeaderError::Busy { limit: MAX_CALLS }));
        };
        let handled = host.handle(LeaderCall { name, version, payload });
        let links = Arc::downgrade(self);
        spawn(Box::pin(async move {
            let handled = timeout_at(until, handled).await;
            drop(permit);
            if let Some(links) = links.upgrade() {
                links.reply(back, handled.unwrap_or(Err(LeaderError::Timeout)));
            }
        }));
    }

    fn send_frame(&self, to: Member, frame: &Bytes) -> Result<(), SendError> {
        self.transport.send(to, Channel::Leader, class_of(frame), frame.clone())
    }

    /// Sends the result of a call to its remote caller, which waits until `until`.
    fn reply(&self, (to, id, until): (Member, u64, Instant), reply: Result<Bytes, LeaderError>) {
        let frame = Frame::Reply { id, reply: reply.map_err(Rejection::from) }.encode();
        let sent = frame.and_then(|frame| match self.send_frame(to, &frame) {
            Err(SendError::Full) if self.late.send(to, frame.clone(), until) => Ok(()),
            sent => sent.map_err(|error| error.to_string()),
        });
        if let Err(error) = sent {
            // The caller notices the lost link or times out.
            tracing::debug!(%to, error, "cannot send the reply to a leader call");
        }
    }

    fn frame(self: &Arc<Self>, from: Member, frame: &Bytes) {
        match Frame::decode(frame) {
            Ok(Frame::Call(call)) => self.on_call(from, call),
            Ok(Frame::Reply { id, reply }) => self.pending.on_response(from, id, reply),
            Err(error) => {
                tracing::error!(%from, error, "received a malformed frame on the leader channel")
            }
        }
    }
}

impl Forward for Links {
    fn forward(
        &self,
        to: LeaderInfo,
        call: LeaderCall,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LeaderError>> {
        match self.me.upgrade() {
            Some(links) => Box::pin(links.ask(to.member, call, timeout)),
            None => Box::pin(std::future::ready(Err(LeaderError::ShuttingDown))),
        }
    }
}

/// Receiver of transport events.
struct EventReceiver(Weak<Links>);

impl Receiver for EventReceiver {
    fn event(&self, event: Event) {
        let Some(links) = self.0.upgrade() else { return };
        match event {
            Event::Up { .. } => {}
            Event::Down { peer, .. } => links.pending.lost(peer),
            Event::Frame { from, frame, .. } => links.frame(from, &frame),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use duractor_journal::transport::Priority;
    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;
    use crate::net::mock_transport::{MockTransport, PEER, Wire};

    /// A mock link that accepts either all frames or none.
    #[derive(Default)]
    struct MockLink {
        full: AtomicBool,
        sent: Mutex<Vec<Priority>>,
    }

    impl MockTransport for MockLink {
        fn send(&self, class: Priority, _: Bytes) -> Result<(), SendError> {
            if self.full.load(SeqCst) {
                return Err(SendError::Full);
            }
            self.sent.lock().push(class);
            Ok(())
        }
    }

    /// Large calls and replies are sent as Bulk, because journal heartbeats are sent as Data.
    #[tokio::test(start_paused = true)]
    async fn large_calls_and_replies_do_not_delay_heartbeats() {
        let link = Wire::new(MockLink::default());
        let links = Links::start(link.clone(), &Env::production());
        let time_limit = Duration::from_secs(1);
        for bytes in [0, 1 << 20] {
            let payload = Bytes::from(vec![0; bytes]);
            links.reply((PEER, 1, Instant::now() + time_limit), Ok(payload.clone()));
            let call = LeaderCall { name: "Put".to_owned(), version: 1, payload };
            let reply = links.clone().ask(PEER, call, time_limit).await;
            assert!(matches!(reply, Err(LeaderError::Timeout)), "the mock link never replies");
        }
        let sent = link.sent.lock().clone();
        assert_eq!(sent, [Priority::Data, Priority::Data, Priority::Bulk, Priority::Bulk]);
    }

    /// A reply that finds the link's send queue full is sent once there is capacity.
    #[tokio::test(start_paused = true)]
    async fn full_link_defers_reply_and_makes_call_retryable() {
        let link = Wire::new(MockLink::default());
        let links = Links::start(link.clone(), &Env::production());
        let time_limit = Duration::from_secs(1);
        link.full.store(true, SeqCst);
        links.reply((PEER, 1, Instant::now() + time_limit), Ok(Bytes::new()));
        let call = LeaderCall { name: "Put".to_owned(), version: 1, payload: Bytes::new() };
        let error = links.clone().ask(PEER, call, time_limit).await.unwrap_err();
        assert_eq!(
            (error.commit_status(), error.is_transient()),
            (CommitStatus::None, true),
            "{error}"
        );
        link.full.store(false, SeqCst);
        sleep(time_limit / 2).await;
        assert_eq!(link.sent.lock().len(), 1);
    }
}
