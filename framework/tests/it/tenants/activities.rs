//! What an activity's node can reach.

use duractor::activity::{ActivityError, ActivitySettings, Attempt, Resumed};

use super::*;

commands! {
    /// Writes to the notebook `k`, and replies with the numbers of keys and events that it sees.
    struct Survey -> (usize, usize);
}

struct Desk;

#[duractor::entity(kind = "desk")]
impl Desk {
    fn apply(_: &mut u8, _: &Noted) {}

    #[command]
    fn order() -> Effect<Self, (usize, usize)> {
        Effect::wait_for(Survey)
    }

    #[handle]
    fn surveyed(survey: Resumed<Order, Survey>) -> Effect<Self, (usize, usize)> {
        Effect::reply(survey.result.unwrap())
    }
}

async fn survey(_: Survey, attempt: Attempt) -> Result<(usize, usize), ActivityError> {
    let node = attempt.node().await;
    let _guard = node.lock("held")?.try_acquire(secs(1)).await?;
    node.entity::<Notebook>("k")?.ask(note("surveyed")).await?;
    node.tenant(tenant("log")).entity::<Notebook>("k")?.ask(note("named")).await?;
    let keys = node.keys::<Notebook>(None, 9).await?.len();
    let events = node.events_of(EventQuery::of::<Notebook>()).count().await;
    Ok((keys, events))
}

#[tokio::test(start_paused = true)]
async fn activity_addresses_the_tenant_of_its_caller() {
    let builder = World::new().builder().register(Notebook).register(Desk);
    let node = builder.activity(ActivitySettings::default(), survey).start().await.unwrap();
    let [acme, acme2, default] = tenants(&node);
    write(&default, "a", "t").await;
    write(&default, "b", "t").await;
    let _guard = node.lock("held").unwrap().try_acquire(secs(1)).await.unwrap();
    for handle in [acme, acme2] {
        assert_eq!(handle.entity::<Desk>("d").unwrap().order().await.unwrap(), (1, 1));
        assert_eq!(read(&handle, "k").await, ["surveyed"]);
    }
    assert!(read(&default, "k").await.is_empty());
    assert_eq!(read(&node.tenant(tenant("log")), "k").await, ["named", "named"]);
}
