//! The Valkey sink.

use std::{
    cell::{Ref, RefCell},
    net::{SocketAddr, TcpStream},
    process::Stdio,
    time::Duration,
};

use duractor::{
    Context, DurableState, Effect, EntityId, Handle, Node, Replace, link::dev::free_addresses,
    tenant::Tenant,
};
use duractor_sinks::valkey::{CacheError, StateCache, Valkey};
use duractor_testkit::__private::process::Process;
use redis::FromRedisValue;
use tempfile::TempDir;
use tokio::process::Command;

use crate::contract::{
    self, Backend, Poison, Rig, TIMEOUT, eventually,
    tally::{Tally, Totals},
};

pub(super) const PASSWORD: &str = "test-password";

/// A server that saves nothing by itself. It is killed when dropped.
pub(super) struct ValkeyServer {
    process: RefCell<Option<Process>>,
    pub(super) dir: TempDir,
    pub(super) address: SocketAddr,
    pub(super) config_file: Option<&'static str>,
    pub(super) options: Vec<String>,
    pub(super) valkey: Valkey,
}

impl ValkeyServer {
    pub(super) fn create() -> Self {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_addresses(1).unwrap()[0]);
        let valkey = Valkey::new(&format!("redis://:{PASSWORD}@{address}")).unwrap();
        let options = vec!["--port".to_owned(), address.port().to_string()];
        Self { dir, address, config_file: None, options, process: None.into(), valkey }
    }

    async fn start() -> Self {
        let server = Self::create();
        server.revive().await;
        server
    }

    pub(super) fn command<T: FromRedisValue>(&self, words: &[&str]) -> T {
        let client = redis::Client::open(format!("redis://:{PASSWORD}@{}", self.address)).unwrap();
        let query = || redis::cmd(words[0]).arg(&words[1..]).query(&mut client.get_connection()?);
        // Sentinel closes a replica's connections when it promotes it.
        match query() {
            Err(error) if error.is_connection_dropped() => query().unwrap(),
            reply => reply.unwrap(),
        }
    }

    pub(super) fn process(&self) -> Ref<'_, Process> {
        Ref::map(self.process.borrow(), |process| process.as_ref().unwrap())
    }
}

impl Backend for ValkeyServer {
    type Sink = StateCache<Tally>;
    const HAS_HANDLER: bool = false;

    fn sink(&self, name: &'static str, _: u32, _: Poison) -> Self::Sink {
        self.valkey.cache(name)
    }

    async fn read(&self, name: &'static str, entity: &EntityId) -> Option<Totals> {
        let cache = self.valkey.cache::<Tally>(name);
        cache.get_in(&Tenant::of(entity), entity.local_key()).await.unwrap()
    }

    fn kill(&self) {
        self.process.replace(None);
    }

    async fn revive(&self) {
        let mut command = Command::new("valkey-server");
        command
            .args(self.config_file)
            .args(["--bind", &self.address.ip().to_string(), "--requirepass", PASSWORD])
            .args(["--save", ""])
            .args(&self.options);
        let process = Process::spawn(command.current_dir(self.dir.path()).stdout(Stdio::null()));
        self.process.replace(Some(process.unwrap()));
        eventually("Valkey listens", async || TcpStream::connect(self.address).is_ok()).await;
    }
}

#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn valkey_meets_the_contract() {
    contract::check(&ValkeyServer::start().await).await;
}

#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn lost_keys_never_give_a_partial_state() {
    let mut server = ValkeyServer::start().await;
    server.valkey = server.valkey.clone().timeout(Duration::from_millis(500));
    let mut rig = Rig::start(&server, "lost").await;
    rig.add_to_all(1).await;
    rig.verify().await;
    let json: String = server.command(&["HGET", "lost:v1::a1", "state"]);
    assert_eq!(json, r#"{"events":1,"sum":1}"#);
    server.command::<()>(&["SAVE"]);

    let losses: [&[&str]; 5] = [
        &["DEL", "lost:v1::a1"],
        &["HSET", "lost:v1::a1", "state", "not JSON"],
        &["DEL", "lost:position:v1:0", "lost:position:v1:1"],
        &["DEL", "lost:active"],
        &["FLUSHALL"],
    ];
    for loss in losses {
        server.command::<()>(loss);
        rig.add_to_all(2).await;
        eventually("a version is active", async || server.command(&["EXISTS", "lost:active"]))
            .await;
        rig.verify().await;
    }

    let entity = rig.node.tenant(Tenant::new("acme").unwrap()).entity::<Tally>("a1").unwrap();
    for deleted in [0, 1] {
        assert_eq!(server.command::<i64>(&["DEL", "lost:v1:acme:a1"]), deleted);
        rig.add_to(entity.clone(), 7).await;
        rig.verify().await;
    }

    // The server returns with the old snapshot.
    rig.delete("a1").await;
    server.kill();
    server.revive().await;
    for key in ["a2", "a3", "b1", "b2", "b3"] {
        rig.add(key, 3).await;
    }
    rig.verify().await;

    server.process().freeze().unwrap();
    rig.add_to_all(4).await;
    assert!(!rig.error_with("no reply within").await.contains(PASSWORD));
    assert!(matches!(rig.sink.get("a1").await, Err(CacheError::Unavailable(_))));
    server.process().thaw().unwrap();
    rig.verify().await;

    server.command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    rig.add_to_all(5).await;
    rig.error_with("OOM").await;
    server.command::<()>(&["CONFIG", "SET", "maxmemory", "0"]);
    let cache = rig.sink.clone();
    rig.finish().await;

    cache.remove_version(1).await.unwrap();
    assert_eq!(server.command::<Vec<String>>(&["KEYS", "*"]), ["lost:active"]);
}

struct Profile;

#[derive(duractor::Command)]
#[command(reply = ())]
struct Rename(String);

impl DurableState for Profile {
    const KIND: &'static str = "profile";
    type State = String;
    type Commands = (Rename,);
}

impl Handle<Rename> for Profile {
    fn handle(&self, _: &String, Rename(name): Rename, _: &Context) -> Effect<Self, ()> {
        Self::replace(name).no_reply()
    }
}

#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn durable_states_are_cached_and_expire() {
    let (server, dir) = (ValkeyServer::start().await, tempfile::tempdir().unwrap());
    let cache = server.valkey.cache::<Profile>("profiles").ttl(Duration::from_secs(3600));
    let builder = Node::builder(dir.path()).shards(1).register(Profile);
    let node = builder.project(cache.projection()).start().await.unwrap();
    let rename = async |key: &str, name: String| {
        let ask = node.entity::<Profile>(key).unwrap().ask(Rename(name));
        let ((), token) = ask.with_token().await.unwrap();
        node.projections().wait_for("profiles", &token, TIMEOUT).await.unwrap();
    };
    // The hundredth change makes the entity delete the earlier ones.
    for number in 1..=100 {
        rename("ann", format!("Ann {number}")).await;
        assert_eq!(cache.get("ann").await.unwrap(), Some(format!("Ann {number}")));
    }
    assert!(server.command::<i64>(&["TTL", "profiles:v1::ann"]) > 0);

    server.command::<()>(&["FLUSHALL"]);
    rename("bob", String::new()).await;
    assert_eq!(cache.get("bob").await.unwrap().as_deref(), Some(""));
    assert_eq!(cache.get("ann").await.unwrap().as_deref(), Some("Ann 100"));
    assert_eq!(cache.get("eve").await.unwrap(), None);
    let misread = server.valkey.cache::<Tally>("profiles").get("ann").await;
    assert!(matches!(misread, Err(CacheError::Decode(_))));
    node.shutdown().await;
}
