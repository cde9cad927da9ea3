//! [`Admin`], which connects the routes, the server and the node.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use axum::{
    Extension, Router,
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use duractor::{
    Env, Node, NodeBuilder,
    config::{AdminSection, Config, Loader, Reloadable, Watcher},
    restore::Restorer,
};
use duractor_backup::{Backup, BackupSetup, site::Site};
use duractor_journal::wait::spawn;
use futures_util::{FutureExt, future::BoxFuture};
use sd_notify::NotifyState;
use tokio::{net::TcpListener, sync::oneshot, time::sleep};

use crate::{
    access::Users,
    api::ErrorCode,
    context::{Context, Policy, Shared},
    dashboard,
    error::{AdminError, ApiError},
    http::{Bounds, connections::Evict, is_loopback, server::serve_with, tls::ServerTls},
    machine::{self, Sample},
    prometheus,
    registry::{Install, Registry, admit, observed},
    routes::{self, Document, readiness},
    site_link::HttpLink,
    webhook::{self, Webhook},
};

/// The admin server's connections must leave file descriptors for the log.
const BOUNDS: Bounds = Bounds { count: 256, head: Duration::from_secs(30) };

/// An extension of [`NodeBuilder`] that starts the node together with its admin server.
pub trait WithAdmin {
    /// Starts the node, and serves the admin API on `admin.listen` until the node has shut down.
    ///
    /// The `admin.*` settings come from the node's configuration or, if the builder has none, from
    /// the environment, as do its [storage settings](NodeBuilder::storage) in that case. If
    /// `admin.listen` is empty, no port is opened, but other nodes can still report on this one.
    /// The probes are served while the node is starting.
    ///
    /// # Errors
    ///
    /// Returns an error if the settings are invalid, the port cannot be opened, or the node fails
    /// to start.
    fn start_with_admin(self) -> BoxFuture<'static, Result<Node, AdminError>>;
}

impl WithAdmin for NodeBuilder {
    fn start_with_admin(self) -> BoxFuture<'static, Result<Node, AdminError>> {
        let start = async move {
            let mut config = match self.config() {
                Some(config) => config.clone(),
                None => Loader::new().environment().load()?,
            };
            config.node.data_dir = self.data_dir().to_owned();
            let builder = if self.config().is_some() { self } else { self.storage(&config) };
            let admin = Admin::new(config)?;
            admin.listen().await?;
            let node = admin.prepare(builder)?.start().await?;
            admin.attach(&node);
            Ok(node)
        };
        start.boxed()
    }
}

/// A node's admin API. Cheap to clone.
///
/// Create it before the node, so that it records the node's metrics and answers probes during
/// startup. Serve it with [`listen`](Self::listen), mount its [`router`](Self::router), or both,
/// and [`attach`](Self::attach) the node once that has started.
///
/// # Examples
///
/// ```
/// use duractor::{Node, config::Config};
/// use duractor_admin::Admin;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let mut config = Config::default();
/// # config.node.data_dir = dir.path().into();
/// let admin = Admin::new(config.clone())?;
/// let node = Node::builder(config.node.data_dir).start().await?;
/// admin.attach(&node);
/// let app = axum::Router::new().nest("/admin", admin.router());
/// # node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Admin(Arc<Inner>);

struct Inner {
    context: Shared,
    router: Router,
    queries: Vec<Install>,
    tls: Option<Arc<ServerTls>>,
    backups: BackupSetup,
    link: Option<Arc<HttpLink>>,
    /// Completes when this value is dropped.
    dropped: futures_util::future::Shared<oneshot::Receiver<()>>,
    _alive: oneshot::Sender<()>,
}

