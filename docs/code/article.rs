use duractor::prelude::*;

// `Debug` and `PartialEq` are needed only by the tests.
#[derive(Event, Debug, PartialEq)]
pub enum Stocked {
    Arrived { pieces: u32 },
    Sold { pieces: u32 },
}

#[derive(Command)]
#[command(reply = u32)]
pub struct Arrive {
    pub pieces: u32,
}

/// Replies with whether there was enough stock.
#[derive(Command)]
#[command(reply = bool)]
pub struct Sell {
    pub pieces: u32,
}

/// An article in the shop. Its state is the number of pieces in stock.
pub struct Article;

impl EventSourced for Article {
    const KIND: &'static str = "article";
    type State = u32;
    type Event = Stocked;
    type Commands = (Arrive, Sell);

    fn apply(pieces: &mut u32, event: &Stocked) {
        match event {
            Stocked::Arrived { pieces: more } => *pieces += more,
            Stocked::Sold { pieces: less } => *pieces -= less,
        }
    }
}

impl Handle<Arrive> for Article {
    fn handle(&self, _: &u32, Arrive { pieces }: Arrive, _: &Context) -> Effect<Self, u32> {
        Self::persist(Stocked::Arrived { pieces }).reply(|pieces| *pieces)
    }
}

impl Handle<Sell> for Article {
    fn handle(&self, stock: &u32, Sell { pieces }: Sell, _: &Context) -> Effect<Self, bool> {
        if *stock < pieces {
            return Effect::reply(false);
        }
        Self::persist(Stocked::Sold { pieces }).reply_with(true)
    }
}
