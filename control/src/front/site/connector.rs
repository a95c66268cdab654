//! Connections to edges for the HTTP client of `site`: over TLS, if this front door has an identity.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use meridian_control_node::identity::Identity;
use meridian_control_node::stream::Stream;
use meridian_control_node::sys;
use meridian_control_tls::node_role::NodeRole;
use tokio::time::timeout;
use tower_service::Service;

/// How often a silent connection is asked whether the edge's machine is still there.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// Headers of a response: the most that `origin.max_headers` allows, and those that edges add.
pub(super) const MAX_HEADERS: usize = 1_024 + 128;

/// Connects to edges.
#[derive(Debug, Clone)]
pub(super) struct Connector {
    pub(super) identity: Identity,
    /// Time limit of a connection.
    pub(super) limit: Duration,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, edge: Uri) -> Self::Future {
        let Self { identity, limit } = self.clone();
        Box::pin(async move {
            let port = edge.port_u16().unwrap_or(80);
            let address = format!("{}:{port}", edge.host().unwrap_or_default());
            let dial = || async {
                let stream = sys::connect(&address).await?;
                sys::keep_alive(&stream, KEEP_ALIVE)?;
                Ok(stream)
            };
            let connecting = identity.connect_by(&address, NodeRole::Edge, dial);
            let connected = timeout(limit, connecting).await;
            connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map(TokioIo::new)
        })
    }
}