impl Admin {
    /// Creates the API for the node that has this configuration. `node.data_dir` must be the
    /// node's data directory, which holds the audit log.
    ///
    /// From now on, users, certificates and the [reloadable](Reloadable) settings are reloaded
    /// when their files change and on SIGHUP, which no longer ends the process.
    ///
    /// Unless the process has a global [`metrics`] recorder, this installs one, so that `/metrics`
    /// includes the application's metrics. To use your own recorder, install it first.
    ///
    /// # Errors
    ///
    /// Returns an error if a setting or one of the files is invalid, or if `admin.listen` is beyond
    /// loopback with neither TLS nor `admin.allow_plaintext`.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime.
    pub fn new(config: Config) -> Result<Self, AdminError> {
        let users = Users::load(&config.admin)?;
        let tls = ServerTls::load(&config.admin)?;
        let AdminSection { listen, allow_plaintext, .. } = &config.admin;
        let is_exposed = listen.rsplit_once(':').is_some_and(|(host, _)| !is_loopback(host));
        if is_exposed && tls.is_none() && !allow_plaintext {
            let reason = format!(
                "{listen} is beyond loopback, so tokens would cross the network unencrypted; set \
                 admin.tls_cert and admin.tls_key, or admin.allow_plaintext if a proxy or the \
                 network protects them"
            );
            return Err(AdminError::Setting { key: "admin.listen", reason });
        }
        let backups = BackupSetup::new(&config)?;
        let link = HttpLink::load(&config.site)?.map(Arc::new);
        prometheus::install_recorder();
        Webhook::load(&config.admin)?;
        let data_dir = config.node.data_dir.clone();
        let watcher = Watcher::new(config.clone(), Env::production());
        let policy = Policy { config, users, problems: Vec::new() };
        let context = Context::new(Env::production(), &data_dir, policy);
        context.backup_setup.get_or_init(|| backups.clone());
        let mut registry = Registry::new(context.clone());
        routes::register(&mut registry);
        let (router, document, queries) = registry.finish();
        let document = Document(serde_json::to_vec(&document).unwrap_or_default().into());
        let router =
            router.layer(Extension(document)).route("/dashboard", dashboard::route(&context));
        let tls = tls.map(Arc::new);
        let (_alive, dropped) = oneshot::channel();
        let dropped = dropped.shared();
        let inner =
            Arc::new(Inner { context, router, queries, tls, backups, link, dropped, _alive });
        spawn(Box::pin(keep_reloading(Arc::downgrade(&inner), watcher)));
        Ok(Self(inner))
    }

    /// Returns the routes, to merge into or nest in the application's router. They check tokens
    /// themselves. Client certificates work only with [`listen`](Self::listen). The dashboard is
    /// at `/dashboard`.
    pub fn router(&self) -> Router {
        self.0.router.clone().layer(Extension(self.clone()))
    }

