//! Entities that the attribute `entity` defines, and their equivalence to hand-written ones.

use duractor::{CommandError, Outcome, RequestId, TransactionError, entities::commands as list};

use self::cart::{AddItem, Cart, CartCommands, Changed, Count, Items, Refused};
use crate::common::*;

mod cart {
    use super::*;

    #[derive(Debug, PartialEq, Event)]
    pub(super) enum Changed {
        Added { sku: String, quantity: u32 },
        Asked { other: u32 },
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
    pub(super) enum Refused {
        #[error("a cart holds at most {0} items")]
        Full(u32),
        #[error("the cart has no such item")]
        Missing,
    }

    pub(super) type Items = BTreeMap<String, u32>;
    type Result<T> = std::result::Result<T, Refused>;

    pub(super) struct Cart {
        pub(super) limit: u32,
    }

    #[entity(kind = "cart")]
    impl Cart {
        pub(super) fn apply(items: &mut Items, event: &Changed) {
            match event {
                Changed::Added { sku, quantity } => {
                    *items.entry(sku.clone()).or_default() += quantity
                }
                Changed::Asked { other } => drop(items.insert("other".into(), *other)),
            }
        }

        fn settings(&self) -> EntitySettings {
            EntitySettings::default().snapshot_every(2)
        }

        fn check(&self, total: u32) -> Result<()> {
            if total > self.limit { Err(Refused::Full(self.limit)) } else { Ok(()) }
        }

        /// Adds an item, and returns the total.
        #[command]
        #[derive(Debug, PartialEq)]
        pub(super) fn add_item(
            &self,
            items: &Items,
            sku: String,
            quantity: u32,
        ) -> Result<Effect<Self, u32>> {
            self.check(Self::total(items) + quantity)?;
            Ok(Self::persist(Changed::Added { sku, quantity }).reply(Self::total))
        }

        #[command(name = "Count", type = Count)]
        pub(super) fn total(items: &Items) -> u32 {
            items.values().sum()
        }

        #[command(version = 2)]
        pub(super) fn quantity(
            #[command(rename = "sku")] item: String,
            #[command(since = 2, default = 1)] times: u32,
            items: &Items,
        ) -> Result<u32> {
            Ok(items.get(&item).ok_or(Refused::Missing)? * times)
        }

        /// A command with the name of a method of `EventSourced`.
        #[command]
        pub(super) fn tags(cx: &Context) -> String {
            cx.key().to_owned()
        }

        #[command]
        pub(super) fn compare(with: String) -> Effect<Self, ()> {
            Effect::reply(()).deliver_then::<Self, _, Compared>(with, Count)
        }

        #[command]
        fn compared(outcome: Outcome<Count>) -> Effect<Self, ()> {
            Self::persist(Changed::Asked { other: outcome.reply().unwrap() }).no_reply()
        }
    }
}

/// The cart's first two commands, written with the traits.
mod by_hand {
    use super::*;

    commands! {
        pub(super) struct AddItem { pub(super) quantity: u32, pub(super) sku: String } -> Result<u32, Refused>;
        pub(super) struct Count -> u32;
    }

    pub(super) struct Cart;

    impl EventSourced for Cart {
        const KIND: &'static str = "cart";
        type State = Items;
        type Event = Changed;
        type Commands = (AddItem, Count);

        fn apply(items: &mut Items, event: &Changed) {
            super::Cart::apply(items, event);
        }

        fn settings(&self) -> EntitySettings {
            EntitySettings::default().snapshot_every(2)
        }
    }

