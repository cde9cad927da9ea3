//! The HTTP server of a mock external service.

use std::{future::pending, net::SocketAddr, sync::Arc};

use axum::{Router, routing::MethodRouter};
use parking_lot::{Mutex, MutexGuard};
use tokio::{net::TcpListener, task::JoinHandle};

use crate::connections::{Bounds, serve};

/// A server with the state `S`. It stops when dropped.
pub struct Mock<S> {
    /// The listening address.
    pub address: SocketAddr,
    state: Arc<Mutex<S>>,
    server: JoinHandle<()>,
}

impl<S: Send + 'static> Mock<S> {
    /// Serves every path with `handler`, on a free port.
    pub(super) async fn serve(
        state: S,
        handler: MethodRouter<Arc<Mutex<S>>>,
    ) -> Result<Self, String> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(|e| e.to_string())?;
        let address = listener.local_addr().map_err(|error| error.to_string())?;
        let state = Arc::new(Mutex::new(state));
        let routes = Router::new().fallback_service(handler.with_state(state.clone()));
        let server = tokio::spawn(serve(listener, routes, Bounds::default(), pending()));
        Ok(Self { address, state, server })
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
