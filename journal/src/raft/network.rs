//! openraft's network layer: the requests that one replica sends to another.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::BoxStream};
use openraft::{
    EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::time::Instant;

use super::{
    checkpoint::{self, CheckpointData, Snapshot},
    lagging::LaggingFollowers,
    lease::Lease,
    peers::{Peers, StreamEvent},
    pipeline::{Failure, InFlight, Pipeline, StreamContext, term, unreachable},
    promise::Promise,
    sleep::Sleep,
    types::{Group, RaftLogId, RaftVote},
    votes::Votes,
    wire::{Call, Response},
};
use crate::{
    id::ShardId,
    log::group_log::GroupLog,
    transport::{Member, Priority},
};

/// A factory for the links of a group's replica.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) peers: Arc<Peers>,
    pub(crate) log: GroupLog,
    pub(crate) shard: ShardId,
    /// How long to wait for a response before treating the peer as unreachable.
    pub(crate) timeout: Duration,
    /// The lease, which records acknowledgements.
    pub(crate) lease: Arc<Lease>,
    pub(crate) lagging: Arc<LaggingFollowers>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) promise: Arc<Promise>,
    pub(crate) sleep: Arc<Sleep>,
}

impl RaftNetworkFactory<Group> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Link {
        Link { network: self.clone(), to: Member::from_u64(target), found: None }
    }
}

/// A link to one other replica of a group.
pub(crate) struct Link {
    network: Network,
    to: Member,
    /// See [`StreamContext::found`].
    found: Option<(u64, Option<RaftLogId>)>,
}

impl Link {
    async fn request_peer(&self, call: &Call) -> Result<Response, Failure> {
        let Network { peers, shard, timeout, .. } = &self.network;
        match peers.call(self.to, *shard, call, *timeout).await.map_err(unreachable)? {
            Response::Rejected(reason) => Err(unreachable(reason)),
            response => Ok(response),
        }
    }

    async fn request_vote(&self, call: &Call) -> Result<VoteResponse<Group>, Failure> {
        match self.request_peer(call).await? {
            Response::Vote(response) => Ok(response),
            _ => Err(unreachable("unexpected response type")),
        }
    }
}

impl RaftNetworkV2<Group> for Link {
    type SnapshotData = CheckpointData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Group>,
        _: RPCOption,
    ) -> Result<AppendResult<Group>, Failure> {
        let (mut stream, mut events) = self.network.peers.open_stream(self.to, self.network.shard);
        let term = term(&request);
        let since = Instant::now();
        let sent = InFlight { seq: 0, term, since, arrives: since, has_entries: false };
        stream.send(&request, Priority::Control).map_err(unreachable)?;
        let response = match tokio::time::timeout(self.network.timeout, events.recv()).await {
            Ok(Some(StreamEvent::Appended(_, Some(response)))) => response,
            Ok(Some(StreamEvent::Appended(_, None))) => {
                return Err(unreachable("the follower is busy"));
            }
            Ok(_) => return Err(unreachable("the link was lost")),
            Err(_) => return Err(unreachable("timed out waiting for a response")),
        };
        sent.acked(&self.network.lease, self.to, &response);
        Ok(response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Group>, Failure>>, Failure>>
    where
        S: Stream<Item = AppendEntriesRequest<Group>> + OptionalSend + Unpin + 'static,
    {
        let Network { peers, shard, sleep, .. } = &self.network;
        let (stream, events) = peers.open_stream(self.to, *shard);
        // The engine would keep retrying a disconnected follower of a sleeping group.
        let is_paused = sleep.is_asleep() && !peers.is_up(self.to);
        let context = StreamContext {
            paused: is_paused.then_some(&**sleep),
            to: self.to,
            log: &self.network.log,
            lease: &self.network.lease,
            lagging: &self.network.lagging,
            votes: &self.network.votes,
            timeout: self.network.timeout,
            found: &mut self.found,
        };
        let pipeline = Pipeline::new(input, stream, events, context);
        let responses = futures_util::stream::unfold(pipeline, |mut pipeline| async move {
            pipeline.next().await.map(|result| (result, pipeline))
        });
        async move { Ok(responses.boxed()) }.boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Group>,
        _: RPCOption,
    ) -> Result<VoteResponse<Group>, Failure> {
        let is_early_election = request.leadership_transfer_from.is_some()
            && self.network.promise.is_early_election(request.vote.leader_id.term);
        let call = match is_early_election {
            true => Call::EarlyElection(request.clone()),
            false => Call::Vote(request.clone()),
        };
        tokio::select! {
            biased;
            vote = self.network.votes.wait_for_vote(self.to, &request) => Ok(vote),
            response = self.request_vote(&call) => {
                response.inspect(|vote| self.network.votes.note(self.to, vote))
            }
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Group>,
        _: RPCOption,
    ) -> Result<VoteResponse<Group>, Failure> {
        self.request_vote(&Call::PreVote(request)).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Group>, StreamingError<Group>> {
        let Network { peers, lagging, shard, .. } = &self.network;
        let sending = checkpoint::send((peers, lagging), self.to, *shard, vote, snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent
                .map(SnapshotResponse::new)
                .map_err(|error| StreamingError::Unreachable(Unreachable::from_string(error))),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Group>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Group>, Failure> {
        self.network.lease.invalidate();
        let call = Call::Transfer {
            from: *request.from_leader(),
            to: *request.to_node_id(),
            last: request.last_log_id().copied(),
        };
        self.request_peer(&call).await.map(|_| Ok(()))
    }

    fn backoff(&self) -> Option<Backoff> {
        // A peer that comes back must be served within an election timeout.
        let delays = [10, 20, 40, 80].into_iter().chain(std::iter::repeat(100));
        Some(Backoff::new(delays.map(Duration::from_millis)))
    }
}
