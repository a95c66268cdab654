//! `GET /v1/sites/{name}`: the configuration that a site has now, from the control plane or from the
//! edge's file. Its secrets are sealed, if this edge has a seal file; without one they are placeholders, unless
//! `?secrets=stored` asks for them in order to move the site to the control plane.

use http::{Response, StatusCode};
use meridian_config::edge::site_value::without_defaults;
use meridian_config::shared::Scope;
use meridian_control_tls::redacted_sites::redact;
use meridian_control_tls::sealed_sites::conceal;

use crate::admin::handlers::{Admin, Call, as_json, denied};
use crate::downstream::body::Body;
use crate::respond::problem;

impl Admin {
    pub(super) fn site(&self, call: &Call<'_>) -> Response<Body> {
        if let Err(denial) = self.authorize(call.fields, Scope::Operate) {
            return denied(call.method, &denial);
        }
        let sites = self.edge.sites.load();
        match sites.named(call.name) {
            Some(site) => {
                let mut shown = without_defaults(&site.config);
                if let Some(seals) = self.edge.secrets.seals() {
                    conceal(seals, call.name, &mut shown);
                } else if call.query != "secrets=stored" {
                    redact(&mut shown);
                }
                as_json(&shown)
            }
            None => {
                let detail = format!("this edge has no site {}", call.name);
                problem(call.method, StatusCode::NOT_FOUND, "not_found", &detail)
            }
        }
    }
}
