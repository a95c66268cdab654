//! The state that the phases of a request share, and what they return to the
//! [driver](crate::request::driver).

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use http::{Request, Response, StatusCode};
use meridian_control_wire::cursor::Cursor;
use meridian_edge_base::message::header_edits::{AccessEffects, HeaderEdits};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::direct_write::DirectWrite;
use meridian_edge_semantics::decide::{Decision, Forward, Fwd};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::time::Now;
use meridian_edge_upstream::shield_protocol::ChildEdge;

use crate::access_rules::decision::PendingDecision;
use crate::access_rules::progress::AccessProgress;
use crate::downstream::access_log::line::PendingLine;
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::downstream::unsent::Unsent;
use crate::fetch::disk_read::{BodyPrefix, DiskLookup};
use crate::request::response_edits::ResponseEdits;
use crate::request::response_future::ResponseFuture;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

/// One request and its site. It only borrows: moving these values would be a measurable part of the
/// cost of a hit.
pub(super) struct Session<'a, 'c> {
    pub(super) core: &'a Arc<Core>,
    pub(super) site: &'a Arc<Site>,
    pub(super) request: &'a mut Request<ClientBody>,
    pub(super) state: &'a mut RequestState<'c>,
    /// `None` if no access rule applies to the request.
    pub(super) progress: &'a mut Option<AccessProgress>,
    pub(super) edits: &'a mut ResponseEdits,
    pub(super) hit_format: HitFormat,
}

impl Session<'_, '_> {
    /// Lets the request be counted even if it gets no response. A child edge counts its own clients.
    pub(super) fn mark_waiting(&mut self) {
        let counters = self.core.meters.site.select(&self.site.counters);
        // Read `child` from the edits, because the state's facts may have moved into a fetch.
        let counters = counters.filter(|_| self.edits.child.is_none());
        self.state.waits_at = counters.and_then(|cores| cores.get(self.core.index)).cloned();
    }

    /// Ends the request with a rejection by the edge itself, and counts it.
    pub(super) fn reject(&self, response: Response<Body>) -> Step {
        Step::Respond(ResponseFuture::ready(self.core.count_response(
            self.site,
            Outcome::Rejected,
            response,
        )))
    }
}

/// Owns the parts of a [`Session`] while its request waits.
pub(super) struct Suspended {
    pub(super) core: Arc<Core>,
    pub(super) site: Arc<Site>,
    pub(super) request: Request<ClientBody>,
    pub(super) state: RequestState<'static>,
    pub(super) progress: Option<AccessProgress>,
    pub(super) edits: ResponseEdits,
}

impl Suspended {
    #[inline]
    pub(super) fn take(session: &mut Session<'_, '_>) -> Self {
        Self {
            core: Arc::clone(session.core),
            site: Arc::clone(session.site),
            request: mem::take(session.request),
            state: session.state.detach(),
            progress: session.progress.take(),
            edits: mem::take(session.edits),
        }
    }

    pub(super) const fn resume(&mut self) -> Session<'_, 'static> {
        let Self { core, site, request, state, progress, edits } = self;
        Session { core, site, request, state, progress, edits, hit_format: HitFormat::Response }
    }
}

/// The request phases, in the order in which they run. A request skips those that do not apply to
/// it.
pub(super) enum Phase {
    Prepare,
    CheckAccess,
    RunFunction,
    LookUp,
    /// Repeats the lookup with the variants that were read from disk.
    LookUpAfterDisk(CacheKey, Option<Vec<CacheObject>>),
    /// For requests that bypass the cache, with the reason.
    InterceptPurge(Fwd),
    CheckMiss(FetchPlan),
    /// Carries the headers and permits of the miss-only rate limits, which only a forwarded request
    /// keeps.
    StartFetch(FetchPlan, AccessEffects),
}

/// The result of a phase.
pub(super) enum Step {
    Next(Phase),
    Wait(Wait),
    /// The response, or the future of a fetch or function that makes it.
    Respond(ResponseFuture),
    /// A hit that is already serialized as HTTP/1.1. Other hits are a `Respond`.
    Hit(Hit),
}

/// An event that a request must wait for before its next phase.
pub(super) enum Wait {
    Purges(Box<MissingPurges>),
    /// A password check or an auth service.
    AccessRule(PendingDecision),
    /// The auth service for misses.
    MissAuth(FetchPlan),
    Disk(Box<DiskRead>),
}

/// Another edge has applied purges that this shield has not received yet.
pub(super) struct MissingPurges {
    pub(super) child: ChildEdge,
    pub(super) cursor: Cursor,
}

pub(super) struct DiskRead {
    pub(super) key: CacheKey,
    pub(super) disk: DiskLookup,
    /// Set if the head is known, but the start of the body is not in memory.
    pub(super) prefix: Option<BodyPrefix>,
    /// Whether to ask former owners if the disk has nothing.
    pub(super) may_be_moving: bool,
}

/// How a request goes upstream.
pub(super) enum FetchPlan {
    /// Concurrent requests share the fetch, and its response may be cached.
    Shared(CacheKey, Forward<CacheObject>),
    /// Like `Shared`, for a sliced file whose slices are probably cached. Does not count as a miss.
    CachedSlices(CacheKey),
    /// For one client, but with a cache key, as for a HEAD. The response may change what is cached, and a stale one
    /// may replace a failure.
    PassOrStale(CacheKey, Forward<CacheObject>),
    /// For one client, bypassing the cache.
    Pass(Fwd),
    /// A tunnel with this protocol.
    Upgrade(String),
}

/// The cheapest format in which the connection can send a hit.
#[derive(Clone, Copy)]
pub(super) enum HitFormat {
    /// The bytes of the complete message: a [`Hit`].
    Http1,
    /// A response with a pre-serialized head, which avoids a header map.
    Http2,
    Response,
}

/// A hit that is written as HTTP/1.1.
pub(super) struct Hit {
    pub(super) written: DirectWrite<Unsent>,
    pub(super) status: StatusCode,
    /// When its request was read.
    pub(super) age: u64,
    pub(super) received_at: Instant,
}

impl Hit {
    /// Converts the hit into output for the client at `connection`. `line`: the access log line, if
    /// the request is logged.
    pub(super) fn into_output(
        mut self,
        connection: &Arc<Connection>,
        mut line: Option<Box<PendingLine>>,
    ) -> DirectWrite<Unsent> {
        if let Some(line) = &mut line {
            line.set_age(self.age);
        }
        if let Some(record) = &mut self.written.rest.record {
            record.attach_client(connection.rate(), self.status, self.received_at, line);
        }
        self.written
    }
}

/// A request and the result of its cache lookup.
pub(super) struct CacheLookup<'a> {
    pub(super) site: &'a Arc<Site>,
    pub(super) request: &'a Request<ClientBody>,
    pub(super) state: &'a RequestState<'a>,
    /// The header edits for this client.
    pub(super) header_edits: HeaderEdits<'a>,
    pub(super) is_private: bool,
    pub(super) has_alt_svc: bool,
    pub(super) key: &'a str,
    pub(super) decision: Decision<CacheObject>,
    /// The result of the disk lookup, after a miss in memory.
    pub(super) disk: DiskLookup,
    pub(super) now: Now,
}

impl CacheLookup<'_> {
    pub(super) fn view(&self) -> RequestView<'_> {
        RequestView { method: self.request.method(), headers: self.request.headers() }
    }
}