    handler!(Cart, Count, |items, _, _| Effect::reply(items.values().sum()));
    handler!(Cart, AddItem, |items, AddItem { sku, quantity }, _| {
        let total = items.values().sum::<u32>() + quantity;
        let decide = || {
            (total <= CART.limit).then_some(()).ok_or(Refused::Full(CART.limit))?;
            Ok(Self::persist(Changed::Added { sku, quantity }).reply_with(total))
        };
        Effect::from_result(decide())
    });
}

const CART: Cart = Cart { limit: 10 };

fn sim() -> Sim {
    Sim::new(|node, _: &World| node.register(CART))
}

fn id(text: &str) -> RequestId {
    RequestId::new(text).unwrap()
}

fn add(sku: &str, quantity: u32) -> AddItem {
    AddItem { sku: sku.into(), quantity }
}

#[test]
fn methods_work_on_nodes_clients_and_simulations() {
    passes(sim(), 1, async |world: World| -> Result<(), duractor::BoxError> {
        let client = world.connect_client().await?;
        let (here, remote) =
            (world.node(1).unwrap().entity::<Cart>("a")?, client.entity::<Cart>("a")?);
        assert_eq!(here.add_item("x".into(), 2).request_id(id("1")).timeout(secs(1)).await?, 2);
        assert_eq!(remote.add_item("x".into(), 2).request_id(id("1")).await?, 2);
        here.tell(add("y", 3))?;
        assert_eq!(here.total().await?, 5);
        assert_eq!(world.entity::<Cart>("a").quantity("y".into(), 2).await?, 6);
        assert_eq!(remote.tags().await?, "a");

        let error = remote.add_item("z".into(), 6).await.unwrap_err();
        assert_eq!(error.to_string(), "a cart holds at most 10 items");
        assert_eq!(error.rejected(), Some(Refused::Full(10)));
        let error = here.add_item("z".into(), 1).expected_revision(Seq(9)).await.unwrap_err();
        assert!(matches!(error, CommandError::Failed(AskError::RevisionMismatch { .. })));
        let missing = here.quantity("z".into(), 1).await.map_err(CommandError::rejected);
        assert_eq!(missing, Err(Some(Refused::Missing)));

        let other = world.entity::<Cart>("b");
        other.compare("a".into()).await?;
        world.until("the outcome", secs(5), async || other.total().await.unwrap() == 5).await;
        client.shutdown().await;
        Ok(())
    });
}

#[test]
fn error_vetoes_a_transaction() {
    passes(sim(), 1, async |world: World| {
        let node = world.node(1).unwrap();
        let [a, b] = ["a", "b"].map(|key| node.entity::<Cart>(key).unwrap());
        let mut transaction = node.transaction();
        let _ = (transaction.ask(&a, add("x", 1)), transaction.ask(&b, add("x", 11)));
        let Err(TransactionError::Vetoed(veto)) = transaction.run().await else { panic!() };
        assert_eq!(veto.reply::<AddItem>(), Some(Err(Refused::Full(10))));
        assert_eq!(a.total().await.unwrap(), 0);
    });
}

mod shelf {
    use super::*;

    type Checked<T> = Result<T, Refused>;

    pub(super) struct Shelf;

    #[entity(kind = "shelf")]
    impl Shelf {
        fn apply(_: &mut Items, _: &Changed) {}

