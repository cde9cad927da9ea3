//! Erasure, with the entities that its tests use.

mod cluster;
mod standalone;

use duractor::{BoxError, Chunk, Metadata, Projection, Singleton, projection::Deletion};

use crate::prelude::*;

/// Everything about the erased entity contains this, and nothing else does.
const MARKER: &str = "m4rk3r";
const KEY: &str = "key m4rk3r/%";
/// The entity's route.
const ROUTE: &str = "/api/v1/entities/person/key%20m4rk3r%2F%25";
/// Small segments are quick to search.
const SETTINGS: &[(&str, &str)] = &[("erasure.interval_ms", "0"), ("log.segment_bytes", "65536")];

#[derive(Event)]
struct Said {
    text: String,
}

commands! {
    /// Stores a text, and replies with it.
    struct Say(String) -> String;
    struct Remind {} -> ();
    /// Delivers a text to the person with this key.
    struct Greet(String) -> ();
    struct Count {} -> usize;
}

struct People;

impl EventSourced for People {
    const KIND: &'static str = "person";
    type State = Vec<String>;
    type Event = Said;
    type Commands = (Say, Remind, Greet, Count);

    fn apply(said: &mut Vec<String>, event: &Said) {
        said.push(event.text.clone());
    }

    fn tags(&self, event: &Said) -> Vec<String> {
        vec![event.text.clone()]
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(2)
    }
}

handler!(People, Say, |_, Say(text), _| {
    Self::persist(Said { text: text.clone() }).reply_with(text)
});

handler!(People, Remind, |_, _, _| {
    Effect::nothing().remind_after("later", Duration::from_secs(3600), Remind {}).no_reply()
});

handler!(People, Greet, |_, Greet(to), _| {
    Effect::nothing().deliver::<People, _>(&to, Say("hello".into())).no_reply()
});

handler!(People, Count, |said, _, _| Effect::reply(said.len()));

/// A read model of the people's keys.
#[derive(Clone, Default)]
struct Directory(Arc<Mutex<BTreeSet<String>>>);

impl Projection for Directory {
    const NAME: &'static str = "directory";
    type Entity = People;

    async fn project(&self, chunk: Chunk<Said>, _: &Singleton) -> Result<(), BoxError> {
        self.0.lock().unwrap().extend(chunk.events.into_iter().map(|it| it.key));
        Ok(())
    }

    async fn deleted(&self, deletion: Deletion, _: &Singleton) -> Result<(), BoxError> {
        self.0.lock().unwrap().remove(&deletion.key);
        Ok(())
    }
}

fn id(key: &str) -> EntityId {
    EntityId::new(People::KIND, key).unwrap()
}

/// Returns a key that is, or is not, in the erased entity's shard.
fn neighbor(same_shard: bool) -> String {
    let fits = |key: &String| (id(key).shard(4) == id(KEY).shard(4)) == same_shard;
    (0..).map(|n| format!("other-{n}")).find(fits).unwrap()
}

/// Returns the entity to erase, another in its shard, and one in another shard.
fn people(node: &Node) -> [EntityRef<People>; 3] {
    [KEY.into(), neighbor(true), neighbor(false)].map(|key: String| node.entity(&key).unwrap())
}

/// Puts the marker everywhere that an entity's data can be, next to the data of other entities.
async fn plant(node: &Node) {
    let [person, near, far] = people(node);
    for n in 0..8 {
        let metadata = Metadata::new().with("who", MARKER).unwrap();
        let request = RequestId::new(&format!("{MARKER}-{n}")).unwrap();
        let say = person.ask(Say(format!("{MARKER} {n}")));
        say.request_id(request).metadata(metadata).await.unwrap();
        near.ask(Say("hello".into())).await.unwrap();
    }
    for entity in [&person, &near] {
        entity.ask(Remind {}).await.unwrap();
    }
    let mut transaction = node.transaction();
    transaction.ask(&person, Say(MARKER.into()));
    transaction.ask(&far, Say("hello".into()));
    transaction.run().await.unwrap();
}

/// Checks that the entity is erased, and that the others have lost nothing.
async fn check(node: &Node) {
    let [person, near, far] = people(node);
    let said = person.ask(Say("again".into())).await;
    assert!(matches!(&said, Err(AskError::Erased { entity }) if *entity == id(KEY)), "{said:?}");
    assert_eq!((near.ask(Count {}).await.unwrap(), far.ask(Count {}).await.unwrap()), (8, 1));
    assert_eq!(near.pending_work().await.unwrap().reminders.len(), 1);
    assert_eq!(node.keys::<People>(None, 10).await.unwrap().len(), 2);
}

/// Returns the files below a directory that contain the marker.
fn traces(dir: &Path) -> Vec<PathBuf> {
    files_with(dir, MARKER)
}
