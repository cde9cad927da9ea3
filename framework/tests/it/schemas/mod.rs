//! Tests that stored and transmitted values keep their meaning, within a release and across
//! releases.

use crate::common::*;

/// Defines one release of an application as a module with the entity `App`.
///
/// `Write` persists `$value`, and `Show` replies with the state's debug output.
macro_rules! release {
    ($name:ident, $event:ty = $value:expr; $($item:item)*) => {
        release!($name, "app", EntitySettings::default(), Vec<String>, $event = $value,
            |state, event| state.push(format!("{event:?}")); $($item)*);
    };
    ($name:ident, $kind:literal, $settings:expr, $state:ty, $event:ty = $value:expr,
     $apply:expr; $($item:item)*) => {
        #[allow(unused, unreachable_pub, reason = "each test uses a part")]
        mod $name {
            use duractor::{Json, Payload, Upcast, prelude::*};
            use serde::{Deserialize, Serialize};

            use crate::common::commands;

            $($item)*

            commands! {
                pub struct Write -> String;
                pub struct Show -> String;
            }

            pub struct App;

            impl EventSourced for App {
                const KIND: &'static str = $kind;
                type State = $state;
                type Event = $event;
                type Commands = (Write, Show);

                fn apply(state: &mut $state, event: &$event) {
                    let apply: fn(&mut $state, &$event) = $apply;
                    apply(state, event);
                }

                fn settings(&self) -> EntitySettings {
                    $settings
                }
            }

            impl Handle<Write> for App {
                fn handle(&self, _: &$state, _: Write, _: &Context) -> Effect<Self, String> {
                    Self::persist($value).reply(|state| format!("{state:?}"))
                }
            }

            impl Handle<Show> for App {
                fn handle(&self, state: &$state, _: Show, _: &Context) -> Effect<Self, String> {
                    Effect::reply(format!("{state:?}"))
                }
            }
        }
    };
}

/// Starts a release, sends it one command, lets it go idle and kills it.
macro_rules! run {
    ($world:expr, $release:ident :: $command:ident) => {{
        let node = $world.builder().register($release::App).start().await.unwrap();
        let reply = node.entity::<$release::App>("a").unwrap().ask($release::$command).await;
        crate::schemas::stop(node).await;
        reply
    }};
}

/// Returns a new world in which a release has written its event.
macro_rules! written_by {
    ($release:ident) => {{
        let world = World::new();
        run!(world, $release::Write).unwrap();
        world
    }};
}

mod events;
mod file;
mod json;
mod messages;
mod names;
mod paths;
mod rebuilds;
mod rollbacks;
mod states;
mod values;

/// Kills a node once its snapshots are saved. The paused clock advances only when all is idle.
async fn stop(node: Node) {
    tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    node.kill().await;
}

/// Returns the message with which a node refuses to start.
async fn refusal(builder: NodeBuilder) -> String {
    match builder.start().await {
        Err(error @ NodeError::ChangedShapes { .. }) => error.to_string(),
        Err(error) => panic!("another error: {error}"),
        Ok(_) => panic!("the node started"),
    }
}

/// Returns builders for two connected nodes, of which the first leads.
fn two_nodes() -> [NodeBuilder; 2] {
    let (group, wires) = (Group::new(), Wires::new());
    let views = [1, 2].map(|node| View::new(&group, node));
    group.elect(Some(&views[0]), &[&views[0], &views[1]]);
    let voters = |_: ShardId| (1..=2).map(|node| Member::new(node, 1)).collect();
    views.map(|view| view.builder().replicas(wires.end(view.me), voters))
}

/// The warnings and errors that this thread logs.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    fn capture() -> (Self, DefaultGuard) {
        let log = Self::default();
        let writer = log.clone();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
        (
            log,
            tracing::subscriber::set_default(
                subscriber.with_max_level(tracing::Level::WARN).finish(),
            ),
        )
    }

    fn take(&self) -> String {
        String::from_utf8(std::mem::take(&mut self.0.lock().unwrap())).unwrap()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
