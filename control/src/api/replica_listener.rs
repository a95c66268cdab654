//! A separate listener for other replicas, so that many requests to the API do not block the
//! replication.

use std::sync::Arc;

use http::Request;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::listener::answers::Answers;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::response::{Answer, Body};
use meridian_control_wire::problem::ErrorCode;

use crate::api::Api;

/// Answers only what [`Api`] answers under `/raft/`.
#[derive(Debug, Clone)]
pub(crate) struct ForReplicas(pub(crate) Api);

impl Answers for ForReplicas {
    type Body = Body;

    fn answer(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> impl Future<Output = Answer> + Send + 'static {
        let Self(api) = self;
        async move {
            if request.uri().path().starts_with("/raft/") {
                return api.answer(request, connection).await;
            }
            let detail = "this listener is for other control replicas: use the API listener";
            Refusal::new(ErrorCode::NotFound, detail).into_answer()
        }
    }
}
