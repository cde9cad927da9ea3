//! A PostgreSQL server in a temporary directory. The tests of other crates include this file too.

#![allow(dead_code, reason = "each test binary uses a part")]
#![allow(clippy::unwrap_used, reason = "tests")]

use std::{
    fmt::Display,
    fs,
    io::Write,
    net::SocketAddr,
    os::unix::{
        fs::{MetadataExt, PermissionsExt, chown},
        process::CommandExt,
    },
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use duractor::link::dev::free_addresses;
use duractor_sinks::postgres::{Postgres, tokio_postgres::Client};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

pub(crate) const PASSWORD: &str = "test-password";
/// The user and group that run the server if the tests run as root, which PostgreSQL refuses.
const NOBODY: u32 = 65_534;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server with the superuser `tester`. It is stopped when dropped.
pub(crate) struct PostgresServer {
    dir: TempDir,
    user: Option<u32>,
    pub(crate) address: SocketAddr,
    process: Option<Child>,
}

impl PostgresServer {
    pub(crate) async fn start() -> Self {
        let mut server = Self::create();
        server.run().await;
        server
    }

    /// Creates the data directory, without starting the server.
    pub(crate) fn create() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let user = (dir.path().metadata().unwrap().uid() == 0).then_some(NOBODY);
        chown(dir.path(), user, user).unwrap();
        let server = Self { dir, user, address: free_addresses(1).unwrap()[0], process: None };
        server.write("password", PASSWORD);
        let initdb = server
            .command("initdb")
            .args(["-D", "data", "-U", "tester", "--pwfile=password", "--auth=password"])
            .args(["--no-sync", "--no-locale", "--encoding=UTF8"])
            .output()
            .expect("initdb must be on PATH");
        assert!(initdb.status.success(), "{initdb:?}");
        // Without fsync, commits still survive the death of the processes.
        server.configure(&format!(
            "port = {}\nlisten_addresses = '{}'\nunix_socket_directories = ''\n\
             fsync = off\nshared_buffers = 16MB\ndynamic_shared_memory_type = mmap",
            server.address.port(),
            server.address.ip()
        ));
        server
    }

    /// Writes a file that only the server's user can read, and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        chown(&path, self.user, self.user).unwrap();
        path
    }

    /// Adds lines to `postgresql.conf`.
    pub(crate) fn configure(&self, lines: &str) {
        let path = self.dir.path().join("data/postgresql.conf");
        writeln!(fs::File::options().append(true).open(path).unwrap(), "{lines}").unwrap();
    }

    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        command
    }

    pub(crate) fn url(&self) -> String {
        self.url_at(self.address)
    }

    /// Returns the URL for other hosts that have this server's database, such as a proxy.
    pub(crate) fn url_at(&self, hosts: impl Display) -> String {
        format!("postgres://tester:{PASSWORD}@{hosts}/postgres")
    }

    /// Starts a standby, and makes this server's commits wait for it.
    pub(crate) async fn synchronous_standby(&self) -> Self {
        let mut standby = Self::create();
        let data = standby.dir.path().join("data");
        let settings = fs::read_to_string(data.join("postgresql.conf")).unwrap();
        fs::remove_dir_all(data).unwrap();
        let mut copy = standby.command("pg_basebackup");
        copy.args(["-D", "data", "-R", "--checkpoint=fast", "--no-sync", "-d", &self.url()]);
        assert!(copy.env("HOME", ".").status().unwrap().success());
        standby.write("data/postgresql.conf", &settings);
        standby.run().await;
        self.configure("synchronous_standby_names = '*'");
        let (client, deadline) = (self.client().await, Instant::now() + TIMEOUT);
        client.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        let synchronous = "SELECT FROM pg_stat_replication WHERE sync_state = 'sync'";
        while client.query(synchronous, &[]).await.unwrap().is_empty() {
            assert!(Instant::now() < deadline, "the standby did not become synchronous");
            sleep(Duration::from_millis(50)).await;
        }
        standby
    }

    /// Starts PgBouncer in transaction mode, and returns it with its URL. Each transaction gets a
    /// session without the state of the previous one.
    pub(crate) async fn pooler(&self) -> (tokio::process::Child, String) {
        let pooler = free_addresses(1).unwrap()[0];
        self.write("users", &format!("\"tester\" \"{PASSWORD}\""));
        let settings = format!(
            "[databases]\n* = host={} port={}\n[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\n\
             unix_socket_dir =\nauth_type = plain\nauth_file = users\npool_mode = transaction\n\
             default_pool_size = 2\nserver_reset_query_always = 1\n",
            self.address.ip(),
            self.address.port(),
            pooler.ip(),
            pooler.port()
        );
        let mut command = tokio::process::Command::from(self.command("pgbouncer"));
        command.arg(self.write("pgbouncer.ini", &settings)).stderr(Stdio::null());
        let process = command.kill_on_drop(true).spawn().expect("pgbouncer must be on PATH");
        let url = self.url_at(pooler);
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = Postgres::new(&url).unwrap().connect().await {
            assert!(Instant::now() < deadline, "{error:?}");
            sleep(Duration::from_millis(50)).await;
        }
        (process, url)
    }

    /// Cancels the commits that wait for a standby, or terminates their sessions, for as long as
    /// the future is polled. `function` is `pg_cancel_backend` or `pg_terminate_backend`.
    pub(crate) async fn interrupt_waits(&self, function: &str) -> ! {
        let client = self.client().await;
        let sql =
            format!("SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
        loop {
            client.batch_execute(&sql).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn client(&self) -> Client {
        Postgres::new(&self.url()).unwrap().connect().await.unwrap()
    }

    /// Starts the server, and waits until it accepts connections.
    pub(crate) async fn run(&mut self) {
        let (log, deadline) = (self.dir.path().join("log"), Instant::now() + TIMEOUT);
        let database = Postgres::new(&self.url()).unwrap();
        loop {
            // The server exits if killed processes still have its shared memory.
            if self.process.as_mut().is_none_or(|process| process.try_wait().unwrap().is_some()) {
                let mut postgres = self.command("postgres");
                postgres.args(["-D", "data"]).stderr(fs::File::create(&log).unwrap());
                self.process = Some(postgres.spawn().expect("postgres must be on PATH"));
            }
            sleep(Duration::from_millis(50)).await;
            let Err(error) = database.connect().await else { return };
            assert!(Instant::now() < deadline, "{error:?}: {}", fs::read_to_string(&log).unwrap());
        }
    }

    /// Kills all of the server's processes with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.signal("-KILL");
        self.process.take().unwrap().wait().unwrap();
    }

    pub(crate) fn pause(&self) {
        self.signal("-STOP");
    }

    pub(crate) fn resume(&self) {
        self.signal("-CONT");
    }

    /// Signals the server and its children, each of which has its own process group.
    fn signal(&self, signal: &str) {
        let Some(process) = &self.process else { return };
        let parent = process.id().to_string();
        // A stopped server neither starts nor reaps children, so their ids stay valid.
        let _ = Command::new("kill").args(["-STOP", &parent]).status();
        let children = Command::new("pgrep").args(["-P", &parent]).output().unwrap().stdout;
        let children = std::str::from_utf8(&children).unwrap().lines();
        let _ = Command::new("kill").arg(signal).args(children).arg(&parent).status();
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        self.resume();
        if let Some(mut process) = self.process.take() {
            // Unlike SIGKILL, this ends the children and frees the shared memory.
            let _ = Command::new("kill").args(["-QUIT", &process.id().to_string()]).status();
            let _ = process.wait();
        }
    }
}
