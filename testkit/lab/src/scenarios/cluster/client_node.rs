//! An external client, which is not a cluster member and sends commands throughout the run.

use duractor::client::ClientRef;

use super::{
    account::{Account, Apply, Look},
    world::World,
};
use crate::scenarios::prelude::*;

/// Grace period beyond an ask's own timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Sends commands until the load phase ends.
pub(crate) async fn run(world: Arc<World>) {
    let mut rng = world.fork_rng();
    let client = match connect_client(&world.machines, rng.next_u64()).await {
        Ok(client) => client,
        Err(error) => {
            return world.violated(format!("V: the external client failed to connect: {error}"));
        }
    };
    world.log_step(60, || "external client connected".to_owned());
    while !world.is_ending() {
        let account = rng.index(world.plan.accounts);
        match client.entity::<Account>(&account.to_string()) {
            Ok(entity) if rng.chance(0.7) => apply(&world, &mut rng, &entity, account).await,
            Ok(entity) => inspect(&world, &entity, account).await,
            Err(error) => {
                world.violated(format!("failed to get a reference to account {account}: {error}"))
            }
        }
        world.pause(1, &mut rng).await;
    }
    client.shutdown().await;
}

/// Retries one operation until it is acknowledged. It must take effect only once.
async fn apply(world: &Arc<World>, rng: &mut Rng, entity: &ClientRef<Account>, account: usize) {
    let op = world.notes().history.begin(account);
    let id = || RequestId::new(&format!("op-{op}")).ok();
    while let Some(id) = id() {
        let ask = entity.ask(Apply { op, padding: 30 }).request_id(id);
        match reply(world, ask.timeout(world.plan.settings.ask_timeout).into_future()).await {
            Some(Ok(count)) => {
                world.log_step(61 ^ op << 8, || {
                    format!("op {op} from the external client: {count}")
                });
                world.count("asks_from_outside");
                world.notes().history.acked(op, count);
                return world.on_ack();
            }
            Some(Err(error)) if error.commit_status() == CommitStatus::None => {}
            Some(Err(_)) | None => world.notes().history.unknown(op),
        }
        if world.is_ending() {
            return;
        }
        sleep(Duration::from_millis(3 + rng.below(30))).await;
    }
}

async fn inspect(world: &World, entity: &ClientRef<Account>, account: usize) {
    let begun = world.tick();
    let ask = entity.ask(Look).timeout(world.plan.settings.ask_timeout);
    if let Some(Ok((count, digest))) = reply(world, ask.into_future()).await {
        world.notes().history.read(account, begun, count, digest);
    }
}

async fn reply<T>(
    world: &World,
    asked: BoxFuture<'static, Result<T, AskError>>,
) -> Option<Result<T, AskError>> {
    let time_limit = world.plan.settings.ask_timeout + GRACE_PERIOD;
    let Ok(reply) = timeout(time_limit, asked).await else {
        world.violated("the external client's ask got no reply within its timeout plus 2 s");
        return None;
    };
    if let Err(error) = &reply {
        world.log_step(62, || format!("external client: {error}"));
        if !world.is_expected_error(error) {
            world.violated(format!("S: the external client got an unexpected error: {error}"));
        }
    }
    Some(reply)
}
