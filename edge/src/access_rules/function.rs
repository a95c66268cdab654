//! The last step before the cache: the function of a site handles the request.
//!
//! What it fetches goes the way of any request of this client ([`subrequest`]): access rules, key, store, shared fetch, origin. What it
//! returns is for this client alone, and never stored.
//!
//! - [`fields`] what it sees and may change · [`visit`] what it asks for while it runs · [`bodies`] those that it
//!   does not read · [`decoded`] those that it reads · [`tee`] clones · [`answer`] from what it returned to the response, without the
//!   fields of [`originals`]
//! - [`fetch_plan`] the server and cache key of a fetch · [`cache_api`] its own entries in the cache
//!
//! # Invariants
//! - A site's function runs once for a request of a client, at the edge where that came in.
//! - Conditions and ranges of the client are answered from what the function returned: otherwise a client could ask
//!   past it.

mod answer;
mod bodies;
mod cache_api;
pub(crate) mod decoded;
mod fetch_plan;
mod fields;
mod originals;
pub(crate) mod subrequest;
mod tee;
mod visit;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use http::{HeaderMap, Method, Request, Response, StatusCode};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::countries::Country;
use meridian_edge_function::call::{Call, CallBody, Failure, FetchOptions, Outcome as Ended};
use parking_lot::Mutex;

use crate::access_rules::function::bodies::Bodies;
use crate::access_rules::function::fields::Fields;
use crate::access_rules::function::subrequest::{Answering, SubrequestHandler};
use crate::access_rules::function::visit::Visit;
use crate::access_rules::passage::client;
use crate::access_rules::progress::{AccessCheck, Clearance};
use crate::downstream::body::Body;
use crate::downstream::inner::{Fetches, Inner};
use crate::downstream::request_state::RequestState;
use crate::functions::cache_sources::CacheSources;
use crate::functions::record::Ending;
use crate::functions::request_cf::format_request_cf;
use crate::functions::version::Version;
use crate::http::destination::Destination;
use crate::respond;
use crate::site::Site;
use crate::site::evaluate::find_function;
use crate::site::function::SiteFunction;
use crate::state::Core;

/// The function that has to handle a request. `None`: the request is not for it, or it has had it.
pub(super) fn select_function<'s>(
    site: &'s Site,
    method: &Method,
    target: &Destination<'_>,
    headers: &HeaderMap,
    state: &RequestState<'_>,
) -> Option<&'s SiteFunction> {
    site.function.as_ref()?;
    #[cfg(test)]
    crate::access_rules::passage::LOOKS.set(crate::access_rules::passage::LOOKS.get() + 1);
    let has_begun = state.inner.as_ref().is_some_and(|inner| inner.begun.contains(&site.name));
    let has_url = target.path().starts_with('/'); // unlike OPTIONS *
    let may_run = state.child.is_none() && !has_begun && has_url;
    if may_run { find_function(site, method, target, headers) } else { None }
}

/// Lets the function of `site` handle the request, if it has to. `clearance`: from its access rules, if any.
pub(crate) fn handle(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    clearance: Option<&Clearance>,
    handler: SubrequestHandler,
) -> Option<Answering> {
    let destination = Destination::resolve(request.uri());
    let function = select_function(site, request.method(), &destination, request.headers(), state)?;
    let begun = state.inner.as_ref().map(|inner| &*inner.begun).unwrap_or_default();
    let begun = begun.iter().chain([&site.name]).cloned().collect();
    let fetches =
        state.inner.as_ref().map_or_else(Arc::default, |inner| Arc::clone(&inner.fetches));
    let clearance = clearance.cloned().unwrap_or_default();
    let begins = Begins { core, site, function, begun, fetches, clearance, handler };
    Some(begins.with(std::mem::take(request), state))
}

/// What a call needs besides the request.
struct Begins<'a> {
    core: &'a Arc<Core>,
    site: &'a Arc<Site>,
    function: &'a SiteFunction,
    begun: Arc<[String]>,
    fetches: Arc<Fetches>,
    clearance: Clearance,
    handler: SubrequestHandler,
}

