//! `GET /v1/sites/{name}`: the current configuration of a site, from the control plane or from the
//! edge's file. Its secrets are encrypted if this edge has an encryption key. Otherwise they are
//! replaced by placeholders, unless `?secrets=stored` requests them in order to move the site to
//! the control plane.
//!
//! `GET /v1/sites/{name}/file`: its version in the edge's file.
//!
//! `POST /v1/sites/{name}/preview`: whether this edge would accept another version of it, and what
//! that would purge.
//!
//! `POST /v1/loss-checks`: whether a change or a purge would take a site offline in an outage.

use http::{Method, Response, StatusCode};
use meridian_config::edge::site_json::without_defaults;
use meridian_config::shared::Scope;
use meridian_control_tls::encrypted_sites::encrypt_secrets;
use meridian_control_tls::redacted_sites::{is_redacted, redact};
use meridian_control_wire::selector::Selector;
use meridian_control_wire::site_change::{LossQuery, LossVerdict, SiteInFile};
use meridian_control_wire::site_purge::find_host;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::respond::problem;

use crate::admin::handlers::{Admin, AsyncCall, SyncCall, auth_error_response, json_response};
use crate::admin::purges::read_json;
use crate::admin::traffic::{bad_request, into_response, run_blocking};
use crate::control_plane::function_updates::load_code;
use crate::control_plane::site_updates::outages::{describe_loss, drops_site, probe_outages};

impl Admin {
    pub(super) async fn preview_site(self, call: AsyncCall) -> Response<Body> {
        let AsyncCall { request, name, .. } = call;
        if let Err(denial) = self.authorize(request.headers(), Scope::Operate) {
            return auth_error_response(&Method::POST, &denial);
        }
        let preview = async {
            let value = read_json(request.into_body()).await.map_err(bad_request)?;
            load_code(&self.edge, &name, &value, false).await;
            let preview = run_blocking(move || self.sites.preview_site(&self.edge, &name, value));
            preview
                .await?
                .map_err(|detail| (StatusCode::UNPROCESSABLE_ENTITY, "invalid_value", detail))
        };
        into_response(&Method::POST, preview.await)
    }

    pub(super) async fn check_loss(self, call: AsyncCall) -> Response<Body> {
        let request = call.request;
        if let Err(denial) = self.authorize(request.headers(), Scope::Operate) {
            return auth_error_response(&Method::POST, &denial);
        }
        let verdict = async {
            let query: LossQuery = read_json(request.into_body()).await.map_err(bad_request)?;
            let failing = self.list_failing_sites(&query).await;
            let find = move || failing.into_iter().find(|name| self.purges_site(&query, name));
            let lost = run_blocking(find).await;
            lost.map(|site| LossVerdict { loss: site.as_deref().map(describe_loss) })
        };
        into_response(&Method::POST, verdict.await)
    }

    async fn list_failing_sites(&self, query: &LossQuery) -> Vec<String> {
        let sites = self.edge.sites.load_full();
        let mut selected = Vec::new();
        for host in &query.hosts {
            let host = find_host(&Selector::Host(host.clone()));
            selected.extend(sites.route(|| host.as_deref()).cloned());
        }
        if query.hosts.is_empty() {
            selected = sites.all().to_vec();
        }
        selected.retain(|site| query.site.as_ref().is_none_or(|name| site.name == *name));
        probe_outages(&self.edge, &selected).await
    }

    /// Blocks.
    fn purges_site(&self, query: &LossQuery, name: &str) -> bool {
        if query.purge {
            return true;
        }
        let Some(value) = &query.value else {
            return drops_site(self.sites.preview_removal(&self.edge, name));
        };
        match self.sites.preview_site(&self.edge, name, value.clone()) {
            Ok(preview) => drops_site(preview.dropped),
            // A rejected site purges nothing. Assume a purge if it is redacted, though: only
            // replicas know the secrets of old revisions.
            Err(_) => is_redacted(value),
        }
    }

    pub(super) fn get_file_site(&self, call: &SyncCall<'_>) -> Response<Body> {
        if let Err(denial) = self.authorize(call.headers, Scope::Operate) {
            return auth_error_response(call.method, &denial);
        }
        let Some((site, is_initial)) = self.sites.find_file_site(call.name) else {
            let detail = format!("the files of this edge have no site {}", call.name);
            return problem(call.method, StatusCode::NOT_FOUND, "not_found", &detail);
        };
        let mut value = without_defaults(&site);
        if let Some(keyring) = self.edge.secrets.keyring() {
            encrypt_secrets(keyring, call.name, &mut value);
        }
        let path = self.reloader.file().map(|file| file.display().to_string());
        json_response(&SiteInFile { path, is_initial, value })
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
