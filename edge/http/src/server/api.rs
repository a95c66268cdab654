//! One listener type for the control, admin and console APIs.
//!
//! [`serve`] compiles an HTTP/1 and an HTTP/2 server for each type of service. APIs can afford a dynamic call for each
//! request, so they share one.

use std::sync::Arc;

use http::Request;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::response::{ApiResponse, Body};
use meridian_control_node::sys::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::client_body::ClientBody;
use crate::server::connection::Connection;
use crate::server::service::HttpService;
use crate::server::service_listener::{ListenerConfig, serve};

/// Handles the requests of an API.
pub trait ApiHandler: Send + Sync + 'static {
    /// Handles `request` from `connection`. The future must enforce its own timeout, and is dropped
    /// if the client disconnects.
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'_, ApiResponse>;
}

/// Like [`serve`], for an API.
pub fn serve_api(
    listener: TcpListener,
    config: ListenerConfig,
    handler: Arc<dyn ApiHandler>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(serve(listener, config, handler, stop))
}

impl HttpService for Arc<dyn ApiHandler> {
    type Body = Body;

    async fn call(self, request: Request<ClientBody>, connection: Arc<Connection>) -> ApiResponse {
        self.handle_request(request, connection).await
    }
}
