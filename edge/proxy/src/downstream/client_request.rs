//! A client's request, split into the parts that forwarding it upstream needs.

use std::borrow::Cow;
use std::mem;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::header::{HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode, Uri, Version, header};
use meridian_edge_access::networks::STRANGER;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_base::message::host;
use meridian_edge_base::message::proxy_headers::{PublicUrl, find_real_ip};
use meridian_edge_base::message::signed::{has_http_auth, is_signed};
use meridian_edge_base::message::unkeyed_input::is_override;
use meridian_edge_cache::store::key::{CacheKey, strip_unkeyed};
use meridian_edge_cache::store::ticket::{NO_TICKET, Ticket};
use meridian_edge_http::forwarded::find_client_address;
use meridian_edge_http::header_pool::recycle_map;
use meridian_edge_http::interim::Interims;
use meridian_edge_http::trailers::accepts_trailers;
use meridian_edge_semantics::coding::has_only_known_codings;
use meridian_edge_semantics::hop_by_hop::remove_hop_by_hop;
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_site::forwarded_host::ClientHosts;
use meridian_edge_site::plan::{KeyInput, Plan};
use meridian_edge_site::rules::VariableValues;
use parking_lot::Mutex;

use crate::downstream::login::{ConnectionLogins, Login};
use crate::downstream::request_state::{Peer, RequestFacts, RequestState};
use crate::site::Site;
use crate::traffic::findings::MissDetail;
use crate::traffic::outcome::Outcome;
use crate::trials::shadow::Shadow;

/// The head of a request.
#[derive(Debug)]
pub(crate) struct ClientRequest {
    pub(crate) facts: RequestFacts,
    pub(crate) method: Method,
    /// Path and query, normalized as in the cache key.
    pub(crate) target: String,
    /// See [`Destination::format_literal_target`].
    pub(crate) literal_target: Option<Box<str>>,
    /// Without hop-by-hop headers. The origin does not see a header that `Connection` names, so
    /// that header must not select a variant either.
    pub(crate) headers: HeaderMap,
    /// The kinds of headers that the request arrived with.
    pub(crate) kinds: HeaderKinds,
    /// Host and port as the client wrote them.
    pub(crate) authority: Option<String>,
    pub(crate) version: Version,
    /// Whether the client accepts trailers (RFC 9110 §10.1.4).
    pub(crate) accepts_trailers: bool,
    pub(crate) scheme: &'static str,
    pub(crate) public_url: PublicUrl,
    pub(crate) address: IpAddr,
    /// Whether the edge trusts the peer's forwarding headers.
    pub(crate) trusted: bool,
    /// Destination of interim responses, if any.
    pub(crate) interims: Option<Arc<Interims>>,
    pub(crate) received_at: Instant,
    /// Whether the request is plain ([`meridian_edge_http::plain_request`]), so that stored response heads
    /// can be sent unchanged.
    pub(crate) is_plain: bool,
    /// Set for an NTLM or Negotiate login. See [`RequestState::is_logged_in`].
    pub(crate) login: Option<Login>,
    /// The cause of the miss, if the fetch has found a more specific one than the outcome.
    pub(crate) miss: Mutex<Option<MissDetail>>,
    /// The outcome at the URL's owner, if that has answered the latest fetch.
    pub(crate) owner_outcome: Mutex<Option<Outcome>>,
    /// A shield has answered the latest fetch from its cache.
    pub(crate) is_shield_hit: AtomicBool,
    /// An upstream may be processing the request: it has left the queue, and has not failed.
    pub(crate) is_sent: AtomicBool,
    /// It has outlived its client, and is already counted as abandoned.
    pub(crate) is_abandoned: AtomicBool,
    /// Set during a trial of its site.
    pub(crate) shadow: Option<Arc<Shadow>>,
    /// The client's identity, computed lazily when a cache decision needs it.
    pub(crate) identity: OnceLock<ClientIdentity>,
    /// Set if the request relies on a cached response, or may change one without a shared fetch.
    pub(crate) ticket: OnceLock<Ticket>,
}

impl Deref for ClientRequest {
    type Target = RequestFacts;

    fn deref(&self) -> &RequestFacts {
        &self.facts
    }
}

