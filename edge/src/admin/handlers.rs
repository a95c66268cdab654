//! The handlers of the admin listener.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::shared::Scope;
use meridian_control_node::metrics_format;
use meridian_control_node::query::{Plus, parse_params};
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys;
use meridian_control_node::tokens::Denied;
use meridian_control_wire::edge_admin::{BreakerRequest, BreakerView, StoreView, StoredReceipt};
use meridian_control_wire::seed::{SeedOutcome, SeedUrl};
use meridian_control_wire::site_purge::parse_uri;
use meridian_control_wire::uncounted::UncountedMark;
use meridian_edge_base::message::header_line::add_header;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::store::{CacheObject, key};
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::rate::ConnectionRate;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::respond::problem;
use meridian_edge_proxy::seeding::upload;
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::state::seed_queue::SeedJob;
use meridian_edge_upstream::connection_check::check_origins;
use meridian_edge_upstream::resilience::breaker::ForcedState;
use meridian_edge_upstream::server::Upstream;
use prometheus_client::registry::Registry;
use serde::Serialize;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::admin::explain::explain;
use crate::admin::metrics;
use crate::admin::resolve::ProbeRequest;
use crate::admin::status::{build_status, list_checked_origins};
use crate::control_plane::site_updates::SiteRegistry;
use crate::local_seeds::LocalSeeds;

/// Max body size of a breaker update.
const MAX_BODY: usize = 4_096;
/// Max URLs in a listing of cached URLs.
const MAX_LISTED: usize = 10_000;
/// Time limit for the request body.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles requests of operators.
#[derive(Clone)]
pub(crate) struct Admin {
    pub(crate) edge: Arc<Edge>,
    pub(crate) registry: Arc<Registry>,
    /// Cancelled on shutdown, which makes the readiness check fail.
    pub(crate) stop: CancellationToken,
    /// Applies a changed configuration file.
    pub(crate) reloader: Arc<Reloader<EdgeConfig>>,
    pub(crate) sites: Arc<SiteRegistry>,
    pub(crate) require_read_token: bool,
    /// `None` with a control plane.
    pub(crate) seeds: Option<Arc<LocalSeeds>>,
}

/// A request without a body.
pub(super) struct SyncCall<'c> {
    pub(super) method: &'c Method,
    /// The value of the path parameter, or empty.
    pub(super) name: &'c str,
    pub(super) query: &'c str,
    pub(super) headers: &'c HeaderMap,
}

/// A request whose handler is async, because it reads the body or the disk.
pub(super) struct AsyncCall {
    pub(super) request: Request<ClientBody>,
    /// The value of the path parameter, or empty.
    pub(super) name: String,
    /// Enforces the minimum transfer rate of the body.
    pub(super) rate: Arc<ConnectionRate>,
}

impl Admin {
    /// Creates the admin handler of `edge`.
    pub(crate) fn new(
        edge: &Arc<Edge>,
        sites: Arc<SiteRegistry>,
        reloader: Arc<Reloader<EdgeConfig>>,
        stop: CancellationToken,
    ) -> Self {
        let registry = Arc::new(metrics::build_registry(Arc::clone(edge)));
        let config = reloader.running();
        let require_read_token = config.require_read_token;
        let seeds = config.control.is_none().then(|| Arc::new(LocalSeeds::new(edge, &config)));
        Self { edge: Arc::clone(edge), registry, stop, reloader, sites, require_read_token, seeds }
    }

