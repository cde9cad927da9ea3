use duractor::prelude::*;

// `Debug` and `PartialEq` are needed only by the tests.
#[derive(Event, Debug, PartialEq)]
pub enum Stocked {
    Arrived { pieces: u32 },
    Sold { pieces: u32 },
}

/// An article in the shop. Its state is the number of pieces in stock.
pub struct Article;

#[entity(kind = "article")]
impl Article {
    fn apply(stock: &mut u32, event: &Stocked) {
        match event {
            Stocked::Arrived { pieces } => *stock += pieces,
            Stocked::Sold { pieces } => *stock -= pieces,
        }
    }

    /// Replies with the new stock.
    #[command]
    pub fn arrive(pieces: u32) -> Effect<Self, u32> {
        Self::persist(Stocked::Arrived { pieces }).reply(|stock| *stock)
    }

    /// Replies with whether there was enough stock.
    #[command]
    pub fn sell(stock: &u32, pieces: u32) -> Effect<Self, bool> {
        if *stock < pieces {
            return Effect::reply(false);
        }
        Self::persist(Stocked::Sold { pieces }).reply_with(true)
    }
}
