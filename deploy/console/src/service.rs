//! Answers requests: the files of the page, and the API below `/v1/`.
//!
//! # Invariants
//! - Every answer forbids scripts and requests to other sites, and to be stored. None allows another site to
//!   read it: there is no CORS.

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
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::listener::api::ApiHandler;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::query::{Plus, find_params};
use meridian_control_node::response::{ApiResponse, from_bytes, json, text, without_body};
use meridian_control_wire::endpoint::RouteMatch;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use crate::access::Caller;
use crate::answers::Told;
use crate::ask::ask;
use crate::feed::Viewer;
use crate::routes::{Does, ROUTES, Route, SiteAction};
use crate::sites::at_edges::poll_trial;
use crate::sites::stored::list_sites;
use crate::state::Console;
use crate::{cuts, edge_traffic, edges, routes, sites};

/// What the page may do: load its own files, and ask the console.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
);

/// Keeps other sites from embedding the files.
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Paths that one stream watches: a page shows some tables.
const MAX_WATCHED: usize = 16;

/// The largest body of a request.
const LARGEST_BODY: usize = 1 << 20;

/// Time limit for it.
const PATIENCE: Duration = Duration::from_secs(10);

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
            let answer = self.0.answer(request).await.unwrap_or_else(|problem| problem.to_response());
            let mut answer = if is_head { without_body(answer) } else { answer };
            protect(answer.headers_mut());
            answer
        })
    }
}

fn protect(fields: &mut HeaderMap) {
    fields.insert(CONTENT_SECURITY_POLICY, POLICY);
    fields.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    fields.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    fields.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
}

impl Console {
    async fn answer(self: &Arc<Self>, request: Request<ClientBody>) -> Result<ApiResponse, Problem> {
        let (head, body) = request.into_parts();
        self.access.check_host(&head)?;
        if !head.uri.path().starts_with("/v1/") {
            return self.file(&head);
        }
        let caller = self.access.caller(&head.headers)?;
        let (route, name) = found(&head)?;
        if route.does == Does::Live {
            let last = head.headers.get("last-event-id").and_then(|id| id.to_str().ok());
            return self.feed.open(last, self.viewer(&head, caller)?);
        }
        if !route.endpoint.access.is_empty() {
            caller.must_change()?;
        }
        let body = read(body).await?;
        let answer = self.api(route.does, name, &head, body, caller).await;
        if !head.method.is_safe() {
            self.answers.changed();
        }
        answer
    }

    /// The rest of the API, for those who may use it; `name` is the parameter in the path.
    async fn api(
        self: &Arc<Self>,
        does: Does,
        name: &str,
        head: &Parts,
        body: Bytes,
        caller: Caller,
    ) -> Result<ApiResponse, Problem> {
        let (done, lab) = (StatusCode::OK, &self.lab);
        let query = head.uri.query().unwrap_or_default();
        Ok(match does {
            Does::Live => return Err(nothing(head)), // it has no end
            Does::Ask => json(done, &ask(&self.nodes, &order(&body)?).await?),
            Does::Cut => json(done, &cuts::cut(&self.nodes, &order(&body)?).await?),
            Does::HealCuts => {
                let healed = cuts::heal(&self.nodes).await?;
                lab.on_links_healed().await;
                json(done, &healed)
            }
            Does::ListLoads => json(done, &self.loads.list()),
            Does::StartLoad => json(StatusCode::CREATED, &self.loads.start(&order(&body)?)?),
            Does::ShowLoad => json(done, &self.loads.one(name)?),
            Does::StopLoad => json(done, &self.loads.stop(name)?),
            Does::ShowLab => json(done, &lab.view()),
            Does::BeginLab => json(done, &lab.start(order(&body)?).await?),
            Does::ShowExperiment => json(done, &lab.view_by_id(name)?),
            Does::EndExperiment => json(done, &lab.end(name).await?),
            Does::MakeStep => json(done, &lab.step(name, order(&body)?).await?),
            Does::ShowOrigins => json(done, &edges::origins(&self.nodes).await),
            Does::ShowStores => json(done, &edges::stores(&self.nodes)),
            // These check the key again because `watch=` gets here without the check of the route.
            Does::ShowTraffic => {
                caller.must_change()?;
                json(done, &edge_traffic::fetch_report(&self.nodes, query).await?)
            }
            Does::ShowOutage => {
                caller.must_change()?;
                json(done, &edge_traffic::fetch_outage(&self.nodes, query).await?)
            }
            Does::PollTail => {
                caller.must_change()?;
                json(done, &edge_traffic::poll_tail(&self.nodes, query).await?)
            }
            Does::Site(action) => {
                caller.must_change()?;
                self.answer_site(action, name, query, &body).await?
            }
            Does::HandOn => self.nodes.hand_on(name, head, body, caller).await?,
            Does::Describe => json(done, &routes::document()),
        })
    }

