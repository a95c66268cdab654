//! `PURGE`, `BAN` and related methods: purges that operators and plugins send to the site's own
//! address.
//!
//! A sender needs a token of this edge, or an address in the site's `purge_allow`. Without that
//! key, requests of other senders go to the origin like any unknown method. `identity.strict`
//! rejects tokens over plain HTTP.
//!
//! # Invariants
//! - An accepted purge is completed even if its sender disconnects: plugins often do not wait.
//! - Only a purge that every edge has applied gets a 200.

use std::sync::Arc;

use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use meridian_config::loopback::is_address;
use meridian_config::shared::Scope;
use meridian_control_node::tokens::Denied;
use meridian_control_wire::plugin_purge::{
    HostFilter, METHODS, PluginRequest, Translation, is_purge_link, read_host_filter,
};
use meridian_control_wire::purge::format_selectors;
use meridian_edge_base::message::host;
use meridian_edge_cache::purge::tags::decode_text;
use meridian_edge_http::client_body::ClientBody;
use regex::RegexBuilder;
use serde_json::json;

use crate::access_rules::decision::client_address;
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::respond::problem;
use crate::site::{Site, Sites};
use crate::state::purge_relay::RelayError;
use crate::state::{Core, Edge, RequestSource};
use crate::traffic::outcome::Outcome;

/// Why a strict edge refuses a token.
const PLAINTEXT_TOKEN: &str =
    "tokens from other machines are refused over plain HTTP (identity.strict = true): use https";

/// Max compiled size of a regular expression in `X-Host`.
const MAX_REGEX_SIZE: usize = 1 << 20;

