//! Tests of durable-state entities, which keep only their latest state.

use crate::common::*;

commands! {
    struct Rename { to: String } -> u64;
    struct Name -> String;
}

/// The entity as defined in a release with state version `V`.
struct Profile<const V: u16 = 1>(EntitySettings);

impl<const V: u16> DurableState for Profile<V> {
    const KIND: &'static str = "profile";
    const VERSION: u16 = V;
    type State = String;
    type Commands = (Rename, Name);

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }

    fn upgrade(_: u16, bytes: &[u8]) -> Option<String> {
        postcard::from_bytes(bytes).ok()
    }
}

impl<const V: u16> Handle<Rename> for Profile<V> {
    fn handle(&self, _: &String, rename: Rename, cx: &Context) -> Effect<Self, u64> {
        Self::replace(rename.to).reply_with(cx.revision().0 + 1)
    }
}

impl<const V: u16> Handle<Name> for Profile<V> {
    fn handle(&self, state: &String, _: Name, _: &Context) -> Effect<Self, String> {
        Effect::reply(state.clone())
    }
}

async fn start(world: &World) -> Node {
    let settings = EntitySettings::default().snapshot_every(3).keep_snapshots(1);
    world.builder().register(Profile::<1>(settings)).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn latest_state_is_kept_and_older_states_are_deleted() {
    let world = World::new();
    let node = start(&world).await;
    let one = node.entity::<Profile>("one").unwrap();
    for n in 1..=7 {
        let renamed = one.ask(Rename { to: format!("n{n}") }).request_id(request(&format!("r{n}")));
        assert_eq!(renamed.await.unwrap(), n);
        sleep(millis(1)).await;
    }
    assert_eq!(world.journal.head(one.id()).await.unwrap().deleted_to, seq(5));
    node.kill().await;
    let node = start(&world).await;
    let one = node.entity::<Profile>("one").unwrap();
    assert_eq!(one.ask(Name).await.unwrap(), "n7");
    let again = one.ask(Rename { to: "n2".into() }).request_id(request("r2"));
    assert_eq!(again.await.unwrap(), 2, "duplicates are detected although their record is deleted");
    assert_eq!(one.ask(Name).await.unwrap(), "n7");
    finish(node).await;
}

/// Snapshots are taken even if the custom settings do not mention them.
#[tokio::test(start_paused = true)]
async fn older_states_are_deleted_with_custom_settings() {
    let world = World::new();
    let settings = EntitySettings::default().idle_timeout(secs(60));
    let node = world.builder().register(Profile::<1>(settings)).start().await.unwrap();
    let one = node.entity::<Profile>("one").unwrap();
    for n in 1..=100 {
        assert_eq!(one.ask(Rename { to: format!("n{n}") }).await.unwrap(), n);
    }
    sleep(millis(1)).await;
    assert_eq!(world.journal.head(one.id()).await.unwrap().deleted_to, seq(99));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn one_of_two_writers_with_the_same_revision_wins() {
    let world = World::new();
    let node = start(&world).await;
    let one = node.entity::<Profile>("one").unwrap();
    one.ask(Rename { to: "first".into() }).await.unwrap();
    let rename =
        |to: &str| one.ask(Rename { to: to.into() }).expected_revision(seq(1)).into_future();
    let (a, b) = tokio::join!(rename("a"), rename("b"));
    assert_eq!(a.unwrap(), 2);
    let Err(AskError::RevisionMismatch { expected, actual }) = b else { panic!("{b:?}") };
    assert_eq!((expected, actual), (seq(1), seq(2)));
    assert_eq!(one.ask(Name).await.unwrap(), "a");
    finish(node).await;
}

/// A newer state must not reach `upgrade`, which is meant for older states and may decode it by
/// accident.
#[tokio::test(start_paused = true)]
async fn state_from_newer_release_is_not_read() {
    // The state is either in the journal or only in a snapshot.
    for snapshot_every in [100, 1] {
        let world = World::new();
        let settings = EntitySettings::default().snapshot_every(snapshot_every).keep_snapshots(1);
        let newer = Profile::<2>(settings.clone());
        let node = world.builder().register(newer).start().await.unwrap();
        let one = node.entity::<Profile<2>>("one").unwrap();
        one.ask(Rename { to: "new".into() }).await.unwrap();
        sleep(millis(10)).await;
        node.kill().await;
        let node = world.builder().register(Profile::<1>(settings)).start().await.unwrap();
        let one = node.entity::<Profile<1>>("one").unwrap();
        assert_err!(one.ask(Name).await, AskError::Quarantined { .. });
        finish(node).await;
    }
}
