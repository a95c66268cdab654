//! `POST /v1/reload` and `POST /v1/upgrade`.

use bytes::Bytes;
use http::Response;
use meridian_config::shared::Scope;
use meridian_control_node::reload::build_reload_response;
use meridian_control_node::upgrade;
use meridian_edge_proxy::downstream::body::Body;

use crate::admin::handlers::{Admin, AsyncCall, auth_error_response};

impl Admin {
    pub(super) async fn reload(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        let actor = match self.authorize(call.request.headers(), Scope::Operate) {
            Ok(actor) => actor,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        build_reload_response::<Bytes>(self.reloader.reload_async(actor).await).map(Body::full)
    }

    pub(super) async fn upgrade(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        let actor = match self.authorize(call.request.headers(), Scope::Operate) {
            Ok(actor) => actor,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        upgrade::handle_upgrade::<Bytes>(actor).await.map(Body::full)
    }
}
