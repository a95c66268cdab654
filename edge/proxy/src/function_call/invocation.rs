//! One invocation of a function, and the host calls that it makes.

use std::net::SocketAddr;
use std::sync::Arc;

use http::header::{HOST, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use meridian_edge_access::target::split_query;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host::normalize_authority;
use meridian_edge_function::call::{
    CacheAction, CacheCall, FunctionBody, FunctionRequest, FunctionResponse, Host, HostFuture,
    LogLevel,
};
use meridian_edge_function::stream::BodyStream;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_site::plan::{FunctionUrl, PlanInput, Via};
use meridian_edge_upstream::shield_protocol::remove_internal;
use parking_lot::{Mutex, MutexGuard};

use crate::access_rules::progress::{AccessCheck, AccessContext};
use crate::downstream::body::Body;
use crate::downstream::function_subrequest::FunctionSubrequest;
use crate::downstream::record::UpstreamSummary;
use crate::downstream::request_state::RequestState;
use crate::function_call::bodies::{BodyTable, CLIENT_BODY_ID};
use crate::function_call::body_headers::BodyHeaders;
use crate::function_call::cache_api::{CacheClient, CacheSlot};
use crate::function_call::headers::ClientHeaders;
use crate::function_call::subrequest::SubrequestHandler;
use crate::function_call::subrequest_plan::{Caller, SubrequestPlan};
use crate::function_runtime::cache_entry::format_put_warning;
use crate::function_runtime::last_fetches::FetchRecord;
use crate::function_runtime::runtime::MAX_FETCHES;
use crate::function_runtime::version::FunctionVersion;
use crate::site::Site;
use crate::site::sources::UrlRules;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

/// Max Cache API calls per request.
const MAX_CACHE_CALLS: u32 = 64;

pub(super) struct Invocation {
    pub(super) core: Arc<Core>,
    pub(super) site: Arc<Site>,
    pub(super) state: RequestState<'static>,
    /// The template for the function's subrequests, still without the headers that this function
    /// sets.
    pub(super) subrequest: FunctionSubrequest,
    /// The client's credentials, and the access rules that it has passed.
    pub(super) access: AccessContext,
    pub(super) handler: SubrequestHandler,
    pub(super) method: Method,
    /// Path and query of the client's request.
    pub(super) target: String,
    /// See [`Destination::format_literal_target`].
    pub(super) literal_target: Option<String>,
    /// Host and port of the client's request.
    pub(super) authority: String,
    /// The HTTP version of the client's request, which interim responses and `Via` depend on.
    pub(super) http: http::Version,
    pub(super) headers: ClientHeaders,
    pub(super) has_body: bool,
    pub(super) bodies: BodyTable,
    pub(super) version: Option<Arc<FunctionVersion>>,
    pub(super) calls: Mutex<CallLog>,
}

/// The function's host calls so far.
#[derive(Debug, Default)]
pub(super) struct CallLog {
    has_fetched: bool,
    /// The outcome of the last subrequest, and how long it waited for an upstream.
    upstream: UpstreamSummary,
    body_headers: BodyHeaders,
    cache_calls: u32,
    fetched: Vec<FetchRecord>,
}

impl Invocation {
    /// Adds a line to the log of the site.
    pub(super) fn write_log(&self, level: LogLevel, text: &str) {
        let Some(function) = &self.site.function else { return };
        let version = self.version.as_ref().map_or("", |version| version.short_name());
        function.log(version, text, self.core.now());
        self.copy_to_edge_log(level, text);
    }

    /// Warns that the edge has ignored or changed something that the function requested.
    pub(super) fn warn(&self, text: &str) {
        let Some(function) = &self.site.function else { return };
        let version = self.version.as_ref().map_or("", |version| version.short_name());
        function.warn(version, text, self.core.now());
        self.copy_to_edge_log(LogLevel::Warn, text);
    }

    /// Only a single edge does this: `meridian function logs` needs a control plane.
    fn copy_to_edge_log(&self, level: LogLevel, text: &str) {
        let is_single = self.core.edge.ready_after.is_none();
        if is_single && let Some(function) = &self.site.function {
            function.copy_to_edge_log(level, text, self.core.now());
        }
    }

    fn calls(&self) -> MutexGuard<'_, CallLog> {
        self.calls.lock()
    }

    /// Whether the function has made a request.
    pub(super) fn has_fetched(&self) -> bool {
        self.calls().has_fetched
    }

    /// Records the function's fetches, for `explain`.
    pub(super) fn record_fetches(&self) {
        let fetched = std::mem::take(&mut self.calls().fetched);
        if let Some(function) = self.site.function.as_ref().filter(|_| self.method == Method::GET) {
            function.activity.fetches.insert(&self.target, fetched);
        }
    }

    /// Removes the headers of a body that the function has replaced.
    pub(super) fn remove_body_headers(&self, headers: &mut HeaderMap) {
        self.calls().body_headers.remove_from(headers);
    }

    /// Counts a response, unless a subrequest was already counted for it.
    pub(super) fn count_response(&self, mut response: Response<Body>) -> Response<Body> {
        if !self.has_fetched() {
            return self.core.count_response(&self.site, Outcome::Function, response);
        }
        let UpstreamSummary { outcome, cause, upstream_time } = self.calls().upstream;
        let mut record = self.core.new_record(&self.site, outcome.unwrap_or(Outcome::Function));
        record.set_upstream(cause, upstream_time);
        response.body_mut().record = Some(Box::new(record));
        response
    }

    /// Rebuilds the client's original request. `None` if its body is no longer available.
    pub(super) fn original_request(&self) -> Option<Request<ClientBody>> {
        let body = match self.has_body {
            false => ClientBody::None,
            true => {
                self.bodies.take(CLIENT_BODY_ID, &mut HeaderMap::new()).ok()?.into_request_body()
            }
        };
        let target = self.literal_target.as_deref().unwrap_or(&self.target);
        let mut request = self.build_request(self.method.clone(), target, &self.authority, body)?;
        request.headers_mut().extend(self.headers.restore());
        Some(request)
    }

    /// A request whose only header is `Host`.
    fn build_request(
        &self,
        method: Method,
        target: &str,
        authority: &str,
        body: ClientBody,
    ) -> Option<Request<ClientBody>> {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.version_mut() = self.http;
        *request.uri_mut() = target.parse().ok()?;
        request.headers_mut().insert(HOST, HeaderValue::from_str(authority).ok()?);
        Some(request)
    }

    /// Parses a URL passed by the function and checks its length. Returns the scheme and the URL.
    fn parse_url(&self, text: &str) -> Result<(&'static str, Uri), String> {
        let (scheme, url) = parse_http_url(text)
            .ok_or_else(|| format!("{text:?} is not an absolute http or https URL"))?;
        let max_len = self.core.edge.settings().accept.target_size.get();
        if url.path_and_query().is_some_and(|target| target.as_str().len() as u64 > max_len) {
            return Err(format!("the path and query have more than {max_len} bytes"));
        }
        Ok((scheme, url))
    }

    fn describe_url(&self) -> FunctionUrl<'_> {
        FunctionUrl {
            authority: &self.authority,
            target: &self.target,
            headers: &self.headers.visible,
        }
    }

    /// The URL that the function has received.
    fn build_own_url(&self) -> Option<Uri> {
        format!("{}://{}{}", self.subrequest.scheme, self.authority, self.target).parse().ok()
    }

    /// The initial access state of a subrequest to `authority`.
    fn access_for_subrequest(
        &self,
        request: &Request<ClientBody>,
        authority: &str,
        skips_access_rules: bool,
    ) -> AccessContext {
        let mut access = self.access.clone();
        let target = Destination::resolve(request.uri());
        if !self.describe_url().has_path(&target) {
            access.credentials.rewritten_from = None; // a signature for the pre-rewrite path does not cover other paths
        }
        let is_same = *request.method() == self.method
            && target.format_target() == self.target
            && self.describe_url().has_host(authority);
        access.check = match (skips_access_rules, is_same) {
            (true, _) => AccessCheck::Skipped,
            (false, true) => AccessCheck::Passed,
            (false, false) => AccessCheck::Required,
        };
        access
    }

    async fn run_fetch(&self, mut call: FunctionRequest) -> Result<FunctionResponse, String> {
        self.calls().has_fetched = true;
        if !self.subrequest.fetches.try_increment() {
            return Err(format!("a request may fetch at most {MAX_FETCHES} times"));
        }
        let (scheme, url) = self.parse_url(&call.url)?;
        let target = url.path_and_query().map_or("/", |target| target.as_str());
        let SubrequestPlan { site, is_external, mut headers, function_key, credentials, options } = {
            let Self { core, site, authority, headers, .. } = self;
            let warn = &|text: &str| self.warn(text);
            let caller = Caller { edge: &core.edge, site, authority, headers, warn };
            caller
                .plan_fetch(&mut call, &url)
                .inspect_err(|reason| warn(&format!("fetch(): {reason}")))?
        };
        // A header that the function has set may sign the URL as the function saw it.
        let is_unchanged = target == self.target && function_key.is_none();
        let target = self.literal_target.as_deref().filter(|_| is_unchanged).unwrap_or(target);
        let function_key = join_hashes(self.subrequest.function_key.as_ref(), function_key);
        let authority = url.authority().map_or("", |authority| authority.as_str());
        let body = self.bodies.take_for_request(call.body, &mut headers)?;
        let request = self.build_request(call.method, target, authority, body);
        let mut request = request.ok_or("the request is malformed")?;
        request.headers_mut().extend(headers);
        let mut access =
            self.access_for_subrequest(&request, authority, call.options.skips_access_rules);
        let to = PlanInput {
            method: request.method(),
            url: &Destination::resolve(&url),
            headers: &call.headers,
            visitor: &self.state.visitor,
        };
        let via = Via::Fetch { from: self.describe_url(), to_site: &site };
        let plan = self.state.plan.follow(&self.site, &to, via);
        if is_external {
            access = AccessContext::default();
        } else {
            self.calls().fetched.push(FetchRecord {
                site: site.name.clone(),
                url: call.url,
                function_key: function_key.clone(),
                plan: plan.clone(),
            });
        }
        let subrequest = Arc::new(FunctionSubrequest {
            scheme,
            function_key,
            credentials,
            options,
            ..self.subrequest.clone()
        });
        let mut state = self.state.clone();
        state.facts.subrequest = Some(Arc::clone(&subrequest));
        state.facts.plan = plan;
        if is_external {
            state.peer.trusted = false;
            if let Some(client) = state.visitor.address {
                state.peer.address = SocketAddr::new(client, 0);
            }
        }
        let response = (self.handler)(&self.core, &site, request, state, access).await;
        self.report_fetch(&subrequest);
        if let Some(sources) = &subrequest.sources {
            sources.add_report(response.extensions().get());
        }
        Ok(self.receive(response))
    }

    /// Logs why a fetch failed, or was not cached.
    fn report_fetch(&self, subrequest: &FunctionSubrequest) {
        let options = subrequest.options.as_ref().filter(|options| options.wants_caching());
        if let Some(reason) = options.and_then(|options| options.not_stored_reason.get()) {
            self.warn(&format!("fetch(): despite cf, the response was not cached: {reason}"));
        }
        if let Some(failure) = subrequest.failure.get() {
            self.warn(&format!("fetch(): {failure}"));
        }
    }

    /// The URL for which an auth service or a signature has authorized the client. The same rule
    /// may have authorized another client for a different URL.
    fn find_admitted_url(&self) -> Option<String> {
        let AccessContext { guards, passed, .. } = &self.access;
        let target = if guards.indices().any(|rule| self.site.auth.find_service(rule).is_some()) {
            &self.target
        } else if !passed.signed.is_empty() {
            split_query(&self.target).0
        } else {
            return None;
        };
        Some(format!("{}{target}", normalize_authority(&self.authority)))
    }

    async fn run_cache_call(&self, call: CacheCall) -> Result<Option<FunctionResponse>, String> {
        let Self { core, site, .. } = self;
        let sources = self
            .subrequest
            .sources
            .as_deref()
            .ok_or("code that uses the Cache API must contain the word caches")?;
        self.calls().cache_calls += 1;
        if self.calls().cache_calls > MAX_CACHE_CALLS {
            return Err(format!("a request may use the Cache API at most {MAX_CACHE_CALLS} times"));
        }
        let (_, url) = self.parse_url(&call.url)?;
        let url_host = url.authority().map(|authority| authority.as_str());
        let host = url_host
            .filter(|url_host| core.edge.is_configured_host(site, url_host))
            .unwrap_or(&self.authority);
        let destination = Destination::resolve(&url);
        let to = PlanInput::for_get(&destination, &call.headers, &self.state.visitor);
        let own_url = self.build_own_url().ok_or("the client's URL is malformed")?;
        let exemptions = UrlRules {
            site,
            matched: self.state.plan.rules(),
            method: &self.method,
            target: &Destination::resolve(&own_url),
            headers: &self.headers.visible,
        }
        .name_exemptions();
        let client = CacheClient {
            target: &self.target,
            headers: &self.headers.visible,
            visitor: &self.state.visitor,
            guards: self.access.guards,
            exemptions,
            admitted_to: self.find_admitted_url(),
            plan: self.state.plan.follow(site, &to, Via::CacheApi { from: self.describe_url() }),
        };
        let slot =
            CacheSlot { core, site, sources, name: call.name.as_deref(), url: &url, host, client };
        Ok(match call.action {
            CacheAction::Match => slot.find(call.headers).map(|response| self.receive(response)),
            CacheAction::Put(reply) => {
                if let Err(reason) = slot.put(call.headers, reply).await {
                    self.warn(&format_put_warning(reason));
                }
                None
            }
            CacheAction::Delete => slot.delete().then(|| FunctionResponse {
                status: StatusCode::NO_CONTENT,
                headers: HeaderMap::new(),
                body: FunctionBody::Empty,
            }),
        })
    }

    /// Converts a response for the function, and records it in the `CallLog`.
    fn receive(&self, response: Response<Body>) -> FunctionResponse {
        let (head, body) = response.into_parts();
        let mut headers = head.headers;
        remove_internal(&mut headers);
        {
            let mut calls = self.calls();
            calls.upstream =
                body.record.as_ref().map_or(calls.upstream, |record| record.upstream_summary());
            calls.body_headers.record(&headers);
        }
        let body = self.bodies.add_response(body, &headers);
        FunctionResponse { status: head.status, headers, body }
    }
}

