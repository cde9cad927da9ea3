//! Finding a hot entity, a slow command, a failing one and a slow disk.

#![allow(
    clippy::disallowed_methods,
    reason = "the slow disk and the slow handler block on purpose"
)]

use std::{io, time::Duration};

use duractor::{NodeBuilder, prelude::*};
use duractor_journal::{
    Env,
    disk::{Disk, DiskFile, DiskLock, StdDisk},
};

use crate::prelude::*;

const SLOW_DISK: &str = "unusual: node 3's disk latency is";

/// A disk or a file, with the delay that is added to each fsync.
struct Slow<T>(Arc<Mutex<Duration>>, T);

impl Disk for Slow<StdDisk> {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Slow(self.0.clone(), self.1.create(path)?)))
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Slow(self.0.clone(), self.1.open(path)?)))
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.1.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.1.list(dir)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.1.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.1.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.1.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.1.lock(path)
    }
}

impl DiskFile for Slow<Arc<dyn DiskFile>> {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.1.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.1.write_at(offset, data)
    }
    fn sync_data(&self) -> io::Result<()> {
        let delay = *self.0.lock().unwrap();
        std::thread::sleep(delay);
        self.1.sync_data()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.1.set_len(len)
    }
    fn len(&self) -> io::Result<u64> {
        self.1.len()
    }
}

#[derive(Command)]
#[command(reply = ())]
struct Peek;

#[derive(Command)]
#[command(reply = ())]
struct Render;

struct Page;

impl EventSourced for Page {
    const KIND: &'static str = "page";
    type State = ();
    type Event = Noted;
    type Commands = (Peek, Render);

    fn apply((): &mut (), _: &Noted) {}
}

impl Handle<Peek> for Page {
    fn handle(&self, (): &(), _: Peek, _: &Context) -> Effect<Self, ()> {
        Effect::reply(())
    }
}

impl Handle<Render> for Page {
    fn handle(&self, (): &(), _: Render, _: &Context) -> Effect<Self, ()> {
        tokio::task::block_in_place(|| std::thread::sleep(Duration::from_millis(600)));
        Effect::reply(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn top_and_doctor_name_the_hot_entity_the_slow_command_and_the_slow_disk() {
    let certs = tempfile::tempdir().unwrap();
    let delay = Arc::new(Mutex::new(Duration::ZERO));
    let disks = Mutex::new(vec![delay.clone(), Arc::default(), Arc::default()]);
    let add = |builder: NodeBuilder| {
        let mut env = Env::production();
        env.disk = Arc::new(Slow(disks.lock().unwrap().pop().unwrap(), StdDisk));
        builder.env(env).register(Page)
    };
    let nodes = cluster_with(certs.path(), &[], add).await;
    *delay.lock().unwrap() = Duration::from_millis(200);
    let first = &nodes[0];
    let page = |key| first.node.entity::<Page>(key).unwrap();
    let expected = [
        "commands: the entity page/hot is hot",
        "commands: the command Render of page is slow",
        "commands: the command Note of notes fails",
        "machines: node 3's disk latency is",
        "\npage/report ",
        "\nnotes/bad ",
        "\nRender of page ",
        "(quarantined)",
    ];
    let owns = |it: &&Served| {
        it.node.entity::<Notes>("bad").unwrap().owner() == it.node.cluster().map(|it| it.me().node)
    };
    nodes.iter().find(owns).unwrap().quarantine("bad").await;
    let hot = page("hot");
    let load = async || {
        for _ in 0..20 {
            join_all((0..50).map(|_| hot.ask(Peek).into_future())).await;
        }
        let bad = first.node.entity::<Notes>("bad").unwrap();
        assert!(bad.ask(crate::notes::Note(String::new())).await.is_err());
        first.note("good", "text").await;
        page("report").ask(Render).await.unwrap();
    };
    let deadline = tokio::time::Instant::now() + PATIENCE;
    loop {
        load().await;
        let ran = join_all(["doctor", "top", "machines"].map(|it| first.run(it))).await;
        let printed: String = ran.iter().map(|it| it.stdout.as_str()).collect();
        let both_name_the_disk = ran[1..].iter().all(|it| it.stdout.contains(SLOW_DISK));
        if both_name_the_disk && expected.iter().all(|it| printed.contains(it)) {
            assert_eq!(printed.matches("is hot").count(), 1, "{printed}");
            assert!(ran[1].stdout.lines().nth(3).unwrap().starts_with("page/hot"), "{printed}");
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "{printed}");
    }
    first.run("top --limit 51").await.says("expected 1 to 50");
    *delay.lock().unwrap() = Duration::ZERO;
    join_all(nodes.iter().map(Served::kill)).await;
}
