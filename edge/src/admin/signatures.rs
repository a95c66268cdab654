//! `POST /v1/signatures`: signs a URL with the first key of the rule that requires a signature.
//! Operators can thus sign without knowing the key, which no response reveals.

use http::{HeaderMap, Response, StatusCode};
use meridian_config::network::Network;
use meridian_config::shared::Scope;
use meridian_control_wire::edge_admin::{SignatureRequest, SignatureView};
use meridian_edge_access::signature::in_path::{add_signature, check_directory};
use meridian_edge_access::signature::{Grant, remove_parameter};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host;
use meridian_edge_cache::store::key::strip_unkeyed;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::respond::problem;
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::plan::match_rules_by_url;
use meridian_edge_site::signatures::find_signature_policy;

use crate::admin::handlers::{Admin, AsyncCall, auth_error_response, json_response, parse_target};
use crate::admin::purges::read_json;

/// Why a URL was not signed.
enum SignError {
    /// The request is invalid.
    BadRequest(String),
    /// No rule requires a signature for this URL.
    NotRequired(String),
}

impl Admin {
    pub(super) async fn sign(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        let actor = match self.authorize(call.request.headers(), Scope::Operate) {
            Ok(actor) => actor,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        let request: Result<SignatureRequest, String> = read_json(call.request.into_body()).await;
        match request
            .map_err(SignError::BadRequest)
            .and_then(|request| sign_url(&self.edge, &request))
        {
            Ok(view) => {
                tracing::info!(by = actor, "URL signed");
                json_response(&view)
            }
            Err(SignError::BadRequest(message)) => {
                problem(&method, StatusCode::BAD_REQUEST, "bad_request", &message)
            }
            Err(SignError::NotRequired(detail)) => {
                problem(&method, StatusCode::NOT_FOUND, "not_found", &detail)
            }
        }
    }
}

fn sign_url(edge: &Edge, request: &SignatureRequest) -> Result<SignatureView, SignError> {
    let SignatureRequest { url, expires, address, prefix, in_path } = request;
    let target = parse_target(url).map_err(SignError::BadRequest)?;
    if let Some(Err(rule)) = address.as_ref().map(|address| address.parse::<Network>()) {
        return Err(SignError::BadRequest(format!("address {rule}")));
    }
    if let Some(directory) = in_path {
        if *prefix {
            return Err(SignError::BadRequest("in_path cannot be combined with prefix".to_owned()));
        }
        check_directory(directory, target.path()).map_err(SignError::BadRequest)?;
    }
    let not_required =
        || SignError::NotRequired(format!("no site rule with `signed` matches {url}"));
    let sites = edge.sites.load();
    let no_headers = HeaderMap::new();
    let site = sites.route(|| host::host(&target, &no_headers));
    let Some((site, rule)) =
        site.and_then(|site| Some((site, find_signature_policy(site, &target)?)))
    else {
        return Err(not_required());
    };
    let is_prefix = *prefix || in_path.is_some();
    let path = if is_prefix {
        in_path.as_deref().unwrap_or(target.path()).to_owned()
    } else {
        let destination = Destination::resolve(&target);
        let whole = remove_parameter(&destination.format_target(), &rule.parameter);
        strip_unkeyed(&whole, site.query_policy(match_rules_by_url(site, &destination)))
            .unwrap_or(whole)
    };
    let grant = Grant { path: &path, is_prefix, expires: *expires, address: address.as_deref() };
    let signature = rule.keys.sign(&grant).ok_or_else(not_required)?;
    let path = in_path.is_some().then(|| add_signature(&signature, target.path()));
    Ok(SignatureView {
        signature,
        parameter: rule.parameter.clone(),
        cookie: rule.cookie.clone(),
        path,
    })
}
