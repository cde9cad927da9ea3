// The event that is stored in the journal.
#[derive(Event)]
struct Added(i64);

struct Counter;

#[entity(kind = "counter")]
impl Counter {
    // Updates the state from an event, also during recovery.
    fn apply(total: &mut i64, Added(by): &Added) {
        *total += by;
    }

    #[command]
    fn add(by: i64) -> Effect<Self, i64> {
        Self::persist(Added(by)).reply(|total| *total)
    }

    #[command]
    fn get(total: &i64) -> i64 {
        *total
    }
}
