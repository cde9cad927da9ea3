//! Pipelined replication of a leader's entries to one follower.
//!
//! After an election, the stream first probes how much of the log the follower has, unless the
//! follower reported that with its vote.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use futures_util::{Stream, StreamExt};
use openraft::{
    EntryPayload,
    errors::{RPCError, Unreachable},
    raft::{AppendEntriesRequest, AppendError, AppendResult},
};
use tokio::{sync::mpsc, time::Instant};

use super::{
    lagging::LaggingFollowers,
    lease::Lease,
    peers::{AppendStream, StreamEvent},
    sleep::Sleep,
    types::{Group, RaftEntry, RaftLogId, from_log_id, to_log_id},
    votes::Votes,
    wire::Appended,
};
use crate::{
    log::{format::entry::LogId, group_log::GroupLog},
    transport::{Member, Priority, SendError},
};

/// Maximum number of in-flight requests per stream. This depth hides fsync latency with 16 to 64
/// writers, and a greater one gains nothing.
const MAX_IN_FLIGHT: usize = 8;

/// How long an empty request is held back so that a request with entries can replace it.
///
/// An empty request carries only the commit index, as every other request does too, and under load
/// half of all requests would be empty. This delays the follower's apply by at most this long.
/// It outlasts the time for which an entry [waits for writers](super::collecting) after a commit.
const EMPTY_APPEND_DELAY: Duration = Duration::from_millis(4);

/// Delay before retrying a request that did not fit into the link's buffer.
const LINK_FULL_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Assumed throughput of a slow link, in bytes per microsecond. On a slower link, requests time out
/// and are resent indefinitely.
const SLOW_LINK_BYTES_PER_MICRO: u64 = 4;

pub(super) type Failure = RPCError<Group>;

pub(super) fn unreachable(error: impl ToString) -> Failure {
    RPCError::Unreachable(Unreachable::from_string(error))
}

/// An in-flight request: its sequence number in the stream, the leader's term, its send time, its
/// expected arrival time on a slow link, and whether it has entries.
pub(super) struct InFlight {
    pub(super) seq: u64,
    pub(super) term: u64,
    pub(super) since: Instant,
    pub(super) arrives: Instant,
    pub(super) has_entries: bool,
}

impl InFlight {
    /// Extends the lease unless the follower reports a higher vote. A follower that accepts
    /// entries, or rejects them only because of a conflict, knows no other leader.
    pub(super) fn acked(&self, lease: &Lease, by: Member, response: &AppendResult<Group>) {
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            lease.acked(self.term, by.to_u64(), self.since);
        }
    }
}

pub(super) fn term(request: &AppendEntriesRequest<Group>) -> u64 {
    request.vote.leader_id.term
}

/// Returns how long a request's entries take to cross a slow link.
fn slow_link_transfer_time(request: &AppendEntriesRequest<Group>) -> Duration {
    let bytes = |entry: &RaftEntry| match &entry.payload {
        EntryPayload::Normal(ops) => ops.bytes().len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    let bytes: u64 = request.entries.iter().map(bytes).sum();
    Duration::from_micros(bytes / SLOW_LINK_BYTES_PER_MICRO)
}

/// A request that did not fit into the link's buffer, with the times of its first and next
/// attempts.
struct BlockedRequest {
    request: AppendEntriesRequest<Group>,
    since: Instant,
    retry_at: Instant,
}

/// The state that a stream takes from its link.
pub(super) struct StreamContext<'s> {
    /// If set, the stream starts only once this group is awake.
    pub(super) paused: Option<&'s Sleep>,
    pub(super) to: Member,
    pub(super) log: &'s GroupLog,
    pub(super) lease: &'s Lease,
    pub(super) lagging: &'s LaggingFollowers,
    pub(super) votes: &'s Votes,
    /// How long to wait for a response before treating the follower as unreachable.
    pub(super) timeout: Duration,
    /// The term in which the follower reported how much of the log it has, and its last matching
    /// entry.
    pub(super) found: &'s mut Option<(u64, Option<RaftLogId>)>,
}

impl StreamContext<'_> {
    /// Uses the last entry that the follower reported with its vote in this term. If this log has
    /// that entry too, the follower has everything before it. Returns the entry on its first use.
    fn use_vote_hint(&mut self, term: u64) -> Option<RaftLogId> {
        if self.found.is_none_or(|(of, _)| of != term)
            && let Some(last) = self.votes.last(self.to, term)
            && self.log.has_durable(from_log_id(&last))
        {
            *self.found = Some((term, Some(last)));
            return Some(last);
        }
        None
    }
}

