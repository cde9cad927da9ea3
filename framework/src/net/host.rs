//! The socket addresses of a `HOST:PORT`, which stay usable while the name servers are not.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::sleep;

use super::lookup::{Lookup, limited};

/// The delay before a failed lookup is repeated to verify remembered addresses.
const VERIFY_RETRY_DELAY: Duration = Duration::from_secs(1);
const NO_ADDRESS: &str = "the host name resolves to no address";

/// A function that resolves a `HOST:PORT`.
pub(crate) type Resolver =
    Arc<dyn Fn(String) -> BoxFuture<'static, Result<Vec<SocketAddr>, String>> + Send + Sync>;

/// Returns the operating system's resolver.
pub(crate) fn system_resolver() -> Resolver {
    Arc::new(|address| {
        Box::pin(async move {
            let found = tokio::net::lookup_host(address).await;
            found.map(Iterator::collect).map_err(|error| error.to_string())
        })
    })
}

/// A `HOST:PORT` and its last known addresses.
pub(crate) struct Host {
    name: String,
    lookup: Lookup<Vec<SocketAddr>, String>,
    /// Whether the addresses last returned were remembered from an earlier lookup.
    is_stale: bool,
}

impl Host {
    pub(crate) fn new(name: &str, resolver: Resolver) -> Self {
        let address = name.to_owned();
        let query = move || {
            let non_empty = |found: Vec<_>| {
                if found.is_empty() { Err(NO_ADDRESS.to_owned()) } else { Ok(found) }
            };
            limited(resolver(address.clone())).map(move |found| found.and_then(non_empty)).boxed()
        };
        Self { name: name.to_owned(), lookup: Lookup::new(query), is_stale: false }
    }

    /// Looks the name up and returns at least one address. If the lookup is slow or fails, returns
    /// the last known addresses; it waits for the lookup only if there are none.
    pub(crate) async fn addresses(&mut self) -> Result<Vec<SocketAddr>, String> {
        match self.lookup.last() {
            Some(_) => self.lookup.refresh().await,
            None => self.lookup.finish().await,
        }
        let error = self.lookup.error().map(String::as_str);
        let known = self.lookup.last().ok_or(error.unwrap_or(NO_ADDRESS))?;
        let is_stale = error.is_some() || self.lookup.is_running();
        if is_stale && !self.is_stale {
            tracing::warn!(
                address = self.name,
                error,
                "host name lookup is slow or failed; using the last known addresses"
            );
        }
        self.is_stale = is_stale;
        Ok(known.clone())
    }

    /// Waits until a lookup shows that `used`, a remembered address, no longer belongs to the host.
    /// Another node may have that address by now. Never completes if the address is up to date.
    pub(crate) async fn moved_from(&mut self, used: SocketAddr) {
        while self.is_stale {
            self.lookup.finish().await;
            if self.lookup.error().is_some() {
                sleep(VERIFY_RETRY_DELAY).await;
            } else {
                self.is_stale = false;
            }
        }
        if self.lookup.last().is_some_and(|known| known.contains(&used)) {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::{Instant, timeout};

    use super::*;

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    /// Returns a host whose lookups each take some seconds and then return a port or fail. A lookup
    /// beyond those listed panics.
    fn host(lookups: Vec<(u64, Option<u16>)>) -> Host {
        let lookups = Mutex::new(lookups.into_iter());
        let resolver: Resolver = Arc::new(move |_| {
            let (delay, port) = lookups.lock().next().expect("no further lookup");
            Box::pin(async move {
                sleep(secs(delay)).await;
                port.map(|port| vec![at(port)]).ok_or_else(|| "no server responds".to_owned())
            })
        });
        Host::new("node.test:1", resolver)
    }

    /// Resolvers wait 5 s for each name server, so the lookup timeout must cover every server and
    /// retry.
    #[tokio::test(start_paused = true)]
    async fn lookup_outlasts_dead_name_servers() {
        for delay in [5, 10, 30] {
            assert_eq!(host(vec![(delay, Some(1))]).addresses().await, Ok(vec![at(1)]));
        }
        let mut host = host(vec![(100_000, None), (0, None), (0, Some(1))]);
        assert!(host.addresses().await.unwrap_err().contains("took more than 120 s"));
        assert_eq!(host.addresses().await.unwrap_err(), "no server responds");
        assert_eq!(host.addresses().await, Ok(vec![at(1)]));
    }

    #[tokio::test(start_paused = true)]
    async fn last_known_address_is_used_until_a_lookup_succeeds() {
        let mut host = host(vec![(0, Some(1)), (0, None), (10, Some(2)), (0, Some(3))]);
        let began = Instant::now();
        for _ in 0..20 {
            assert_eq!(host.addresses().await, Ok(vec![at(1)]));
        }
        assert!(began.elapsed() < secs(1), "callers waited for the slow lookup");
        sleep(secs(10)).await;
        assert_eq!(host.addresses().await, Ok(vec![at(2)]));
        assert_eq!(host.addresses().await, Ok(vec![at(3)]), "a fast lookup is used at once");
    }

    #[tokio::test(start_paused = true)]
    async fn remembered_address_is_verified() {
        for (port, has_moved) in [(1, false), (2, true)] {
            let mut host = host(vec![(0, Some(1)), (10, None), (10, Some(port))]);
            host.addresses().await.unwrap();
            assert!(timeout(secs(60), host.moved_from(at(1))).await.is_err(), "up to date");
            host.addresses().await.unwrap();
            assert_eq!(timeout(secs(60), host.moved_from(at(1))).await.is_ok(), has_moved);
        }
    }
}
