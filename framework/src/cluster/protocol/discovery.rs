//! Node discovery, from a fixed list or a DNS name.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor_journal::{Env, Transport};
use futures_util::future::{BoxFuture, join_all};

use super::peer_filter::PeerFilter;
use crate::{
    config::Config,
    net::lookup::{Lookup, limited},
    support::task::Backoff,
};

/// An error from a discovery source. The lookup is retried later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{source_name}: {reason}")]
pub struct DiscoveryError {
    /// The discovery source that failed.
    pub source_name: String,
    /// The cause of the failure.
    pub reason: String,
}

/// A source of other nodes' addresses. It is polled repeatedly, so its results can change.
pub trait Discovery: Send + Sync + 'static {
    /// Returns addresses in the form `HOST:PORT`, which may include this node's own.
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>>;
}

/// A fixed list of addresses.
pub struct Fixed(pub Vec<String>);

impl Discovery for Fixed {
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>> {
        let seeds = self.0.clone();
        Box::pin(async move { Ok(seeds) })
    }
}

/// A DNS resolver, injected into [`Dns`].
pub trait Resolve: Send + Sync + 'static {
    /// Returns the IP addresses of a host, from its A and AAAA records, as strings.
    fn addresses(&self, host: String) -> BoxFuture<'static, Result<Vec<String>, String>>;

    /// Returns the host and port of each target of an SRV record, in priority order.
    fn services(&self, name: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>>;
}

/// DNS-based discovery. The name is either `HOST:PORT`, where every address of the host is a node,
/// or the name of an SRV record.
pub struct Dns {
    name: String,
    resolver: Arc<dyn Resolve>,
}

impl Dns {
    /// Creates a source that looks up this name.
    #[must_use]
    pub fn new(name: impl Into<String>, resolver: Arc<dyn Resolve>) -> Self {
        Self { name: name.into(), resolver }
    }
}

impl Discovery for Dns {
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>> {
        let (name, resolver) = (self.name.clone(), self.resolver.clone());
        Box::pin(async move {
            let found = match name.rsplit_once(':') {
                Some((host, port)) => {
                    let ips = limited(resolver.addresses(host.to_owned())).await;
                    ips.map(|ips| ips.iter().map(|ip| join(ip, port)).collect())
                }
                None => {
                    let targets = limited(resolver.services(name.clone())).await;
                    let text = |(host, port): &(String, u16)| join(host, &port.to_string());
                    targets.map(|targets| targets.iter().map(text).collect())
                }
            };
            found.map_err(|reason| DiscoveryError {
                source_name: format!("the DNS name {name}"),
                reason,
            })
        })
    }
}

fn join(host: &str, port: &str) -> String {
    let host = host.trim_end_matches('.');
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(feature = "dns")]
mod hickory {
    use futures_util::future::BoxFuture;
    use hickory_resolver::{Resolver, TokioResolver, proto::rr::RData};

    use super::Resolve;

    /// The number of name servers that `resolv.conf` can list.
    const MAX_NAME_SERVERS: usize = 3;

    /// A resolver that uses the operating system's DNS configuration. It does not cache: every call
    /// is a new lookup.
    pub struct SystemResolver;

    fn resolver() -> Result<TokioResolver, String> {
        let mut builder = Resolver::builder_tokio().map_err(|error| error.to_string())?;
        // By default, two servers are queried at a time, and two dead ones use up the time limit.
        builder.options_mut().num_concurrent_reqs = MAX_NAME_SERVERS;
        builder.build().map_err(|error| error.to_string())
    }

    impl Resolve for SystemResolver {
        fn addresses(&self, host: String) -> BoxFuture<'static, Result<Vec<String>, String>> {
            Box::pin(async move {
                let found = resolver()?.lookup_ip(host).await.map_err(|error| error.to_string())?;
                Ok(found.iter().map(|ip| ip.to_string()).collect())
            })
        }

        fn services(&self, name: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>> {
            Box::pin(async move {
                let found =
                    resolver()?.srv_lookup(name).await.map_err(|error| error.to_string())?;
                let mut rows = Vec::new();
                for record in found.answers() {
                    if let RData::SRV(srv) = &record.data {
                        rows.push((srv.priority, srv.target.to_string(), srv.port));
                    }
                }
                rows.sort();
                Ok(rows.into_iter().map(|(_, host, port)| (host, port)).collect())
            })
        }
    }
}

