//! Raising the terms of a closed log above all those that an earlier history of its data has used.

use super::LogJournal;
use crate::{
    env::Env,
    error::JournalError,
    id::{Position, ShardId, Term},
    log::{
        LogConfig, format::entry::LogId, group_log::GroupLog, node_log::NodeLog,
        segment::footer::Base,
    },
    raft::{
        log_store::save_own_vote,
        types::{decode_vote, encode_membership, sole_voter},
    },
    transport::Member,
    wait::Boxed,
};

/// A new group's first log index is its term shifted by this many bits.
pub(super) const INDEX_BITS: u32 = 16;
/// Each checkpoint ends a segment, so full-sized ones would be wasted.
pub(super) const SEGMENT_BYTES: u64 = 256 << 10;

impl LogJournal {
    /// Moves every group to one term, which is at least `least` and above every term and writer
    /// epoch in the log, and returns that term. Later writer epochs are higher. The log is created
    /// if necessary, and must not be open.
    ///
    /// A group without entries starts with `me` as its only voter, and at the log index 65,536
    /// times the term. The other groups keep their entries and members.
    ///
    /// # Errors
    ///
    /// Fails like [`open`](Self::open), or if the term is too high to derive a position from. The
    /// call can be repeated.
    pub async fn raise_terms(
        config: LogConfig,
        env: Env,
        me: Member,
        least: Term,
    ) -> Result<Term, JournalError> {
        Self::raise_terms_boxed(config, env, me, least).await
    }

    #[inline(never)]
    fn raise_terms_boxed(
        mut config: LogConfig,
        env: Env,
        me: Member,
        least: Term,
    ) -> Boxed<'static, Result<Term, JournalError>> {
        config.segment_bytes = config.segment_bytes.min(SEGMENT_BYTES);
        Boxed::new(async move {
            let (log, _) = NodeLog::open(config, env).await?;
            let groups: Vec<_> = (0..log.shards()).map(|n| log.group(ShardId(n))).collect();
            let term = groups.iter().map(|group| highest_term(group) + 1).fold(least.0, u64::max);
            let raised = raise(&groups, me, term).await;
            log.shutdown().await;
            raised.map(|()| Term(term))
        })
    }
}

pub(super) fn highest_term(group: &GroupLog) -> u64 {
    let state = group.state();
    let voted = state.vote.as_deref().and_then(decode_vote).map_or(0, |vote| vote.leader_id.term);
    voted.max(state.epoch.0).max(state.last.map_or(0, |last| last.term))
}

pub(super) async fn raise(groups: &[GroupLog], me: Member, term: u64) -> Result<(), JournalError> {
    for group in groups {
        if term > Position::MAX_INDEX >> (INDEX_BITS + 1) {
            let reason = format!("term {term} is too high");
            return Err(JournalError::Membership { shard: group.shard(), reason });
        }
        // The vote goes first, because the engine rejects a log that is ahead of its vote.
        save_own_vote(group, me, term).await?;
        let state = group.state();
        if state.last.or(state.purged).is_none() {
            let at = LogId { term, index: term << INDEX_BITS };
            let members = Some((at, encode_membership(&sole_voter(me))));
            group.install_empty((at, Term(term)), members, Base::Image).await?;
        }
    }
    Ok(())
}