/// A replication stream that sends requests and yields their responses in the same order.
pub(super) struct Pipeline<'s, S> {
    /// `None` once the engine has no more requests for this session.
    input: Option<S>,
    stream: AppendStream,
    events: mpsc::UnboundedReceiver<StreamEvent>,
    in_flight: VecDeque<InFlight>,
    /// Responses that arrived before those to earlier requests.
    ready: VecDeque<(u64, Appended)>,
    /// The last entry of this leader's log that the follower has acknowledged in this stream.
    matched: Option<RaftLogId>,
    /// Set while the first request waits for the result of probing the follower's log.
    search: Option<Search>,
    /// A synthetic response to a request that was not sent, because the follower already has its
    /// entries. The engine wrongly treats it as a heartbeat, but the lease counts only real
    /// responses.
    synthetic_ack: Option<RaftLogId>,
    /// A held-back empty request, and the time at which to send it if no other request arrives.
    held: Option<(AppendEntriesRequest<Group>, Instant)>,
    /// A request that did not fit into the link's buffer.
    blocked: Option<BlockedRequest>,
    /// Fires no later than the next deadline. Reusing it avoids a registration per request.
    timer: Option<Pin<Box<tokio::time::Sleep>>>,
    context: StreamContext<'s>,
    ended: bool,
}

/// A search for how much of a new leader's log a follower has.
///
/// If the follower lacks the leader's last entry, the engine would use a binary search with one round
/// trip per step, and nothing can be committed until that finishes. This search probes several
/// entries at once instead.
struct Search {
    /// The request that the engine wanted to send.
    request: AppendEntriesRequest<Group>,
    /// The probed entries that are awaiting a response, newest first.
    probed: VecDeque<LogId>,
}

impl<'s, S: Stream<Item = AppendEntriesRequest<Group>> + Unpin + Send> Pipeline<'s, S> {
    pub(super) fn new(
        input: S,
        stream: AppendStream,
        events: mpsc::UnboundedReceiver<StreamEvent>,
        context: StreamContext<'s>,
    ) -> Self {
        Self {
            input: Some(input),
            stream,
            events,
            in_flight: VecDeque::new(),
            ready: VecDeque::new(),
            matched: None,
            search: None,
            synthetic_ack: None,
            held: None,
            blocked: None,
            timer: None,
            context,
            ended: false,
        }
    }

    /// Returns the next response, or `None` once all of the engine's requests have been handled,
    /// which is not a failure.
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult<Group>, Failure>> {
        if let Some(sleep) = self.context.paused.take() {
            sleep.awake().await;
        }
        while !self.ended {
            if let Some(response) = self.take_ready() {
                return Some(response);
            }
            let idle = self.in_flight.is_empty() && self.held.is_none() && self.blocked.is_none();
            if self.input.is_none() && idle {
                return None;
            }
            let retry_at = self.blocked.as_ref().map(|blocked| blocked.retry_at);
            let deadline = self.in_flight.front().map(|first| first.arrives + self.context.timeout);
            let held_until = self.held.as_ref().map(|(_, until)| *until);
            let has_capacity = self.in_flight.len() < MAX_IN_FLIGHT
                && self.blocked.is_none()
                && self.search.is_none();
            let due = [
                (held_until.filter(|_| has_capacity), Step::SendHeld),
                (retry_at, Step::Retry),
                (deadline, Step::Timeout),
            ];
            let due = due.into_iter().filter_map(|(at, step)| Some((at?, step)));
            let event = tokio::select! {
                biased;
                event = self.events.recv() => Step::Event(event),
                request = next_of(&mut self.input), if has_capacity => Step::Request(request),
                step = when_due(&mut self.timer, due.min_by_key(|(at, _)| *at)) => step,
            };
            if let Err(failure) = self.step(event) {
                self.ended = true;
                return Some(Err(failure));
            }
        }
        None
    }