#[cfg(feature = "dns")]
pub use hickory::SystemResolver;

/// Returns the discovery sources that a configuration specifies.
#[must_use]
pub fn configured(config: &Config) -> Vec<Arc<dyn Discovery>> {
    let discovery = &config.discovery;
    let seeds: Arc<dyn Discovery> = Arc::new(Fixed(discovery.seeds.clone()));
    #[cfg(feature = "dns")]
    if !discovery.dns.is_empty() {
        return vec![seeds, Arc::new(Dns::new(discovery.dns.clone(), Arc::new(SystemResolver)))];
    }
    vec![seeds]
}

/// The addresses that discovery has found, and the errors of the sources that are failing.
pub(crate) type Discovered = (BTreeSet<String>, Vec<DiscoveryError>);

/// A node's discovery sources and their last known addresses. A slow or failing source keeps its
/// addresses, and does not affect the others.
pub(crate) struct Finder(Vec<Lookup<Vec<String>, DiscoveryError>>);

impl Finder {
    pub(crate) fn new(sources: &[Arc<dyn Discovery>]) -> Self {
        Self(sources.iter().cloned().map(|source| Lookup::new(move || source.find())).collect())
    }

    /// Queries all sources. The result of a slow one is left for a later call.
    pub(crate) async fn find(&mut self) -> Discovered {
        join_all(self.0.iter_mut().map(Lookup::refresh)).await;
        self.known()
    }

    /// Waits for the sources that were too slow for the last [`find`](Self::find).
    pub(crate) async fn finish(&mut self) -> Discovered {
        join_all(self.0.iter_mut().filter(|source| source.is_running()).map(Lookup::finish)).await;
        self.known()
    }

    /// Returns whether a source was too slow for the last [`find`](Self::find).
    pub(crate) fn is_waiting(&self) -> bool {
        self.0.iter().any(Lookup::is_running)
    }

    fn known(&self) -> Discovered {
        let found = self.0.iter().filter_map(Lookup::last).flatten().cloned().collect();
        (found, self.0.iter().filter_map(Lookup::error).cloned().collect())
    }
}

/// Returns a function that gives the delay before the next lookup, with up to 50% of jitter.
pub(crate) fn lookup_delays(config: &Config) -> impl FnMut(&Env) -> Duration + use<> {
    let discovery = &config.discovery;
    let mut backoff = Backoff::from_millis(discovery.retry_min_ms, discovery.retry_max_ms);
    move |env| {
        let delay = backoff.advance().as_millis() as u64;
        Duration::from_millis(delay + env.entropy.next_u64() % (delay / 2 + 1))
    }
}

/// The discovered addresses that are being dialled.
#[derive(Default)]
pub(crate) struct Dialled(pub(crate) BTreeSet<String>);

