//! A connection to an edge for one client connection that logs in with NTLM or Negotiate.
//!
//! The edge pins an origin connection to it. It never enters the pool, and ends with the client's connection.

use http::request::Parts;
use http::{HeaderValue, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use meridian_control_node::connection_auth::DEDICATED;
use meridian_control_node::liveness::Liveness;
use meridian_control_wire::problem::ErrorCode;
use tokio::task::JoinSet;
use tower_service::Service;

use crate::front::site::connector::{Connector, MAX_HEADERS};
use crate::front::site::fields::build_request;
use crate::front::site::upload::Lent;
use crate::net::refusal::Refusal;

/// See the module.
pub(super) struct Dedicated {
    sender: SendRequest<Lent>,
    pub(super) liveness: Liveness,
    /// Drives the connection; ends with it.
    _driver: JoinSet<()>,
}

impl Dedicated {
    /// Connects to the edge at `authority`.
    pub(super) async fn open(
        connector: &Connector,
        authority: &str,
        liveness: Liveness,
    ) -> Option<Self> {
        let edge: Uri = format!("http://{authority}").parse().ok()?;
        let stream = connector.clone().call(edge).await.ok()?;
        let (sender, connection) =
            Builder::new().max_headers(MAX_HEADERS).handshake(stream).await.ok()?;
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "a dedicated connection to an edge failed");
            }
        });
        Some(Self { sender, liveness, _driver: driver })
    }

    /// Waits until the last response has ended. `None`: the connection is closed.
    pub(super) async fn ready(mut self) -> Option<Self> {
        self.sender.ready().await.ok().map(|()| self)
    }

    pub(super) async fn send(
        &mut self,
        head: &Parts,
        target: Uri,
        body: Lent,
    ) -> Result<Response<Incoming>, Refusal> {
        let mut request = build_request(head, target, body);
        request.headers_mut().insert(DEDICATED, HeaderValue::from_static("yes"));
        self.sender.send_request(request).await.map_err(|error| {
            Refusal::new(
                ErrorCode::UpstreamUnreachable,
                format!("the edge closed the connection: {error}"),
            )
        })
    }
}
