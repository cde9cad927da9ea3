//! Changes to event types between two releases.

use super::*;

macro_rules! nested {
    ($name:ident, $value:expr; $($item:item)*) => {
        release!($name, Noted = Noted { what: $value };
            #[derive(Event, Debug)] pub struct Noted { what: What }
            $(#[derive(Serialize, Deserialize, Debug)] $item)*);
    };
}

release!(moved, Moved = Moved { from: "ann".into(), to: "bob".into() };
    #[derive(Event, Debug)] pub struct Moved { from: String, to: String });
release!(renamed, Moved = Moved { source: "x".into(), destination: "y".into() };
    #[derive(Event, Debug)] pub struct Moved { source: String, destination: String });
release!(serde_renamed, Moved = Moved { source: "x".into(), destination: "y".into() };
#[derive(Event, Serialize, Debug)] #[allow(unused_must_use)]
pub struct Moved {
    #[serde(rename = "from")] source: String,
    #[serde(rename = "to")] destination: String,
});
release!(event_renamed, Moved = Moved { source: "x".into(), destination: "y".into() };
#[derive(Event, Debug)]
pub struct Moved {
    #[event(rename = "from")] source: String,
    #[event(rename = "to")] destination: String,
});
release!(tuple, Moved = Moved("ann".into(), "bob".into());
    #[derive(Event, Debug)] pub struct Moved(String, String););

#[tokio::test(start_paused = true)]
async fn renamed_fields_are_refused_until_their_stable_names_are_given() {
    for serde in [false, true] {
        let world = written_by!(moved);
        let builder = match serde {
            true => world.builder().register(serde_renamed::App),
            false => world.builder().register(renamed::App),
        };
        let parts = [
            r#"event "Moved" version 1 of kind "app""#,
            "field `from` would be read as `destination`",
            "recorded: { from: string, to: string }",
            "current:  { destination: string, source: string }",
            r#"`rename = "from"`"#,
            "#[event(version = 2, upcast(1 = Old))]",
        ];
        assert_mentions(&refusal(builder).await, &parts);
    }
    let world = written_by!(moved);
    let shown = run!(world, event_renamed::Show).unwrap();
    assert_mentions(&shown, &[r#"source: \"ann\", destination: \"bob\""#]);
}

#[tokio::test(start_paused = true)]
async fn tuple_may_get_names_only_if_they_sort_in_order() {
    let world = written_by!(tuple);
    assert_mentions(&refusal(world.builder().register(renamed::App)).await, &["do not sort"]);
    let world = written_by!(tuple);
    assert_mentions(&run!(world, moved::Show).unwrap(), &[r#"from: \"ann\""#]);
}

release!(narrow, Paid = Paid { cents: 1001 }; #[derive(Event, Debug)] pub struct Paid { cents: u32 });
release!(wide, Paid = Paid { cents: 1001 }; #[derive(Event, Debug)] pub struct Paid { cents: u64 });
release!(signed, Paid = Paid { cents: -1 }; #[derive(Event, Debug)] pub struct Paid { cents: i64 });
release!(upcast, Paid = Paid { cents: -1, note: None };
#[derive(Event, Debug)] #[event(version = 3, upcast(1 = Old))]
pub struct Paid { cents: i64, #[event(since = 3)] note: Option<String> }
#[derive(Payload)] pub struct Old { cents: u64 }
impl Upcast for Old {
    type Next = Paid;
    fn upcast(self) -> impl IntoIterator<Item = Paid> {
        [Paid { cents: self.cents as i64, note: None }]
    }
});
release!(wrong_upcast, Paid = Paid { cents: -1 };
#[derive(Event, Debug)] #[event(version = 2, upcast(1 = Old))] pub struct Paid { cents: i64 }
#[derive(Payload)] pub struct Old { cents: i64 }
impl Upcast for Old {
    type Next = Paid;
    fn upcast(self) -> impl IntoIterator<Item = Paid> { [Paid { cents: self.cents }] }
});

#[tokio::test(start_paused = true)]
async fn changed_number_type_needs_a_correct_upcast() {
    let world = written_by!(wide);
    let parts = ["in field `cents`, u64 became i64"];
    assert_mentions(&refusal(world.builder().register(signed::App)).await, &parts);

    let world = written_by!(wide);
    assert_mentions(&refusal(world.builder().register(wrong_upcast::App)).await, &parts);

    let world = written_by!(wide);
    assert_mentions(&run!(world, upcast::Show).unwrap(), &["cents: 1001"]);
}

#[tokio::test(start_paused = true)]
async fn widening_is_free_and_can_be_rolled_back_but_narrowing_is_refused() {
    let world = written_by!(narrow);
    assert_mentions(&run!(world, wide::Show).unwrap(), &["cents: 1001"]);
    assert_mentions(&run!(world, narrow::Show).unwrap(), &["cents: 1001"]);

    let world = written_by!(wide);
    assert_mentions(&refusal(world.builder().register(narrow::App)).await, &["u64 became u32"]);
}

nested!(status, What::Paid; enum What { Open, Paid });
nested!(inserted, What::Paid; enum What { Open, Cancelled, Paid });
nested!(replaced, What::Open; enum What { Open, Refunded });
nested!(appended, What::Paid; enum What { Open, Paid, Cancelled });
nested!(line, What { id: uuid::Uuid::nil(), pieces: 2, cents: 450 };
    struct What { id: uuid::Uuid, pieces: u32, cents: u32 });
nested!(reordered, What { id: uuid::Uuid::nil(), pieces: 2, cents: 450 };
    struct What { id: uuid::Uuid, cents: u32, pieces: u32 });

#[tokio::test(start_paused = true)]
async fn nested_changes_are_refused_except_for_a_new_last_variant() {
    let stored = async || written_by!(status);
    let message = refusal(stored().await.builder().register(inserted::App)).await;
    assert_mentions(&message, &["in field `what`, variant `Paid` would be read as `Cancelled`"]);
    let message = refusal(stored().await.builder().register(replaced::App)).await;
    assert_mentions(&message, &["`Refunded`", r#"#[serde(alias = "Paid")]"#]);
    assert_mentions(&run!(stored().await, appended::Show).unwrap(), &["Paid"]);

    let world = written_by!(line);
    let message = refusal(world.builder().register(reordered::App)).await;
    assert_mentions(&message, &["field `pieces` would be read as `cents`", "What { id: uuid"]);
}

#[tokio::test(start_paused = true)]
async fn event_that_was_never_stored_may_change_on_a_single_node() {
    let world = World::new();
    run!(world, wide::Show).unwrap();
    assert_mentions(&run!(world, signed::Write).unwrap(), &["cents: -1"]);
    // The earlier shape no longer counts as a rollback.
    assert_mentions(&refusal(world.builder().register(wide::App)).await, &["i64 became u64"]);
}

/// Writes an event as a release without stored schemas did.
async fn store_unrecorded(world: &World, kind: &str) {
    world.write(kind, "a", NewEvent::new("Paid", 1, vec![7])).await;
}

#[tokio::test(start_paused = true)]
async fn older_data_adopts_the_first_shape_that_opens_it() {
    let world = World::new();
    store_unrecorded(&world, "app").await;
    assert_mentions(&run!(world, wide::Show).unwrap(), &["cents: 7"]);
    assert_mentions(&refusal(world.builder().register(signed::App)).await, &["u64 became i64"]);
}

#[tokio::test(start_paused = true)]
async fn application_can_accept_one_shape() {
    let stored = async || written_by!(status);
    let started = stored().await.builder().register(replaced::App).start().await;
    let Err(NodeError::ChangedShapes { conflicts }) = started else { panic!("no conflict") };
    let fingerprint = conflicts[0].fingerprint();
    refusal(stored().await.builder().register(inserted::App).accept_shape(fingerprint)).await;

    let world = stored().await;
    let builder = world.builder().register(replaced::App).accept_shape(fingerprint);
    builder.start().await.unwrap().kill().await;
    assert_mentions(&run!(world, replaced::Show).unwrap(), &["Refunded"]);
}

release!(other_kind, "other", EntitySettings::default(), (), Paid = Paid, |_, _| ();
    #[derive(Event)] pub struct Paid;);

#[tokio::test(start_paused = true)]
async fn stored_entities_of_an_unregistered_kind_are_reported_at_every_start() {
    let (log, _guard) = Log::capture();
    let world = World::new();
    run!(world, wide::Show).unwrap();
    run!(world, other_kind::Show).unwrap();
    assert_eq!(log.take(), "", "no entity is stored");
    run!(world, wide::Write).unwrap();
    run!(world, other_kind::Show).unwrap();
    assert_mentions(&log.take(), &["not registered", r#"kind="app""#]);

    let world = World::new();
    store_unrecorded(&world, "ancient").await;
    for _ in 0..2 {
        run!(world, wide::Show).unwrap();
        assert_mentions(&log.take(), &["not registered", r#"kind="ancient""#]);
    }
}

#[tokio::test(start_paused = true)]
async fn stored_event_that_the_release_does_not_know_is_reported() {
    let (log, _guard) = Log::capture();
    let world = World::new();
    run!(world, wide::Show).unwrap();
    run!(world, moved::Show).unwrap();
    assert_eq!(log.take(), "", "no event is stored");
    run!(world, wide::Write).unwrap();
    run!(world, moved::Show).unwrap_err();
    assert_mentions(&log.take(), &["does not know an event", r#"event "Paid" version 1"#]);
}