impl ClientRequest {
    /// Takes the facts out of `state`, so the phases are over for this request.
    pub(crate) fn new(head: Parts, state: &mut RequestState<'_>) -> Self {
        let Parts { method, uri, version, mut headers, mut extensions, .. } = head;
        let authority = host::authority(&uri, &headers).map(str::to_owned);
        let scheme = state.scheme(&headers);
        // Read as for the cache key, before `Connection` can remove a header.
        let public_url = state.read_public_url(&headers);
        let kinds = HeaderKinds::classify(&headers);
        let takes_trailers = kinds.contains(HeaderKinds::HOP_BY_HOP) && accepts_trailers(&headers);
        let login =
            ConnectionLogins::find_login(&state.peer.connection, state.sender(), version, &headers);
        if kinds.contains(HeaderKinds::HOP_BY_HOP) {
            remove_hop_by_hop(&mut headers);
        }
        let destination = Destination::resolve(&uri);
        Self {
            facts: mem::replace(&mut state.facts, RequestFacts::NONE),
            method,
            target: destination.format_target(),
            literal_target: destination.format_literal_target(false).map(Box::from),
            headers,
            kinds,
            authority,
            version,
            accepts_trailers: takes_trailers,
            scheme,
            public_url,
            address: state.peer.address.ip(),
            trusted: state.peer.trusted,
            interims: None,
            received_at: state.peer.connection.now(),
            is_plain: state.is_plain,
            login,
            miss: Mutex::default(),
            owner_outcome: Mutex::default(),
            is_shield_hit: AtomicBool::default(),
            is_sent: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            shadow: extensions.remove(),
            identity: OnceLock::new(),
            ticket: OnceLock::new(),
        }
    }

    /// Builds a GET from the [`STRANGER`] for the same URL, with this `plan` and these `headers`.
    pub(crate) fn to_stranger(&self, plan: Plan, headers: HeaderMap, now: Instant) -> Self {
        let visitor = self.visitor.to_stranger();
        Self {
            facts: RequestFacts { plan, visitor, ..RequestFacts::NONE },
            method: Method::GET,
            target: self.target.clone(),
            literal_target: self.literal_target.clone(),
            kinds: HeaderKinds::classify(&headers),
            headers,
            authority: self.authority.clone(),
            version: Version::HTTP_11,
            accepts_trailers: false,
            scheme: self.scheme,
            public_url: self.public_url.clone(),
            address: STRANGER,
            trusted: false,
            interims: None,
            received_at: now,
            is_plain: false,
            login: None,
            miss: Mutex::default(),
            owner_outcome: Mutex::default(),
            is_shield_hit: AtomicBool::default(),
            is_sent: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            shadow: None,
            identity: OnceLock::new(),
            ticket: OnceLock::new(),
        }
    }

    /// Builds a GET from the same client with these `headers`, for a fetch that outlives the request.
    pub(crate) fn to_background(&self, headers: HeaderMap, now: Instant) -> Self {
        let mut request = self.to_stranger(Plan::EMPTY, headers, now);
        request.facts.clone_from(&self.facts);
        request.version = self.version;
        request.address = self.address;
        request.trusted = self.trusted;
        request
    }

    /// The request's URL. `None`: the target does not parse.
    pub(crate) fn to_uri(&self) -> Option<Uri> {
        let authority =
            self.authority.as_deref().filter(|host| !host.is_empty()).unwrap_or("localhost");
        Uri::builder()
            .scheme("http")
            .authority(authority)
            .path_and_query(self.literal_target.as_deref().unwrap_or(&self.target))
            .build()
            .ok()
    }