impl Begins<'_> {
    fn with(self, mut request: Request<ClientBody>, state: &RequestState<'_>) -> Answering {
        let Self { core, site, function, begun, fetches, clearance, handler } = self;
        let scheme = state.scheme(request.headers());
        let client = client(core, request.headers(), state);
        let country =
            clearance.credentials.find_country(core, request.headers(), state.peer.trusted, client);
        let destination = Destination::resolve(request.uri());
        let authority = destination.authority(request.headers()).unwrap_or("localhost");
        let authority = if authority.is_empty() { "localhost" } else { authority }.to_owned();
        let target = destination.format_target();
        let sees_ranges = function.config.sees_ranges;
        let fields = Fields::take(&mut request, &authority, client, sees_ranges);
        let credentials =
            clearance.credentials.for_subrequests(request.uri(), &fields.shown, country);
        let version = function.version(client);
        let (method, http) = (request.method().clone(), request.version());
        let (bodies, body) =
            Bodies::of_client(request.into_body(), &fields.shown, core.edge.functions.max_body);
        let has_body = !matches!(body, CallBody::Empty);
        let call = Call {
            method: method.clone(),
            url: [scheme, "://", &authority, &target].concat(),
            headers: fields.shown.clone(),
            body,
            client: Some(client),
            cf: Some(describe_client(function, &fields, state, http, country)),
            options: FetchOptions::default(),
        };
        let sources = state.inner.as_ref().and_then(|inner| inner.sources.clone()).or_else(|| {
            let stamp = version.as_ref()?.names_caches.then(|| core.edge.epochs.stamp())?;
            let retired = site.retired.get().filter(|retired| retired.epoch() < stamp.epoch());
            let stamp = retired.map_or(stamp, |retired| core.edge.epochs.hold(retired.epoch()));
            Some(Arc::new(CacheSources::new(stamp)))
        });
        // Headers that the function of another site has set stay in the key.
        let inner = Inner {
            scheme,
            begun,
            said: state.said().cloned(),
            credentials: Vec::new(),
            fetches,
            options: None,
            sources,
            failure: OnceLock::new(),
        };
        let visit = Visit {
            core: Arc::clone(core),
            site: Arc::clone(site),
            state: RequestState { is_plain: false, ..state.detach() },
            inner,
            clearance: Clearance { credentials, ..clearance },
            handler,
            method,
            target,
            authority,
            http,
            fields,
            has_body,
            bodies,
            version: version.clone(),
            got: Mutex::default(),
        };
        Box::pin(answered(Arc::new(visit), version, call))
    }
}

/// `request.cf`. Behind a front door, the connection is not the client's.
fn describe_client(
    function: &SiteFunction,
    fields: &Fields,
    state: &RequestState<'_>,
    http: http::Version,
    country: Option<Country>,
) -> String {
    let (http, tls) = match state.peer.connection.is_from_node.load(Ordering::Relaxed) {
        true => (fields.find_front_version().unwrap_or(http), None),
        false => (http, state.peer.connection.tls()),
    };
    format_request_cf(&function.colo, http, tls, country.as_ref().map(Country::as_str))
}

/// Calls the function, and makes a response of what it returned.
async fn answered(visit: Arc<Visit>, version: Option<Arc<Version>>, call: Call) -> Response<Body> {
    let core = &visit.core;
    let Some(version) = version else {
        let why = Failure::Lost("the code of the function has not arrived yet");
        return failed(&visit, &why).await;
    };
    let host = Arc::clone(&visit) as _;
    let Ended { result, cost } =
        core.edge.functions.of(core.index).call(&version.code, call, host).await;
    let ending = result.as_ref().map_or_else(Ending::of, |_reply| Ending::Answered);
    core.meters.edge.record(|| version.counters.count(ending, cost.cpu));
    visit.note_fetches();
    let reply = match result {
        Ok(reply) => answer::response(&visit, reply, cost.cpu).await,
        Err(failure) => Err(failure),
    };
    match reply {
        Ok(response) => visit.counted(response),
        Err(failure) => {
            visit.say(&format!("{}: {failure}", failure.word()));
            failed(&visit, &failure).await
        }
    }
}

/// What the client gets if the function gave no answer: the one without it, or an error.
async fn failed(visit: &Visit, failure: &Failure) -> Response<Body> {
    let Visit { core, site, .. } = visit;
    let may_pass = site.function.as_deref().is_some_and(SiteFunction::may_pass);
    if may_pass
        && (visit.method.is_safe() || !visit.has_asked())
        && let Some(request) = visit.as_it_came()
    {
        let inner = Some(Arc::new(visit.inner.clone()));
        let state = RequestState { inner, ..visit.state.clone() };
        let clearance = Clearance { check: AccessCheck::Passed, ..visit.clearance.clone() };
        return (visit.handler)(core, site, request, state, clearance).await;
    }
    let (status, detail) = match failure {
        Failure::Shed(_) => {
            (StatusCode::SERVICE_UNAVAILABLE, "the function of this site is overloaded")
        }
        Failure::Stopped(_) | Failure::Memory(_) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "the function of this site has reached a limit")
        }
        Failure::Threw(_) | Failure::Lost(_) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "the function of this site has failed")
        }
    };
    let (edge, error) = (&core.edge.name, "proxy_internal_error");
    let response =
        respond::own_error(edge, error, &visit.method, status, "function_failed", detail);
    visit.counted(response)
}