impl Dialled {
    /// Dials the discovered addresses, and stops dialling those that are no longer discovered and
    /// are useless, such as unreachable ones.
    ///
    /// Nodes behind a DNS name return with new addresses, and the old ones would otherwise be
    /// dialled forever. Members' addresses are always dialled.
    pub(crate) fn follow(
        &mut self,
        found: BTreeSet<String>,
        gate: &PeerFilter,
        is_useless: impl Fn(&str) -> bool,
        is_member: impl Fn(&str) -> bool,
    ) {
        for address in &found {
            gate.reach(address);
        }
        self.0.retain(|address| {
            let keep = found.contains(address) || is_member(address) || !is_useless(address);
            if !keep {
                gate.forget(address);
                // It may have just become a member's address, in which case that code saw it as
                // already dialled.
                if is_member(address) {
                    gate.reach(address);
                }
            }
            keep
        });
        self.0.extend(found);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::Mutex;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::net::mock_transport::{MockTransport, Wire};

    /// The addresses being dialled.
    #[derive(Default)]
    struct Dials(Mutex<BTreeSet<String>>);

    impl MockTransport for Dials {
        fn reach(&self, address: &str) {
            self.0.lock().insert(address.to_owned());
        }

        fn forget(&self, address: &str) {
            self.0.lock().remove(address);
        }
    }

    /// An address is dropped once its DNS name stops returning it.
    #[test]
    fn vanished_addresses_are_no_longer_dialled() {
        let (dials, mut dialled) = (Wire::new(Dials::default()), Dialled::default());
        let gate = PeerFilter::new(dials.clone());
        let of = |names: &str| names.split(' ').map(str::to_owned).collect::<BTreeSet<_>>();
        let is_member = |address: &str| address == "member";
        for (found, linked, left) in [
            ("gone here linked member", "", "gone here linked member"),
            ("here", "linked", "here linked member"),
            ("here", "", "here member"),
        ] {
            dialled.follow(of(found), &gate, |address| address != linked, is_member);
            assert_eq!(*dials.0.lock(), of(left));
        }
    }

    struct Names;

    impl Resolve for Names {
        fn addresses(&self, host: String) -> BoxFuture<'static, Result<Vec<String>, String>> {
            Box::pin(async move {
                match host.as_str() {
                    "nodes.test" => Ok(vec!["10.0.0.1".into(), "fd00::2".into()]),
                    _ => Err("no such name".into()),
                }
            })
        }

        fn services(&self, name: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>> {
            assert_eq!(name, "_raft._tcp.test");
            Box::pin(async { Ok(vec![("a.test.".into(), 1), ("b.test.".into(), 2)]) })
        }
    }

    #[tokio::test]
    async fn dns_discovery_returns_all_addresses() {
        let find = |name: &str| Dns::new(name, Arc::new(Names)).find();
        assert_eq!(find("nodes.test:7").await.expect("known"), ["10.0.0.1:7", "[fd00::2]:7"]);
        assert_eq!(find("_raft._tcp.test").await.expect("known"), ["a.test:1", "b.test:2"]);
        let error = find("other.test:7").await.expect_err("unknown").to_string();
        assert_eq!(error, "the DNS name other.test:7: no such name");
    }

    #[tokio::test]
    async fn failing_source_does_not_affect_others() {
        let sources: Vec<Arc<dyn Discovery>> = vec![
            Arc::new(Dns::new("other.test:7", Arc::new(Names))),
            Arc::new(Fixed(vec!["a:1".into(), "b:2".into()])),
        ];
        let (found, errors) = Finder::new(&sources).find().await;
        assert_eq!((found.len(), errors.len()), (2, 1));
    }

    /// A resolver whose lookups take 10 s. Only the first one succeeds.
    struct Failing(Mutex<Option<Vec<String>>>);

    impl Resolve for Failing {
        fn addresses(&self, _: String) -> BoxFuture<'static, Result<Vec<String>, String>> {
            let found = self.0.lock().take();
            Box::pin(async {
                sleep(Duration::from_secs(10)).await;
                found.ok_or_else(|| "no server responds".to_owned())
            })
        }

        fn services(&self, _: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>> {
            unreachable!("the name has a port")
        }
    }

    /// A dead name server must not keep a node or client from dialing its seeds.
    #[tokio::test(start_paused = true)]
    async fn slow_source_delays_no_other_and_keeps_its_addresses() {
        let resolver = Arc::new(Failing(Mutex::new(Some(vec!["127.0.0.2".into()]))));
        let sources: [Arc<dyn Discovery>; 2] =
            [Arc::new(Dns::new("nodes.test:7", resolver)), Arc::new(Fixed(vec!["a:1".into()]))];
        let (mut finder, began) = (Finder::new(&sources), Instant::now());
        assert_eq!(finder.find().await, (["a:1".to_owned()].into(), vec![]));
        assert!(finder.is_waiting() && began.elapsed() < Duration::from_secs(1));

        let both = BTreeSet::from(["a:1".to_owned(), "127.0.0.2:7".to_owned()]);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(finder.find().await, (both.clone(), vec![]));
        assert_eq!(finder.find().await, (both.clone(), vec![]), "the next lookup is running");
        let (found, errors) = finder.finish().await;
        assert_eq!((found, errors.len()), (both, 1));
    }
}
