//! `PURGE`, `BAN` and related methods: purges that operators and plugins send to the site's own
//! address.
//!
//! A sender needs a token of this edge, or an address in the site's `purge_allow`. Without that
//! key, requests of other senders go to the origin like any unknown method. `identity.strict`
//! rejects tokens over plain HTTP.

use std::sync::Arc;

use http::{HeaderValue, Request, Response, StatusCode, header};
use meridian_config::shared::Scope;
use meridian_control_node::tokens::Denied;
use meridian_control_wire::plugin_purge::{METHODS, PluginRequest, Translation};
use meridian_edge_base::message::host;
use meridian_edge_cache::purge::tags::decode_text;
use meridian_edge_http::client_body::ClientBody;
use serde_json::json;

use crate::access_rules::decision::client_address;
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::respond::problem;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::state::purge_relay::RelayError;
use crate::state::{Core, Edge};

/// Why a strict edge refuses a token.
const PLAINTEXT_TOKEN: &str =
    "tokens from other machines are refused over plain HTTP (identity.strict = true): use https";

/// A status, an error code and its details.
type Rejection = (StatusCode, &'static str, String);

/// Whether the edge handles the request as a purge, instead of applying the site's rules.
pub(crate) fn is_purge(edge: &Edge, site: &Site, request: &Request<ClientBody>) -> bool {
    let has_token = || {
        let settings = edge.settings();
        let authorized = settings.tokens.authorize(request.headers(), Scope::Purge);
        !matches!(authorized, Err(Denied::NoToken | Denied::UnknownToken))
    };
    METHODS.contains(&request.method().as_str())
        && (!site.config.purge_allow.is_empty() || has_token())
}

/// Handles a purge. `None`: the request is for the origin.
pub(crate) fn handle_purge(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Option<impl Future<Output = Response<Body>> + Send + use<>> {
    if !is_purge(&core.edge, site, request) {
        if METHODS.contains(&request.method().as_str()) {
            let detail =
                "a purge request went to the origin, and purged no other edge: allow its sender";
            core.edge.log_limit("site.purge_allow", Some(site), detail);
        }
        return None;
    }
    let parsed = authorize(core, site, request, state).and_then(|token| {
        let purge = translate(&core.edge, site, request);
        Ok((purge.map_err(|rule| (StatusCode::BAD_REQUEST, "bad_request", rule))?, token))
    });
    let core = Arc::clone(core);
    let site = Arc::clone(site);
    let method = request.method().clone();
    Some(async move {
        let applied = match parsed {
            Ok((purge, token)) => apply_purge(&core.edge, &site, purge, token).await,
            Err(rejection) => Err(rejection),
        };
        match applied {
            Ok(response) => core.count_response(&site, Outcome::Purged, response),
            Err((status, code, detail)) => {
                // Log the rejection: plugins seldom show the response.
                core.edge.log_limit(
                    "site.purge_allow",
                    Some(&site),
                    &format!("purge refused: {detail}"),
                );
                core.count_response(
                    &site,
                    Outcome::Rejected,
                    problem(&method, status, code, &detail),
                )
            }
        }
    })
}

/// Returns the sender's token, unless it is allowed by its address.
fn authorize(
    core: &Core,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Result<Option<HeaderValue>, Rejection> {
    let headers = request.headers();
    let settings = core.edge.settings();
    let forbid = |detail: String| Err((StatusCode::FORBIDDEN, "forbidden", detail));
    let grant = settings.tokens.grant(headers, Scope::Purge);
    match grant.and_then(|grant| grant.check_site(Some(&site.name))) {
        Err(Denied::NoToken | Denied::UnknownToken) => {}
        _ if !accepts_tokens(&core.edge, state) => return forbid(PLAINTEXT_TOKEN.to_owned()),
        Ok(()) => return Ok(headers.get(header::AUTHORIZATION).cloned()),
        Err(denied) => return forbid(denied.to_string()),
    }
    let address = client_address(core, headers, state);
    // The address of an untrusted proxy, such as one on the same machine, does not identify the
    // sender.
    let is_proxied = !state.peer.trusted
        && ["x-forwarded-for", "forwarded"].iter().any(|name| headers.contains_key(*name));
    if is_proxied {
        forbid(format!("{address} is a proxy that is not in accept.trusted_proxies"))
    } else if state.subrequest.is_some() {
        forbid("a function needs a token to purge".to_owned())
    } else if site.config.purge_allow.contains(address) {
        Ok(None)
    } else {
        forbid(format!("{address} is not in purge_allow of the site"))
    }
}

/// Whether tokens are accepted over this client's connection.
fn accepts_tokens(edge: &Edge, state: &RequestState<'_>) -> bool {
    let is_https = state.peer.connection.sni().is_some();
    is_https
        || edge.certificate.accepts_tokens(state.peer.connection.node(), state.peer.address.ip())
}

fn translate(
    edge: &Edge,
    site: &Site,
    request: &Request<ClientBody>,
) -> Result<Translation, String> {
    let header = &|name: &str| {
        let lines = request.headers().get_all(name).iter();
        lines.map(|line| decode_text(line.as_bytes()).into_owned()).collect()
    };
    let host = host::authority(request.uri(), request.headers()).filter(|host| !host.is_empty());
    let plugin = PluginRequest {
        method: request.method().as_str(),
        host: host.unwrap_or("127.0.0.1"), // an address means every host of the default site
        target: request.uri().path_and_query().map_or("/", |target| target.as_str()),
        header,
        site: &site.name,
        tag_headers: &site.tag_headers.iter().map(|name| name.as_str()).collect::<Vec<_>>(),
    };
    let sites = edge.sites.load();
    let is_foreign = |name: &String| {
        sites.route(|| host::without_port(name)).is_some_and(|other| other.name != site.name)
    };
    match plugin.list_named_hosts().into_iter().find(is_foreign) {
        Some(name) => Err(format!("X-Host has {name}, which is another site than that of Host")),
        None => plugin.translate(),
    }
}

async fn apply_purge(
    edge: &Edge,
    site: &Site,
    Translation { purge, widened }: Translation,
    token: Option<HeaderValue>,
) -> Result<Response<Body>, Rejection> {
    let unavailable = |detail| (StatusCode::SERVICE_UNAVAILABLE, "purge_failed", detail);
    let receipt = if let Some(relay) = edge.purge_relay.get() {
        relay(&purge, token).await.map_err(|error| match error {
            RelayError::Denied(detail) => (StatusCode::FORBIDDEN, "forbidden", detail),
            RelayError::Unavailable(detail) => unavailable(detail),
        })?
    } else {
        let receipt = edge.purge_locally(&purge).map_err(|rule| unavailable(rule.to_owned()))?;
        edge.journal.sync_local_purge().await;
        json!(receipt)
    };
    tracing::info!(
        site = site.name,
        selectors = purge.selectors.len(),
        widened,
        "purge request accepted"
    );
    let mut body = json!({"selectors": purge.selectors, "soft": purge.soft, "site": site.name, "widened": widened});
    body.as_object_mut()
        .into_iter()
        .for_each(|body| body.extend(receipt.as_object().cloned().unwrap_or_default()));
    let mut response = Response::new(Body::full(body.to_string().into()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}
