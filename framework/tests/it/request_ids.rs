//! Tests that one request id has one outcome.

use std::collections::{HashMap, HashSet};

use duractor::{CommandError, Context, TransactionError, entity};

use crate::common::*;

const DAY_MS: u64 = 86_400_000;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Cents(u64);

#[derive(Event)]
enum Changed {
    Set { cents: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Overdrawn;

struct Wallet {
    settings: EntitySettings,
    greetings: Arc<AtomicU64>,
}

#[entity(kind = "wallet")]
impl Wallet {
    fn apply(funds: &mut Cents, event: &Changed) {
        let Changed::Set { cents } = event;
        funds.0 = *cents;
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }

    #[command]
    fn pay_in(funds: &Cents, cents: u64) -> Effect<Self, u64> {
        Self::persist(Changed::Set { cents: funds.0 + cents }).reply(|funds| funds.0)
    }

    #[command]
    fn pay_out(funds: &Cents, cents: u64) -> Result<Effect<Self, u64>, Overdrawn> {
        let cents = funds.0.checked_sub(cents).ok_or(Overdrawn)?;
        Ok(Self::persist(Changed::Set { cents }).reply(|funds| funds.0))
    }

    #[command]
    fn empty(funds: &Cents) -> Effect<Self, ()> {
        Self::persist_all(Vec::from_iter((funds.0 > 0).then_some(Changed::Set { cents: 0 })))
            .no_reply()
    }

    #[command]
    fn pay_in_all(funds: &Cents, by: HashMap<u64, HashSet<u64>>) -> Effect<Self, u64> {
        Self::pay_in(funds, by.len() as u64)
    }

    #[command]
    fn greet(&self) -> Effect<Self, ()> {
        let greetings = self.greetings.clone();
        let greet = async move |_| {
            greetings.fetch_add(1, SeqCst);
            Ok(())
        };
        Effect::reply(()).then(greet)
    }

    #[command]
    fn funds(funds: &Cents, cx: &Context) -> Result<(u64, Seq), Overdrawn> {
        if funds.0 == 13 { Err(Overdrawn) } else { Ok((funds.0, cx.revision())) }
    }
}

/// A node's stores and clock, which outlive its restarts.
struct Bank {
    world: World,
    clock: Arc<ManualClock>,
    settings: EntitySettings,
    greetings: Arc<AtomicU64>,
}

impl Bank {
    fn new(settings: EntitySettings) -> Self {
        let clock = Arc::new(ManualClock(AtomicU64::new(100 * DAY_MS)));
        Self { world: World::new(), clock, settings, greetings: Arc::default() }
    }

    fn kind(&self) -> Wallet {
        Wallet { settings: self.settings.clone(), greetings: self.greetings.clone() }
    }

    async fn start(&self) -> Node {
        let builder = self.world.builder().env(env_with(self.clock.clone()));
        builder.register(self.kind()).start().await.unwrap()
    }

    async fn restart(&self, node: Node) -> Node {
        sleep(millis(10)).await;
        node.kill().await;
        self.start().await
    }

    /// Lets time pass on both clocks.
    async fn wait(&self, ms: u64) {
        self.clock.0.fetch_add(ms, SeqCst);
        tokio::time::advance(millis(ms)).await;
    }

    async fn deleted_to(&self, node: &Node) -> Seq {
        sleep(millis(1500)).await;
        self.world.journal.head(wallet(node).id()).await.unwrap().deleted_to
    }
}

fn wallet(node: &Node) -> EntityRef<Wallet> {
    node.entity("one").unwrap()
}

async fn pay_in(node: &Node, n: u64) -> u64 {
    wallet(node).pay_in(1).request_id(request(&format!("r{n}"))).await.unwrap()
}

fn deleting() -> EntitySettings {
    EntitySettings::default().dedup_count(4).snapshot_every(5).keep_snapshots(1).delete_events(true)
}

#[tokio::test(start_paused = true)]
async fn id_is_remembered_for_its_age_however_many_follow() {
    for settings in [EntitySettings::default().dedup_count(4), deleting()] {
        let bank = Bank::new(settings);
        let mut node = bank.start().await;
        for round in 0..4 {
            for n in 1..=40 {
                assert_eq!(pay_in(&node, n).await, n, "round {round}");
            }
            bank.wait(DAY_MS / 4).await;
            if round == 1 {
                node = bank.restart(node).await;
            }
        }
        bank.wait(1).await;
        assert_eq!(
            [pay_in(&node, 1).await, pay_in(&node, 40).await],
            [41, 42],
            "they have expired"
        );
        finish(node).await;
    }
}

/// The log's index finds ids in segments and sealed files, and snapshots stay small.
#[tokio::test]
async fn log_finds_the_ids_of_a_busy_entity() {
    let (dir, bank) =
        (tempfile::tempdir().unwrap(), Bank::new(EntitySettings::default().snapshot_every(500)));
    for _ in 0..2 {
        let mut config = LogConfig::new(dir.path());
        config.segment_bytes = 64 << 10;
        let journal = LogJournal::open(config, Env::production()).await.unwrap();
        let builder = bank.world.builder().journal(journal);
        let node = builder.register(bank.kind()).start().await.unwrap();
        let ask = |n| wallet(&node).pay_in(1).request_id(request(&format!("r{n}")));
        let replies = node.ask_all((1..=3000).map(ask).collect::<Vec<_>>()).concurrency(500).await;
        assert!(replies.into_iter().map(Result::unwrap).eq(1..=3000));
        let id = wallet(&node).id().clone();
        node.shutdown().await;
        bank.world.snapshots.reopen();
        let saved = bank.world.snapshots.load(&id, Criteria::ALL).await.unwrap().unwrap();
        assert!(saved.state.len() < 1500, "{} bytes", saved.state.len());
    }
}

#[tokio::test(start_paused = true)]
async fn step_of_the_clock_does_not_make_an_id_expire() {
    for (before, after) in [(100, 102), (98, 100)] {
        let bank = Bank::new(deleting());
        let node = bank.start().await;
        bank.clock.0.store(before * DAY_MS, SeqCst);
        for n in 1..=20 {
            pay_in(&node, n).await;
        }
        bank.clock.0.store(after * DAY_MS, SeqCst);
        for n in (21..=30).chain(1..=20) {
            assert_eq!(pay_in(&node, n).await, n);
        }
        bank.wait(DAY_MS + 1000).await;
        assert_eq!(pay_in(&node, 1).await, 31, "a day has really passed");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn events_are_deleted_once_their_ids_have_expired() {
    for settings in [deleting(), EntitySettings::default().dedup_count(4)] {
        let bank = Bank::new(settings);
        let node = bank.start().await;
        for n in 1..=20 {
            pay_in(&node, n).await;
        }
        assert!(wallet(&node).delete().await.unwrap());
        assert_eq!(bank.deleted_to(&node).await, seq(4));
        let node = bank.restart(node).await;
        bank.wait(DAY_MS + 5000).await;
        assert_eq!(bank.deleted_to(&node).await, seq(20), "no command is needed");
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn generated_id_holds_events_only_while_its_caller_may_retry() {
    for (timeout, deleted_to) in [(5, 25), (3600, 4)] {
        let bank = Bank::new(deleting());
        let node = bank.start().await;
        for _ in 0..20 {
            let ask = wallet(&node).pay_in(1).with_generated_request_id();
            ask.timeout(Duration::from_secs(timeout)).await.unwrap();
        }
        assert_eq!(bank.deleted_to(&node).await, seq(4));
        bank.wait(61_000).await;
        for _ in 0..5 {
            wallet(&node).pay_in(1).await.unwrap();
        }
        assert_eq!(bank.deleted_to(&node).await, seq(deleted_to));
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outcome_without_events_is_final() {
    let bank = Bank::new(EntitySettings::default());
    let mut node = bank.start().await;
    for funds in [0, 100, 200] {
        let one = wallet(&node);
        let paid = one.pay_out(100).request_id(request("out")).await;
        assert!(matches!(paid, Err(CommandError::Rejected(Overdrawn))), "{paid:?}");
        one.empty().request_id(request("empty")).await.unwrap();
        one.greet().request_id(request("greet")).await.unwrap();
        assert_eq!(one.pay_in(100).await.unwrap(), funds + 100);
        node = bank.restart(node).await;
    }
    assert_eq!(bank.greetings.load(SeqCst), 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn error_that_a_trait_handler_replies_is_final() {
    let (_, node, one) = one_account().await;
    let none = || one.ask(AddMany { each: vec![] }).request_id(request("a"));
    assert!(none().await.unwrap().is_err());
    let some = one.ask(AddMany { each: vec![1] }).request_id(request("a"));
    assert_err!(some.await, AskError::RequestIdReused(_));
    assert!(none().await.unwrap().is_err());
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn read_is_handled_again() {
    let node = Bank::new(EntitySettings::default()).start().await;
    let read = || wallet(&node).funds().request_id(request("read"));
    wallet(&node).pay_in(13).await.unwrap();
    assert!(matches!(read().await, Err(CommandError::Rejected(Overdrawn))));
    wallet(&node).pay_in(1).await.unwrap();
    assert_eq!(read().await.unwrap(), (14, seq(2)));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn rejection_neither_creates_an_entity_nor_fails_an_expected_revision() {
    let bank = Bank::new(EntitySettings::default().snapshot_every(1));
    let mut node = bank.start().await;
    for (id, revision, listed) in [("a", 0, 0), ("b", 2, 1)] {
        wallet(&node).pay_out(100).request_id(request(id)).await.unwrap_err();
        if revision == 0 {
            node = bank.restart(node).await;
            assert_eq!(wallet(&node).funds().await.unwrap(), (0, Seq::ZERO));
        }
        assert_eq!(node.keys::<Wallet>(None, 9).await.unwrap().len(), listed);
        let expecting = || wallet(&node).pay_in(1).expected_revision(seq(revision));
        expecting().await.unwrap();
        assert_err!(expecting().await, AskError::RevisionMismatch { .. });
    }
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn same_id_with_other_fields_is_refused() {
    let bank = Bank::new(EntitySettings::default().dedup_count(1));
    let mut node = bank.start().await;
    let ids = ["a", &"b".repeat(128), &format!("a\u{1e}{}", "c".repeat(32))].map(request);
    for _ in 0..2 {
        for (id, funds) in ids.iter().zip([5, 10, 15]) {
            let pay_in = |cents| wallet(&node).pay_in(cents).request_id(id.clone());
            assert_eq!(pay_in(5).await.unwrap(), funds);
            let error = assert_err!(pay_in(500).await, AskError::RequestIdReused(_));
            assert_eq!(error.commit_status(), CommitStatus::None);
        }
        let by = (0..20).map(|key| (key, (0..20).collect())).collect();
        let unordered = wallet(&node).pay_in_all(by).request_id(request("all"));
        assert_eq!(unordered.await.unwrap(), 35, "the order of a map or a set is no difference");
        node = bank.restart(node).await;
    }
    let history = wallet(&node).history(seq(1), 1).await.unwrap();
    assert_eq!(history[0].request_id.as_ref().map(RequestId::as_str), Some("a"));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn transaction_has_one_outcome_on_one_shard_or_two() {
    for is_together in [true, false] {
        let bank = Bank::new(EntitySettings::default().dedup_count(1));
        let mut node = bank.start().await;
        let shard =
            |key: &str| bank.world.journal.shard_map().of(&EntityId::new("wallet", key).unwrap());
        let mut keys = (0..).map(|n| format!("payee-{n}"));
        let payee = keys.find(|key| (shard(key) == shard("one")) == is_together).unwrap();
        let transfer = async |node: &Node, cents, id| {
            let mut transaction = node.transaction().request_id(request(id));
            transaction.ask(&wallet(node), PayOut { cents });
            transaction.ask(&node.entity::<Wallet>(&payee).unwrap(), PayIn { cents });
            transaction.run().await.map(drop)
        };
        for _ in 0..3 {
            assert_err!(transfer(&node, 10, "early").await, TransactionError::Vetoed(_));
            wallet(&node).pay_in(100).await.unwrap();
            transfer(&node, 10, "late").await.unwrap();
            for id in ["early", "late"] {
                let error = transfer(&node, 20, id).await.unwrap_err();
                let TransactionError::Failed { error: AskError::RequestIdReused(_), .. } = error
                else {
                    panic!("{id}: {error}")
                };
            }
            node = bank.restart(node).await;
        }
        assert_eq!(wallet(&node).funds().await.unwrap().0, 290);
        finish(node).await;
    }
}
