//! One request at a function: what it asks for while it runs.

use std::net::SocketAddr;
use std::sync::Arc;

use http::header::{HOST, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use meridian_config::site_function::KeyUrl;
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::target::split_query;
use meridian_edge_function::call::{
    CacheAction, CacheCall, Call, CallBody, Host, Later, Level, Reply,
};
use meridian_edge_function::stream::BodyStream;
use parking_lot::{Mutex, MutexGuard};

use crate::access_rules::function::bodies::{Bodies, OF_CLIENT};
use crate::access_rules::function::cache_api::{CacheClient, CacheSlot};
use crate::access_rules::function::fetch_plan::{Caller, FetchPlan};
use crate::access_rules::function::fields::Fields;
use crate::access_rules::function::originals::Originals;
use crate::access_rules::function::subrequest::SubrequestHandler;
use crate::access_rules::progress::{AccessCheck, Clearance};
use crate::downstream::body::Body;
use crate::downstream::inner::Inner;
use crate::downstream::record::Course;
use crate::downstream::request_state::RequestState;
use crate::functions::cache_entry::describe_refusal;
use crate::functions::last_fetches::Fetched;
use crate::functions::runtime::MAX_FETCHES;
use crate::functions::version::Version;
use crate::http::destination::Destination;
use crate::http::host::folded;
use crate::purge::seen_as::SeenAs;
use crate::site::Site;
use crate::site::cache_key::format_purge_target;
use crate::site::outcome::Outcome;
use crate::state::Core;
use crate::upstream::peer_edges::remove_internal;

/// Calls of the Cache API for one request.
const MAX_CACHE_CALLS: u32 = 64;

/// See the module.
pub(super) struct Visit {
    pub(super) core: Arc<Core>,
    pub(super) site: Arc<Site>,
    pub(super) state: RequestState<'static>,
    /// For the requests that the function makes; it does not cover the headers that this function sets yet.
    pub(super) inner: Inner,
    /// What the client has presented and passed.
    pub(super) clearance: Clearance,
    pub(super) handler: SubrequestHandler,
    pub(super) method: Method,
    /// Path and query of the client's request.
    pub(super) target: String,
    /// Its host and port.
    pub(super) authority: String,
    /// That of the client's request, which interim responses and `Via` depend on.
    pub(super) http: http::Version,
    pub(super) fields: Fields,
    pub(super) has_body: bool,
    pub(super) bodies: Bodies,
    pub(super) version: Option<Arc<Version>>,
    pub(super) got: Mutex<Got>,
}

/// What the function has got so far.
#[derive(Debug, Default)]
pub(super) struct Got {
    /// Whether it has asked for anything.
    has_asked: bool,
    /// How its last request was answered, and how long that waited for an upstream.
    course: Course,
    originals: Originals,
    cache_calls: u32,
    fetched: Vec<Fetched>,
}

impl Visit {
    /// Adds a line to the log of the site.
    pub(super) fn say(&self, text: &str) {
        let Some(function) = &self.site.function else { return };
        let version = self.version.as_ref().map_or("", |version| version.short());
        function.log(version, text, self.core.now());
    }

    /// Reports what the edge has not done as the function wrote it.
    pub(super) fn warn(&self, text: &str) {
        let Some(function) = &self.site.function else { return };
        let version = self.version.as_ref().map_or("", |version| version.short());
        function.warn(version, text, self.core.now());
    }

    fn got(&self) -> MutexGuard<'_, Got> {
        self.got.lock()
    }

    /// Whether the function has made a request.
    pub(super) fn has_asked(&self) -> bool {
        self.got().has_asked
    }

    /// Remembers what was fetched, for `explain`.
    pub(super) fn note_fetches(&self) {
        let fetched = std::mem::take(&mut self.got().fetched);
        if let Some(function) = self.site.function.as_ref().filter(|_| self.method == Method::GET) {
            function.record.fetches.note(&self.target, fetched);
        }
    }

    /// Removes what belongs to a body that the function has replaced.
    pub(super) fn forget_originals(&self, fields: &mut HeaderMap) {
        self.got().originals.remove_from(fields);
    }

    /// Counts a response, unless what the function has fetched for it was counted.
    pub(super) fn counted(&self, mut response: Response<Body>) -> Response<Body> {
        if !self.has_asked() {
            return self.core.counted(&self.site, Outcome::Function, response);
        }
        let Course { outcome, cause, waited } = self.got().course;
        let mut record = self.core.record(&self.site, outcome.unwrap_or(Outcome::Function));
        record.set_upstream(cause, waited);
        response.body_mut().record = Some(Box::new(record));
        response
    }

    /// The client's request as it was before the function, unless its body is gone.
    pub(super) fn as_it_came(&self) -> Option<Request<ClientBody>> {
        let body = match self.has_body {
            false => ClientBody::None,
            true => self.bodies.take(OF_CLIENT, &mut HeaderMap::new()).ok()?.into_request_body(),
        };
        let mut request = self.request(self.method.clone(), &self.target, &self.authority, body)?;
        request.headers_mut().extend(self.fields.restored());
        Some(request)
    }

    /// A request without fields but its host.
    fn request(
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

    /// The scheme and the parts of a URL that the function names.
    fn parse_url(&self, text: &str) -> Result<(&'static str, Uri), String> {
        let (scheme, url) =
            parsed(text).ok_or_else(|| format!("{text:?} is not an absolute http or https URL"))?;
        let longest = self.core.edge.settings().accept.target_size.get();
        if url.path_and_query().is_some_and(|target| target.as_str().len() as u64 > longest) {
            return Err(format!("the path and query have more than {longest} bytes"));
        }
        Ok((scheme, url))
    }

    /// Where the client sees what is fetched from `target`, if that is another place of the same site.
    fn seen_as(&self, site: &Site, target: &Destination<'_>) -> Option<Arc<SeenAs>> {
        if site.name != self.site.name {
            return None; // purges of this site are none of that one
        }
        let known = self.state.seen_as.as_ref();
        let function = self.site.function.as_ref()?;
        if target.format_target() == self.target || function.config.key_url == KeyUrl::Fetched {
            return known.cloned();
        }
        let of_client: Uri = self.target.parse().ok()?;
        let here = format_purge_target(site, &Destination::resolve(&of_client));
        let there = format_purge_target(site, target);
        if here == there {
            known.cloned()
        } else {
            Some(SeenAs::at(&here, known.map(|known| &**known)))
        }
    }

    /// What a subrequest to `authority` starts with at the access rules.
    fn clear_subrequest(
        &self,
        request: &Request<ClientBody>,
        authority: &str,
        skips_access_rules: bool,
    ) -> Clearance {
        let (mut clearance, target) = (self.clearance.clone(), Destination::resolve(request.uri()));
        if self.target.split('?').next() != Some(target.path()) {
            clearance.credentials.rewritten_from = None; // its signature is not for other paths
        }
        let is_same = *request.method() == self.method
            && target.format_target() == self.target
            && (authority == self.authority || folded(authority) == folded(&self.authority));
        clearance.check = match (skips_access_rules, is_same) {
            (true, _) => AccessCheck::Skipped,
            (false, true) => AccessCheck::Passed,
            (false, false) => AccessCheck::Required,
        };
        clearance
    }

    async fn fetched(&self, mut call: Call) -> Result<Reply, String> {
        self.got().has_asked = true;
        if !self.inner.fetches.one_more() {
            return Err(format!("a request may fetch at most {MAX_FETCHES} times"));
        }
        let (scheme, url) = self.parse_url(&call.url)?;
        let target = url.path_and_query().map_or("/", |target| target.as_str());
        let FetchPlan { site, is_external, headers: mut fields, said, credentials, options } = {
            let Self { core, site, authority, fields, .. } = self;
            let warn = &|text: &str| self.warn(text);
            let caller = Caller { edge: &core.edge, site, authority, fields, warn };
            caller
                .plan_fetch(&mut call, &url)
                .inspect_err(|why| warn(&format!("fetch(): {why}")))?
        };
        let said = join_hashes(self.inner.said.as_ref(), said);
        let authority = url.authority().map_or("", |authority| authority.as_str());
        let body = self.bodies.take_for_request(call.body, &mut fields)?;
        let request = self.request(call.method, target, authority, body);
        let mut request = request.ok_or("the request is malformed")?;
        request.headers_mut().extend(fields);
        let (mut clearance, mut seen_as) = (
            self.clear_subrequest(&request, authority, call.options.skips_access_rules),
            self.seen_as(&site, &Destination::resolve(request.uri())),
        );
        if is_external {
            clearance = Clearance::default();
            seen_as.take_if(|_| !request.method().is_safe()); // a POST there does not change the client's page
        } else {
            self.got().fetched.push(Fetched {
                site: site.name.clone(),
                url: call.url,
                said: said.clone(),
                seen_as: seen_as.clone(),
            });
        }
        let inner = Arc::new(Inner { scheme, said, credentials, options, ..self.inner.clone() });
        let mut state =
            RequestState { inner: Some(Arc::clone(&inner)), seen_as, ..self.state.clone() };
        if is_external {
            state.peer.trusted = false;
            if let Some(client) = state.visitor.address {
                state.peer.address = SocketAddr::new(client, 0);
            }
        }
        let response = (self.handler)(&self.core, &site, request, state, clearance).await;
        self.report_fetch(&inner);
        Ok(self.receive(response))
    }

    /// Logs why a fetch failed, or was not cached.
    fn report_fetch(&self, inner: &Inner) {
        let options = inner.options.as_ref().filter(|options| options.wants_caching());
        if let Some(why) = options.and_then(|options| options.refusal.get()) {
            self.warn(&format!("fetch(): despite cf, the response was not cached: {why}"));
        }
        if let Some(failure) = inner.failure.get() {
            self.warn(&format!("fetch(): {failure}"));
        }
    }

    /// The URL to which an auth service or a signature has admitted the client. Another client may have been admitted
    /// by the same rule, but to another URL.
    fn find_admitted_url(&self) -> Option<String> {
        let Clearance { guards, passed, .. } = &self.clearance;
        let target = if guards.places().any(|rule| self.site.auth.find_service(rule).is_some()) {
            &self.target
        } else if !passed.signed.is_empty() {
            split_query(&self.target).0
        } else {
            return None;
        };
        Some(format!("{}{target}", folded(&self.authority)))
    }

    async fn run_cache_call(&self, call: CacheCall) -> Result<Option<Reply>, String> {
        let Self { core, site, .. } = self;
        let sources = self
            .inner
            .sources
            .as_deref()
            .ok_or("code that uses the Cache API must contain the word caches")?;
        self.got().cache_calls += 1;
        if self.got().cache_calls > MAX_CACHE_CALLS {
            return Err(format!("a request may use the Cache API at most {MAX_CACHE_CALLS} times"));
        }
        let (_, url) = self.parse_url(&call.url)?;
        let named = url.authority().map(|authority| authority.as_str());
        let host = named.filter(|named| core.edge.knows(site, named)).unwrap_or(&self.authority);
        let is_own_path = self.target.split('?').next() == Some(Destination::resolve(&url).path());
        let client = CacheClient {
            headers: &self.fields.shown,
            visitor: &self.state.visitor,
            guards: self.clearance.guards,
            admitted_to: self.find_admitted_url(),
            seen_as: self.state.seen_as.as_deref().filter(|_| is_own_path),
        };
        let slot =
            CacheSlot { core, site, sources, name: call.name.as_deref(), url: &url, host, client };
        Ok(match call.action {
            CacheAction::Match => slot.find(call.headers).map(|response| self.receive(response)),
            CacheAction::Put(reply) => {
                if let Err(reason) = slot.put(call.headers, reply).await {
                    self.warn(&describe_refusal(reason));
                }
                None
            }
            CacheAction::Delete => slot.delete().then(|| Reply {
                status: StatusCode::NO_CONTENT,
                headers: HeaderMap::new(),
                body: CallBody::Empty,
            }),
        })
    }

    /// Hands a response to the function.
    fn receive(&self, response: Response<Body>) -> Reply {
        let (head, body) = response.into_parts();
        let mut headers = head.headers;
        remove_internal(&mut headers);
        {
            let mut got = self.got();
            got.course = body.record.as_ref().map_or(got.course, |record| record.course());
            got.originals.note(&headers);
        }
        let body = self.bodies.keep(body, &headers);
        Reply { status: head.status, headers, body }
    }
}

impl Host for Visit {
    fn fetch(&self, call: Call) -> Later<'_, Result<Reply, String>> {
        Box::pin(self.fetched(call))
    }

    fn use_cache(&self, call: CacheCall) -> Later<'_, Result<Option<Reply>, String>> {
        Box::pin(self.run_cache_call(call))
    }

    fn open_body(&self, number: u32) -> Result<BodyStream, String> {
        self.bodies.open(number)
    }

    fn share_body(&self, number: u32) {
        self.bodies.share(number);
    }

    fn log(&self, level: Level, line: String) {
        match level {
            Level::Info => self.say(&line),
            Level::Debug | Level::Warn | Level::Error => {
                self.say(&format!("{}: {line}", level.word()));
            }
        }
    }
}

/// The hashes of the headers that functions of other sites have set before, and of those that this one has.
fn join_hashes(earlier: Option<&Arc<str>>, own: Option<Arc<str>>) -> Option<Arc<str>> {
    match (earlier, own) {
        (Some(earlier), Some(own)) => Some(format!("{earlier}{own}").into()),
        (earlier, own) => own.or_else(|| earlier.cloned()),
    }
}

/// The parts of a URL that a function asks for.
fn parsed(url: &str) -> Option<(&'static str, Uri)> {
    let url: Uri = url.parse().ok()?;
    let scheme = match url.scheme_str()? {
        "http" => "http",
        "https" => "https",
        _ => return None,
    };
    url.host().filter(|host| !host.is_empty())?;
    Some((scheme, url))
}
