//! The handlers of the admin listener.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::loopback::Guard;
use meridian_config::shared::Scope;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::metrics_format;
use meridian_control_node::query::{Plus, parse_params};
use meridian_control_node::reload::Reloads;
use meridian_control_node::tokens::Denied;
use meridian_control_wire::edge_admin::{BreakerOrder, BreakerView, StoreView, StoredReceipt};
use meridian_control_wire::seed::{SeedOutcome, SeedUrl};
use meridian_control_wire::uncounted::UncountedMark;
use prometheus_client::registry::Registry;
use serde::Serialize;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::admin::explain::explain;
use crate::admin::metrics;
use crate::admin::resolve::Question;
use crate::admin::status::status;
use crate::downstream::body::Body;
use crate::http::least_rate::Paced;
use crate::http::request_body::RequestBody;
use crate::respond::problem;
use crate::seeding::push;
use crate::state::Edge;
use crate::state::seed_queue::Work;
use crate::store::Stored;
use crate::store::key;
use crate::upstream::Upstream;
use crate::upstream::resilience::breaker::Forced;

/// The longest body of a breaker change.
const MAX_BODY: usize = 4_096;
/// The most URLs in one list of stored URLs.
const MAX_LISTED: usize = 10_000;
/// Time limit for the request body.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles requests of operators.
#[derive(Clone)]
pub(crate) struct Admin {
    pub(crate) edge: Arc<Edge>,
    pub(crate) registry: Arc<Registry>,
    /// Cancelled when the edge stops: it is not ready any more then.
    pub(crate) stop: CancellationToken,
    pub(crate) guard: Arc<Guard>,
    /// Applies a changed configuration file.
    pub(crate) reloads: Arc<Reloads<EdgeConfig>>,
    pub(crate) require_read_token: bool,
}

/// A request without a body.
pub(super) struct Call<'c> {
    pub(super) method: &'c Method,
    /// The value of the path parameter, or empty.
    pub(super) name: &'c str,
    pub(super) query: &'c str,
    pub(super) fields: &'c HeaderMap,
}

/// A request that is not answered at once.
pub(super) struct Change {
    pub(super) request: Request<ClientBody>,
    /// The value of the path parameter, or empty.
    pub(super) name: String,
    /// The required transfer rate of its body.
    pub(super) paced: Arc<Paced>,
}

impl Admin {
    /// The handler of `edge`, until `stop`.
    pub(crate) fn new(
        edge: &Arc<Edge>,
        guard: Arc<Guard>,
        reloads: Arc<Reloads<EdgeConfig>>,
        stop: CancellationToken,
    ) -> Self {
        let registry = Arc::new(metrics::registry(Arc::clone(edge)));
        let require_read_token = reloads.running().require_read_token;
        Self { edge: Arc::clone(edge), registry, stop, guard, reloads, require_read_token }
    }

    /// Stores an uploaded response: see [`crate::seeding::push`].
    pub(super) async fn put(self, change: Change) -> Response<Body> {
        let Change { request, paced, .. } = change;
        let (method, edge) = (request.method().clone(), &self.edge);
        let refused = |status, code, detail: &str| problem(&method, status, code, detail);
        let by = match self.authorize(request.headers(), Scope::Publish) {
            Ok(by) => by,
            Err(denial) => return denied(&method, &denial),
        };
        let query = request.uri().query().unwrap_or_default();
        let announced =
            parameters(query).and_then(|said| push::announced(edge, &said, request.headers()));
        let mut push = match announced {
            Ok(push) => push,
            Err(rule) => return refused(StatusCode::BAD_REQUEST, "bad_request", &rule),
        };
        let Some(length) = request.body().size_hint().exact() else {
            let rule = "an upload needs a Content-Length";
            return refused(StatusCode::LENGTH_REQUIRED, "length_required", rule);
        };
        let most = edge.settings().cache.max_body.get();
        if length > most {
            let rule = format!("{length} bytes exceed cache.max_body = {most}");
            return refused(StatusCode::PAYLOAD_TOO_LARGE, "content_too_large", &rule);
        }
        let body = RequestBody::of(request.into_body(), length, &paced);
        let _held = match body.gathered(length, &edge.body_memory).await {
            Ok(RequestBody::Empty) => None,
            Ok(RequestBody::Whole(body, held)) => {
                push.body = body;
                Some(held)
            }
            Ok(RequestBody::Client { .. }) => {
                let rule = "accept.body_memory is exhausted: try again later";
                return refused(StatusCode::SERVICE_UNAVAILABLE, "no_room", rule);
            }
            Err(error) => {
                return refused(StatusCode::BAD_REQUEST, "bad_request", &error.to_string());
            }
        };
        let url = push.url.url.clone();
        match edge.pulls.order(Work::Keep(Box::new(push))).await {
            SeedOutcome::Stored { bytes, sha256, .. } => {
                tracing::info!(by, url, bytes, "response uploaded");
                let mut answer = as_json(&StoredReceipt { bytes, sha256, url });
                *answer.status_mut() = StatusCode::CREATED;
                answer
            }
            SeedOutcome::Failed { why, again: true } => {
                refused(StatusCode::SERVICE_UNAVAILABLE, "not_stored", &why)
            }
            SeedOutcome::Failed { why, again: false } => {
                refused(StatusCode::UNPROCESSABLE_ENTITY, "not_stored", &why)
            }
        }
    }

