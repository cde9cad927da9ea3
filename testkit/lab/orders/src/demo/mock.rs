//! The HTTP server of a mock external service.

use std::{future::pending, sync::Arc};

use axum::{Router, routing::MethodRouter};
use duractor_admin::http::{Bounds, serve};
use parking_lot::{Mutex, MutexGuard};
use tokio::{net::TcpListener, task::JoinHandle};

use crate::Result;

/// A server with the state `S`. It stops when dropped.
pub struct Mock<S> {
    /// Its URL.
    pub url: String,
    state: Arc<Mutex<S>>,
    server: JoinHandle<()>,
}

impl<S: Send + 'static> Mock<S> {
    /// Serves every path with `handler`, on a free port.
    pub(super) async fn serve(state: S, handler: MethodRouter<Arc<Mutex<S>>>) -> Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let url = format!("http://{}/", listener.local_addr()?);
        let state = Arc::new(Mutex::new(state));
        let routes = Router::new().fallback_service(handler.with_state(state.clone()));
        let server = tokio::spawn(serve(listener, routes, Bounds::default(), pending()));
        Ok(Self { url, state, server })
    }

    /// Locks and returns the state.
    pub fn state(&self) -> MutexGuard<'_, S> {
        self.state.lock()
    }
}

impl<S> Drop for Mock<S> {
    fn drop(&mut self) {
        self.server.abort();
    }
}
