//! Comparison of a replica's contents with those of the other replicas, one range at a time.
//!
//! For each range, the replica takes a read barrier and asks every participant for its
//! [digest](crate::log::read::digest) as of the entry that it has then applied. Each replica judges
//! only itself: it is [`Outvoted`](Verdict::Outvoted) if all others agree on the whole shard.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    digest_wire::{DigestRequest, DigestResponse},
    replica::Replica,
    wire::{Call, Handled, Response},
};
use crate::{
    error::JournalError,
    log::{
        group_log::GroupLog,
        read::digest::{Digest, first_range},
    },
    transport::Member,
};

/// How long a replica waits to apply the requested entry, and how often it checks.
const CATCH_UP: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(20));
/// The time limit of each attempt to get a digest. A replica that stops never responds, so the
/// first is short. A slow disk needs the others, because a digest may take 1,000 random reads.
const TIMEOUTS: [Duration; 3] =
    [Duration::from_secs(3), Duration::from_secs(15), Duration::from_secs(90)];
/// The pause between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Responds to another replica's request for a digest.
pub(crate) async fn reply(log: &GroupLog, request: DigestRequest) -> Handled {
    let applied = async {
        while log.state().applied.is_none_or(|id| id.index < request.index) {
            sleep(CATCH_UP.1).await;
        }
    };
    timeout(CATCH_UP.0, applied).await.map_err(|_| "the replica has not applied enough entries")?;
    let (digest, pause) = log.digest(request.index, request.from).await?;
    Ok(Response::Digest(DigestResponse { digest, pause_ms: pause.as_millis() as u64 }))
}

/// The reason that a comparison is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Incomplete {
    #[error(transparent)]
    Local(#[from] JournalError),
    #[error("{0}: {1}")]
    Peer(Member, String),
}

/// The digests of one range.
pub(crate) struct Digests {
    pub mine: Digest,
    pub others: Vec<(Member, Digest)>,
}

impl Digests {
    /// Returns the members whose digest differs from this replica's.
    pub(crate) fn differing(&self) -> BTreeSet<Member> {
        let others = self.others.iter().filter(|(_, digest)| *digest != self.mine);
        others.map(|(member, _)| *member).collect()
    }
}

