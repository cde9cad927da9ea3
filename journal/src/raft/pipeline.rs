//! The stream of a leader's entries to one follower: several requests under way at once. Its first question, after
//! an election, is how much of the log the follower has, unless that one has said so with its vote.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::{Stream, StreamExt};
use openraft::{
    EntryPayload,
    errors::{RPCError, Unreachable},
    raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult},
};
use tokio::{sync::mpsc, time::Instant};

use super::{
    lagging::Behind,
    lease::Lease,
    peers::{AppendStream, StreamEvent},
    types::{Group, RaftEntry, RaftLogId, from_log_id, to_log_id},
    votes::Votes,
    wire::AppendResult,
};
use crate::{
    log::{format::entry::LogId, group_log::GroupLog},
    transport::{Class, Member, SendError},
};

/// Requests under way on one stream. More hide the time of an fsync at 16 to 64 writers; beyond
/// this nothing is gained.
const PIPELINE: usize = 8;

/// So long a request without entries waits for one with entries, which then takes its place. It only
/// tells how far the log is committed; under load that is half of all requests, and an entry tells it
/// as well. A follower applies so much later at most.
const QUIET: Duration = Duration::from_millis(2);

/// So long a request for which the link has no room waits until it is tried again.
const FULL: Duration = Duration::from_millis(10);

/// Bytes that a slow line carries in a microsecond. What takes longer than this to arrive is not waited for, and would be
/// sent again and again.
const SLOW_LINE: u64 = 4;

/// With debug assertions the engine does not take an answer for more than what it sent. What it is told is true in
/// both ways; without them it goes on at once from the last entry that the follower has.
const TOLD_BY_HALVES: bool = cfg!(debug_assertions);

pub(super) type Failure = RPCError<Group>;

pub(super) fn unreachable(error: impl ToString) -> Failure {
    RPCError::Unreachable(Unreachable::from_string(error))
}

/// A request under way: its number in the stream, who sent it as the leader of which term, when, when it has arrived on
/// a slow line, and whether it has entries.
pub(super) struct UnderWay {
    pub(super) seq: u64,
    pub(super) term: u64,
    pub(super) since: Instant,
    pub(super) arrives: Instant,
    pub(super) has_entries: bool,
}

impl UnderWay {
    /// Whoever takes entries of a leader, or would if they fitted, knows no other.
    pub(super) fn answered(&self, lease: &Lease, by: Member, answer: &StreamAppendResult<Group>) {
        if !matches!(answer, Err(StreamAppendError::HigherVote(_))) {
            lease.answered(self.term, by.to_u64(), self.since);
        }
    }
}

pub(super) fn term(request: &AppendEntriesRequest<Group>) -> u64 {
    request.vote.leader_id.term
}

/// How long the entries of a request take on a slow line.
fn on_a_slow_line(request: &AppendEntriesRequest<Group>) -> Duration {
    let bytes = |entry: &RaftEntry| match &entry.payload {
        EntryPayload::Normal(ops) => ops.bytes().len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    Duration::from_micros(request.entries.iter().map(bytes).sum::<u64>() / SLOW_LINE)
}

/// A request for which there was no room: since when, and when it is tried again.
struct Refused {
    request: AppendEntriesRequest<Group>,
    since: Instant,
    again: Instant,
}

/// The two ends of a stream, as the link has them.
pub(super) struct Side<'s> {
    pub(super) to: Member,
    pub(super) log: GroupLog,
    pub(super) lease: Arc<Lease>,
    pub(super) behind: Arc<Behind>,
    pub(super) votes: Arc<Votes>,
    /// No answer for so long means that the other is not there.
    pub(super) patience: Duration,
    /// In which term the follower said how much of the log it has, and the last entry of that.
    pub(super) found: &'s mut Option<(u64, Option<RaftLogId>)>,
}

impl Side<'_> {
    /// Looks at what the follower said with its vote for this term. Where its last entry is here as well,
    /// it has all that is before.
    fn hear_vote(&mut self, term: u64) {
        if self.found.is_none_or(|(of, _)| of != term)
            && let Some(last) = self.votes.last(self.to, term)
            && self.log.has_durable(from_log_id(&last))
        {
            *self.found = Some((term, Some(last)));
        }
    }
}

/// Requests going out and answers coming in, in the same order.
pub(super) struct Pipeline<'s, S> {
    /// `None` when the engine has nothing more for this session.
    input: Option<S>,
    stream: AppendStream,
    events: mpsc::UnboundedReceiver<StreamEvent>,
    under_way: VecDeque<UnderWay>,
    /// Answers that came before those to earlier requests.
    ready: VecDeque<(u64, AppendResult)>,
    /// How far the follower said to have this leader's log, in this stream.
    matched: Option<RaftLogId>,
    /// While the first request waits for what the follower has.
    search: Option<Search>,
    /// The answer to a request that was not sent, as the follower has its entries. The engine takes the answer for a sign
    /// of life, which it is not; leases count what really came.
    had: Option<RaftLogId>,
    /// A request without entries, and when it is sent if nothing else comes.
    held: Option<(AppendEntriesRequest<Group>, Instant)>,
    /// A request for which the link had no room.
    refused: Option<Refused>,
    side: Side<'s>,
    ended: bool,
}

