//! Handles requests: static files, and the API below `/v1/`.
//!
//! # Invariants
//! - Every response forbids caching, and scripts from or requests to other sites. No other site may
//!   read a response: there is no CORS.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    CONTENT_SECURITY_POLICY, HeaderMap, HeaderValue, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderName, Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Collected, LengthLimitError, Limited};
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::query::{Plus, find_params};
use meridian_control_node::response::{ApiResponse, from_bytes, json, text, without_body};
use meridian_control_wire::endpoint::RouteMatch;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::api::ApiHandler;
use meridian_edge_http::server::connection::Connection;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use crate::drains::check_drain;
use crate::event_feed::Subscriber;
use crate::routes::{self, Operation, ROUTES, Route, SiteAction};
use crate::sites::changes;
use crate::sites::loss::{check_proxied, is_forced};
use crate::sites::stored::list_sites;
use crate::state::Console;
use crate::subscriptions::PolledResponse;
use crate::test_request::send_test_request;
use crate::{edge_traffic, edges, partitions, purges, sites};

/// The Content Security Policy: the page may only load its own files and call the console.
const CSP: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
);

/// Keeps other sites from embedding the files.
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Max paths that one stream watches; a page has only a few tables.
const MAX_WATCHED: usize = 16;

/// Max size of a request body.
const MAX_BODY_SIZE: usize = 1 << 20;

/// Timeout for reading a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The service behind the listener.
#[derive(Debug)]
pub(crate) struct Service(pub(crate) Arc<Console>);

impl ApiHandler for Service {
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        _connection: Arc<Connection>,
    ) -> BoxFuture<'_, ApiResponse> {
        Box::pin(async move {
            let is_head = *request.method() == Method::HEAD;
            let response =
                self.0.route_request(request).await.unwrap_or_else(|problem| problem.to_response());
            let mut response = if is_head { without_body(response) } else { response };
            add_security_headers(response.headers_mut());
            response
        })
    }
}

fn add_security_headers(headers: &mut HeaderMap) {
    headers.insert(CONTENT_SECURITY_POLICY, CSP);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
}

impl Console {
    async fn route_request(
        self: &Arc<Self>,
        request: Request<ClientBody>,
    ) -> Result<ApiResponse, Problem> {
        let (head, body) = request.into_parts();
        self.access.check_host(&head)?;
        if !head.uri.path().starts_with("/v1/") {
            return self.serve_file(&head);
        }
        self.access.authenticate(&head.headers)?;
        let (route, name) = find_route(&head)?;
        if route.operation == Operation::Live {
            let last = head.headers.get("last-event-id").and_then(|id| id.to_str().ok());
            return self.feed.open_stream(last, self.build_subscriber(&head)?);
        }
        let body = read_body(body).await?;
        let response = self.dispatch(route.operation, name, &head, body).await;
        if !head.method.is_safe() {
            self.subscriptions.refresh_all();
        }
        response
    }

