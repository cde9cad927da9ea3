//! A disk that fails while the read model is open.

use std::{
    io::{self, ErrorKind},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};

use duractor_journal::disk::{Disk, DiskFile, DiskLock, StdDisk};

use super::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Full,
    Sync,
    Read,
}

/// A disk whose read models have a fault, with the number of operations that it has failed, and the
/// number of files that it has created for them.
#[derive(Clone, Default)]
pub(super) struct Faulty(Arc<Mutex<(Option<Fault>, u32)>>, Arc<AtomicU32>);

impl Faulty {
    /// Returns the number of copies since the last call.
    pub(super) fn take_copies(&self) -> u32 {
        self.1.swap(0, SeqCst)
    }

    fn check(&self, fault: Fault, kind: ErrorKind) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        if state.0 != Some(fault) {
            return Ok(());
        }
        state.1 += 1;
        Err(kind.into())
    }

    fn wrap(&self, path: &Path, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        match path.iter().any(|part| part == "read-models") {
            true => Arc::new(FaultyFile(self.clone(), file)),
            false => file,
        }
    }
}

impl Disk for Faulty {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.1.fetch_add(path.ends_with("v1.new").into(), SeqCst);
        Ok(self.wrap(path, StdDisk.create(path)?))
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(path, StdDisk.open(path)?))
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        StdDisk.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        StdDisk.list(dir)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        StdDisk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        StdDisk.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        StdDisk.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        StdDisk.lock(path)
    }
}

struct FaultyFile(Faulty, Arc<dyn DiskFile>);

impl DiskFile for FaultyFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.check(Fault::Read, ErrorKind::Other).and_then(|()| self.1.read_at(offset, buf))
    }
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.check(Fault::Full, ErrorKind::StorageFull)?;
        self.1.write_at(offset, data)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.check(Fault::Sync, ErrorKind::Other).and_then(|()| self.1.sync_data())
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.1.set_len(len)
    }
    fn len(&self) -> io::Result<u64> {
        self.1.len()
    }
}

#[tokio::test]
async fn events_apply_once_across_disk_faults() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Faulty::default());
    let env = Env { disk: Arc::new(disk.clone()), ..Env::production() };
    for (fault, sum) in [Fault::Full, Fault::Sync, Fault::Read].into_iter().zip(1..) {
        let model = model();
        let sink = model.sink(count).table::<Totals>().cache_bytes(0);
        let node = builder(dir.path(), sink).shards(1).env(env.clone()).start().await.unwrap();
        let read =
            async || model.get::<Totals>("tally", "a").await.map(|it| it.unwrap_or_default());
        assert_eq!(read().await.unwrap().sum, sum - 1, "before {fault:?}");

        *disk.0.lock().unwrap() = (Some(fault), 0);
        node.entity::<Tally>("a").unwrap().ask(Add(1)).await.unwrap();
        eventually("the disk has failed", async || disk.0.lock().unwrap().1 > 0).await;
        assert_eq!(read().await.is_ok(), fault != Fault::Read, "{fault:?}");
        disk.0.lock().unwrap().0 = None;

        settle(&node, &id("a")).await;
        // Reads fail until the file is open again, and never show an earlier state.
        let expected = Totals { events: sum, sum };
        let is_read = async || read().await.map(|it| assert_eq!(it, expected, "{fault:?}")).is_ok();
        eventually("the read model can be read", is_read).await;
        eventually("the worker has recovered", async || errors(&node).await.is_empty()).await;
        node.shutdown().await;
    }
}