/// Collects the digests of the range at `from`, and waits as long as the rate limits require.
pub(crate) async fn digests(
    replica: &Replica,
    others: &[Member],
    from: &Bytes,
) -> Result<Digests, Incomplete> {
    let [earlier @ .., last] = TIMEOUTS;
    for limit in earlier {
        match attempt(replica, others, from, limit).await {
            Ok(digests) => return Ok(digests),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
    attempt(replica, others, from, last).await
}

async fn attempt(
    replica: &Replica,
    others: &[Member],
    from: &Bytes,
    limit: Duration,
) -> Result<Digests, Incomplete> {
    // A checkpoint may include deletions from after its cut, and its receiver cannot tell which.
    // The barrier moves this cut past those of every checkpoint that is already installed.
    replica.barrier().await?;
    let index = replica.log.state().applied.map_or(0, |id| id.index);
    let call = Call::Digest(DigestRequest { index, from: from.clone() });
    let ask = |peer: &Member| replica.peers.call(*peer, replica.shard, &call, limit);
    let (responses, mine) =
        tokio::join!(join_all(others.iter().map(ask)), replica.log.digest(index, from.clone()));
    let (mine, mut pause) = mine?;
    let mut found = Vec::new();
    for (peer, response) in others.iter().zip(responses) {
        found.push(match response {
            Ok(Response::Digest(DigestResponse { digest, pause_ms })) => {
                pause = pause.max(Duration::from_millis(pause_ms));
                Ok((*peer, digest))
            }
            Ok(Response::Rejected(reason)) => Err(Incomplete::Peer(*peer, reason)),
            Ok(_) => Err(Incomplete::Peer(*peer, "unexpected response type".into())),
            Err(error) => Err(Incomplete::Peer(*peer, error.to_string())),
        });
    }
    sleep(pause).await;
    Ok(Digests { mine, others: found.into_iter().collect::<Result<_, _>>()? })
}

/// The result of comparing a whole shard with all of its other replicas.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No replica differs.
    Equal,
    /// These replicas differ from this one, with which a majority of the voters agree.
    OthersDiffer(BTreeSet<Member>),
    /// This replica differs. All others are equal and include a majority of the voters, so a copy
    /// from any of them is correct.
    Outvoted,
    /// These replicas differ from this one, and it is not known which is correct.
    Disputed(BTreeSet<Member>),
}

/// Compares the whole shard with `others`, which must be all of its other replicas.
pub(crate) async fn judge(
    replica: &Replica,
    others: &[Member],
    voters: &BTreeSet<Member>,
) -> Result<Verdict, Incomplete> {
    let mut from = Some(first_range());
    let mut differing = BTreeSet::new();
    let mut others_agree = true;
    while let (Some(cursor), true) = (from.take(), others_agree) {
        let digests = digests(replica, others, &cursor).await?;
        differing.extend(digests.differing());
        let Some((_, first)) = digests.others.first() else { break };
        others_agree = digests.others.iter().all(|(_, digest)| digest == first);
        // This replica's range may end elsewhere, and none of the others' data may be left out.
        from.clone_from(&first.next);
    }
    Ok(verdict(replica.me(), voters, differing, others_agree))
}

fn verdict(
    me: Member,
    voters: &BTreeSet<Member>,
    differing: BTreeSet<Member>,
    others_agree: bool,
) -> Verdict {
    let is_majority = |count: usize| count > voters.len() / 2;
    if differing.is_empty() {
        Verdict::Equal
    } else if is_majority(voters.difference(&differing).count()) {
        Verdict::OthersDiffer(differing)
    } else if others_agree && is_majority(voters.iter().filter(|voter| **voter != me).count()) {
        Verdict::Outvoted
    } else {
        Verdict::Disputed(differing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u32]) -> BTreeSet<Member> {
        nodes.iter().map(|node| Member::new(*node, 1)).collect()
    }

    #[test]
    fn only_a_unanimous_majority_outvotes_a_replica() {
        let of = |voters: &[u32], differing: &[u32], others_agree| {
            verdict(Member::new(1, 1), &set(voters), set(differing), others_agree)
        };
        assert_eq!(of(&[1, 2, 3], &[], true), Verdict::Equal);
        assert_eq!(of(&[1, 2, 3], &[2, 3], true), Verdict::Outvoted);
        assert_eq!(of(&[1, 2, 3], &[2, 3], false), Verdict::Disputed(set(&[2, 3])));
        assert_eq!(of(&[1, 2, 3], &[3], false), Verdict::OthersDiffer(set(&[3])));
        assert_eq!(of(&[1, 2], &[2], true), Verdict::Disputed(set(&[2])), "two voters");
        assert_eq!(of(&[2], &[2], true), Verdict::Outvoted, "this replica is a learner");
        assert_eq!(of(&[1], &[2, 3], true), Verdict::OthersDiffer(set(&[2, 3])), "learners");
    }

    /// Other releases rely on these bytes. Never change the expected values.
    #[test]
    fn digest_messages_match_golden_bytes() {
        let request = DigestRequest { index: 300, from: first_range() };
        let bytes = Bytes::from_static(&[40, 0xac, 2, 1, 0]);
        assert_eq!(Call::Digest(request.clone()).encode(), bytes);
        assert!(matches!(Call::decode(&bytes), Some(Call::Digest(read)) if read == request));
        let cases: [(_, &'static [u8]); 2] =
            [(None, &[40, 7, 9, 0, 0]), (Some(first_range()), &[40, 7, 9, 1, 1, 0])];
        for (next, bytes) in cases {
            let response = DigestResponse { digest: Digest { hash: 7, next }, pause_ms: 9 };
            assert_eq!(Response::Digest(response.clone()).encode(), bytes);
            let read = Response::decode(&Bytes::from_static(bytes));
            assert!(matches!(read, Some(Response::Digest(read)) if read == response));
        }
    }
}
