//! One request at a function: what it asks for while it runs.

use std::sync::Arc;

use http::header::{HOST, HeaderMap, HeaderValue};
use http::{Method, Request, Response, Uri};
use meridian_config::site_function::KeyUrl;
use meridian_control_node::client_body::ClientBody;
use meridian_edge_function::call::{CacheCall, Call, Host, Later, Level, Reply};
use meridian_edge_function::stream::BodyStream;
use parking_lot::{Mutex, MutexGuard};

use crate::access_rules::function::bodies::{Bodies, OF_CLIENT};
use crate::access_rules::function::fields::Fields;
use crate::access_rules::function::originals::Originals;
use crate::access_rules::function::subrequest::SubrequestHandler;
use crate::access_rules::progress::{AccessCheck, Clearance};
use crate::downstream::body::Body;
use crate::downstream::client_request::{KeptPeer, Peer};
use crate::downstream::inner::Inner;
use crate::downstream::record::Course;
use crate::functions::last_fetches::Fetched;
use crate::functions::record::masked;
use crate::functions::runtime::MAX_FETCHES;
use crate::functions::version::Version;
use crate::http::host::{folded, without_port};
use crate::purge::seen_as::SeenAs;
use crate::site::function::SiteFunction;
use crate::site::outcome::Outcome;
use crate::site::{Site, evaluate};
use crate::state::Core;
use crate::upstream::peer_edges::remove_internal;

/// See the module.
pub(super) struct Visit {
    pub(super) core: Arc<Core>,
    pub(super) site: Arc<Site>,
    pub(super) peer: KeptPeer,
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
    fetched: Vec<Fetched>,
}

impl Visit {
    /// Adds a line to the log of the site.
    pub(super) fn say(&self, text: &str) {
        let Some(function) = &self.site.function else { return };
        let version = self.version.as_ref().map_or("", |version| version.short());
        let text = masked(text.to_owned(), &function.config.secrets);
        function.record.say(version, text, self.core.now().wall);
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

    /// The site that answers to the host of `url`: this one, or another one of this CDN.
    fn site_of(&self, url: &Uri) -> Result<Arc<Site>, String> {
        let authority = url.authority().map(|authority| authority.as_str()).unwrap_or_default();
        let host = without_port(authority).unwrap_or_default();
        if folded(authority) == folded(&self.authority)
            || self.core.edge.knows(&self.site, authority)
        {
            return Ok(Arc::clone(&self.site));
        }
        let sites = self.core.edge.sites.load();
        let claimed = sites.claimed(host).cloned();
        claimed.ok_or_else(|| {
            format!("no site of this CDN has the host {host}: fetch() can only reach its sites")
        })
    }

    /// Where the client sees what is fetched from `target`, if that is another place of the same site.
    fn seen_as(&self, site: &Site, target: &Uri, scheme: &str) -> Option<Arc<SeenAs>> {
        if site.name != self.site.name {
            return None; // purges of this site are none of that one
        }
        let known = self.peer.peer().seen_as;
        let function = self.site.function.as_ref()?;
        let of_client: Uri = self.target.parse().ok()?;
        if *target == of_client || function.config.key_url == KeyUrl::Fetched {
            return known.cloned();
        }
        let place = |target| evaluate::place(site, scheme, target, &self.fields.shown);
        let (here, there) = (place(&of_client), place(target));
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
        let (mut clearance, target) = (self.clearance.clone(), request.uri());
        if self.target.split('?').next() != Some(target.path()) {
            clearance.credentials.rewritten_from = None; // its signature is not for other paths
        }
        let is_same = *request.method() == self.method
            && target.path_and_query().is_some_and(|target| target.as_str() == self.target)
            && folded(authority) == folded(&self.authority);
        clearance.check = match (skips_access_rules, is_same) {
            (true, _) => AccessCheck::Skipped,
            (false, true) => AccessCheck::Passed,
            (false, false) => AccessCheck::Required,
        };
        clearance
    }

    async fn fetched(&self, call: Call) -> Result<Reply, String> {
        self.got().has_asked = true;
        if !self.inner.fetches.one_more() {
            return Err(format!("a request may fetch at most {MAX_FETCHES} times"));
        }
        let (scheme, url) = parsed(&call.url).ok_or_else(|| {
            format!("{:?}: fetch() needs an absolute http or https URL", call.url)
        })?;
        let site = self.site_of(&url)?;
        let target = url.path_and_query().map_or("/", |target| target.as_str());
        let longest = self.core.edge.settings().accept.target_size.get();
        if u64::try_from(target.len()).is_ok_and(|length| length > longest) {
            return Err(format!("the path and query have more than {longest} bytes"));
        }
        let function = self.site.function.as_ref();
        let answers = function.is_some_and(|function| answers_conditions(&call.method, function));
        let (mut fields, said) =
            self.fields.for_fetch(&call.headers, &call.options.assigned_headers, answers);
        let said = join_hashes(self.inner.said.as_ref(), said);
        let authority = url.authority().map_or("", |authority| authority.as_str());
        let body = self.bodies.take_for_request(call.body, &mut fields)?;
        let request = self.request(call.method, target, authority, body);
        let mut request = request.ok_or("the request is malformed")?;
        request.headers_mut().extend(fields);
        let clearance = self.clear_subrequest(&request, authority, call.options.skips_access_rules);
        let seen_as = self.seen_as(&site, request.uri(), scheme);
        self.got().fetched.push(Fetched {
            site: site.name.clone(),
            url: call.url,
            said: said.clone(),
            seen_as: seen_as.clone(),
        });
        let inner = Arc::new(Inner { scheme, said, ..self.inner.clone() });
        let answering = {
            let (inner, seen_as) = (Some(&inner), seen_as.as_ref());
            let peer = Peer { inner, seen_as, ..self.peer.peer() };
            (self.handler)(&self.core, &site, request, peer, clearance)
        };
        let (head, body) = answering.await.into_parts();
        let mut headers = head.headers;
        remove_internal(&mut headers);
        {
            let mut got = self.got();
            got.course = body.record.as_ref().map_or(got.course, |record| record.course());
            got.originals.note(&headers);
        }
        let body = self.bodies.keep(body, &headers);
        Ok(Reply { status: head.status, headers, body })
    }
}

impl Host for Visit {
    fn fetch(&self, call: Call) -> Later<'_, Result<Reply, String>> {
        Box::pin(self.fetched(call))
    }

    fn use_cache(&self, _call: CacheCall) -> Later<'_, Result<Option<Reply>, String>> {
        Box::pin(async { Ok(None) })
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

/// Whether the edge answers conditions and ranges of such a request itself.
fn answers_conditions(method: &Method, function: &SiteFunction) -> bool {
    !function.config.sees_ranges && matches!(*method, Method::GET | Method::HEAD)
}
