//! A separate listener for other replicas, so that many requests to the API do not block the
//! replication.

use std::future::ready;
use std::sync::Arc;

use http::Request;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::response::ApiResponse;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::api::ApiHandler;
use meridian_edge_http::server::connection::Connection;

use crate::api::Api;

/// Serves only the `/raft/` endpoints of [`Api`].
#[derive(Debug)]
pub(crate) struct ReplicaApi(pub(crate) Api);

impl ApiHandler for ReplicaApi {
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'_, ApiResponse> {
        if request.uri().path().starts_with("/raft/") {
            return self.0.handle_request(request, connection);
        }
        let detail = "this listener is for other control replicas: use the API listener";
        Box::pin(ready(ApiError::new(ErrorCode::NotFound, detail).into_response()))
    }
}
