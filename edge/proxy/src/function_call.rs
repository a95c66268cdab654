//! The last step before the cache: the site's function handles the request.
//!
//! Its fetches take the same path as any request of this client ([`subrequest`]): access rules,
//! cache key, cache, shared fetch, origin. Its response is for this client only, and is never
//! cached.
//!
//! - [`headers`]: the headers that it sees and may change
//! - [`invocation`]: the host calls that it makes while it runs
//! - [`bodies`], [`tee`]: bodies that it passes on or clones
//! - [`response`]: builds the client's response, without the headers in [`body_headers`]
//! - [`subrequest_plan`]: the server and cache key of a fetch
//! - [`cache_api`]: its own cache entries
//!
//! # Invariants
//! - A site's function runs once per client request, at the client's edge.
//! - The client's conditions and ranges are evaluated on the function's response: otherwise a
//!   client could use them to bypass the function.

mod bodies;
mod body_headers;
mod cache_api;
mod headers;
mod invocation;
mod response;
pub(crate) mod subrequest;
mod subrequest_plan;
mod tee;

use std::sync::{Arc, OnceLock};

use http::{Request, Response, StatusCode};
use meridian_edge_access::countries::Country;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_function::call::{
    CallOutcome, FetchOptions, FunctionBody, FunctionError, FunctionRequest, LogLevel,
};
use meridian_edge_http::client_body::ClientBody;
use parking_lot::Mutex;

use crate::access_rules::decision::{client_address, select_function};
use crate::access_rules::progress::{AccessCheck, AccessContext};
use crate::downstream::body::Body;
use crate::downstream::function_subrequest::{FetchCounter, FunctionSubrequest};
use crate::downstream::request_state::RequestState;
use crate::function_call::bodies::BodyTable;
use crate::function_call::headers::ClientHeaders;
use crate::function_call::invocation::Invocation;
use crate::function_call::subrequest::{SubrequestFuture, SubrequestHandler};
use crate::function_runtime::activity::FunctionOutcome;
use crate::function_runtime::cache_sources::CacheSources;
use crate::function_runtime::request_cf::format_request_cf;
use crate::function_runtime::version::FunctionVersion;
use crate::respond;
use crate::site::Site;
use crate::site::function::SiteFunction;
use crate::state::Core;

/// Starts the site's function, if it applies to the request. `access`: the result of the access
/// rules, if any.
pub(crate) fn handle(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    access: Option<&AccessContext>,
    handler: SubrequestHandler,
) -> Option<SubrequestFuture> {
    let destination = Destination::resolve(request.uri());
    let function = select_function(site, request.method(), &destination, request.headers(), state)?;
    let entered_sites =
        state.subrequest.as_ref().map(|subrequest| &*subrequest.call_chain).unwrap_or_default();
    let entered_sites = entered_sites.iter().chain([&site.name]).cloned().collect();
    let fetches = state
        .subrequest
        .as_ref()
        .map_or_else(Arc::default, |subrequest| Arc::clone(&subrequest.fetches));
    let access = access.cloned().unwrap_or_default();
    let begins = CallSetup { core, site, function, entered_sites, fetches, access, handler };
    Some(begins.start(std::mem::take(request), state))
}

/// The inputs of a function call, apart from the request.
struct CallSetup<'a> {
    core: &'a Arc<Core>,
    site: &'a Arc<Site>,
    function: &'a SiteFunction,
    entered_sites: Arc<[String]>,
    fetches: Arc<FetchCounter>,
    access: AccessContext,
    handler: SubrequestHandler,
}