/// A new leader does not know how much of its log a follower has. The engine would find out by halves, a round
/// trip each, and nothing is committed before; so the follower is asked for several entries at once.
struct Search {
    /// What the engine wanted to send.
    request: AppendEntriesRequest<Group>,
    /// Those that it was asked for and has not answered for, the last of them first.
    asked: VecDeque<LogId>,
}

impl<'s, S: Stream<Item = AppendEntriesRequest<Group>> + Unpin + Send> Pipeline<'s, S> {
    pub(super) fn new(
        input: S,
        stream: AppendStream,
        events: mpsc::UnboundedReceiver<StreamEvent>,
        side: Side<'s>,
    ) -> Self {
        Self {
            input: Some(input),
            stream,
            events,
            under_way: VecDeque::new(),
            ready: VecDeque::new(),
            matched: None,
            search: None,
            had: None,
            held: None,
            refused: None,
            side,
            ended: false,
        }
    }

    /// The next answer. `None` when every request that the engine had is answered: that is no
    /// failure.
    pub(super) async fn next(&mut self) -> Option<Result<StreamAppendResult<Group>, Failure>> {
        while !self.ended {
            if let Some(answer) = self.take_ready() {
                return Some(answer);
            }
            let idle = self.under_way.is_empty() && self.held.is_none() && self.refused.is_none();
            if self.input.is_none() && idle {
                return None;
            }
            let again = self.refused.as_ref().map(|refused| refused.again);
            let deadline = self.under_way.front().map(|first| first.arrives + self.side.patience);
            let quiet = self.held.as_ref().map(|(_, until)| *until);
            let room =
                self.under_way.len() < PIPELINE && self.refused.is_none() && self.search.is_none();
            let event = tokio::select! {
                biased;
                event = self.events.recv() => Step::Event(event),
                request = next_of(&mut self.input), if room => Step::Request(request),
                () = sleep_until(quiet), if room => Step::Quiet,
                () = sleep_until(again) => Step::Again,
                () = sleep_until(deadline) => Step::Timeout,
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
            Step::Again => self.send_refused(),
            Step::Timeout => Err(unreachable("no answer in time")),
            Step::Quiet => self.send_held(),
            Step::Request(None) => {
                self.input = None;
                self.send_held()
            }
            Step::Request(Some(request)) if request.entries.is_empty() => {
                let until = self.held.take().map_or_else(|| Instant::now() + QUIET, |held| held.1);
                self.held = Some((request, until));
                Ok(())
            }
            Step::Request(Some(request)) => {
                // It says all that the one that was held would have said.
                self.held = None;
                self.begin(request)
            }
        }
    }

    /// Sends the entries that the follower does not have. Where that is not known yet, it is asked first.
    fn begin(&mut self, mut request: AppendEntriesRequest<Group>) -> Result<(), Failure> {
        if self.matched.is_some() || !self.under_way.is_empty() {
            return self.send(request);
        }
        let to = self.side.to;
        if self.side.behind.forgetful().contains(&to) {
            // What it said may not be so any more: the engine finds out by halves.
            return self.send(request);
        }
        self.side.hear_vote(term(&request));
        let found = self.side.found.filter(|(of, _)| *of == term(&request));
        let Some((term, found)) = found else { return self.search(request) };
        if let Some(last) = found {
            self.side.behind.acknowledges(to, term, last.index);
        }
        let has = |entry: &&RaftEntry| Some(entry.log_id) <= found;
        let known = request.entries.iter().take_while(has).count();
        let last = request.entries.drain(..known).next_back().map(|entry| entry.log_id);
        request.prev_log_id = last.or(request.prev_log_id);
        if request.entries.is_empty() {
            self.had = if TOLD_BY_HALVES { last } else { found };
            return Ok(());
        }
        self.send(request)
    }

    fn search(&mut self, request: AppendEntriesRequest<Group>) -> Result<(), Failure> {
        let (term, prev) = (term(&request), request.prev_log_id.as_ref().map(from_log_id));
        let milestones = self.side.log.milestones(term, prev);
        if milestones.is_empty() {
            *self.side.found = Some((term, None));
            return self.send(request);
        }
        for id in &milestones {
            let question = AppendEntriesRequest {
                vote: request.vote,
                prev_log_id: Some(to_log_id(*id)),
                leader_commit: None,
                entries: Vec::new(),
            };
            // First: the process may stand still in between, and the answer counts from here.
            let since = Instant::now();
            let seq = self.stream.ask(&question).map_err(unreachable)?;
            let arrives = since;
            self.under_way.push_back(UnderWay { seq, term, since, arrives, has_entries: false });
        }
        self.search = Some(Search { request, asked: milestones.into() });
        Ok(())
    }

    /// Takes in whether the follower has the entry that it was asked for first of those that are left.
    fn hear(&mut self, has: bool) -> Result<(), Failure> {
        let Some(mut search) = self.search.take() else { return Ok(()) };
        let id = search.asked.pop_front().filter(|_| has);
        if id.is_none() && !search.asked.is_empty() {
            self.search = Some(search);
            return Ok(());
        }
        // It has what comes before, too.
        self.under_way.clear();
        *self.side.found = Some((term(&search.request), id.map(to_log_id)));
        self.begin(search.request)
    }

    fn send_held(&mut self) -> Result<(), Failure> {
        match self.held.take() {
            Some((request, _)) => self.send(request),
            None => Ok(()),
        }
    }

    fn send_refused(&mut self) -> Result<(), Failure> {
        match self.refused.take() {
            Some(refused) => self.send_since(refused.request, refused.since),
            None => Ok(()),
        }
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
        // A leader must be heard of also where there is no room for entries. What follows entries of this stream
        // stays behind them.
        let sent = if has_entries || !self.under_way.is_empty() {
            self.stream.send(&request, Class::Data)
        } else {
            self.stream.ask(&request)
        };
        // Nothing is carried before what is under way has arrived, and there may be no room either.
        let clear = self.under_way.back().map_or(since, |last| last.arrives.max(since));
        match sent {
            Ok(seq) => {
                let (term, arrives) = (term(&request), clear.max(now) + on_a_slow_line(&request));
                self.under_way.push_back(UnderWay { seq, term, since: now, arrives, has_entries });
            }
            // To fail at once would lose the answers to what is under way. The engine would send the
            // same requests again then, and again more than the link takes.
            Err(SendError::Full) if now < clear + self.side.patience => {
                self.refused = Some(Refused { request, since, again: now + FULL });
            }
            Err(error) => return Err(unreachable(error)),
        }
        Ok(())
    }

    /// The answer to the oldest request, if it is here.
    fn take_ready(&mut self) -> Option<Result<StreamAppendResult<Group>, Failure>> {
        if let Some(had) = self.had.take() {
            return Some(Ok(Ok(Some(had))));
        }
        let oldest = self.under_way.front()?.seq;
        let at = self.ready.iter().position(|(seq, _)| *seq == oldest)?;
        let request = self.under_way.pop_front()?;
        let (_, result) = self.ready.remove(at)?;
        if let Some(answer) = &result {
            request.answered(&self.side.lease, self.side.to, answer);
        }
        if self.search.is_some()
            && let Some(Ok(_) | Err(StreamAppendError::Conflict(_))) = &result
        {
            return match self.hear(matches!(result, Some(Ok(_)))) {
                Ok(()) => self.take_ready(),
                Err(failure) => {
                    self.ended = true;
                    Some(Err(failure))
                }
            };
        }
        let keeps_up = |at: &RaftLogId| self.side.behind.has(self.side.to.to_u64(), at.index);
        let answer = match result {
            None => Err(unreachable("the follower is busy")),
            Some(Err(StreamAppendError::Conflict(at))) if Some(at) <= self.matched => {
                Err(unreachable("the follower took requests in another order"))
            }
            // The engine releases nothing that is being sent. Without entries an answer says where the engine
            // takes the follower to be, which may be long ago.
            Some(Ok(Some(at))) if request.has_entries && !keeps_up(&at) => {
                Err(unreachable("the follower is too far behind"))
            }
            Some(result) => Ok(result),
        };
        if let Ok(answer) = &answer {
            self.note(request.term, answer);
        }
        // After a conflict or a higher vote nothing that follows can be right.
        self.ended = !matches!(answer, Ok(Ok(_)));
        Some(answer)
    }

    /// Takes in what the follower has, or lacks.
    fn note(&mut self, term: u64, answer: &StreamAppendResult<Group>) {
        let (to, behind) = (self.side.to, &self.side.behind);
        match answer {
            Ok(Some(last)) => {
                behind.acknowledges(to, term, last.index);
                self.matched = self.matched.max(Some(*last));
            }
            Err(StreamAppendError::Conflict(at)) if behind.lacks(to, term, at.index) => {
                let shard = self.side.log.shard();
                tracing::error!(%shard, member = %to, "its disk has forgotten acknowledged entries");
            }
            _ => {}
        }
    }
}

enum Step {
    Event(Option<StreamEvent>),
    Request(Option<AppendEntriesRequest<Group>>),
    Quiet,
    Again,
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

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