    fn step(&mut self, step: Step) -> Result<(), Failure> {
        match step {
            Step::Event(Some(StreamEvent::Appended(seq, result))) => {
                self.ready.push_back((seq, result));
                Ok(())
            }
            Step::Event(_) => Err(unreachable("the link was lost")),
            Step::Retry => {
                self.blocked.take().map_or(Ok(()), |it| self.send_since(it.request, it.since))
            }
            Step::Timeout => Err(unreachable("timed out waiting for a response")),
            Step::SendHeld => self.send_held(),
            Step::Request(None) => {
                self.input = None;
                self.send_held()
            }
            Step::Request(Some(request)) if request.entries.is_empty() => {
                let due = self.held.take().map(|(_, until)| until);
                let until = due.unwrap_or_else(|| Instant::now() + EMPTY_APPEND_DELAY);
                self.held = Some((request, until));
                Ok(())
            }
            Step::Request(Some(request)) => {
                // This request supersedes the held one.
                self.held = None;
                self.begin(request)
            }
        }
    }

    /// Sends the entries that the follower lacks, probing its log first if necessary.
    fn begin(&mut self, mut request: AppendEntriesRequest<Group>) -> Result<(), Failure> {
        if self.matched.is_some() || !self.in_flight.is_empty() {
            return self.send(request);
        }
        let to = self.context.to;
        if self.context.lagging.forgetful().contains(&to) {
            // What this follower reported may no longer be true, so leave the search to the engine.
            return self.send(request);
        }
        let voted_with = self.context.use_vote_hint(term(&request));
        let found = self.context.found.filter(|(of, _)| *of == term(&request));
        let Some((term, found)) = found else { return self.search(request) };
        if let Some(last) = found {
            self.context.lagging.record_ack(to, term, last.index);
        }
        if voted_with.is_some() && voted_with == request.prev_log_id {
            // The engine accepts writes after this response, and sends them with these entries.
            self.synthetic_ack = voted_with;
            return Ok(());
        }
        let has = |entry: &&RaftEntry| Some(entry.log_id) <= found;
        let known = request.entries.iter().take_while(has).count();
        let last = request.entries.drain(..known).next_back().map(|entry| entry.log_id);
        request.prev_log_id = last.or(request.prev_log_id);
        if request.entries.is_empty() {
            // The follower may have more, but a response must not exceed its request.
            self.synthetic_ack = last;
            return Ok(());
        }
        self.send(request)
    }

    fn search(&mut self, request: AppendEntriesRequest<Group>) -> Result<(), Failure> {
        let term = term(&request);
        let prev = request.prev_log_id.as_ref().map(from_log_id);
        let milestones = self.context.log.milestones(term, prev);
        if milestones.is_empty() {
            return self.send(request);
        }
        for id in &milestones {
            let probe = AppendEntriesRequest {
                vote: request.vote,
                prev_log_id: Some(to_log_id(*id)),
                leader_commit: None,
                entries: Vec::new(),
            };
            // Take the time before sending. The process may stall in between, and the lease is
            // measured from this instant.
            let since = Instant::now();
            let seq = self.stream.send_empty(&probe).map_err(unreachable)?;
            let arrives = since;
            self.in_flight.push_back(InFlight { seq, term, since, arrives, has_entries: false });
        }
        self.search = Some(Search { request, probed: milestones.into() });
        Ok(())
    }

    /// Handles the response to the oldest outstanding probe.
    fn on_probe_response(&mut self, has: bool) -> Result<(), Failure> {
        let Some(mut search) = self.search.take() else { return Ok(()) };
        let id = search.probed.pop_front().filter(|_| has);
        if id.is_none() && !search.probed.is_empty() {
            self.search = Some(search);
            return Ok(());
        }
        // The follower also has all earlier entries, so the remaining probes are irrelevant.
        self.in_flight.clear();
        *self.context.found = Some((term(&search.request), id.map(to_log_id)));
        self.begin(search.request)
    }

    fn send_held(&mut self) -> Result<(), Failure> {
        self.held.take().map_or(Ok(()), |(request, _)| self.send(request))
    }

    fn send(&mut self, request: AppendEntriesRequest<Group>) -> Result<(), Failure> {
        self.send_since(request, Instant::now())
    }