    async fn answer_site(
        &self,
        action: SiteAction,
        name: &str,
        query: &str,
        body: &[u8],
    ) -> Result<ApiResponse, Problem> {
        let (ok, nodes, name) = (StatusCode::OK, &*self.nodes, sites::parse_name(name));
        Ok(match action {
            SiteAction::List => json(ok, &list_sites(nodes).await?),
            SiteAction::Read => json(ok, &sites::read_text(nodes, name?).await?),
            SiteAction::Save => json(ok, &sites::save_edit(nodes, name?, order(body)?).await?),
            SiteAction::Check => json(ok, &sites::check_edit(nodes, name?, order(body)?).await?),
            SiteAction::ShowState => json(ok, &sites::read_state(nodes, name?).await?),
            SiteAction::RollOut => {
                json(ok, &sites::start_rollout(nodes, name?, order(body)?).await?)
            }
            SiteAction::StartTrial => {
                json(ok, &sites::start_trial(nodes, name?, order(body)?).await?)
            }
            SiteAction::PollTrial => json(ok, &poll_trial(nodes, name?, query, false).await?),
            SiteAction::StopTrial => json(ok, &poll_trial(nodes, name?, query, true).await?),
        })
    }

    /// A stream, with the answers that it wants to be told.
    fn viewer(self: &Arc<Self>, head: &Parts, caller: Caller) -> Result<Viewer, Problem> {
        let wanted: Vec<_> = find_params(head.uri.query().unwrap_or_default(), "watch").collect();
        if wanted.len() > MAX_WATCHED {
            let detail = format!("a stream watches at most {MAX_WATCHED} paths");
            return Err(Problem::new(Code::BadRequest, detail));
        }
        let mut topics = Vec::new();
        for param in wanted {
            let path = param.decode_value_lossy(Plus::Literal);
            let bad = |error| Problem::new(Code::BadRequest, format!("watch={path}: {error}"));
            let target: Uri = path.parse().map_err(bad)?;
            let console = Arc::clone(self);
            topics.push(self.answers.watch(&path, caller, move || {
                let (console, target) = (Arc::clone(&console), target.clone());
                async move { console.told(target, caller).await }
            }));
        }
        Ok(Viewer { may_change: caller == Caller::Changes, topics })
    }

    /// What `GET` gets.
    async fn told(self: &Arc<Self>, target: Uri, caller: Caller) -> Told {
        let (mut head, ()) = Request::new(()).into_parts();
        head.uri = target;
        let answer = match found(&head) {
            Ok((route, name)) => self.api(route.does, name, &head, Bytes::new(), caller).await,
            Err(problem) => Err(problem),
        };
        let answer: ApiResponse = answer.unwrap_or_else(|problem| problem.to_response());
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.map(Collected::to_bytes).unwrap_or_default();
        let text = || Value::String(String::from_utf8_lossy(&body).into_owned());
        Told { status, answer: serde_json::from_slice(&body).unwrap_or_else(|_| text()) }
    }

    fn file(&self, head: &Parts) -> Result<ApiResponse, Problem> {
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err(Problem::not_allowed(&head.method, "GET, HEAD"));
        }
        match head.uri.path() {
            "/healthz" | "/readyz" => Ok(text(StatusCode::OK, "ok\n")),
            path => {
                let (kind, bytes) = self.files.find(path).ok_or_else(|| nothing(head))?;
                Ok(from_bytes(StatusCode::OK, kind, bytes))
            }
        }
    }
}

/// The route of a request to the API, and the parameter in its path.
fn found(head: &Parts) -> Result<(&'static Route, &str), Problem> {
    match RouteMatch::find(ROUTES, head.method.as_str(), head.uri.path()) {
        RouteMatch::Route(route, name) => Ok((route, name)),
        RouteMatch::MethodNotAllowed(_, allowed) => Err(Problem::not_allowed(&head.method, allowed)),
        RouteMatch::NotFound => Err(nothing(head)),
    }
}

/// Reads a body.
async fn read(body: ClientBody) -> Result<Bytes, Problem> {
    match timeout(PATIENCE, Limited::new(body, LARGEST_BODY).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let detail = format!("the body is larger than {LARGEST_BODY} bytes");
            Err(Problem::new(Code::TooLarge, detail))
        }
        Ok(Err(error)) => Err(Problem::new(Code::BadRequest, format!("the body: {error}"))),
        Err(_) => Err(Problem::new(Code::RequestTimeout, "the body took too long")),
    }
}

/// A body as JSON.
fn order<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let read = serde_json::from_slice(body);
    read.map_err(|error| Problem::new(Code::BadRequest, format!("the body: {error}")))
}

fn nothing(head: &Parts) -> Problem {
    Problem::new(Code::NotFound, format!("nothing at {}", head.uri.path()))
}