    /// Serves the routes on `admin.listen` and returns the bound address, or does nothing if that
    /// setting is empty. The server runs until the node has shut down and every clone of this value
    /// and its router has been dropped.
    ///
    /// # Errors
    ///
    /// Returns [`AdminError::Listen`] if the port cannot be opened.
    pub async fn listen(&self) -> Result<Option<SocketAddr>, AdminError> {
        let Inner { context, router, tls, dropped, .. } = &*self.0;
        let policy = context.policy();
        let address = &policy.config.admin.listen;
        if address.is_empty() {
            return Ok(None);
        }
        let failed = |source| AdminError::Listen { address: address.clone(), source };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let bound = listener.local_addr().map_err(failed)?;
        if policy.users.is_empty() {
            tracing::warn!(
                "the admin API has no users and rejects all requests except probes; set \
                 DURACTOR_ADMIN_TOKEN or admin.users_file"
            );
        }
        let reject = |code: ErrorCode, what: &'static str| {
            let context = context.clone();
            async move |request: Request| -> ApiError {
                admit(&context, &request.into_parts().0).err().unwrap_or_else(|| code.because(what))
            }
        };
        let not_allowed =
            reject(ErrorCode::MethodNotAllowed, "the route does not have this method");
        let routes = router.clone().route("/", dashboard::route(context));
        let routes = routes.method_not_allowed_fallback(not_allowed);
        let routes =
            routes.fallback(reject(ErrorCode::NotFound, "no such route; see /openapi.json"));
        let stop = dropped.clone().map(drop).boxed();
        spawn(Box::pin(serve_with(listener, tls.clone(), Evict::Strangers, routes, BOUNDS, stop)));
        tracing::info!(address = %bound, tls = tls.is_some(), "the admin API is listening");
        Ok(Some(bound))
    }

    /// Applies `backup.restore_if_empty`, `site.*` and `witness.url` to the node before it starts.
    ///
    /// # Errors
    ///
    /// Fails if the configured encryption key cannot be loaded.
    pub fn prepare(&self, builder: NodeBuilder) -> Result<NodeBuilder, AdminError> {
        Ok(self.0.backups.prepare(builder)?)
    }

    /// Returns the restorer that restores or refuses an empty node, as `backup.restore_if_empty`
    /// says. An application that starts the cluster itself passes it to
    /// [`Cluster::start_or_restore`](duractor::cluster::Cluster::start_or_restore).
    ///
    /// # Errors
    ///
    /// Fails if the configured encryption key cannot be loaded.
    pub fn restorer(&self) -> Result<Option<Arc<dyn Restorer>>, AdminError> {
        Ok(self.0.backups.restorer()?)
    }

    /// Returns the node's backups, if `backup.url` is set and the node is attached.
    pub fn backup(&self) -> Option<&Backup> {
        self.0.context.backup.get()
    }

    /// Returns the node's replication between sites, if `site.name` is set and the node is attached.
    pub fn site(&self) -> Option<&Site> {
        self.0.context.site.get()
    }

    /// Connects the API to its node, and starts the backups and the replication between sites that
    /// are configured. Only the first call has an effect.
    ///
    /// Under systemd, this also reports when the node has become ready and when it begins to stop.
    pub fn attach(&self, node: &Node) {
        let context = &self.0.context;
        let mut is_first = false;
        context.node.get_or_init(|| {
            if let Some(backup) = self.0.backups.start(node) {
                context.backup.get_or_init(|| backup);
            }
            match self.0.link.clone().map(|link| self.0.backups.start_site(node, link)) {
                Some(Ok(site)) => drop(context.site.set(site)),
                Some(Err(error)) => tracing::error!(%error, "cannot replicate between sites"),
                None => {}
            }
            is_first = true;
            node.clone()
        });
        if !is_first {
            return;
        }
        self.0.queries.iter().for_each(|install| install(context, node));
        if let Some(keyring) = node.keyring() {
            let node = node.clone();
            let follow = context.audit.follow(keyring);
            spawn(Box::pin(async move {
                tokio::select! {
                    biased;
                    () = node.stopping() => {}
                    () = follow => {}
                }
            }));
        } else if context.policy().config.encryption.is_enabled() {
            tracing::error!(
                "encryption is configured, but the node's data is not encrypted; pass the \
                 configuration to NodeBuilder::storage"
            );
        }
        webhook::start(context.clone(), node.clone());
        spawn(Box::pin(routes::share_problems(context.clone(), node.clone())));
        spawn(Box::pin(sample_machine(context.clone(), node.clone())));
        let (admin, node) = (self.clone(), node.clone());
        spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = node.stopping() => {}
                () = notify_when_ready(&admin.0.context) => node.stopping().await,
            }
            admin.announce_stop();
            node.stopped().await;
        }));
    }

    /// Sets whether the application is ready, which `/readyz` requires in addition to the node.
    /// The default is `true`. Clear it until the application's own port is open, for example.
    pub fn set_ready(&self, ready: bool) {
        self.0.context.application_ready.store(ready, Relaxed);
    }

    /// Makes `/readyz` fail from now on, so that load balancers stop sending requests. Call it when
    /// the application receives its shutdown signal. [`Node::shutdown`] has the same effect.
    pub fn announce_stop(&self) {
        if self.0.context.stopping.set(()).is_ok() {
            notify_systemd(NotifyState::Stopping);
        }
    }

    /// Makes `duractor doctor` report a weakness of the application's setup, such as routes without
    /// authentication, until the process ends. The cluster's health and the node's readiness do not
    /// change. Every viewer can read the message, which should include the remedy.
    pub fn add_warning(&self, message: impl Into<String>) {
        let warnings = &self.0.context.warnings;
        warnings.lock().insert(message.into());
    }

    /// Records the changes made through the application's own operator routes in the audit log,
    /// under the name `user`. It does not authenticate them.
    ///
    /// As in the admin API, a request with any method but `GET` or `HEAD` is a change, its body is
    /// limited to `admin.max_body_bytes`, and a JSON body can have a `reason`. Unlike there, the
    /// change is made even if it cannot be recorded. Repeated rejections are only counted.
    pub fn audit(&self, user: &'static str, routes: Router) -> Router {
        let record = async move |State(context), request: Request, next: Next| -> Response {
            match request.method().is_safe() {
                true => next.run(request).await,
                false => observed(context, user.to_owned(), request, next).await.into_response(),
            }
        };
        routes.route_layer(axum::middleware::from_fn_with_state(self.0.context.clone(), record))
    }
}