impl Host for Invocation {
    fn fetch(&self, mut call: FunctionRequest) -> HostFuture<'_, Result<FunctionResponse, String>> {
        if call.url.starts_with('/') {
            call.url = [self.subrequest.scheme, "://", &self.authority, &call.url].concat();
        }
        Box::pin(self.run_fetch(call))
    }

    fn use_cache(
        &self,
        call: CacheCall,
    ) -> HostFuture<'_, Result<Option<FunctionResponse>, String>> {
        Box::pin(self.run_cache_call(call))
    }

    fn open_body(&self, id: u32) -> Result<BodyStream, String> {
        self.bodies.open(id)
    }

    fn share_body(&self, id: u32) {
        self.bodies.share(id);
    }

    fn log(&self, level: LogLevel, line: String) {
        match level {
            LogLevel::Info => self.write_log(level, &line),
            LogLevel::Debug | LogLevel::Warn | LogLevel::Error => {
                self.write_log(level, &format!("{}: {line}", level.label()));
            }
        }
    }
}

/// Appends this function's header hash to that of the functions that ran earlier on other sites.
fn join_hashes(earlier: Option<&Arc<str>>, own: Option<Arc<str>>) -> Option<Arc<str>> {
    match (earlier, own) {
        (Some(earlier), Some(own)) => Some(format!("{earlier}{own}").into()),
        (earlier, own) => own.or_else(|| earlier.cloned()),
    }
}

/// Parses an absolute `http` or `https` URL.
fn parse_http_url(url: &str) -> Option<(&'static str, Uri)> {
    let url: Uri = url.parse().ok()?;
    let scheme = match url.scheme_str()? {
        "http" => "http",
        "https" => "https",
        _ => return None,
    };
    url.host().filter(|host| !host.is_empty())?;
    Some((scheme, url))
}
