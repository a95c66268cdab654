//! Per-request state apart from the HTTP message. The phases of [`crate::request`] fill it in.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, LazyLock};

use http::{HeaderMap, HeaderName, Uri};
use meridian_edge_base::message::host;
use meridian_edge_base::message::proxy_headers::{PublicUrl, is_from_trusted_proxy};
use meridian_edge_http::forwarded::{UNTRUSTED_PROXY, is_forwarded};
use meridian_edge_http::interim::Interims;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_site::compiled::CompiledSite;
use meridian_edge_site::identity::Requester;
use meridian_edge_site::plan::Plan;
use meridian_edge_site::rules::{RuleSet, VariableValues};
use meridian_edge_site::visitor::Visitor;
use meridian_edge_upstream::hop_request::BYPASSES_SHIELD;
use meridian_edge_upstream::shield_protocol::ChildEdge;

use crate::downstream::function_subrequest::FunctionSubrequest;
use crate::downstream::login::{ConnectionLogins, SenderKind};
use crate::function_runtime::cache_options::CacheOptions;
use crate::function_runtime::cache_sources::CacheSources;
use crate::site::settings::EdgeSettings;
use crate::traffic::counters::SiteCounters;

const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The client connection of a request. It is borrowed until the request waits, so a hit clones no `Arc`.
#[derive(Debug, Clone)]
pub(crate) struct Peer<'c> {
    pub(crate) connection: Cow<'c, Arc<Connection>>,
    pub(crate) address: SocketAddr,
    /// Whether the edge trusts the peer's forwarding headers (`accept.trusted_proxies`).
    pub(crate) trusted: bool,
    /// The request comes through a front door of this CDN.
    pub(crate) is_front: bool,
    /// The HTTPS port of the front door, if the client came through one.
    pub(crate) https_port: Option<u16>,
    /// Where interim responses go. `None`: to the current request of the HTTP/1 connection.
    pub(crate) interims: Option<Cow<'c, Arc<Interims>>>,
}

impl Peer<'_> {
    /// Trusts the peer if it is one of `accept.trusted_proxies`.
    #[inline]
    pub(crate) fn check_trust(&mut self, settings: &EdgeSettings) {
        self.trusted = self.trusted || settings.is_trusted_proxy(self.address.ip());
    }

    /// Whether a trusted proxy has sent the request, to this edge or to its front door.
    pub(crate) fn is_trusted_proxy(&self, headers: &HeaderMap) -> bool {
        self.trusted && (!self.is_front || is_from_trusted_proxy(headers))
    }

    /// Whether `address` is that of a proxy that is not trusted, and so not the client's.
    pub(crate) fn is_untrusted_proxy(&self, headers: &HeaderMap) -> bool {
        if self.is_front {
            return headers.contains_key(UNTRUSTED_PROXY);
        }
        !self.trusted && is_forwarded(headers)
    }

    pub(super) fn open_interims(&self) -> Arc<Interims> {
        self.interims.as_deref().map_or_else(|| self.connection.http1.interims.open(), Arc::clone)
    }
}

/// Who gets a response.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Recipient<'a> {
    /// Gets the head as the site's rules have edited it.
    Client,
    /// Gets the origin's head, judges it, and edits it for its own clients.
    Edge(&'a ChildEdge),
}

/// Who sends a request, and which rules apply to it. It holds no connection, so it can move from the
/// [`RequestState`] into a fetch that outlives its client.
#[derive(Debug, Clone)]
pub(crate) struct RequestFacts {
    pub(crate) plan: Plan,
    /// The client's address, country and request ID. Set only if the site's rules use them.
    pub(crate) visitor: Visitor,
    /// Set if the client is another edge of this CDN.
    pub(crate) child: Option<Arc<ChildEdge>>,
    /// Set for a subrequest of a function.
    pub(crate) subrequest: Option<Arc<FunctionSubrequest>>,
    /// The edge's own request, which a shield must neither serve from its cache nor cache.
    pub(crate) bypasses_shield: bool,
}

impl RequestFacts {
    pub(crate) const NONE: Self = Self {
        plan: Plan::EMPTY,
        visitor: Visitor::UNKNOWN,
        child: None,
        subrequest: None,
        bypasses_shield: false,
    };

    #[inline]
    pub(crate) const fn is_from_edge(&self) -> bool {
        self.child.is_some()
    }