async fn sample_machine(context: Shared, node: Node) {
    loop {
        context.machine.add(Sample::take(&node, &context.free_space.read().await).await);
        if tokio::time::timeout(machine::INTERVAL, node.stopping()).await.is_ok() {
            return;
        }
    }
}

async fn notify_when_ready(context: &Context) {
    while readiness(context).await.is_err() {
        sleep(Duration::from_millis(100)).await;
    }
    crate::logged::forget_warnings();
    notify_systemd(NotifyState::Ready);
}

fn notify_systemd(state: NotifyState) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Reloads settings, users and certificates once a second and on SIGHUP.
async fn keep_reloading(admin: Weak<Inner>, mut watcher: Watcher) {
    loop {
        watcher.tick().await;
        let Some(inner) = admin.upgrade() else { return };
        // A cluster node reports the file's problems itself.
        let problem = watcher.problem().filter(|_| inner.context.cluster().is_err());
        let problem = problem.map(|what| format!("the configuration: {what}"));
        let env = inner.context.env.clone();
        let wanted = watcher.wanted().clone();
        env.offload(move || inner.reload(&wanted, problem)).await;
    }
}

impl Inner {
    /// Puts the settings and the files that they name into effect. Users or certificates that
    /// cannot be loaded stay as they are.
    fn reload(&self, wanted: &Config, problem: Option<String>) {
        let current = self.context.policy();
        let mut config = current.config.clone();
        let mut problems = Vec::from_iter(problem);
        let mut changed = config.merge_reloadable(wanted, Reloadable::AdminLimits);
        let users = match Users::load(&wanted.admin) {
            Ok(users) => {
                changed.extend(config.merge_reloadable(wanted, Reloadable::AdminUsers));
                users
            }
            Err(error) => {
                problems.push(format!("the admin API keeps its previous users: {error}"));
                current.users.clone()
            }
        };
        match (&self.tls, ServerTls::load(&wanted.admin)) {
            (Some(tls), Ok(Some(new))) => {
                tls.replace(new);
                changed.extend(config.merge_reloadable(wanted, Reloadable::AdminCertificates));
            }
            (_, Ok(_)) => {}
            (_, Err(error)) => {
                problems.push(format!("the admin API keeps its previous certificates: {error}"));
            }
        }
        // Until the node is attached, the change stays pending.
        if let Some(node) = self.context.node.get() {
            let limits = config.merge_reloadable(wanted, Reloadable::TenantLimits);
            if !limits.is_empty() {
                node.set_tenant_limits(&config.tenants);
            }
            changed.extend(limits);
        }
        if !changed.is_empty() {
            tracing::info!(keys = changed.join(", "), "reloaded settings");
        }
        if users != current.users {
            tracing::info!("reloaded the users of the admin API");
        }
        for problem in problems.iter().filter(|problem| !current.problems.contains(problem)) {
            tracing::warn!(problem, "cannot reload everything that has changed");
        }
        self.context.set_policy(Policy { config, users, problems });
    }
}
