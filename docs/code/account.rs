// Shared code for the examples about transactions and clusters.
use duractor::prelude::*;

#[derive(Event)]
pub struct Moved {
    by: i64,
}

#[derive(Command)]
#[command(reply = i64)]
pub struct Withdraw {
    pub amount: i64,
}

#[derive(Command)]
#[command(reply = i64)]
pub struct Deposit {
    pub amount: i64,
}

pub struct Account;

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = i64;
    type Event = Moved;
    type Commands = (Withdraw, Deposit);
    fn apply(balance: &mut i64, moved: &Moved) {
        *balance += moved.by;
    }
}

impl Handle<Withdraw> for Account {
    fn handle(&self, balance: &i64, Withdraw { amount }: Withdraw, _: &Context) -> Effect<Self, i64> {
        if *balance < amount {
            return Effect::veto(*balance);
        }
        Self::persist(Moved { by: -amount }).reply(|balance| *balance)
    }
}

impl Handle<Deposit> for Account {
    fn handle(&self, _: &i64, Deposit { amount }: Deposit, _: &Context) -> Effect<Self, i64> {
        Self::persist(Moved { by: amount }).reply(|balance| *balance)
    }
}
