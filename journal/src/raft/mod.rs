//! Raft groups, each of which replicates one shard's log across several nodes.
//!
//! The Raft engine is openraft, which is not exposed outside this directory. The modules, from the
//! lowest layer to the highest:
//!
//! | File | Contents |
//! |---|---|
//! | `status.rs` | the public status of a group |
//! | `timeline.rs` | the age of the entries that other replicas lack |
//! | `runtime.rs` | a deterministic, Tokio-based runtime for openraft |
//! | `edit.rs` | the edit that changes a group's membership |
//! | `types.rs` | conversions between openraft's types and ours |
//! | `digest_wire.rs` | the messages that compare replicas |
//! | `wire.rs` | the encoding of messages between replicas |
//! | `peers.rs` | requests and responses over the transport |
//! | `promise.rs` | a follower's promise not to help elect another leader |
//! | `sleep.rs` | idle groups, which run no timers and send no heartbeats |
//! | `lease.rs` | the leader lease: how long a leader can be sure that there is no other |
//! | `votes.rs` | granted votes, including unsolicited ones |
//! | `lagging.rs` | log retention for lagging members, and detection of disks that lose writes |
//! | `pipeline.rs` | the replication stream from a leader to a follower, and its starting point |
//! | `network.rs` | openraft's network: entries, votes, leadership transfers |
//! | `checkpoint.rs` | transfer of a shard's image to another replica |
//! | `repair.rs` | replacement of damaged data from another replica while the engine is stopped |
//! | `reclaim.rs` | dropping the data of a group that no longer includes this node |
//! | `log_store.rs` | openraft's log store: the group's part of the node's log |
//! | `state_machine.rs` | openraft's state machine, which applies entries |
//! | `propose.rs` | batching of pending writes into entries |
//! | `membership_check.rs` | the check that a replica that receives no messages is still a member |
//! | `recovery.rs` | what a replica may do after a tail of the log was discarded |
//! | `replica.rs` | a single replica: its components, status and reads |
//! | `registry.rs` | the registry of running replicas, shard ownership and subscribers |
//! | `checkpoint_receive.rs`, `membership_query.rs` | a replica's side of checkpoint transfers and membership queries |
//! | `recovery_query.rs` | the queries with which a replica recovers from a discarded tail |
//! | `divergence.rs` | the check that a leader continues this replica's history |
//! | `compare.rs` | comparison of a replica's contents with those of the others |
//! | `early_election.rs` | early elections after the link to the leader has closed |
//! | `liveness.rs` | the node's task that keeps sleeping groups alive and starts early elections |
//! | `inbound.rs` | handling of requests from other replicas |
//! | `members.rs` | group creation, membership changes and leadership transfer |
//! | `exclude.rs` | making this node the only voter of a group of two |
//! | `actor.rs` | a replica's actor and the background tasks around its engine |
//! | `supervisor.rs` | the supervisor of a node's replicas |
//! | `repair_worker.rs` | the worker that replaces files reported as damaged |
//! | `scrub.rs` | the background scrub, which verifies files and compares replicas |
//! | `journal/` | `LogJournal`, the journal implementation built on all of these |

pub(crate) mod actor;
pub(crate) mod checkpoint;
pub(crate) mod checkpoint_receive;
mod collecting;
pub(crate) mod compare;
pub(crate) mod digest_wire;
mod divergence;
pub(crate) mod early_election;
mod edit;
pub(crate) mod exclude;
pub(crate) mod inbound;
pub(crate) mod journal;
pub(crate) mod lagging;
pub(crate) mod lease;
pub(crate) mod liveness;
pub(crate) mod log_store;
pub(crate) mod members;
pub(crate) mod membership_check;
pub(crate) mod membership_query;
pub(crate) mod network;
pub(crate) mod peers;
pub(crate) mod pipeline;
pub(crate) mod promise;
pub(crate) mod propose;
pub(crate) mod reclaim;
pub(crate) mod recovery;
pub(crate) mod recovery_query;
pub(crate) mod registry;
pub(crate) mod repair;
pub(crate) mod repair_worker;
pub(crate) mod replica;
pub(crate) mod runtime;
pub(crate) mod scrub;
pub(crate) mod sleep;
pub(crate) mod state_machine;
pub(crate) mod status;
pub(crate) mod supervisor;
mod timeline;
pub(crate) mod types;
pub(crate) mod votes;
pub(crate) mod wire;

#[cfg(test)]
mod tests;

pub use journal::LogJournal;
pub use status::{GroupStatus, Replication, Role, Timing};