    /// The path and query with the escapes that an origin of `site` gets.
    pub(crate) fn format_sent_target(&self, site: &Site) -> Cow<'_, str> {
        let url = self.literal_target.as_deref().and_then(|target| target.parse::<Uri>().ok());
        let has_rules = !site.rules.is_empty() || site.function.is_some();
        let literal =
            url.and_then(|url| Destination::resolve(&url).format_literal_target(has_rules));
        literal.map_or(Cow::Borrowed(&self.target), Cow::Owned)
    }

    /// The cache key inputs for this request, if it were for `destination`.
    pub(crate) fn describe_key<'a>(&'a self, destination: &'a Destination<'a>) -> KeyInput<'a> {
        KeyInput::for_host(self.scheme, self.authority.as_deref(), destination, &self.headers)
            .with_parts(Some(&self.public_url), self.function_key().map(|key| &**key))
    }

    pub(crate) fn build_key(&self, site: &Site) -> Option<CacheKey> {
        let uri = self.to_uri()?;
        Some(self.plan.build_key(site, &self.describe_key(&Destination::resolve(&uri))))
    }

    pub(crate) fn ticket(&self) -> &Ticket {
        self.ticket.get().unwrap_or(&NO_TICKET)
    }

    /// Forwards interim responses to the client, if `site` allows it and the client accepts them.
    pub(crate) fn with_interims(mut self, site: &Site, peer: &Peer<'_>) -> Self {
        let is_same_site =
            self.subrequest.as_ref().is_none_or(|subrequest| subrequest.is_from_site(&site.name));
        if site.forwards_interims && is_same_site && self.version >= Version::HTTP_11 {
            self.interims = Some(peer.open_interims());
        }
        self
    }

    /// Forwards an upstream's interim response, without the headers that are meant for this edge.
    pub(crate) fn forward_interim(&self, status: StatusCode, headers: &HeaderMap) {
        let Some(interims) = &self.interims else { return };
        let is_internal = |name: &HeaderName| {
            ["meridian-", "surrogate-", "cache-tag", "xkey", "x-cache-tags"]
                .iter()
                .any(|prefix| name.as_str().starts_with(prefix))
        };
        let forwarded = headers.iter().filter(|(name, _)| !is_internal(name));
        let mut forwarded = forwarded.map(|(name, value)| (name.clone(), value.clone())).collect();
        remove_hop_by_hop(&mut forwarded);
        interims.forward(status, forwarded);
    }

    /// Whether the request is conditional, for a range, or overrides something in the key. An
    /// origin whose response is shared must not see such headers.
    pub(crate) fn is_client_specific(&self) -> bool {
        self.headers.keys().any(is_range_or_condition) || self.has_override()
    }

    /// Whether any conditions are those of another edge's cache, not of a client.
    pub(crate) fn is_revalidating_child(&self) -> bool {
        self.child.as_ref().is_some_and(|child| child.hop.is_shared)
            && !self.headers.contains_key(header::RANGE)
    }

    pub(crate) fn has_http_auth(&self) -> bool {
        self.kinds.contains(HeaderKinds::CREDENTIALS) && has_http_auth(&self.headers)
    }

    /// Whether the request's credentials may include a signature over its headers.
    pub(crate) fn is_signed(&self) -> bool {
        self.kinds.contains(HeaderKinds::CREDENTIALS) && is_signed(&self.headers)
    }

    /// Whether a header overrides a part of the cache key.
    pub(crate) fn has_override(&self) -> bool {
        self.headers.keys().any(|name| is_override(name.as_str()))
    }

    /// Whether it has headers or parameters outside the cache key, apart from ranges and conditions.
    pub(crate) fn has_unkeyed_input(&self, site: &Site) -> bool {
        self.has_unkeyed_url(site) || !has_only_known_codings(&self.headers)
    }

    fn has_unkeyed_url(&self, site: &Site) -> bool {
        self.has_override()
            || strip_unkeyed(&self.target, site.query_policy(self.plan.rules()))
                .is_some_and(|keyed| keyed != self.target)
    }

    /// The client's timeout, if it is an edge that announces one.
    pub(crate) fn child_timeout(&self) -> Duration {
        self.child.as_ref().map_or(Duration::MAX, |child| child.timeout)
    }

    /// The client's address, or for IPv6 its /64, since one customer has all of those addresses.
    /// `is_proxy`: whether an address is that of a trusted proxy.
    pub(crate) fn client_network(&self, is_proxy: impl Fn(IpAddr) -> bool) -> IpAddr {
        let forwarded =
            self.trusted.then(|| find_client_address(&self.headers, is_proxy)).flatten();
        match forwarded.unwrap_or(self.address) {
            IpAddr::V6(address) if address.to_ipv4_mapped().is_none() => {
                IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64))
            }
            address => address,
        }
    }

    /// The values of rule variables.
    pub(crate) fn variable_values(&self) -> VariableValues<'_> {
        VariableValues {
            visitor: &self.visitor,
            scheme: self.scheme,
            host: self.authority.as_deref(),
        }
    }

    /// The `X-Real-IP` of a trusted proxy.
    pub(crate) fn real_ip(&self) -> Option<&HeaderValue> {
        self.trusted.then(|| find_real_ip(&self.headers)).flatten()
    }

    /// The client-facing URLs if the request was rewritten, and otherwise `target`.
    pub(crate) fn all_targets(&self) -> &str {
        self.plan.client_targets().map_or(&self.target, |targets| targets.as_str())
    }

    /// Whether another member of the region cache sent the request.
    pub(crate) fn is_from_peer(&self) -> bool {
        self.child.as_ref().is_some_and(|child| child.hop.is_peer())
    }

    /// The query, with the parameters that are not in the cache key.
    pub(crate) fn query(&self) -> Option<&str> {
        self.target.split_once('?').map(|(_, query)| query)
    }

    /// The host that the client used: a trusted proxy's `X-Forwarded-Host`, or else the request's
    /// authority.
    pub(crate) fn effective_host(&self) -> Option<&str> {
        self.public_url.host().or(self.authority.as_deref())
    }

    /// The host that the origin learns if the response may be shared. The cache key determines it.
    pub(crate) fn find_shared_host<'a>(
        &'a self,
        site: &'a Site,
        site_host: Option<&'a str>,
    ) -> Option<Cow<'a, str>> {
        let hosts = ClientHosts {
            scheme: self.scheme,
            authority: self.authority.as_deref(),
            public_url: Some(&self.public_url),
        };
        hosts.select(site, site_host)
    }
}

impl Drop for ClientRequest {
    fn drop(&mut self) {
        recycle_map(&mut self.headers);
    }
}

/// Whether a header carries the client's own range or condition (RFC 9111 §4.3.1).
pub(crate) fn is_range_or_condition(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::TRAILER
            | header::RANGE
            | header::IF_RANGE
            | header::IF_MATCH
            | header::IF_NONE_MATCH
            | header::IF_MODIFIED_SINCE
            | header::IF_UNMODIFIED_SINCE
    )
}