    pub(crate) fn recipient(&self) -> Recipient<'_> {
        self.child.as_deref().map_or(Recipient::Client, Recipient::Edge)
    }

    /// The cache key component for headers that a function has set or changed, on this edge or on
    /// the child edge that sent the request.
    pub(crate) fn function_key(&self) -> Option<&Arc<str>> {
        static BYPASS: LazyLock<Arc<str>> = LazyLock::new(|| BYPASSES_SHIELD.to_string().into());
        match (&self.subrequest, &self.child) {
            (Some(subrequest), _) => subrequest.function_key.as_ref(),
            (None, Some(child)) => child.hop.function_key.as_ref(),
            (None, None) => self.bypasses_shield.then(|| &*BYPASS),
        }
    }

    /// Whether the function of another edge has set headers. This edge does not know which.
    pub(crate) fn has_remote_function(&self) -> bool {
        self.is_from_edge() && self.function_key().is_some()
    }

    pub(crate) fn cache_options(&self) -> Option<&CacheOptions> {
        self.subrequest.as_ref()?.options.as_deref()
    }

    pub(crate) fn cache_sources(&self) -> Option<&CacheSources> {
        self.subrequest.as_ref()?.sources.as_deref()
    }

    /// The sender of this request, with these `headers` and the `matched` rules.
    #[inline]
    pub(crate) fn describe_requester<'a>(
        &'a self,
        site: &'a CompiledSite,
        matched: RuleSet,
        headers: &'a HeaderMap,
    ) -> Requester<'a> {
        let credentials = self.subrequest.as_ref().map_or(&[][..], |it| &it.credentials);
        Requester::for_subrequest(site, matched, headers, credentials)
    }
}

/// The state of one client request, or of one subrequest of a function, during its phases.
#[derive(Debug, Clone)]
pub(crate) struct RequestState<'c> {
    pub(crate) peer: Peer<'c>,
    /// Empty once the request has gone upstream.
    pub(crate) facts: RequestFacts,
    /// The rules whose rate limits count the request. Some do so only on a miss.
    pub(crate) limited_by: RuleSet,
    /// The rule whose auth service has yet to decide whether the request may go upstream.
    pub(crate) miss_auth: Option<u16>,
    /// Whether the request is plain ([`meridian_edge_http::plain_request`]), and has no condition
    /// or range.
    pub(crate) is_plain: bool,
    /// The counters of its site, from the phase that makes a client wait until the handler takes them.
    pub(crate) waits_at: Option<Arc<SiteCounters>>,
}

impl Deref for RequestState<'_> {
    type Target = RequestFacts;

    #[inline]
    fn deref(&self) -> &RequestFacts {
        &self.facts
    }
}

impl<'c> RequestState<'c> {
    #[inline]
    pub(crate) const fn new(connection: &'c Arc<Connection>, address: SocketAddr) -> Self {
        let connection = Cow::Borrowed(connection);
        Self {
            peer: Peer {
                connection,
                address,
                trusted: false,
                is_front: false,
                https_port: None,
                interims: None,
            },
            facts: RequestFacts::NONE,
            limited_by: RuleSet::NONE,
            miss_auth: None,
            is_plain: false,
            waits_at: None,
        }
    }

    /// A copy that borrows nothing, for a request that waits.
    pub(crate) fn detach(&self) -> RequestState<'static> {
        let peer = Peer {
            connection: Cow::Owned(Arc::clone(&self.peer.connection)),
            address: self.peer.address,
            trusted: self.peer.trusted,
            is_front: self.peer.is_front,
            https_port: self.peer.https_port,
            // Opened now: a function may fetch after its response, when the connection serves another request.
            interims: Some(Cow::Owned(self.peer.open_interims())),
        };
        let Self { limited_by, miss_auth, is_plain, .. } = *self;
        let facts = self.facts.clone();
        RequestState { peer, facts, limited_by, miss_auth, is_plain, waits_at: None }
    }

    /// Whether the request belongs to an NTLM or Negotiate login, and must bypass the cache.
    pub(crate) fn is_logged_in(&self, headers: &HeaderMap) -> bool {
        ConnectionLogins::is_private(&self.peer.connection, self.sender(), headers)
    }

    pub(super) fn sender(&self) -> SenderKind {
        SenderKind {
            is_proxy: self.peer.trusted || self.is_from_edge(),
            is_function: self.subrequest.is_some(),
        }
    }

    /// The scheme that the client used. It is part of the cache key, as responses differ by it.
    pub(crate) fn scheme(&self, headers: &HeaderMap) -> &'static str {
        if let Some(subrequest) = &self.subrequest {
            return subrequest.scheme;
        }
        // Prefer the scheme that a trusted proxy reports: its connection to the edge may use a
        // different one than its client did.
        let proto = self.peer.trusted.then(|| headers.get(X_FORWARDED_PROTO)).flatten();
        let is_https = match proto {
            Some(proto) => proto.as_bytes().eq_ignore_ascii_case(b"https"),
            None => self.peer.connection.https().is_some(),
        };
        if is_https { "https" } else { "http" }
    }

    /// The values of rule variables for this request.
    pub(crate) fn variable_values<'r>(
        &'r self,
        target: &'r Uri,
        headers: &'r HeaderMap,
    ) -> VariableValues<'r> {
        VariableValues {
            visitor: &self.visitor,
            scheme: self.scheme(headers),
            host: host::authority(target, headers),
        }
    }

    /// The host, port and path prefix that a trusted proxy reports. They are part of the cache key, too.
    pub(crate) fn read_public_url(&self, headers: &HeaderMap) -> PublicUrl {
        if self.peer.trusted {
            PublicUrl::from_headers(headers, self.scheme(headers))
        } else {
            PublicUrl::default()
        }
    }
}