    /// `GET /v1/origins/{name}/breaker`.
    pub(super) fn breaker(&self, call: &Call<'_>) -> Response<Body> {
        match self.origin(call.name) {
            Some(upstream) => as_json(&self.breaker_of(&upstream)),
            None => no_origin(call.method, call.name),
        }
    }

    /// `PUT /v1/origins/{name}/breaker`.
    pub(super) async fn set_breaker(self, change: Change) -> Response<Body> {
        let Change { request, name, .. } = change;
        let method = request.method().clone();
        let by = match self.authorize(request.headers(), Scope::Operate) {
            Ok(by) => by,
            Err(denial) => return denied(&method, &denial),
        };
        let Some(upstream) = self.origin(&name) else { return no_origin(&method, &name) };
        let rule = "must be {\"state\":\"auto\"}, \"open\" or \"closed\"";
        let order = read_order(request.into_body()).await;
        let Some(forced) = order.and_then(|order| Forced::of(&order.state)) else {
            return problem(&method, StatusCode::BAD_REQUEST, "bad_request", rule);
        };
        tracing::info!(by, origin = upstream.name, state = forced.token(), "breaker set");
        upstream.guard.force(forced, self.edge.clock.mono());
        as_json(&self.breaker_of(&upstream))
    }

    fn origin(&self, name: &str) -> Option<Arc<Upstream>> {
        let name = percent_encoding::percent_decode_str(name).decode_utf8_lossy(); // as in `blog%2Fapp`
        self.edge.list_upstreams().into_iter().find(|upstream| upstream.name == name)
    }

    fn breaker_of(&self, upstream: &Upstream) -> BreakerView {
        let breaker = upstream.guard.breaker(self.edge.clock.mono());
        BreakerView {
            origin: upstream.name.clone(),
            phase: breaker.phase.token().to_owned(),
            probes: breaker.probes,
            probes_in_seconds: breaker.probes_in.map(|time| time.as_secs_f64()),
            reason: breaker.why.map(|reason| reason.token().to_owned()),
            state: breaker.forced.token().to_owned(),
        }
    }

    /// The name of the token that authorizes a change; loopback needs none, unless reads do. A token for
    /// sites keeps its limit there too.
    pub(super) fn authorize(&self, fields: &HeaderMap, scope: Scope) -> Result<String, Denied> {
        let tokens = &self.edge.settings().tokens;
        if self.guard.is_loopback()
            && !self.require_read_token
            && tokens.find_site_token(fields).is_none()
        {
            return Ok("loopback".to_owned());
        }
        tokens.authorize(fields, scope).map(ToOwned::to_owned)
    }

    pub(super) fn ready(&self, call: &Call<'_>) -> Response<Body> {
        if self.stop.is_cancelled() {
            let detail = "this edge is stopping";
            return problem(call.method, StatusCode::SERVICE_UNAVAILABLE, "stopping", detail);
        }
        if let Some(reason) = &*self.edge.counters.control_refusal.lock() {
            let detail = format!("the control plane refuses this edge: {reason}");
            return problem(call.method, StatusCode::SERVICE_UNAVAILABLE, "refused", &detail);
        }
        if !self.edge.is_attached() {
            let detail = "this edge waits for the sites and purges of the control plane";
            return problem(call.method, StatusCode::SERVICE_UNAVAILABLE, "attaching", detail);
        }
        text("text/plain", "ready\n".to_owned())
    }

