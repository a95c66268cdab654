//! Purges that only this edge receives, and sweeps that count what purges have removed.

use std::sync::atomic::Ordering;

use http::{HeaderMap, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use meridian_config::shared::Scope;
use meridian_control_node::tokens::{Denied, Grant};
use meridian_control_wire::edge_admin::{EdgePurgeReceipt, SweepReceipt};
use meridian_control_wire::purge::{ListedPurge, PurgeHistory, PurgeSpec};
use meridian_control_wire::site_purge::{AllowedSite, UnknownNames, restrict_purge};
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::respond::problem;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::admin::handlers::{
    Admin, AsyncCall, BODY_TIMEOUT, SyncCall, auth_error_response, json_response,
};

/// Max size of a JSON body. Fits the largest purge: the max number of selectors, with every
/// character escaped.
pub(super) const MAX_JSON_BODY: usize = 1 << 20;

impl Admin {
    /// `POST /v1/purges`.
    pub(super) async fn purge(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        let grant = match self.authorize_purge(call.request.headers()) {
            Ok(grant) => grant,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        let spec: PurgeSpec = match read_json(call.request.into_body()).await {
            Ok(spec) => spec,
            Err(detail) => {
                return problem(&method, StatusCode::BAD_REQUEST, "bad_request", &detail);
            }
        };
        let specs = match self.restrict_purge(&grant, spec) {
            Ok(specs) => specs,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        if let Err(detail) = specs.iter().try_for_each(|spec| self.check_names(spec)) {
            return problem(&method, StatusCode::UNPROCESSABLE_ENTITY, "invalid_value", &detail);
        }
        let mut receipt = EdgePurgeReceipt { edge: self.edge.name.clone(), epoch: 0 };
        for spec in &specs {
            receipt = match self.edge.purge_locally(spec, &grant.name) {
                Ok(receipt) => receipt,
                Err(detail) => {
                    return problem(&method, StatusCode::CONFLICT, "has_control_plane", detail);
                }
            };
        }
        self.edge.journal.sync_local_purge().await;
        json_response(&receipt)
    }

    /// `GET /v1/purges`.
    pub(super) fn list_purges(&self, call: &SyncCall<'_>) -> Response<Body> {
        // The list has the purges of all sites.
        if let Err(denial) = self.authorize(call.headers, Scope::Purge) {
            return auth_error_response(call.method, &denial);
        }
        if self.edge.ready_after.is_some() {
            let detail = "this edge has a control plane, which has the history: use --control URL";
            return problem(call.method, StatusCode::CONFLICT, "has_control_plane", detail);
        }
        let after = match call.query.strip_prefix("after=").map(str::parse::<u64>) {
            None if call.query.is_empty() => 0,
            Some(Ok(after)) => after,
            _ => {
                let detail = "the only parameter is after=POSITION";
                return problem(call.method, StatusCode::BAD_REQUEST, "bad_request", detail);
            }
        };
        let entries = self.edge.purge_history.list_after(after).into_iter();
        let purges = entries.map(|purge| ListedPurge { purge, edges: None }).collect();
        json_response(&PurgeHistory { purges, next: None })
    }

    fn check_names(&self, spec: &PurgeSpec) -> Result<(), String> {
        let sites = self.edge.sites.load();
        let mut names = UnknownNames::new(spec)?;
        names.remove_known(
            |name| sites.by_name(name).is_some(),
            |host| sites.route(|| Some(host)).is_some(),
        );
        names.check()
    }

    fn authorize_purge(&self, headers: &HeaderMap) -> Result<Grant, Denied> {
        self.edge.settings().tokens.grant(headers, Scope::Purge).cloned()
    }

    fn restrict_purge(&self, grant: &Grant, spec: PurgeSpec) -> Result<Vec<PurgeSpec>, Denied> {
        let Some(names) = &grant.sites else { return Ok(vec![spec]) };
        let sites = self.edge.sites.load();
        let allowed = names.iter().filter_map(|name| sites.by_name(name.as_str()));
        let allowed: Vec<_> = allowed
            .map(|site| AllowedSite { name: &site.name, hosts: &site.config.hosts })
            .collect();
        let find_owner = |host: &str| sites.route(|| Some(host)).map(|site| site.name.as_str());
        restrict_purge(spec, &allowed, find_owner).map_err(|reason| grant.deny(&reason))
    }

    /// `POST /v1/sweeps`.
    pub(super) async fn sweep(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        // A sweep only removes responses that are already purged.
        if let Err(denial) = self.authorize(call.request.headers(), Scope::Operate) {
            return auth_error_response(&method, &denial);
        }
        if let Err(error) = self.edge.sweep(self.stop.clone()).await {
            tracing::error!(%error, "sweep failed");
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            return problem(&method, status, "internal", "the sweep failed");
        }
        let swept = self.edge.purger.counters.swept.load(Ordering::Relaxed);
        let replaced = self.edge.store.replaced.load(Ordering::Relaxed);
        json_response(&SweepReceipt { removed: swept + replaced })
    }
}

/// Reads a JSON request body.
pub(super) async fn read_json<T: DeserializeOwned>(body: ClientBody) -> Result<T, String> {
    let body = timeout(BODY_TIMEOUT, Limited::new(body, MAX_JSON_BODY).collect()).await;
    let body = body.map_err(|_elapsed| "the request body took too long".to_owned())?;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}