impl CallSetup<'_> {
    fn start(self, mut request: Request<ClientBody>, state: &RequestState<'_>) -> SubrequestFuture {
        let Self { core, site, function, entered_sites, fetches, mut access, handler } = self;
        let scheme = state.scheme(request.headers());
        let client = client_address(core, request.headers(), state);
        let country =
            access.credentials.find_country(core, request.headers(), state.peer.trusted, client);
        let destination = Destination::resolve(request.uri());
        let authority = destination.authority(request.headers()).unwrap_or("localhost");
        let authority = if authority.is_empty() { "localhost" } else { authority }.to_owned();
        let target = destination.format_target();
        let literal_target = destination.format_literal_target(true);
        let sees_ranges = function.config.sees_ranges;
        let headers = ClientHeaders::take(&mut request, &authority, client, sees_ranges);
        access.credentials =
            access.credentials.for_subrequests(request.uri(), &headers.visible, country);
        let version = function.select_version(client);
        let method = request.method().clone();
        let http = request.version();
        let (bodies, body) = BodyTable::with_client_body(
            request.into_body(),
            &headers.visible,
            core.edge.functions.max_body,
        );
        let has_body = !matches!(body, FunctionBody::Empty);
        let call = FunctionRequest {
            method: method.clone(),
            url: [scheme, "://", &authority, &target].concat(),
            headers: headers.visible.clone(),
            body,
            client: Some(client),
            cf: Some(describe_client(function, &headers, state, http, country)),
            options: FetchOptions::default(),
        };
        let sources =
            state.subrequest.as_ref().and_then(|subrequest| subrequest.sources.clone()).or_else(
                || {
                    let build = || Arc::new(CacheSources::new(site.take_stamp(&core.edge.epochs)));
                    version.as_ref()?.uses_cache_api.then(build)
                },
            );
        // Headers that the function of another site has set stay in the key.
        let subrequest = FunctionSubrequest {
            scheme,
            call_chain: entered_sites,
            function_key: state.function_key().cloned(),
            credentials: Vec::new(),
            fetches,
            options: None,
            sources,
            failure: OnceLock::new(),
        };
        let visit = Invocation {
            core: Arc::clone(core),
            site: Arc::clone(site),
            state: RequestState { is_plain: false, ..state.detach() },
            subrequest,
            access,
            handler,
            method,
            target,
            literal_target,
            authority,
            http,
            headers,
            has_body,
            bodies,
            version: version.clone(),
            calls: Mutex::default(),
        };
        Box::pin(call_function(Arc::new(visit), version, call))
    }
}

/// Builds `request.cf`. Behind a front door, the connection is not the client's.
fn describe_client(
    function: &SiteFunction,
    headers: &ClientHeaders,
    state: &RequestState<'_>,
    http: http::Version,
    country: Option<Country>,
) -> String {
    let (http, tls) = match state.peer.connection.is_from_node() {
        true => (headers.find_front_version().unwrap_or(http), None),
        false => (http, state.peer.connection.tls().map(|tls| tls.version)),
    };
    format_request_cf(&function.colo, http, tls, country.as_ref().map(Country::as_str))
}

/// Calls the function, and builds the response from its result.
async fn call_function(
    visit: Arc<Invocation>,
    version: Option<Arc<FunctionVersion>>,
    call: FunctionRequest,
) -> Response<Body> {
    let core = &visit.core;
    let Some(version) = version else {
        let why = FunctionError::ProcessLost("the code of the function has not arrived yet");
        return handle_failure(&visit, &why).await;
    };
    let host = Arc::clone(&visit) as _;
    let CallOutcome { result, cost } =
        core.edge.functions.runtime_for(core.index).call(&version.code, call, host).await;
    let outcome = result
        .as_ref()
        .map_or_else(FunctionOutcome::from_error, |_reply| FunctionOutcome::Answered);
    core.meters.edge.record(|| version.counters.record_call(outcome, cost.cpu));
    visit.record_fetches();
    let reply = match result {
        Ok(reply) => response::build_response(&visit, reply, cost.cpu).await,
        Err(failure) => Err(failure),
    };
    match reply {
        Ok(response) => visit.count_response(response),
        Err(failure) => {
            visit.write_log(LogLevel::Error, &format!("{}: {failure}", failure.label()));
            handle_failure(&visit, &failure).await
        }
    }
}

/// If the function has failed, serves the request without it where that is allowed, or returns an
/// error.
async fn handle_failure(visit: &Invocation, failure: &FunctionError) -> Response<Body> {
    let Invocation { core, site, .. } = visit;
    if let Some(key) = failure.find_reached_limit() {
        core.edge.report_limit(key, site, "the function of this site is overloaded");
    }
    let may_pass = site.function.as_deref().is_some_and(SiteFunction::passes_on_error);
    if may_pass
        && (visit.method.is_safe() || !visit.has_fetched())
        && let Some(request) = visit.original_request()
    {
        let mut state = visit.state.clone();
        state.facts.subrequest = Some(Arc::new(visit.subrequest.clone()));
        let mut access = visit.access.clone();
        access.check = AccessCheck::Passed;
        return (visit.handler)(core, site, request, state, access).await;
    }
    let (status, detail) = match failure {
        FunctionError::Shed(_) => {
            (StatusCode::SERVICE_UNAVAILABLE, "the function of this site is overloaded")
        }
        FunctionError::TimedOut(_) | FunctionError::OutOfMemory(_) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "the function of this site has reached a limit")
        }
        FunctionError::Threw(_) | FunctionError::ProcessLost(_) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "the function of this site has failed")
        }
    };
    let edge = &core.edge.name;
    let error = "proxy_internal_error";
    let response =
        respond::proxy_error(edge, error, &visit.method, status, "function_failed", detail);
    visit.count_response(response)
}
