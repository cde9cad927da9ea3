//! Tests that an added field costs nothing until it has a value.

use duractor::entity;

use super::*;

mod old {
    use super::*;

    #[derive(Event)]
    pub(super) struct Used {
        units: u64,
    }

    pub(super) struct Meter;

    #[entity(kind = "meter")]
    impl Meter {
        fn apply(sum: &mut u64, event: &Used) {
            *sum += event.units;
        }

        #[command]
        pub(super) fn add(_: &u64, units: u64) -> Effect<Self, u64> {
            Self::persist(Used { units }).reply(|sum| *sum)
        }
    }
}

mod new {
    use super::*;

    #[derive(Event)]
    #[event(version = 3)]
    pub(super) struct Used {
        pub(super) units: u64,
        #[event(since = 2)]
        pub(super) model: Option<String>,
        #[event(since = 3, default = "EUR".into())]
        pub(super) currency: String,
    }

    pub(super) struct Meter;

    #[entity(kind = "meter")]
    impl Meter {
        fn apply(sum: &mut u64, event: &Used) {
            *sum += event.units;
        }

        #[command(version = 2)]
        pub(super) fn add(
            _: &u64,
            units: u64,
            #[command(since = 2)] model: Option<String>,
        ) -> Effect<Self, u64> {
            Self::persist(Used { units, model, currency: "EUR".into() }).reply(|sum| *sum)
        }

        #[command]
        pub(super) fn add_later(_: &u64, units: u64) -> Effect<Self, ()> {
            Effect::nothing().remind_after("r", secs(60), Add { units, model: None }).no_reply()
        }
    }
}

