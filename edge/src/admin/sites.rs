//! `GET /v1/sites/{name}`: the current configuration of a site, from the control plane or from the
//! edge's file. Its secrets are encrypted if this edge has an encryption key. Otherwise they are
//! replaced by placeholders, unless `?secrets=stored` requests them in order to move the site to
//! the control plane.
//!
//! `POST /v1/sites/{name}/preview`: what another version of it would purge.

use http::{Method, Response, StatusCode};
use meridian_config::edge::site_json::without_defaults;
use meridian_config::shared::Scope;
use meridian_control_tls::encrypted_sites::encrypt_secrets;
use meridian_control_tls::redacted_sites::redact;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::respond::problem;

use crate::admin::handlers::{Admin, AsyncCall, SyncCall, auth_error_response, json_response};
use crate::admin::purges::read_json;
use crate::admin::traffic::{bad_request, into_response, run_blocking};

impl Admin {
    pub(super) async fn preview_site(self, call: AsyncCall) -> Response<Body> {
        let AsyncCall { request, name, .. } = call;
        if let Err(denial) = self.authorize(request.headers(), Scope::Operate) {
            return auth_error_response(&Method::POST, &denial);
        }
        let preview = async {
            let value = read_json(request.into_body()).await.map_err(bad_request)?;
            let preview = run_blocking(move || self.sites.preview_site(&self.edge, &name, value));
            preview
                .await?
                .map_err(|detail| (StatusCode::UNPROCESSABLE_ENTITY, "invalid_value", detail))
        };
        into_response(&Method::POST, preview.await)
    }

    pub(super) fn get_site(&self, call: &SyncCall<'_>) -> Response<Body> {
        if let Err(denial) = self.authorize(call.headers, Scope::Operate) {
            return auth_error_response(call.method, &denial);
        }
        let sites = self.edge.sites.load();
        match sites.by_name(call.name) {
            Some(site) => {
                let mut config = without_defaults(&site.config);
                if let Some(keyring) = self.edge.secrets.keyring() {
                    encrypt_secrets(keyring, call.name, &mut config);
                } else if call.query != "secrets=stored" {
                    redact(&mut config);
                }
                json_response(&config)
            }
            None => {
                let detail = format!("this edge has no site {}", call.name);
                problem(call.method, StatusCode::NOT_FOUND, "not_found", &detail)
            }
        }
    }
}