/// A status, an error code and its details.
type Rejection = (StatusCode, &'static str, String);

/// Who has sent a purge.
struct Sender {
    /// The name of its token, or else its address.
    name: String,
    token: Option<HeaderValue>,
}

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

/// Turns `GET /purge/PATH`, which plugins for nginx send, into a `PURGE` if its sender may purge.
/// For all others it stays an ordinary request.
#[inline]
pub(crate) fn convert_purge_link(
    core: &Core,
    site: &Site,
    request: &mut Request<ClientBody>,
    state: &mut RequestState<'_>,
) {
    let user_agent = || request.headers().get(header::USER_AGENT).map(HeaderValue::as_bytes);
    if is_purge_link(request.uri().path(), user_agent)
        && *request.method() == Method::GET
        && state.child.is_none()
        && core.source == RequestSource::Client
        && authorize(core, site, request, state).is_ok()
    {
        *request.method_mut() = Method::from_bytes(b"PURGE").expect("the name is a token");
        state.is_plain = false;
    }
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
    let parsed = authorize(core, site, request, state).and_then(|sender| {
        let purge = translate(&core.edge, site, request, state);
        Ok((purge.map_err(|rule| (StatusCode::BAD_REQUEST, "bad_request", rule))?, sender))
    });
    let method = request.method().clone();
    let started = match parsed {
        Ok((purge, sender)) => {
            let task = run_purge(Arc::clone(core), Arc::clone(site), method.clone(), purge, sender);
            Ok(core.tasks.spawn(task))
        }
        Err(rejection) => Err(reject_purge(core, site, &method, rejection)),
    };
    Some(async move {
        match started {
            Ok(task) => task.await.unwrap_or_else(|error| {
                problem(
                    &method,
                    StatusCode::SERVICE_UNAVAILABLE,
                    "purge_failed",
                    &error.to_string(),
                )
            }),
            Err(rejection) => rejection,
        }
    })
}

async fn run_purge(
    core: Arc<Core>,
    site: Arc<Site>,
    method: Method,
    purge: Translation,
    sender: Sender,
) -> Response<Body> {
    match apply_purge(&core.edge, &site, purge, sender).await {
        Ok(response) => core.count_response(&site, Outcome::Purged, response),
        Err(rejection) => reject_purge(&core, &site, &method, rejection),
    }
}

fn reject_purge(core: &Core, site: &Site, method: &Method, rejection: Rejection) -> Response<Body> {
    let (status, code, detail) = rejection;
    // Log the rejection: plugins seldom show the response.
    core.edge.log_limit("site.purge_allow", Some(site), &format!("purge refused: {detail}"));
    core.count_response(site, Outcome::Rejected, problem(method, status, code, &detail))
}

fn authorize(
    core: &Core,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Result<Sender, Rejection> {
    let headers = request.headers();
    let settings = core.edge.settings();
    let forbid = |detail: String| Err((StatusCode::FORBIDDEN, "forbidden", detail));
    let grant = settings.tokens.grant(headers, Scope::Purge);
    match grant.and_then(|grant| grant.check_site(Some(&site.name)).map(|()| grant.name.clone())) {
        Err(Denied::NoToken | Denied::UnknownToken) => {}
        _ if !accepts_tokens(&core.edge, state) => return forbid(PLAINTEXT_TOKEN.to_owned()),
        Ok(name) => return Ok(Sender { name, token: headers.get(header::AUTHORIZATION).cloned() }),
        Err(denied) => return forbid(denied.to_string()),
    }
    let address = client_address(core, headers, state);
    // The address of an untrusted proxy, such as one on the same machine, does not identify the
    // sender.
    if state.peer.is_untrusted_proxy(headers) {
        forbid(format!("{address} is a proxy that is not in accept.trusted_proxies"))
    } else if state.subrequest.is_some() {
        forbid("a function needs a token to purge".to_owned())
    } else if site.config.purge_allow.contains(address) {
        Ok(Sender { name: address.to_string(), token: None })
    } else {
        forbid(format!("{address} is not in purge_allow of the site"))
    }
}

/// Whether tokens are accepted over this client's connection.
fn accepts_tokens(edge: &Edge, state: &RequestState<'_>) -> bool {
    let is_https = state.peer.connection.https().is_some();
    is_https
        || edge.certificate.accepts_tokens(state.peer.connection.node(), state.peer.address.ip())
}

fn translate(
    edge: &Edge,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Result<Translation, String> {
    let lines = request.headers().iter();
    let headers: Vec<(&str, String)> =
        lines.map(|(name, line)| (name.as_str(), decode_text(line.as_bytes()).into())).collect();
    let host = host::authority(request.uri(), request.headers()).filter(|host| !host.is_empty());
    let host = host.unwrap_or("127.0.0.1"); // an address means every host of the default site
    let sites = edge.sites.load();
    let is_foreign = |name: &&String| {
        sites.route(|| host::without_port(name)).is_some_and(|other| other.name != site.name)
    };
    let mut hosts = Vec::new();
    let mut has_pattern = false;
    for (_, line) in headers.iter().filter(|(name, _)| *name == "x-host") {
        match read_host_filter(line) {
            HostFilter::Names(names) => hosts.extend(names),
            HostFilter::Any => has_pattern = true,
            HostFilter::Regex => {
                check_host_regex(&sites, site, host, line)?;
                has_pattern = true;
            }
        }
    }
    if let Some(name) = hosts.iter().find(is_foreign) {
        return Err(format!("X-Host has {name}, which is another site than that of Host"));
    }
    hosts.push(host.to_owned());
    let url_hosts = list_url_hosts(edge, site, &hosts, state);
    PluginRequest {
        method: request.method().as_str(),
        host,
        url_hosts: (!has_pattern || !site.preserve_host).then_some(url_hosts.as_slice()),
        target: request.uri().path_and_query().map_or("/", |target| target.as_str()),
        headers: &headers,
        site: &site.name,
        tag_headers: &site.tag_headers.iter().map(|name| name.as_str()).collect::<Vec<_>>(),
    }
    .translate()
}

/// Rejects a regular expression in `X-Host` that may mean another site than `site`, which serves `host`.
fn check_host_regex(sites: &Sites, site: &Site, host: &str, text: &str) -> Result<(), String> {
    if sites.all().len() == 1 {
        return Ok(());
    }
    let regex = RegexBuilder::new(text).case_insensitive(true).size_limit(MAX_REGEX_SIZE).build();
    let regex = regex.map_err(|error| format!("cannot read X-Host: {error}"))?;
    let matches = |site: &Site| {
        site.config.hosts.iter().any(|name| regex.is_match(&name.as_str().replace('*', "www")))
    };
    if sites.all().iter().any(|other| other.name != site.name && matches(other)) {
        return Err(format!("X-Host has {text}, which matches another site than that of Host"));
    }
    let mut names = host::without_port(host).into_iter().chain([host]);
    if !matches(site) && !names.any(|name| regex.is_match(name)) {
        return Err(format!(
            "X-Host has {text}, which matches neither Host nor a host of its site"
        ));
    }
    Ok(())
}

/// The hosts under which a URL of the `named` ones may be cached: see [`PluginRequest::url_hosts`].
/// Plugins send the cache's own name, or another port than visitors use.
fn list_url_hosts(
    edge: &Edge,
    site: &Site,
    named: &[String],
    state: &RequestState<'_>,
) -> Vec<String> {
    let names: Vec<_> = named.iter().filter_map(|name| host::without_port(name)).collect();
    let is_listed = |name: &&str| site.config.hosts.iter().any(|host| host.as_str() == *name);
    // Keep unlisted names, which may belong to a site that is missing until a restore.
    let unlisted = names.iter().filter(|name| !is_listed(name) && !is_address(name));
    let mut hosts: Vec<String> = unlisted.map(|name| (*name).to_owned()).collect();
    if !site.preserve_host {
        hosts.extend(named.last().cloned());
        hosts.dedup();
        return hosts;
    }
    if site.config.default && !names.iter().all(is_listed) {
        hosts.push(String::new());
        return hosts;
    }
    let addresses = edge.authorities.iter().chain(&edge.site_host);
    let ports = addresses.filter_map(|address| address.rsplit_once(':')?.1.parse().ok());
    let ports: Vec<u16> = ports.chain(state.peer.https_port).chain([edge.https_port]).collect();
    hosts.extend_from_slice(named);
    for name in names {
        hosts.push(name.to_owned());
        let custom = ports.iter().filter(|port| ![80, 443].contains(*port));
        hosts.extend(custom.map(|port| format!("{name}:{port}")));
    }
    hosts.sort();
    hosts.dedup();
    hosts
}

async fn apply_purge(
    edge: &Edge,
    site: &Site,
    Translation { purge, widened }: Translation,
    sender: Sender,
) -> Result<Response<Body>, Rejection> {
    let unavailable = |detail| (StatusCode::SERVICE_UNAVAILABLE, "purge_failed", detail);
    let mut status = StatusCode::OK;
    let receipt = if let Some(relay) = edge.purge_relay.get() {
        let receipt = relay(&purge, sender.token).await.map_err(|error| match error {
            RelayError::Denied(detail) => (StatusCode::FORBIDDEN, "forbidden", detail),
            RelayError::Unavailable(detail) => unavailable(detail),
        })?;
        if !receipt.edges.is_effective() {
            status = StatusCode::ACCEPTED;
        }
        json!(receipt)
    } else {
        let receipt = edge
            .purge_locally(&purge, &sender.name)
            .map_err(|rule| unavailable(rule.to_owned()))?;
        edge.journal.sync_local_purge().await;
        json!(receipt)
    };
    let applied = status == StatusCode::OK;
    tracing::info!(
        site = site.name,
        by = sender.name,
        selectors = %format_selectors(&purge.selectors),
        widened,
        applied,
        "purge request accepted"
    );
    let mut body = json!({"selectors": purge.selectors, "soft": purge.soft, "site": site.name, "widened": widened, "applied": applied});
    body.as_object_mut()
        .into_iter()
        .for_each(|body| body.extend(receipt.as_object().cloned().unwrap_or_default()));
    let mut response = Response::new(Body::full(body.to_string().into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}
