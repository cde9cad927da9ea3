//! Transfers between purses, in which a diary may take part. No money is lost or created, not even
//! for a moment, and each transfer is in all of its participants or in none.

use duractor::{
    TransactionError,
    transaction::{Transaction, TransactionReplies},
};

use super::super::{
    entities::{ASK_TIMEOUT, PURSES},
    prelude::*,
};
use crate::scenarios::bank::{Book, Purse, Shift, Weigh};

/// The most attempts of a transfer that has a request id.
const ATTEMPTS: usize = 4;

#[derive(Default)]
pub(crate) struct Transactions {
    book: Book,
}

/// Runs a transaction, which must end in time, and fail only as a fault explains.
async fn commit(run: &Run, it: Transaction) -> Result<TransactionReplies, TransactionError> {
    let limit = ASK_TIMEOUT + Duration::from_secs(4);
    run.in_time(limit, it.timeout(ASK_TIMEOUT).run()).await.inspect_err(|error| match error {
        TransactionError::Failed { error, .. } | TransactionError::OutcomeUnknown { error } => {
            run.check_error(error);
        }
        TransactionError::Invalid { reason } => run.recorder.violated(format!("S: {reason}")),
        _ => {}
    })
}

impl Transactions {
    async fn transfer(&self, run: &Run, client: &mut Client<'_>) {
        let (transfer, parts) = self.book.begin(PURSES, &mut client.rng);
        let diary = client.rng.chance(0.5).then(|| client.diary(None));
        // With a request id, it has a coordinator of its own, which keeps the replies.
        let id = RequestId::new(&format!("t{transfer}")).ok().filter(|_| transfer % 4 == 0);
        for _ in 0..if id.is_some() { ATTEMPTS } else { 1 } {
            let (mut is_rejected, mut is_vetoed) = (false, false);
            let call = async |node: &Node| -> Result<(), BoxError> {
                let mut transaction =
                    id.iter().cloned().fold(node.transaction(), Transaction::request_id);
                for &(purse, by) in &parts {
                    let purse = node.entity::<Purse>(&purse.to_string())?;
                    transaction.ask(&purse, Shift { transfer, by });
                }
                if let Some(diary) = diary {
                    entities::join(node, diary, &mut transaction, transfer)?;
                }
                let Err(error) = commit(run, transaction).await else { return Ok(()) };
                is_rejected = error.commit_status() == CommitStatus::None;
                is_vetoed = matches!(error, TransactionError::Vetoed(_));
                Err(error.to_string().into())
            };
            let is_acked = client.attempt(Write::Transfer(transfer), diary, call).await;
            // The history decides whether it must have taken effect, because a restore can undo it.
            if !is_rejected {
                self.book.unknown(transfer);
            }
            if is_acked || is_vetoed || !client.pause(1).await {
                return;
            }
        }
    }
}

/// Reads all purses in one transaction, and returns by how much their total is off.
async fn weigh(run: &Run, node: &Node) -> Result<i64, BoxError> {
    let (mut transaction, mut keys) = (node.transaction(), Vec::new());
    for purse in 0..PURSES {
        keys.push(transaction.ask(&node.entity::<Purse>(&purse.to_string())?, Weigh));
    }
    let replies = commit(run, transaction).await.map_err(|error| error.to_string())?;
    run.recorder.count("totals_read");
    Ok(keys.iter().map(|key| replies.reply(key).expect("the reply can be decoded")).sum())
}

impl Feature for Transactions {
    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let (mut payer, mut auditor) = (Client::new(swarm, rng.fork()), Client::new(swarm, rng));
        let transfers = async move {
            while payer.pause(1).await {
                self.transfer(&swarm.run, &mut payer).await;
            }
            Ok(())
        };
        let totals = async move {
            while auditor.pause(8).await {
                let total = swarm.primary().ask(async |node| weigh(&swarm.run, node).await).await;
                if let Some(total) = total.ok().filter(|total| *total != 0) {
                    return violated(format!("L: a read found the purses' total off by {total}"));
                }
            }
            Ok(())
        };
        Box::pin(async { futures_util::try_join!(transfers, totals).map(drop) })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let contents = swarm.contents();
        swarm.run.acted(Name::Transactions, contents.having(|it| matches!(it, Entry::Joined(_))));
        Box::pin(async move { self.book.check(&contents.purses).map(drop).map_err(Violation) })
    }
}
