//! Upgrades of an application, and restores of its backups, in a simulated cluster.

use crate::common::*;

/// Defines a version of the account.
macro_rules! account {
    ($name:ident, $event:ident, $new:expr, $cents:expr) => {
        struct $name;

        impl EventSourced for $name {
            const KIND: &'static str = "account";
            type State = u64;
            type Event = $event;
            type Commands = (Deposit,);

            fn settings(&self) -> EntitySettings {
                EntitySettings::default().snapshot_every(2)
            }

            fn apply(balance: &mut u64, event: &$event) {
                let cents: fn(&$event) -> u64 = $cents;
                *balance += cents(event);
            }
        }

        handler!($name, Deposit, |_, deposit, _| {
            let new: fn(u64) -> $event = $new;
            Self::persist(new(deposit.cents)).reply(|balance| *balance)
        });
    };
}

#[derive(Event)]
#[event(name = "Deposited", version = 2)]
struct WithBonus {
    cents: u64,
    #[event(since = 2)]
    bonus: u64,
}

#[derive(Event)]
#[event(name = "Deposited")]
struct Signed {
    cents: i64,
}

account!(V1, Deposited, |cents| Deposited { cents }, |it| it.cents);
account!(V2, WithBonus, |cents| WithBonus { cents, bonus: 1 }, |it| it.cents + it.bonus);
// It changes an event's shape without raising its version.
account!(Reshaped, Signed, |cents| Signed { cents: cents as i64 }, |it| it.cents as u64);
// It changes `apply` without raising the state's version.
account!(Doubling, Deposited, |cents| Deposited { cents }, |it| 2 * it.cents);

fn running<E: EventSourced>(new: fn() -> E) -> impl Fn(NodeBuilder, &World) -> NodeBuilder {
    move |node, _| node.register(new())
}

async fn deposit<E: Handle<Deposit>>(world: &World, key: &str) -> Result<u64, duractor::AskError> {
    world.ask::<E, _>(key, Deposit { cents: 5 }).await
}

#[test]
fn upgrade_replaces_an_entity_type_while_its_clients_run() {
    let outcome = Sim::new(running(|| V1)).run(1, async |world: World| {
        assert_eq!(deposit::<V1>(&world, "ann").await.unwrap(), 5);
        world.clients(1, |world, _| async move { drop(deposit::<V1>(&world, "bob").await) });
        world.crash(3);
        world.upgrade(running(|| V2)).await;
        assert!(!world.is_up(3));
        world.restart(3);
        let ann = world.entity::<V2>("ann").at(3);
        assert_eq!(ann.ask(Deposit { cents: 5 }).await.unwrap(), 11);
        let old = deposit::<V1>(&world, "ann").await;
        assert!(matches!(old, Err(duractor::AskError::NotRegistered { .. })), "{old:?}");
    });
    outcome.passed();
    assert_eq!(outcome.checked, 1);
}

fn upgraded<Old: Handle<Deposit>, New: EventSourced>(
    old: fn() -> Old,
    new: fn() -> New,
    is_watched: bool,
) -> duractor_testkit::sim::Outcome {
    Sim::new(running(old)).nodes(1).run(1, async |world: World| {
        for _ in 0..3 {
            deposit::<Old>(&world, "ann").await.unwrap();
        }
        world.upgrade(running(new)).await;
        if is_watched {
            world.entity::<New>("ann").watch();
        }
    })
}

#[test]
fn incompatible_upgrades_are_caught() {
    upgraded(|| V1, || V2, true).passed();
    upgraded(|| V1, || V2, false).passed();
    assert_violation(&upgraded(|| V1, || Reshaped, false), "changed incompatibly");
    assert_violation(&upgraded(|| V2, || V1, false), "account/ann cannot be recovered");
}

#[test]
fn changed_apply_reaches_an_entity_with_a_snapshot_in_both_directions() {
    passes(Sim::new(running(|| V1)), 2, async |world: World| {
        for _ in 0..4 {
            deposit::<V1>(&world, "ann").await.unwrap();
        }
        world.upgrade(running(|| Doubling)).await;
        assert_eq!(deposit::<Doubling>(&world, "ann").await.unwrap(), 50);
        world.upgrade(running(|| V1)).await;
        assert_eq!(deposit::<V1>(&world, "ann").await.unwrap(), 30);
    });
}

#[test]
fn changed_apply_is_noticed_after_a_restart_of_all_nodes() {
    passes(Sim::new(running(|| V1)), 2, async |world: World| {
        for _ in 0..4 {
            deposit::<V1>(&world, "ann").await.unwrap();
        }
        world.advance(millis(50)).await;
        (1..=3).for_each(|node| world.crash(node));
        world.upgrade(running(|| Doubling)).await;
        (1..=3).for_each(|node| world.restart(node));
        world.advance(secs(15)).await;
        assert_eq!(deposit::<Doubling>(&world, "ann").await.unwrap(), 50);
    });
}

#[test]
fn restore_returns_to_each_backup() {
    for nodes in [1, 3] {
        passes(Sim::new(running(|| V1)).nodes(nodes), 1, async |world: World| {
            let balance = async || deposit::<V1>(&world, "ann").await.unwrap();
            assert_eq!(balance().await, 5);
            let first = world.back_up().await;
            assert_eq!([balance().await, balance().await], [10, 15]);
            let second = world.back_up().await;
            assert_eq!(balance().await, 20);
            world.restore(&first).await;
            assert_eq!(balance().await, 10);
            world.restore(&second).await;
            assert_eq!(balance().await, 20);
        });
    }
}

/// A restore excuses only the loss of commands that followed the backup.
#[test]
fn replies_before_a_backup_and_after_its_restore_are_checked() {
    let outcome = Sim::new(running(|| V1)).nodes(1).run(1, async |world: World| {
        deposit::<V1>(&world, "ann").await?;
        let backup = world.back_up().await;
        deposit::<V1>(&world, "ann").await?;
        world.restore(&backup).await;
        deposit::<V1>(&world, "ann").await.map(drop)
    });
    outcome.passed();
    assert_eq!(outcome.checked, 2);
}

mod slow {
    use super::*;

    fn disturb(world: &World) {
        world.clients(2, |world, _| async move { drop(deposit::<V1>(&world, "ann").await) });
        world.nemesis(Nemesis::default());
    }

    #[sim_test(running(|| V1), seeds = 10)]
    #[ignore = "slow; .ci/full runs it"]
    async fn backups_are_restored_under_faults(world: World) {
        disturb(&world);
        for _ in 0..2 {
            world.advance(millis(500)).await;
            let backup = world.back_up().await;
            world.advance(millis(500)).await;
            world.restore(&backup).await;
        }
    }

    #[sim_test(running(|| V1), seeds = 10)]
    #[ignore = "slow; .ci/full runs it"]
    async fn upgrade_completes_under_faults(world: World) {
        disturb(&world);
        world.advance(millis(500)).await;
        world.upgrade(running(|| V2)).await;
        let _ = deposit::<V2>(&world, "ann").await;
    }
}