    /// Runs an API operation for an authorized request; `name` is the path parameter.
    async fn dispatch(
        self: &Arc<Self>,
        operation: Operation,
        name: &str,
        head: &Parts,
        body: Bytes,
    ) -> Result<ApiResponse, Problem> {
        let ok = StatusCode::OK;
        let lab = &self.lab;
        let query = head.uri.query().unwrap_or_default();
        Ok(match operation {
            Operation::Live => return Err(not_found(head)), // an endless stream cannot be watched
            Operation::TestRequest => {
                json(ok, &send_test_request(&self.nodes, &parse_json(&body)?).await?)
            }
            Operation::Cut => {
                json(ok, &partitions::cut_region(&self.nodes, &parse_json(&body)?).await?)
            }
            Operation::HealCuts => {
                let healed = partitions::heal_links(&self.nodes).await?;
                lab.on_links_healed().await;
                json(ok, &healed)
            }
            Operation::ListLoads => json(ok, &self.loads.list()),
            Operation::StartLoad => {
                json(StatusCode::CREATED, &self.loads.start(&self.nodes, parse_json(&body)?).await?)
            }
            Operation::ShowLoad => json(ok, &self.loads.get(name)?),
            Operation::StopLoad => json(ok, &self.loads.stop(name)?),
            Operation::ShowLab => json(ok, &lab.view()),
            Operation::StartExperiment => json(ok, &lab.start(parse_json(&body)?).await?),
            Operation::ShowExperiment => json(ok, &lab.view_by_id(name)?),
            Operation::EndExperiment => json(ok, &lab.end(name).await?),
            Operation::RunStep => json(ok, &lab.step(name, parse_json(&body)?).await?),
            Operation::ShowOrigins => json(ok, &edges::fetch_origins(&self.nodes).await),
            Operation::ShowCaches => json(ok, &edges::cache_usage(&self.nodes)),
            Operation::Explain => json(ok, &edges::explain(&self.nodes, query).await?),
            Operation::ShowProblems => {
                json(ok, &self.problems.fetch(&self.nodes.cluster(), &self.series).await)
            }
            Operation::ShowSeries => {
                json(ok, &edge_traffic::fetch_series(&self.nodes, &self.series, query).await?)
            }
            Operation::ListEvents => json(ok, &self.events.fetch_events(&self.nodes, query).await?),
            Operation::ListPurges => json(ok, &self.events.fetch_purges(&self.nodes).await?),
            Operation::Purge => json(
                ok,
                &purges::send_purge(&self.nodes, parse_json(&body)?, is_forced(head)).await?,
            ),
            Operation::ShowTraffic => {
                json(ok, &edge_traffic::fetch_report(&self.nodes, query).await?)
            }
            Operation::ShowOutage => {
                json(ok, &edge_traffic::fetch_outage(&self.nodes, query).await?)
            }
            Operation::PollTail => json(ok, &edge_traffic::poll_tail(&self.nodes, query).await?),
            Operation::Site(action) => self.dispatch_site(action, name, head, &body).await?,
            Operation::Proxy => {
                check_proxied(&self.nodes, name, head, &body).await?;
                check_drain(&self.nodes, name, head, &body).await?;
                self.nodes.proxy(name, head, body).await?
            }
            Operation::OpenApi => json(ok, &routes::build_openapi()),
        })
    }

    async fn dispatch_site(
        &self,
        action: SiteAction,
        name: &str,
        head: &Parts,
        body: &[u8],
    ) -> Result<ApiResponse, Problem> {
        let ok = StatusCode::OK;
        let nodes = &*self.nodes;
        let trials = &self.trials;
        let name = sites::parse_name(name);
        let query = head.uri.query().unwrap_or_default();
        let is_forced = is_forced(head);
        Ok(match action {
            SiteAction::List => json(ok, &list_sites(nodes).await?),
            SiteAction::Read => json(ok, &sites::read_text(nodes, name?).await?),
            SiteAction::Save => {
                json(ok, &changes::save_edit(nodes, name?, parse_json(body)?, is_forced).await?)
            }
            SiteAction::Remove => {
                json(ok, &changes::remove_site(nodes, name?, query, is_forced).await?)
            }
            SiteAction::Check => {
                json(ok, &sites::check_edit(nodes, name?, parse_json(body)?).await?)
            }
            SiteAction::ShowState => json(ok, &sites::read_state(nodes, name?).await?),
            SiteAction::RollOut => {
                json(ok, &changes::start_rollout(nodes, name?, parse_json(body)?, is_forced).await?)
            }
            SiteAction::RollBack => {
                json(ok, &changes::roll_back(nodes, name?, parse_json(body)?, is_forced).await?)
            }
            SiteAction::StartTrial => {
                json(ok, &sites::start_trial(nodes, trials, name?, parse_json(body)?).await?)
            }
            SiteAction::PollTrial => json(ok, &trials.poll(nodes, name?, query, false).await?),
            SiteAction::StopTrial => json(ok, &trials.poll(nodes, name?, query, true).await?),
        })
    }