    pub(super) fn metrics(&self, call: &Call<'_>) -> Response<Body> {
        let mut encoded = String::new();
        match prometheus_client::encoding::text::encode(&mut encoded, &self.registry) {
            Ok(()) => {
                let (content_type, encoded) = metrics_format::negotiated(call.fields, encoded);
                text(content_type, encoded)
            }
            Err(error) => {
                tracing::error!(%error, "cannot encode the metrics");
                let detail = "the metrics cannot be encoded";
                problem(call.method, StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
            }
        }
    }

    pub(super) fn status(&self, call: &Call<'_>) -> Response<Body> {
        as_json(&status(&self.edge, self.ready(call).status().is_success()))
    }

    /// `GET /v1/uncounted`, for the console.
    pub(super) fn uncounted(&self, _call: &Call<'_>) -> Response<Body> {
        as_json(&UncountedMark { mark: self.edge.counters.uncounted.text().to_owned() })
    }

    pub(super) fn store(&self, _call: &Call<'_>) -> Response<Body> {
        let counts = self.edge.store.counts();
        as_json(&StoreView {
            bytes: counts.bytes,
            capacity: self.edge.settings().cache.capacity.get(),
            cursor: self.edge.cursors.need(),
            evicted: counts.evicted,
            fetches: self.edge.collapse.flights(),
            in_flight_bytes: self.edge.memory.in_flight(),
            urls: counts.urls,
        })
    }

    /// `?most=N`: stored URLs in the format of seeds. A full store keeps the most popular ones.
    pub(super) fn stored(&self, call: &Call<'_>) -> Response<Body> {
        let most = match call.query.strip_prefix("most=").map(str::parse) {
            None if call.query.is_empty() => MAX_LISTED,
            Some(Ok(most)) if most <= MAX_LISTED => most,
            _ => {
                let detail = format!("the only parameter is most=N, at most {MAX_LISTED}");
                return problem(call.method, StatusCode::BAD_REQUEST, "bad_request", &detail);
            }
        };
        let sites = self.edge.sites.load();
        let seed = |stored: Stored| {
            let place = key::resource(stored.key()).places().last()?; // where clients see it
            let hosts = sites.named(place.site).and_then(|site| site.first_host());
            let host = Some(place.host).filter(|host| !host.is_empty());
            let host = host.or(hosts);
            let scheme = key::scheme(stored.key());
            let host = host.map(|host| format!("{scheme}://{host}")).unwrap_or_default();
            let is_whole = stored.body().is_whole() && stored.head().status == StatusCode::OK;
            let url = SeedUrl::new(format!("{host}{}", place.target)).ok().filter(|_| is_whole)?;
            Some(SeedUrl { size: Some(stored.body().len()), ..url })
        };
        as_json(&self.edge.store.list().take(most).filter_map(seed).collect::<Vec<_>>())
    }

    /// `GET /v1/explain`. May ask the disk.
    pub(super) async fn explain(self, change: Change) -> Response<Body> {
        let (method, uri) = (change.request.method().clone(), change.request.uri().clone());
        match question(uri.query().unwrap_or_default()) {
            Ok(mut question) => match explain(&self.edge, &mut question).await {
                Some(answer) => as_json(&answer),
                None => {
                    let detail = format!("no site has the host of {}", question.url);
                    problem(&method, StatusCode::MISDIRECTED_REQUEST, "misdirected", &detail)
                }
            },
            Err(detail) => problem(&method, StatusCode::BAD_REQUEST, "bad_request", &detail),
        }
    }
}

/// The names and values of a query in form encoding.
pub(super) fn parameters(query: &str) -> Result<Vec<(String, String)>, String> {
    let pairs = parse_params(query).map(|param| {
        let value = param.decode_value(Plus::Space);
        let value = value.map_err(|_invalid| format!("{} is not UTF-8", param.name))?;
        Ok((param.name.to_owned(), value))
    });
    pairs.collect()
}

/// `?url=U[&header=Name: value]...`
fn question(query: &str) -> Result<Question, String> {
    let mut url = None;
    let mut headers = HeaderMap::new();
    for (name, value) in parameters(query)? {
        match name.as_str() {
            "url" => url = Some(value),
            "header" => add_header(&mut headers, &value)?,
            _ => return Err(format!("{name:?} is unknown: use url and header")),
        }
    }
    let url = url.ok_or("url is missing: use /v1/explain?url=http://host/path")?;
    let target = target(&url)?;
    Ok(Question { url, target, headers, said: None })
}

/// Adds a header that is written as `Name: value`.
pub(super) fn add_header(headers: &mut HeaderMap, value: &str) -> Result<(), String> {
    let (field, value) = value
        .split_once(':')
        .ok_or_else(|| format!("header = {value:?}: must be \"Name: value\""))?;
    let bad = |_| format!("header = {field:?}: must be a header name");
    let field = header::HeaderName::try_from(field.trim()).map_err(bad)?;
    let value = HeaderValue::from_str(value.trim()).map_err(|_invalid| {
        format!("header {field}: the value must not have control characters")
    })?;
    headers.try_append(field, value).map(drop).map_err(|_full| "too many headers".to_owned())
}

/// A URL, or a path of the default site, as operators write it.
pub(super) fn target(url: &str) -> Result<Uri, String> {
    let is_whole = url.starts_with('/') || url.contains("://");
    let target = if is_whole { url.parse() } else { format!("/{url}").parse() };
    target.map_err(|error| format!("url = {url:?}: {error}"))
}

/// The breaker change in `body`, if it is valid.
async fn read_order(body: ClientBody) -> Option<BreakerOrder> {
    let body = timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY).collect()).await.ok()?.ok()?;
    let bytes: Bytes = body.to_bytes();
    serde_json::from_slice(&bytes).ok()
}

pub(super) fn denied(method: &Method, denied: &Denied) -> Response<Body> {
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

fn no_origin(method: &Method, name: &str) -> Response<Body> {
    let detail = format!("this edge has no origin {name}");
    problem(method, StatusCode::NOT_FOUND, "not_found", &detail)
}

pub(super) fn text(content_type: &'static str, text: String) -> Response<Body> {
    let mut response = Response::new(Body::whole(text.into()));
    let fields = response.headers_mut();
    fields.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    fields.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn as_json(answer: &impl Serialize) -> Response<Body> {
    match serde_json::to_string(answer) {
        Ok(answer) => text("application/json", answer),
        Err(error) => {
            tracing::error!(%error, "cannot encode a response");
            let detail = "the response cannot be encoded";
            problem(&Method::GET, StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
        }
    }
}
