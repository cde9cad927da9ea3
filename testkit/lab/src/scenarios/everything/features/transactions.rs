//! Transfers between purses, in which a diary may take part. No money is lost or created, and each
//! transfer is in all of its participants or in none.

use super::super::{
    entities::{ASK_TIMEOUT, PURSES},
    prelude::*,
};
use crate::scenarios::bank::{Book, Purse, Shift};

#[derive(Default)]
pub(crate) struct Transactions {
    book: Book,
}

impl Transactions {
    async fn transfer(&self, client: &mut Client<'_>) {
        let (transfer, parts) = self.book.begin(PURSES, &mut client.rng);
        // The history decides whether it must have taken effect, because a restore can undo it.
        self.book.unknown(transfer);
        let diary = client.rng.chance(0.5).then(|| client.diary(None));
        let call = async |node: &Node| -> Result<(), BoxError> {
            let mut transaction = node.transaction().timeout(ASK_TIMEOUT);
            // With a request id, it has a coordinator of its own, which keeps the replies.
            if transfer % 4 == 0 {
                transaction = transaction.request_id(RequestId::new(&format!("t{transfer}"))?);
            }
            for (purse, by) in parts {
                transaction.ask(&node.entity::<Purse>(&purse.to_string())?, Shift { transfer, by });
            }
            if let Some(diary) = diary {
                entities::join(node, diary, &mut transaction, transfer)?;
            }
            transaction.run().await.map(drop).map_err(|error| error.to_string().into())
        };
        client.attempt(Write::Transfer(transfer), diary, call).await;
    }
}

impl Feature for Transactions {
    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(1).await {
                self.transfer(&mut client).await;
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let contents = swarm.contents();
        swarm.run.acted(Name::Transactions, contents.having(|it| matches!(it, Entry::Joined(_))));
        Box::pin(async move { self.book.check(&contents.purses).map(drop).map_err(Violation) })
    }
}