    /// Subscribes a stream to the paths in its `watch` parameters.
    fn build_subscriber(self: &Arc<Self>, head: &Parts) -> Result<Subscriber, Problem> {
        let paths: Vec<_> = find_params(head.uri.query().unwrap_or_default(), "watch").collect();
        if paths.len() > MAX_WATCHED {
            let detail = format!("a stream watches at most {MAX_WATCHED} paths");
            return Err(Problem::new(Code::BadRequest, detail));
        }
        let mut topics = Vec::new();
        for param in paths {
            let path = param.decode_value_lossy(Plus::Literal);
            let bad_request =
                |error| Problem::new(Code::BadRequest, format!("watch={path}: {error}"));
            let target: Uri = path.parse().map_err(bad_request)?;
            let console = Arc::clone(self);
            topics.push(self.subscriptions.subscribe(&path, move || {
                let console = Arc::clone(&console);
                let target = target.clone();
                async move { console.poll_path(target).await }
            }));
        }
        Ok(Subscriber { topics })
    }

    /// Runs an internal `GET` for a watched path.
    async fn poll_path(self: &Arc<Self>, target: Uri) -> PolledResponse {
        let (mut head, ()) = Request::new(()).into_parts();
        head.uri = target;
        let response = match find_route(&head) {
            Ok((route, name)) => self.dispatch(route.operation, name, &head, Bytes::new()).await,
            Err(problem) => Err(problem),
        };
        let response: ApiResponse = response.unwrap_or_else(|problem| problem.to_response());
        let status = response.status().as_u16();
        let body =
            response.into_body().collect().await.map(Collected::to_bytes).unwrap_or_default();
        let text = || Value::String(String::from_utf8_lossy(&body).into_owned());
        PolledResponse { status, answer: serde_json::from_slice(&body).unwrap_or_else(|_| text()) }
    }

    fn serve_file(&self, head: &Parts) -> Result<ApiResponse, Problem> {
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err(Problem::not_allowed(&head.method, "GET, HEAD"));
        }
        match head.uri.path() {
            "/healthz" | "/readyz" => Ok(text(StatusCode::OK, "ok\n")),
            path => {
                let (content_type, bytes) =
                    self.assets.find(path).ok_or_else(|| not_found(head))?;
                Ok(from_bytes(StatusCode::OK, content_type, bytes))
            }
        }
    }
}

/// The route of a request to the API, and the parameter in its path.
fn find_route(head: &Parts) -> Result<(&'static Route, &str), Problem> {
    match RouteMatch::find(ROUTES, head.method.as_str(), head.uri.path()) {
        RouteMatch::Route(route, name) => Ok((route, name)),
        RouteMatch::MethodNotAllowed(_, allowed) => {
            Err(Problem::not_allowed(&head.method, allowed))
        }
        RouteMatch::NotFound => Err(not_found(head)),
    }
}

/// Reads a request body, with a size limit and a timeout.
async fn read_body(body: ClientBody) -> Result<Bytes, Problem> {
    match timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_SIZE).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let detail = format!("the body is larger than {MAX_BODY_SIZE} bytes");
            Err(Problem::new(Code::TooLarge, detail))
        }
        Ok(Err(error)) => Err(Problem::new(Code::BadRequest, format!("the body: {error}"))),
        Err(_) => Err(Problem::new(Code::RequestTimeout, "the body took too long")),
    }
}

/// Parses a request body as JSON.
fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let parsed = serde_json::from_slice(body);
    parsed.map_err(|error| Problem::new(Code::BadRequest, format!("the body: {error}")))
}

fn not_found(head: &Parts) -> Problem {
    Problem::new(Code::NotFound, format!("nothing at {}", head.uri.path()))
}