    fn send_since(
        &mut self,
        request: AppendEntriesRequest<Group>,
        since: Instant,
    ) -> Result<(), Failure> {
        let now = Instant::now();
        let has_entries = !request.entries.is_empty();
        // Heartbeats must get through even if the data lane is full. However, a request must not
        // overtake in-flight entries of this stream.
        let sent = if has_entries || !self.in_flight.is_empty() {
            self.stream.send(&request, Priority::Data)
        } else {
            self.stream.send_empty(&request)
        };
        // The link carries nothing else, and may stay full, until the in-flight requests have
        // arrived.
        let clear = self.in_flight.back().map_or(since, |last| last.arrives.max(since));
        match sent {
            Ok(seq) => {
                let term = term(&request);
                let arrives = clear.max(now) + slow_link_transfer_time(&request);
                self.in_flight.push_back(InFlight { seq, term, since: now, arrives, has_entries });
            }
            // Failing immediately would discard the responses to the in-flight requests. The engine
            // would then resend them and overload the link again.
            Err(SendError::Full) if now < clear + self.context.timeout => {
                self.blocked =
                    Some(BlockedRequest { request, since, retry_at: now + LINK_FULL_RETRY_DELAY });
            }
            Err(error) => return Err(unreachable(error)),
        }
        Ok(())
    }

    /// Returns the response to the oldest request, if it has arrived.
    fn take_ready(&mut self) -> Option<Result<AppendResult<Group>, Failure>> {
        if let Some(synthetic_ack) = self.synthetic_ack.take() {
            return Some(Ok(Ok(Some(synthetic_ack))));
        }
        let oldest = self.in_flight.front()?.seq;
        let at = self.ready.iter().position(|(seq, _)| *seq == oldest)?;
        let request = self.in_flight.pop_front()?;
        let (_, result) = self.ready.remove(at)?;
        if let Some(response) = &result {
            request.acked(self.context.lease, self.context.to, response);
        }
        if self.search.is_some()
            && let Some(Ok(_) | Err(AppendError::Conflict { .. })) = &result
        {
            return match self.on_probe_response(matches!(result, Some(Ok(_)))) {
                Ok(()) => self.take_ready(),
                Err(failure) => {
                    self.ended = true;
                    Some(Err(failure))
                }
            };
        }
        let keeps_up =
            |at: &RaftLogId| self.context.lagging.matched(self.context.to.to_u64(), at.index);
        let response = match result {
            None => Err(unreachable("the follower is busy")),
            Some(Err(AppendError::Conflict { log_id: at, .. })) if Some(at) <= self.matched => {
                Err(unreachable("the follower processed requests out of order"))
            }
            // The engine does not release entries while it is sending them. The response to an
            // empty request only echoes the engine's view of the follower, which may be long out of
            // date.
            Some(Ok(Some(at))) if request.has_entries && !keeps_up(&at) => {
                Err(unreachable("the follower is too far behind"))
            }
            Some(result) => Ok(result),
        };
        if let Ok(response) = &response {
            self.note(request.term, response);
        }
        // After a conflict or a higher vote, all later requests are invalid.
        self.ended = !matches!(response, Ok(Ok(_)));
        Some(response)
    }

    /// Records which entries the follower has or lacks.
    fn note(&mut self, term: u64, response: &AppendResult<Group>) {
        let (to, lagging) = (self.context.to, self.context.lagging);
        match response {
            Ok(Some(last)) => {
                lagging.record_ack(to, term, last.index);
                self.matched = self.matched.max(Some(*last));
            }
            Err(AppendError::Conflict { log_id: at, .. })
                if lagging.record_missing(to, term, at.index) =>
            {
                let shard = self.context.log.shard();
                tracing::error!(shard = shard.0, member = %to, "member's disk has lost entries that it \
                                                       had acknowledged");
            }
            _ => {}
        }
    }
}

enum Step {
    Event(Option<StreamEvent>),
    Request(Option<AppendEntriesRequest<Group>>),
    SendHeld,
    Retry,
    Timeout,
}

async fn next_of<S>(input: &mut Option<S>) -> Option<AppendEntriesRequest<Group>>
where
    S: Stream<Item = AppendEntriesRequest<Group>> + Unpin,
{
    match input {
        Some(input) => input.next().await,
        None => std::future::pending().await,
    }
}

/// Waits until a step is due.
async fn when_due(
    timer: &mut Option<Pin<Box<tokio::time::Sleep>>>,
    due: Option<(Instant, Step)>,
) -> Step {
    let Some((at, step)) = due else { return std::future::pending().await };
    let timer = timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(at)));
    if timer.deadline() > at {
        timer.as_mut().reset(at);
    }
    loop {
        timer.as_mut().await;
        if timer.deadline() == at {
            return step;
        }
        timer.as_mut().reset(at);
    }
}
