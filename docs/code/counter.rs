// The event that is stored in the journal.
#[derive(Event)]
struct Added(i64);

// The commands, each with the type of its reply.
#[derive(Command)]
#[command(reply = i64)]
struct Add(i64);

#[derive(Command)]
#[command(reply = i64)]
struct Get;

struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = i64;
    type Event = Added;
    type Commands = (Add, Get);

    fn apply(total: &mut i64, Added(by): &Added) {
        *total += by;
    }
}

impl Handle<Add> for Counter {
    fn handle(&self, _: &i64, Add(by): Add, _: &Context) -> Effect<Self, i64> {
        Self::persist(Added(by)).reply(|total| *total)
    }
}

impl Handle<Get> for Counter {
    fn handle(&self, total: &i64, _: Get, _: &Context) -> Effect<Self, i64> {
        Effect::reply(*total)
    }
}