        #[command]
        pub(super) fn require(pieces: u32) -> Checked<u32> {
            if pieces == 0 { Ok(0) } else { Err(Refused::Missing) }
        }
    }
}

#[test]
fn error_of_a_read_vetoes_a_transaction_through_an_alias() {
    let sim = Sim::new(|node, _: &World| node.register(CART).register(shelf::Shelf));
    passes(sim, 1, async |world: World| {
        let node = world.node(1).unwrap();
        let cart = node.entity::<Cart>("a").unwrap();
        let shelf = node.entity::<shelf::Shelf>("a").unwrap();
        for (pieces, is_vetoed) in [(1, true), (0, false)] {
            let mut transaction = node.transaction();
            let _ = transaction.ask(&cart, add("x", 1));
            let _ = transaction.ask(&shelf, shelf::Require { pieces });
            let result = transaction.run().await;
            assert_eq!(matches!(result, Err(TransactionError::Vetoed(_))), is_vetoed);
            assert_eq!(cart.total().await.unwrap(), u32::from(!is_vetoed));
        }
    });
}

#[test]
fn names_and_versions_are_those_of_the_attributes() {
    assert_eq!(
        [AddItem::NAME, Count::NAME, cart::Quantity::NAME],
        ["AddItem", "Count", "Quantity"]
    );
    let old = cart::Quantity::decode(1, b"\x01x").unwrap();
    assert_eq!((old.item.as_str(), old.times), ("x", 1));
    let by_hand = by_hand::AddItem { sku: "x".into(), quantity: 2 }.encode().unwrap();
    assert_eq!(AddItem::decode(1, &by_hand).unwrap(), add("x", 2));

    let mut kit = EntityTestKit::new(CART);
    assert_eq!(kit.run(add("x", 2)).events(), [Changed::Added { sku: "x".into(), quantity: 2 }]);
}

#[test]
fn each_style_opens_the_data_of_the_other() {
    let sim = Sim::new(|node, _: &World| node.register(by_hand::Cart));
    passes(sim.nodes(1), 1, async |world: World| {
        let old = |n: u32| by_hand::AddItem { sku: "x".into(), quantity: n };
        let by_hand = || world.node(1).unwrap().entity::<by_hand::Cart>("a").unwrap();
        for n in 1..=3 {
            by_hand().ask(old(1)).request_id(id(&n.to_string())).flatten().await.unwrap();
        }
        world.upgrade(|node, _: &World| node.register(CART)).await;
        let cart = world.node(1).unwrap().entity::<Cart>("a").unwrap();
        assert_eq!(cart.add_item("x".into(), 1).request_id(id("2")).await.unwrap(), 2);
        for n in 4..=5 {
            assert_eq!(
                cart.add_item("x".into(), 1).request_id(id(&n.to_string())).await.unwrap(),
                n
            );
        }
        world.upgrade(|node, _: &World| node.register(by_hand::Cart)).await;
        assert_eq!(by_hand().ask(old(1)).request_id(id("4")).await.unwrap(), Ok(4));
        assert_eq!(by_hand().ask(by_hand::Count).await.unwrap(), 5);
    });
}

#[test]
fn cluster_with_both_styles_serves_every_command() {
    let sim = Sim::new(|node, world: &World| {
        let started = world.shared("started", Arc::<AtomicU64>::default);
        match started.fetch_add(1, Ordering::Relaxed) % 2 {
            0 => node.register(CART),
            _ => node.register(by_hand::Cart),
        }
    });
    passes(sim.shards(1), 1, async |world: World| {
        let nodes = [1, 2, 3].map(|node| world.node(node).unwrap());
        let (mut total, mut styles) = (0, BTreeSet::new());
        for owner in 1..=3 {
            // This fails if the node is the owner already.
            let _ = world.cluster(owner).unwrap().hand_over(ShardId(0), NodeId(owner)).await;
            for node in &nodes {
                total += 1;
                let replies = if let Ok(cart) = node.entity::<Cart>("a") {
                    let owner = nodes[cart.owner().unwrap().0 as usize - 1].entity::<Cart>("a");
                    styles.insert(owner.is_ok());
                    let full = cart.add_item("x".into(), 11).await;
                    (cart.add_item("x".into(), 1).await, full, cart.total().await)
                } else {
                    let cart = node.entity::<by_hand::Cart>("a").unwrap();
                    let add = |n| cart.ask(by_hand::AddItem { sku: "x".into(), quantity: n });
                    let full = add(11).flatten().await;
                    (add(1).flatten().await, full, cart.ask(by_hand::Count).await)
                };
                assert_eq!((replies.0.unwrap(), replies.2.unwrap()), (total, total));
                assert_eq!(replies.1.unwrap_err().rejected(), Some(Refused::Full(10)));
            }
        }
        assert_eq!(styles.len(), 2, "each style has been the owner");
    });
}

/// Defines an entity with these commands in each style.
macro_rules! many {
    ($($method:ident $command:ident)*) => {
        struct Generic<T>(T);

        #[entity(kind = "generic")]
        impl<T: ToString + Send + Sync + 'static> Generic<T> {
            fn apply(_: &mut (), _: &Deposited) {}
            $(
                #[command]
                fn $method(&self) -> String {
                    self.0.to_string() + stringify!($method)
                }
            )*
        }

        struct Listed;

        impl EventSourced for Listed {
            const KIND: &'static str = "listed";
            type State = ();
            type Event = Deposited;
            type Commands = list![$($command),*];

            fn apply((): &mut (), _: &Deposited) {}
        }

        $(handler!(Listed, $command, |_, _, _| Effect::reply($command::NAME.to_owned()));)*
    };
}

many! {
    a A b B c C d D e E f F g G h H i I j J k K l L m M n N o O p P q Q r R s S u U v V w W x X
    y Y z Z aa Aa bb Bb cc Cc dd Dd ee Ee ff Ff gg Gg hh Hh
}

#[test]
fn entity_can_have_more_than_24_commands() {
    let sim = Sim::new(|node, _: &World| node.register(Generic(7)).register(Listed));
    passes(sim.nodes(1), 1, async |world: World| {
        let client = world.connect_client().await.unwrap();
        let generic = client.entity::<Generic<i32>>("1").unwrap();
        assert_eq!([generic.a().await.unwrap(), generic.hh().await.unwrap()], ["7a", "7hh"]);
        assert_eq!(client.entity::<Listed>("1").unwrap().ask(Hh).await.unwrap(), "Hh");
        client.shutdown().await;
    });
}
