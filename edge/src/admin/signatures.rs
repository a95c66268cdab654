//! `POST /v1/signatures`: signs a URL with the first key of the rule that demands it. So operators sign without
//! knowing the key, which no answer shows.

use http::{HeaderMap, Response, StatusCode};
use meridian_config::network::Network;
use meridian_config::shared::Scope;
use meridian_control_wire::edge_admin::{SignatureOrder, SignatureView};
use meridian_edge_access::signature::Grant;
use meridian_edge_access::signature::in_path::{add_signature, check_directory};

use crate::admin::handlers::{Admin, Change, as_json, denied, target};
use crate::admin::purges::order;
use crate::downstream::body::Body;
use crate::http::host;
use crate::respond::problem;
use crate::site::signatures::demanded;
use crate::state::Edge;

/// Why nothing is signed.
enum Refusal {
    /// The order breaks a rule.
    Order(String),
    /// No signature is demanded there.
    Undemanded(String),
}

impl Admin {
    pub(super) async fn sign(self, change: Change) -> Response<Body> {
        let method = change.request.method().clone();
        let by = match self.authorize(change.request.headers(), Scope::Operate) {
            Ok(by) => by,
            Err(denial) => return denied(&method, &denial),
        };
        let order: Result<SignatureOrder, String> = order(change.request.into_body()).await;
        match order.map_err(Refusal::Order).and_then(|order| signature(&self.edge, &order)) {
            Ok(view) => {
                tracing::info!(by, "URL signed");
                as_json(&view)
            }
            Err(Refusal::Order(rule)) => {
                problem(&method, StatusCode::BAD_REQUEST, "bad_request", &rule)
            }
            Err(Refusal::Undemanded(detail)) => {
                problem(&method, StatusCode::NOT_FOUND, "not_found", &detail)
            }
        }
    }
}

fn signature(edge: &Edge, order: &SignatureOrder) -> Result<SignatureView, Refusal> {
    let SignatureOrder { url, expires, address, prefix, in_path } = order;
    let target = target(url).map_err(Refusal::Order)?;
    if let Some(Err(rule)) = address.as_ref().map(|address| address.parse::<Network>()) {
        return Err(Refusal::Order(format!("address {rule}")));
    }
    if let Some(directory) = in_path {
        if *prefix {
            return Err(Refusal::Order("in_path cannot be combined with prefix".to_owned()));
        }
        check_directory(directory, target.path()).map_err(Refusal::Order)?;
    }
    let (sites, no_fields) = (edge.sites.load(), HeaderMap::new());
    let site = sites.route(|| host::host(&target, &no_fields));
    let rule = site.and_then(|site| demanded(site, &target));
    let path = in_path.as_deref().unwrap_or(target.path());
    let (is_prefix, address) = (*prefix || in_path.is_some(), address.as_deref());
    let grant = Grant { path, is_prefix, expires: *expires, address };
    rule.and_then(|rule| {
        let signature = rule.keys.sign(&grant)?;
        let (parameter, cookie) = (rule.parameter.clone(), rule.cookie.clone());
        let path = in_path.is_some().then(|| add_signature(&signature, target.path()));
        Some(SignatureView { signature, parameter, cookie, path })
    })
    .ok_or_else(|| Refusal::Undemanded(format!("no site rule with `signed` matches {url}")))
}
