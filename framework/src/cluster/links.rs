//! The TCP implementation of a cluster node's links.

use std::{sync::Arc, time::Duration};

use duractor_journal::{Env, Member, Timestamp, Transport};
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;

use super::{
    controller::context::ClusterContext,
    model::error::ClusterError,
    protocol::{
        connect::{Connect, NoNetwork},
        discovery::{self, Discovery, DiscoveryError},
    },
    reload::{Reloader, deny_list, tls_files},
};
use crate::{
    config::Config,
    net::{
        host::{Host, system_resolver},
        link::{Certificates, LinkConfig, LinkTraffic, Links, Security, Validity, expiry_problems},
    },
    support::task::{AbortOnDrop, spawn},
};

/// The interval between certificate expiry checks.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A transport factory for the configured TCP links. It follows the configuration's files from
/// `connect` to `disconnect`, so also while a node waits to be admitted.
pub(super) struct TcpConnector {
    env: Env,
    reloader: Arc<Reloader>,
    /// The listen address, which may be a host name. `None` for a node without links.
    listen: Option<tokio::sync::Mutex<Host>>,
    now: Mutex<Option<Arc<Links>>>,
    reloading: Mutex<Option<AbortOnDrop>>,
}

/// Returns the configured transport factory: mutual TLS, or no links if there are neither
/// certificates nor other nodes.
pub(super) fn configured(config: &Config, env: &Env) -> Result<Arc<dyn Connect>, ClusterError> {
    let has_links = !config.tls.key.as_os_str().is_empty() || config.net.insecure;
    // Other nodes can join through the database at any time.
    if !has_links && (!is_alone(config) || !config.journal.url.is_empty()) {
        return Err(ClusterError::Links {
            reason: "set tls.ca, tls.cert and tls.key; or, only for nodes on a single machine, \
                     net.insecure"
                .into(),
        });
    }
    Ok(Arc::new(TcpConnector {
        env: env.clone(),
        reloader: Reloader::new(config, env),
        listen: has_links.then(|| Host::new(&config.net.listen, system_resolver()).into()),
        now: Mutex::default(),
        reloading: Mutex::default(),
    }))
}

/// Returns whether the configuration names no other nodes.
pub(super) fn is_alone(config: &Config) -> bool {
    let discovery = &config.discovery;
    discovery.seeds.is_empty() && discovery.dns.is_empty()
}

/// Returns the configured discovery sources, with seeds that follow a reloaded configuration.
pub(super) fn discovery(config: &Config, connect: &Arc<dyn Connect>) -> Vec<Arc<dyn Discovery>> {
    let mut sources = discovery::configured(config);
    // The seeds are always the first source.
    sources[0] =
        Arc::new(Seeds { first: config.discovery.seeds.clone(), connect: connect.clone() });
    sources
}

struct Seeds {
    first: Vec<String>,
    connect: Arc<dyn Connect>,
}

impl Discovery for Seeds {
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>> {
        let reloaded = self.connect.reloaded();
        let seeds = reloaded.as_ref().map_or(&self.first, |config| &config.discovery.seeds);
        std::future::ready(Ok(seeds.clone())).boxed()
    }
}

impl TcpConnector {
    fn now(&self) -> Option<Arc<Links>> {
        self.now.lock().clone()
    }

    async fn start(&self, me: Member) -> Result<Option<Arc<Links>>, ClusterError> {
        let Some(listen) = &self.listen else { return Ok(None) };
        let links_error = |reason: String| ClusterError::Links { reason };
        let found = listen.lock().await.addresses().await;
        let config = self.reloader.config();
        let name = &config.net.listen;
        let listen =
            found.map_err(|error| links_error(format!("net.listen = {name}: {error}")))?[0];
        let security = if config.net.insecure {
            Security::Insecure
        } else {
            Security::Tls(tls_files(&config))
        };
        let mut links = LinkConfig::new(me, config.cluster.name.clone(), listen, security);
        links.env = self.env.clone();
        links.silence_ms = config.timing.peer_timeout_ms;
        links.max_clients = config.net.max_clients;
        links.heartbeat_ms = (links.silence_ms / 5).clamp(1, 24_000);
        let links = Links::start_with(links, deny_list(&config), config.net_compress).await;
        links.map(Some).map_err(|error| links_error(error.to_string()))
    }
}

impl Connect for TcpConnector {
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>> {
        Box::pin(async move {
            self.disconnect().await;
            let links = self.start(me).await?;
            self.now.lock().clone_from(&links);
            let reloading = spawn(self.reloader.clone().run(links.clone()).boxed());
            *self.reloading.lock() = Some(AbortOnDrop::new(&reloading));
            match links {
                Some(links) => Ok(links as Arc<dyn Transport>),
                None => NoNetwork.connect(me).await,
            }
        })
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.reloading.lock().take();
            let links = self.now.lock().take();
            if let Some(links) = links {
                links.shutdown().await;
            }
        })
    }

    fn address(&self) -> Option<String> {
        self.now().map(|links| links.address().to_string())
    }

    fn valid_until(&self) -> Option<Timestamp> {
        self.now()?.valid_until()
    }

    fn unreached(&self, address: &str) -> Option<String> {
        self.now()?.unreached(address)
    }

    fn is_resolving(&self, address: &str) -> bool {
        self.now().is_some_and(|links| links.is_resolving(address))
    }

    fn mark_foreign(&self, peer: Member, session: u64) {
        if let Some(links) = self.now() {
            links.mark_foreign(peer, session);
        }
    }

    fn certificates(&self) -> Option<Certificates> {
        self.now()?.certificates()
    }

    fn traffic(&self) -> Vec<LinkTraffic> {
        self.now().map(|links| links.traffic()).unwrap_or_default()
    }

    fn reloaded(&self) -> Option<Arc<Config>> {
        self.reloader.reloaded()
    }

    fn problems(&self) -> Vec<String> {
        self.reloader.problems()
    }
}

/// Reports certificates whose renewal is overdue. Established links survive expiry, so it would
/// otherwise show only when a node starts or a link breaks.
pub(super) async fn watch_certificate(shared: Arc<ClusterContext>) {
    while let Some(not_after) = shared.connect.valid_until() {
        let (own, ca) = match shared.connect.certificates() {
            Some(certificates) => (certificates.own, certificates.ca),
            None => (Validity { not_before: Timestamp(0), not_after }, None),
        };
        for (about, what) in expiry_problems(own, ca, shared.env.clock.now()) {
            shared.problem(about, what);
        }
        tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
    }
}