    /// Stores an uploaded response: see `meridian_edge_proxy::seeding::upload`.
    pub(super) async fn upload_response(self, call: AsyncCall) -> Response<Body> {
        let AsyncCall { request, rate, .. } = call;
        let method = request.method().clone();
        let edge = &self.edge;
        let reject = |status, code, detail: &str| problem(&method, status, code, detail);
        let actor = match self.authorize(request.headers(), Scope::Publish) {
            Ok(actor) => actor,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        let query = request.uri().query().unwrap_or_default();
        let parsed = parse_query(query)
            .and_then(|params| upload::parse_upload(edge, &params, request.headers()));
        let mut upload = match parsed {
            Ok(upload) => upload,
            Err(message) => return reject(StatusCode::BAD_REQUEST, "bad_request", &message),
        };
        let Some(length) = request.body().size_hint().exact() else {
            let message = "an upload needs a Content-Length";
            return reject(StatusCode::LENGTH_REQUIRED, "length_required", message);
        };
        let max = edge.settings().cache.max_body.get();
        if length > max {
            let message = format!("{length} bytes exceed cache.max_body = {max}");
            return reject(StatusCode::PAYLOAD_TOO_LARGE, "content_too_large", &message);
        }
        let body = RequestBody::new(request.into_body(), length, &rate);
        let _reservation = match body.buffer(length, &edge.body_memory).await {
            Ok(RequestBody::Empty) => None,
            Ok(RequestBody::Buffered(body, reservation)) => {
                upload.body = body;
                Some(reservation)
            }
            Ok(RequestBody::Client { .. }) => {
                let message = "accept.body_memory is exhausted: try again later";
                return reject(StatusCode::SERVICE_UNAVAILABLE, "no_room", message);
            }
            Err(error) => {
                return reject(StatusCode::BAD_REQUEST, "bad_request", &error.to_string());
            }
        };
        let url = upload.url.url.clone();
        match edge.seed_queue.submit(SeedJob::Upload(Box::new(upload))).await {
            SeedOutcome::Stored { bytes, sha256, .. } => {
                tracing::info!(by = actor, url, bytes, "response uploaded");
                let mut response = json_response(&StoredReceipt { bytes, sha256, url });
                *response.status_mut() = StatusCode::CREATED;
                response
            }
            SeedOutcome::Failed { why: reason, again: true } => {
                reject(StatusCode::SERVICE_UNAVAILABLE, "not_stored", &reason)
            }
            SeedOutcome::Failed { why: reason, again: false } => {
                reject(StatusCode::UNPROCESSABLE_ENTITY, "not_stored", &reason)
            }
        }
    }

    /// `GET /v1/origins/{name}/breaker`.
    pub(super) fn get_breaker(&self, call: &SyncCall<'_>) -> Response<Body> {
        match self.find_origin(call.name) {
            Some(upstream) => json_response(&self.build_breaker_view(&upstream)),
            None => origin_not_found(call.method, call.name),
        }
    }

    /// `PUT /v1/origins/{name}/breaker`.
    pub(super) async fn set_breaker(self, call: AsyncCall) -> Response<Body> {
        let AsyncCall { request, name, .. } = call;
        let method = request.method().clone();
        let actor = match self.authorize(request.headers(), Scope::Operate) {
            Ok(actor) => actor,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        let Some(upstream) = self.find_origin(&name) else {
            return origin_not_found(&method, &name);
        };
        let detail = "must be {\"state\":\"auto\"}, \"open\" or \"closed\"";
        let update = read_breaker_request(request.into_body()).await;
        let Some(forced) = update.and_then(|update| ForcedState::parse(&update.state)) else {
            return problem(&method, StatusCode::BAD_REQUEST, "bad_request", detail);
        };
        tracing::info!(by = actor, origin = upstream.name, state = forced.as_str(), "breaker set");
        upstream.guard.force(forced, self.edge.clock.mono());
        json_response(&self.build_breaker_view(&upstream))
    }

    fn find_origin(&self, name: &str) -> Option<Arc<Upstream>> {
        let name = percent_encoding::percent_decode_str(name).decode_utf8_lossy(); // as in `blog%2Fapp`
        self.edge.list_upstreams().into_iter().find(|upstream| upstream.name == name)
    }

    fn build_breaker_view(&self, upstream: &Upstream) -> BreakerView {
        let breaker = upstream.guard.breaker(self.edge.clock.mono());
        BreakerView {
            origin: upstream.name.clone(),
            phase: breaker.phase.as_str().to_owned(),
            probes: breaker.probes,
            probes_in_seconds: breaker.probes_in.map(|time| time.as_secs_f64()),
            reason: breaker.last_reason.map(|reason| reason.as_str().to_owned()),
            state: breaker.forced.as_str().to_owned(),
        }
    }

    /// Returns the name of the token that authorizes a request.
    pub(super) fn authorize(&self, headers: &HeaderMap, scope: Scope) -> Result<String, Denied> {
        self.edge.settings().tokens.authorize(headers, scope).map(ToOwned::to_owned)
    }

    pub(super) fn get_readiness(&self, call: &SyncCall<'_>) -> Response<Body> {
        if self.stop.is_cancelled() {
            let detail = "this edge is stopping";
            return problem(call.method, StatusCode::SERVICE_UNAVAILABLE, "stopping", detail);
        }
        if let Some(reason) = &*self.edge.counters.control_rejection.lock() {
            let detail = format!("the control plane refuses this edge: {reason}");
            return problem(call.method, StatusCode::SERVICE_UNAVAILABLE, "refused", &detail);
        }
        if !self.edge.is_attached() {
            let detail = "this edge waits for the sites and purges of the control plane";
            return problem(call.method, StatusCode::SERVICE_UNAVAILABLE, "attaching", detail);
        }
        text_response("text/plain", "ready\n".to_owned())
    }

    pub(super) fn get_metrics(&self, call: &SyncCall<'_>) -> Response<Body> {
        let mut encoded = String::new();
        match prometheus_client::encoding::text::encode(&mut encoded, &self.registry) {
            Ok(()) => {
                let (content_type, encoded) =
                    metrics_format::negotiate_format(call.headers, encoded);
                text_response(content_type, encoded)
            }
            Err(error) => {
                tracing::error!(%error, "cannot encode the metrics");
                let detail = "the metrics cannot be encoded";
                problem(call.method, StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
            }
        }
    }

    pub(super) async fn get_status(self, call: AsyncCall) -> Response<Body> {
        let (head, _) = call.request.into_parts();
        let query = head.uri.query().unwrap_or_default();
        match parse_params(query).find(|param| param.name == "check").map(|param| param.raw) {
            Some("check=origins") => {
                check_origins(list_checked_origins(&self.edge), self.edge.clock.mono()).await;
            }
            Some(_) => {
                let detail = "check must be origins";
                return problem(&head.method, StatusCode::BAD_REQUEST, "bad_request", detail);
            }
            None => {}
        }
        let call = SyncCall { method: &head.method, name: "", query: "", headers: &head.headers };
        json_response(&build_status(&self.edge, self.get_readiness(&call).status().is_success()))
    }

    /// `GET /v1/uncounted`: the header value that excludes the console's requests from statistics.
    pub(super) fn get_uncounted_marker(&self, _call: &SyncCall<'_>) -> Response<Body> {
        json_response(&UncountedMark { mark: self.edge.counters.uncounted.as_str().to_owned() })
    }

    pub(super) fn get_store(&self, _call: &SyncCall<'_>) -> Response<Body> {
        let counts = self.edge.store.stats();
        json_response(&StoreView {
            bytes: counts.bytes,
            capacity: self.edge.settings().cache.capacity.get(),
            cursor: self.edge.cursors.required_cursor(),
            evicted: counts.evicted,
            fetches: self.edge.collapse.flight_count(),
            in_flight_bytes: self.edge.memory.in_flight(),
            urls: counts.urls,
        })
    }

    /// `GET /v1/stored?most=N`: lists the most used URLs in the format of seeds.
    pub(super) async fn list_stored(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        let query = call.request.uri().query().unwrap_or_default();
        let max = match query.strip_prefix("most=").map(str::parse) {
            None if query.is_empty() => MAX_LISTED,
            Some(Ok(max)) if max <= MAX_LISTED => max,
            _ => {
                let detail = format!("the only parameter is most=N, at most {MAX_LISTED}");
                return problem(&method, StatusCode::BAD_REQUEST, "bad_request", &detail);
            }
        };
        // Scans the entire cache, and health checks share this thread.
        match sys::blocking(move || list_most_used(&self.edge, max)).await {
            Ok(urls) => json_response(&urls),
            Err(error) => {
                problem(&method, StatusCode::INTERNAL_SERVER_ERROR, "internal", &error.to_string())
            }
        }
    }

    /// `GET /v1/explain`. May read from disk.
    pub(super) async fn get_explanation(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        let uri = call.request.uri().clone();
        match parse_probe(uri.query().unwrap_or_default()) {
            Ok(mut probe) => match explain(&self.edge, &mut probe).await {
                Some(explanation) => json_response(&explanation),
                None => {
                    let detail = format!("no site has the host of {}", probe.url);
                    problem(&method, StatusCode::MISDIRECTED_REQUEST, "misdirected", &detail)
                }
            },
            Err(detail) => problem(&method, StatusCode::BAD_REQUEST, "bad_request", &detail),
        }
    }
}

/// The URLs of up to `max` complete responses with status 200, the most used first.
fn list_most_used(edge: &Edge, max: usize) -> Vec<SeedUrl> {
    let sites = edge.sites.load();
    let to_seed = |stored: CacheObject| {
        let resource = key::resource(stored.key()).split_targets().last()?; // the client-facing URL
        let site_host = sites.by_name(resource.site).and_then(|site| site.first_host());
        let host = key::find_host(stored.key()).or(site_host);
        let scheme = key::scheme(stored.key());
        let host = host.map(|host| format!("{scheme}://{host}")).unwrap_or_default();
        let url = SeedUrl::new(format!("{host}{}", resource.target)).ok()?;
        Some(SeedUrl { size: Some(stored.body().len()), ..url })
    };
    let is_complete = |stored: &CacheObject| {
        let head = stored.head();
        stored.body().is_complete() && head.status == StatusCode::OK && !head.is_outage_copy()
    };
    edge.store.list_most_used(max, is_complete).into_iter().filter_map(to_seed).collect()
}

/// The names and values of a query in form encoding.
pub(super) fn parse_query(query: &str) -> Result<Vec<(String, String)>, String> {
    let pairs = parse_params(query).map(|param| {
        let value = param.decode_value(Plus::Space);
        let value = value.map_err(|_invalid| format!("{} is not UTF-8", param.name))?;
        Ok((param.name.to_owned(), value))
    });
    pairs.collect()
}

/// Parses the query of `/v1/explain`: `?url=U[&header=Name: value]...`
fn parse_probe(query: &str) -> Result<ProbeRequest, String> {
    let mut url = None;
    let mut headers = HeaderMap::new();
    for (name, value) in parse_query(query)? {
        match name.as_str() {
            "url" => url = Some(value),
            "header" => add_header(&mut headers, &value)?,
            _ => return Err(format!("{name:?} is unknown: use url and header")),
        }
    }
    let url = url.ok_or("url is missing: use /v1/explain?url=http://host/path")?;
    let target = parse_target(&url)?;
    Ok(ProbeRequest { url, target, headers, function_key: None })
}

/// Parses a URL, or a path of the default site, as given by an operator.
pub(super) fn parse_target(url: &str) -> Result<Uri, String> {
    let is_absolute = url.starts_with('/') || url.contains("://");
    let target = if is_absolute { parse_uri(url) } else { parse_uri(&format!("/{url}")) };
    target.map_err(|error| format!("url = {url:?}: {error}"))
}

/// The breaker change in `body`, if it is valid.
async fn read_breaker_request(body: ClientBody) -> Option<BreakerRequest> {
    let body = timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY).collect()).await.ok()?.ok()?;
    let bytes: Bytes = body.to_bytes();
    serde_json::from_slice(&bytes).ok()
}

pub(super) fn auth_error_response(method: &Method, denied: &Denied) -> Response<Body> {
    let (status, code) = match denied {
        Denied::NoToken | Denied::UnknownToken => (StatusCode::UNAUTHORIZED, "unauthorized"),
        Denied::MissingScope { .. } | Denied::OtherSite { .. } => {
            (StatusCode::FORBIDDEN, "forbidden")
        }
    };
    let mut response = problem(method, status, code, &denied.to_string());
    if status == StatusCode::UNAUTHORIZED {
        let scheme = HeaderValue::from_static("Bearer"); // RFC 9110 §15.5.2
        response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
    }
    response
}

fn origin_not_found(method: &Method, name: &str) -> Response<Body> {
    let detail = format!("this edge has no origin {name}");
    problem(method, StatusCode::NOT_FOUND, "not_found", &detail)
}

pub(super) fn text_response(content_type: &'static str, text: String) -> Response<Body> {
    let mut response = Response::new(Body::full(text.into()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn json_response(value: &impl Serialize) -> Response<Body> {
    match serde_json::to_string(value) {
        Ok(value) => text_response("application/json", value),
        Err(error) => {
            tracing::error!(%error, "cannot encode a response");
            let detail = "the response cannot be encoded";
            problem(&Method::GET, StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
        }
    }
}