#[test]
fn event_is_encoded_in_the_oldest_version_that_holds_it() {
    for (model, currency, expected) in
        [(None, "EUR", 1), (Some(""), "EUR", 2), (None, "USD", 3), (Some("m"), "", 3)]
    {
        let event = new::Used { units: 5, model: model.map(Into::into), currency: currency.into() };
        let (version, payload) = event.encode_oldest().unwrap();
        let read = new::Used::decode("Used", version, &payload).unwrap().remove(0);
        assert_eq!((version, read.encode().unwrap()), (expected, event.encode().unwrap()));
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_reads_events_and_reminders_without_a_value_in_the_new_field() {
    let world = World::new();
    let clock = Arc::new(ManualClock(AtomicU64::new(1 << 40)));
    let builder = || world.builder().env(env_with(clock.clone()));
    let node = builder().register(new::Meter).start().await.unwrap();
    let meter = |key| node.entity::<new::Meter>(key).unwrap();
    meter("plain").ask(new::Add { units: 1, model: None }).await.unwrap();
    meter("plain").ask(new::AddLater { units: 10 }).await.unwrap();
    meter("named").ask(new::Add { units: 1, model: Some("m".into()) }).await.unwrap();
    stop(node).await;

    let node = builder().register(old::Meter).start().await.unwrap();
    let add = |key| node.entity::<old::Meter>(key).unwrap().ask(old::Add { units: 100 });
    assert_eq!(add("plain").await.unwrap(), 101);
    assert_err!(add("named").await, AskError::Quarantined { .. });
    clock.0.fetch_add(70_000, SeqCst);
    sleep(secs(70)).await;
    assert_eq!(add("plain").await.unwrap(), 211);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn old_owner_executes_a_command_without_a_value_in_the_new_field() {
    let [owner, other] = two_nodes();
    let owner = owner.register(old::Meter).start().await.unwrap();
    let other = other.register(new::Meter).start().await.unwrap();
    let add = |model| other.entity::<new::Meter>("a").unwrap().ask(new::Add { units: 1, model });
    assert_eq!(add(None).await.unwrap(), 1);
    assert_commit_status!(add(Some("m".into())).await, None);
    finish_all([other, owner]).await;
}

release!(plain, "app", EntitySettings::default().snapshot_every(1), Vec<String>, Noted = Noted { units: 1 },
    |state, event| state.push(format!("{event:?}"));
    #[derive(Event, Debug)] pub struct Noted { pub units: u64 }
);
release!(noted, "app", EntitySettings::default().snapshot_every(100), Vec<String>,
    Noted = Noted { units: 2, note: "ok".into(), currency: 0 },
    |state, event| state.push(format!("{event:?}"));
    #[derive(Event, Debug, PartialEq)]
    #[event(version = 3)]
    pub struct Noted {
        pub units: u64,
        #[event(since = 2, ignorable)] pub note: String,
        #[event(since = 3)] pub currency: u8,
    }
);

#[test]
fn ignorable_field_is_stored_as_before_and_no_other_is_ignored() {
    let event = |currency| noted::Noted { units: 2, note: "ok".into(), currency };
    let (version, payload) = event(0).encode_oldest().unwrap();
    assert_eq!(
        (version, &*duractor::testing::to_hex(&payload)),
        (2, "ffffffffffffffffffff9c4ed1276be358a0020101020003026f6b02")
    );
    assert_eq!(noted::Noted::decode("Noted", version, &payload).unwrap(), [event(0)]);
    assert_eq!(plain::Noted::decode("Noted", version, &payload).unwrap()[0].units, 2);
    let (version, payload) = event(1).encode_oldest().unwrap();
    assert!(plain::Noted::decode("Noted", version, &payload).is_err());
}

#[tokio::test(start_paused = true)]
async fn release_that_reads_past_a_field_leaves_no_snapshot() {
    let world = written_by!(noted);
    assert_eq!(
        run!(world, plain::Write).unwrap(),
        r#"["Noted { units: 2 }", "Noted { units: 1 }"]"#
    );
    assert_mentions(&run!(world, noted::Show).unwrap(), &["ok", "units: 1"]);
}

#[tokio::test(start_paused = true)]
async fn check_of_a_rollback_names_the_entities_that_would_be_quarantined() {
    let (world, dir) = (World::new(), tempfile::tempdir().unwrap());
    let path = dir.path().join("schemas.jsonl");
    world.builder().register(old::Meter).schema_file(&path).update(true).check().unwrap();
    let release = std::fs::read_to_string(path).unwrap().parse().unwrap();
    let node = world.builder().register(new::Meter).start().await.unwrap();
    for (key, model, expected) in
        [("plain", None, vec![]), ("named", Some("m".into()), vec!["named"])]
    {
        node.entity::<new::Meter>(key).unwrap().ask(new::Add { units: 1, model }).await.unwrap();
        let found = node.inspect().rollback_obstacles(&release, Default::default(), 10).await;
        assert!(found.next.is_none() && found.gaps.is_empty());
        assert_eq!(Vec::from_iter(found.items.iter().map(|it| it.entity.key())), expected);
    }
    finish(node).await;
}

/// Defines a kind whose command `post` asks a meter, which no node has registered.
macro_rules! poster {
    ($module:ident, $version:literal, $($field:tt)*) => {
        mod $module {
            use super::{old::*, *};

            pub(super) struct Poster;

            #[entity(kind = "poster")]
            impl Poster {
                fn apply((): &mut (), _: &Used) {}

                #[command(version = $version)]
                pub(super) fn post($($field)*) -> Effect<Self, ()> {
                    Effect::ask::<Meter, _, _>("m", old::Add { units: 1 })
                }

                #[handle]
                fn added(_: duractor::entities::Answered<Post, old::Add>) {}
            }
        }
    };
}

poster!(first, 1,);
poster!(second, 2, #[command(since = 2)] _language: u8);

#[tokio::test(start_paused = true)]
async fn check_of_a_rollback_names_a_waiting_command_that_would_be_unreadable() {
    let (world, dir) = (World::new(), tempfile::tempdir().unwrap());
    let path = dir.path().join("schemas.jsonl");
    world.builder().register(first::Poster).schema_file(&path).update(true).check().unwrap();
    let release = std::fs::read_to_string(path).unwrap().parse().unwrap();
    let node = world.builder().register(second::Poster).start().await.unwrap();
    for (key, _language) in [("plain", 0), ("german", 1)] {
        let poster = node.entity::<second::Poster>(key).unwrap();
        poster.ask(second::Post { _language }).await.unwrap_err();
    }
    let found = node.inspect().rollback_obstacles(&release, Default::default(), 10).await;
    assert_eq!(Vec::from_iter(found.items.iter().map(|it| it.entity.key())), ["german"]);
    finish(node).await;
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct OldReceipt {
    cents: u64,
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Receipt {
    cents: u64,
    note: Option<String>,
}

impl From<OldReceipt> for Receipt {
    fn from(OldReceipt { cents }: OldReceipt) -> Self {
        Self { cents, note: None }
    }
}

#[tokio::test(start_paused = true)]
async fn old_caller_gets_a_reply_without_a_value_in_the_new_field() {
    mod old {
        use super::*;

        pub(super) struct Shop;

        #[entity(kind = "shop")]
        impl Shop {
            fn apply(_: &mut (), _: &super::old::Used) {}

            #[command]
            pub(super) fn pay(_: &(), cents: u64) -> OldReceipt {
                OldReceipt { cents }
            }
        }
    }
    struct Shop;

    #[entity(kind = "shop")]
    impl Shop {
        fn apply(_: &mut (), _: &self::old::Used) {}

        #[command(version = 2, reply_version = 2, reply_upcast(1 = OldReceipt))]
        fn pay(_: &(), cents: u64, #[command(since = 2)] tip: u64) -> Receipt {
            Receipt { cents: cents + tip, note: (cents > 100).then(|| "large".into()) }
        }
    }

    let [owner, other] = two_nodes();
    let owner = owner.register(Shop).start().await.unwrap();
    let other = other.register(old::Shop).start().await.unwrap();
    let pay = |cents| other.entity::<old::Shop>("a").unwrap().ask(old::Pay { cents });
    assert_eq!(pay(5).await.unwrap(), OldReceipt { cents: 5 });
    assert_err!(pay(500).await, AskError::Remote { .. });
    finish_all([other, owner]).await;
}
