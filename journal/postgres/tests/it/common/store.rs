//! Running one test on the simulated database and on PostgreSQL.

use duractor::config::{
    Loader,
    backend::{Backend, SharedStorage},
};
use duractor_journal::{Env, JournalError, Member, encryption::Keyring};
use duractor_postgres::{Postgres, simulated::SimulatedDatabase};

use super::{loader, nodes::Site};
use crate::{
    servers::{count, postgres_server::PostgresServer},
    simulated,
};

/// Defines both tests of each function that takes a [`Store`].
macro_rules! on_both {
    ($($test:ident),* $(,)?) => {
        mod simulated {$(
            #[tokio::test(start_paused = true)]
            async fn $test() {
                super::$test(&super::Store::simulated()).await;
            }
        )*}

        mod servers {$(
            #[tokio::test]
            #[ignore = "needs PostgreSQL; .ci/servers installs it"]
            async fn $test() {
                super::$test(&super::Store::server().await).await;
            }
        )*}
    };
}

pub(crate) enum Store {
    Simulated(SimulatedDatabase),
    Server(Box<PostgresServer>),
}

impl Store {
    pub(crate) fn simulated() -> Self {
        Self::Simulated(SimulatedDatabase::new(1))
    }

    pub(crate) async fn server() -> Self {
        Self::Server(Box::new(PostgresServer::start().await))
    }

    pub(crate) fn as_server(&self) -> &PostgresServer {
        let Self::Server(server) = self else { panic!("the database is simulated") };
        server
    }

    pub(crate) fn as_simulated(&self) -> &SimulatedDatabase {
        let Self::Simulated(database) = self else { panic!("the database is not simulated") };
        database
    }

    pub(crate) fn loader(&self) -> Loader {
        match self {
            Self::Simulated(_) => loader(simulated::URL),
            Self::Server(server) => loader(&server.url()),
        }
    }

    pub(crate) fn site(&self) -> Site {
        match self {
            Self::Simulated(database) => simulated::site(database, 1),
            Self::Server(server) => Site::new(server.url()),
        }
    }

    pub(crate) async fn open(
        &self,
        loader: Loader,
        keyring: Option<Keyring>,
    ) -> Result<SharedStorage, JournalError> {
        let config = loader.load().unwrap();
        let number = config.node.number;
        let env = Env::production();
        let mut settings = config.backend_settings();
        settings.keyring = keyring;
        match self {
            Self::Simulated(database) => database.client(number).open(settings, env).await,
            Self::Server(_) => Postgres.open(settings, env).await,
        }
    }

    pub(crate) async fn try_join(
        &self,
        loader: Loader,
        node: u32,
        keyring: Option<Keyring>,
    ) -> Result<SharedStorage, JournalError> {
        let storage = self.open(loader.set("node.number", node.to_string()), keyring).await?;
        storage.leases.join(Member::new(node, 1), String::new()).await.map(|()| storage)
    }

    pub(crate) async fn join(&self, node: u32, keyring: Option<Keyring>) -> SharedStorage {
        self.try_join(self.loader(), node, keyring).await.unwrap()
    }

    /// Returns whether the row of any event or snapshot has this text.
    pub(crate) async fn reveals(&self, text: &str) -> bool {
        let rows = format!(
            "(SELECT header || payload FROM duractor.events UNION ALL
                SELECT state FROM duractor.snapshots) t (bytes) WHERE position('{text}' IN bytes) > 0"
        );
        match self {
            Self::Simulated(database) => database.contains(text.as_bytes()),
            Self::Server(server) => count(server, &rows).await > 0,
        }
    }
}
