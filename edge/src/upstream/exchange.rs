//! One request to one origin server, up to the response head: over a reused or new connection,
//! within the deadline.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderValue, Response};
use http_body::{Frame, SizeHint};
use meridian_control_node::batch::join_batch;
use meridian_control_node::http1::client::OnInterim;
use meridian_control_node::http1::limits::{HeadLimits, ParseError};
use meridian_control_node::http1::pool::parse_keep_alive;
use meridian_control_tls::handshake::HandshakeError;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::error::{BodyError, FetchError};
use crate::http::request_body::RequestBody;
use crate::upstream::Upstream;
use crate::upstream::connect::{Found, connect_http1, find};
use crate::upstream::http1::{ExchangeError, Wire};
use crate::upstream::http2::answer::{Answer, Unanswered, ask};
use crate::upstream::http2::connections::Connections;
use crate::upstream::pinned::Reuse;
use crate::upstream::request::OriginRequest;
use crate::upstream::resilience::deadline::Deadline;
use crate::upstream::resilience::guard::Call;
use crate::upstream::resilience::permit::Permit;
use crate::upstream::resilience::slow_call::CallTimer;

/// How often a request is sent again over HTTP/2 because its connection ended before the origin has looked at it.
const MAX_REFUSALS: u32 = 3;
/// The pause after the first refused stream. It doubles with each: a busy origin is not asked all the time.
const FIRST_PAUSE: Duration = Duration::from_millis(5);

/// What a response comes over.
#[derive(Debug)]
enum Line {
    Http1(Box<Wire>),
    Http2(Box<Answer>),
}

/// A connection in use, with its permit.
#[derive(Debug)]
pub(crate) struct Lease {
    upstream: Arc<Upstream>,
    core: usize,
    line: Line,
    reuse: Reuse,
    /// How long the origin keeps the idle connection, if it says so.
    kept: Option<Duration>,
    /// Receives reports about the body.
    call: Option<Call>,
    place: Permit,
}

impl Lease {
    fn of_http2(upstream: &Arc<Upstream>, core: usize, answer: Box<Answer>, place: Permit) -> Self {
        let (upstream, line) = (Arc::clone(upstream), Line::Http2(answer));
        Self { upstream, core, line, reuse: Reuse::Pool, kept: None, call: None, place }
    }

    /// Returns the connection for reuse after a complete exchange.
    pub(crate) fn release(mut self, now: Instant) {
        self.upstream.recovered();
        if let Some(call) = self.call.take() {
            call.whole(now);
        }
        drop(self.into_permit(now));
    }

    /// Keeps the permit for another request. The connection is reused if the whole response was read.
    pub(crate) fn into_permit(self, now: Instant) -> Permit {
        if let Line::Http1(wire) = self.line
            && let Some(wire) = wire.into_idle()
        {
            let kept = self.kept.unwrap_or(Duration::MAX);
            match self.reuse {
                Reuse::Pool => self.upstream.pools.put(self.core, wire, kept, now),
                Reuse::Pin(key) => self.upstream.pinned.put(key, wire, kept, now),
                Reuse::Close => {}
            }
        }
        self.place
    }

    pub(crate) fn now(&self) -> Instant {
        self.upstream.clock.mono()
    }

    /// Takes the body, if all of it arrived with the head.
    pub(crate) fn take_complete_body(&mut self) -> Option<Bytes> {
        if self.is_end_stream() {
            return Some(Bytes::new());
        }
        let Line::Http1(wire) = &mut self.line else { return None };
        wire.take_complete_body()
    }

    /// Whether the whole response was read.
    pub(crate) fn is_end_stream(&self) -> bool {
        match &self.line {
            Line::Http1(wire) => wire.is_end_stream(),
            Line::Http2(answer) => answer.is_end_stream(),
        }
    }

    /// The next part of the response body, its end, or an error.
    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        match &mut self.line {
            Line::Http1(wire) => {
                if self.upstream.bulkhead.is_crowded() {
                    wire.shrink_buffers(
                        self.upstream.bulkhead.lacks_memory.load(Ordering::Relaxed),
                    );
                }
                wire.poll_frame(context)
            }
            Line::Http2(answer) => answer.poll_frame(context),
        }
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match &self.line {
            Line::Http1(wire) => wire.size_hint(),
            Line::Http2(answer) => answer.size_hint(),
        }
    }

    /// The connection after a response that ends HTTP on it; `None` for HTTP/2. Releases the permit.
    pub(crate) fn into_wire(self) -> Option<Box<Wire>> {
        match self.line {
            Line::Http1(wire) => Some(wire),
            Line::Http2(_) => None,
        }
    }

    /// Reports the progress of the body to `call`.
    pub(crate) fn report_to(&mut self, call: Call) {
        self.call = Some(call);
    }

    /// The body is incomplete, so the connection is unusable.
    pub(crate) fn broke_off(self, source: BodyError) {
        if let Some(call) = self.call {
            call.broke_off(self.upstream.clock.mono());
        }
        let upstream = self.upstream.name.clone();
        self.upstream.failed(&FetchError::HttpResponseIncomplete { upstream, source });
    }

    /// Records received body bytes.
    pub(crate) fn count_bytes(&self, n: u64) {
        self.upstream.counters.body_bytes.fetch_add(n, Ordering::Relaxed);
    }

    /// Records that a part of the body waits for the client.
    pub(crate) fn rests(&mut self) {
        let now = self.upstream.clock.mono();
        if let Some(call) = &mut self.call {
            call.goes_on(now);
        }
        self.upstream.bulkhead.rests(&mut self.place, now);
    }

    /// Records that the client waits for more of the body.
    pub(crate) fn goes_on(&self) {
        self.place.goes_on(self.upstream.clock.mono());
    }
}

/// Why there is no usable response.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) error: FetchError,
    /// The request body, if none of it was sent.
    pub(crate) unsent: Option<RequestBody>,
}

impl From<FetchError> for Failed {
    fn from(error: FetchError) -> Self {
        Self { error, unsent: None }
    }
}

/// Sends one request to `upstream`, and waits for the response head.
///
/// A pooled connection may have been closed unnoticed. Then the request is sent again over a new one. This is
/// not a retry: the origin did not fail, it closed an idle connection (RFC 9112 §9.3.1). A request that is not
/// repeatable gets a new connection at once, unless `always_reuse` is set; it is never sent twice. Every step has its own
/// limit and the common deadline.
pub(crate) async fn exchange(
    upstream: &Arc<Upstream>,
    core: usize,
    place: Permit,
    mut request: OriginRequest<'_>,
    interims: OnInterim<'_>,
    timer: &mut CallTimer<'_>,
    tasks: &TaskTracker,
) -> Result<(Response<()>, Lease), Failed> {
    let CallTimer { began: mut now, deadline, .. } = *timer;
    let may_repeat = request.may_repeat();
    let (reuse, pinned) = choose_reuse(upstream, &mut request, now);
    let is_pooled = matches!(reuse, Reuse::Pool);
    let mut kept = pinned.map(|wire| (wire, may_repeat));
    if let Some(all) = upstream.http2.as_ref().filter(|_| is_pooled && !request.is_upgrade()) {
        let asked = over_http2(upstream, all, core, may_repeat, &mut request, deadline);
        // Boxed, like a new connection: they would be most of the future of each fetch.
        match timer.watch(Box::pin(asked).as_mut()).await? {
            Asked::Answered(response, mut answer) => {
                if let Some(sending) = answer.sending(upstream.limits.between_bytes) {
                    drop(tasks.spawn(sending));
                }
                return Ok((response, Lease::of_http2(upstream, core, answer, place)));
            }
            Asked::NeedsHttp1(wire) => kept = wire.map(|wire| (wire, false)),
        }
        now = upstream.clock.mono();
    }
    join_batch().await; // before the pool checks that a connection is still open
    if is_pooled && (may_repeat || upstream.always_reuse) && kept.is_none() {
        kept = upstream.pools.take(core, now).map(|wire| (wire, may_repeat));
    }
    loop {
        let (mut wire, may_resend) = match kept.take() {
            Some(kept) => kept,
            None => match timer.watch(Box::pin(connect_http1(upstream, deadline)).as_mut()).await {
                Ok(wire) => {
                    now = upstream.clock.mono();
                    (wire, false)
                }
                Err(error) => return Err(Failed { error, unsent: Some(request.body) }),
            },
        };
        let spare = if may_resend { request.body.again() } else { None };
        add_deadline(upstream, &mut request, now, deadline);
        match send_over_http1(upstream, &mut wire, &mut request, interims, now, timer).await {
            Ok(response) => {
                let upstream = Arc::clone(upstream);
                let kept = parse_keep_alive(response.headers());
                // The origin may need the rest of the request, even after its response (RFC 9112
                // §9.5).
                let line = Line::Http1(wire.spawn_upload(tasks, upstream.limits.between_bytes));
                let lease = Lease { upstream, core, line, reuse, kept, call: None, place };
                return Ok((response, lease));
            }
            Err(ExchangeError::Closed(source)) => {
                let Some(body) = spare else {
                    return Err(failure(upstream, ExchangeError::Closed(source)).into());
                };
                if !wire.is_untouched() {
                    upstream.guard.counters.replayed.fetch_add(1, Ordering::Relaxed);
                    upstream.counters.requests.fetch_add(1, Ordering::Relaxed);
                }
                request.body = body;
            }
            Err(broken) => return Err(failure(upstream, broken).into()),
        }
    }
}

/// Where the connection of `request` goes afterwards, and the pinned connection that it must use, if any.
fn choose_reuse(
    upstream: &Upstream,
    request: &mut OriginRequest<'_>,
    now: Instant,
) -> (Reuse, Option<Box<Wire>>) {
    let pinned = request.pin.as_ref().and_then(|key| upstream.pinned.take(key, now));
    if pinned.is_none() && !request.has_connection_auth() {
        return (Reuse::Pool, None);
    }
    (request.pin.take().map_or(Reuse::Close, Reuse::Pin), pinned)
}

/// What came of a request that may go over HTTP/2.
enum Asked {
    Answered(Response<()>, Box<Answer>),
    /// It has to go over HTTP/1.1: over this new connection, if there is one.
    NeedsHttp1(Option<Box<Wire>>),
}

/// Sends `request` over HTTP/2, if the origin chooses that. Sends it again if the origin has not looked at it, or,
/// like over HTTP/1.1, if a connection was closed unnoticed.
async fn over_http2(
    upstream: &Upstream,
    all: &Connections,
    core: usize,
    may_repeat: bool,
    request: &mut OriginRequest<'_>,
    deadline: Deadline,
) -> Result<Asked, Failed> {
    let (mut refusals, mut pause) = (0, FIRST_PAUSE);
    let may_reuse = may_repeat || upstream.always_reuse;
    loop {
        if all.prefers_http1() && may_reuse && upstream.pools.has_idle(core) {
            return Ok(Asked::NeedsHttp1(None));
        }
        let (carried, is_reused) = match find(upstream, all, core, may_reuse, deadline).await {
            Ok(Found::Http2(carried, is_reused)) => (carried, is_reused),
            Ok(Found::Http1(wire)) => return Ok(Asked::NeedsHttp1(Some(wire))),
            Err(error) => {
                let body = std::mem::replace(&mut request.body, RequestBody::Empty);
                return Err(Failed { error, unsent: Some(body) });
            }
        };
        let now = upstream.clock.mono();
        add_deadline(upstream, request, now, deadline);
        let (spare, connection) = (request.body.again(), carried.connection().clone());
        let why = match ask(upstream, carried, request, now, deadline).await {
            Ok((response, answer)) => return Ok(Asked::Answered(response, Box::new(answer))),
            Err(why) => why,
        };
        let was_sent = !matches!(why, Unanswered::Unprocessed(Some(_)));
        let (body, is_again) = match why {
            Unanswered::NeedsHttp1(unsent) => {
                let Some(body) = unsent.or(spare) else { return Err(refused(upstream).into()) };
                request.body = body;
                return Ok(Asked::NeedsHttp1(None));
            }
            Unanswered::Unprocessed(unsent) => {
                refusals += 1;
                (unsent.or(spare), refusals <= MAX_REFUSALS)
            }
            Unanswered::Refused => {
                let is_again = spare.is_some() && rest(upstream, deadline, &mut pause).await;
                (spare, is_again)
            }
            Unanswered::Broken(ExchangeError::Closed(source)) if is_reused && may_repeat => {
                connection.retire();
                if refusals == MAX_REFUSALS {
                    return Err(failure(upstream, ExchangeError::Closed(source)).into());
                }
                refusals += 1;
                (spare, true)
            }
            // Whether to ask again is up to the retries, which have a budget.
            Unanswered::GivenUp(source) => {
                return Err(failure(upstream, ExchangeError::Closed(source)).into());
            }
            Unanswered::Broken(broken) => return Err(failure(upstream, broken).into()),
        };
        let Some(body) = body.filter(|_| is_again) else { return Err(refused(upstream).into()) };
        if was_sent {
            upstream.guard.counters.replayed.fetch_add(1, Ordering::Relaxed);
            upstream.counters.requests.fetch_add(1, Ordering::Relaxed);
        }
        request.body = body;
    }
}

/// Waits for `pause`, which is longer the next time. `false`: the deadline comes first.
async fn rest(upstream: &Upstream, deadline: Deadline, pause: &mut Duration) -> bool {
    if deadline.left(upstream.clock.mono()) <= *pause {
        return false;
    }
    sleep(*pause).await;
    *pause *= 2;
    true
}

/// The error for a request that the origin does not look at.
fn refused(upstream: &Upstream) -> FetchError {
    let source = io::Error::new(io::ErrorKind::ConnectionRefused, "it refuses new streams");
    FetchError::ConnectionTerminated { upstream: upstream.name.clone(), source }
}

/// The error for a request without a response over HTTP/2.
pub(crate) fn unanswered(upstream: &Upstream, why: Unanswered) -> FetchError {
    match why {
        Unanswered::GivenUp(source) => failure(upstream, ExchangeError::Closed(source)),
        Unanswered::Broken(broken) => failure(upstream, broken),
        Unanswered::Unprocessed(_) | Unanswered::Refused | Unanswered::NeedsHttp1(_) => {
            refused(upstream)
        }
    }
}

/// Adds the remaining time for `upstream`, if a field for it is configured.
fn add_deadline(
    upstream: &Upstream,
    request: &mut OriginRequest<'_>,
    now: Instant,
    deadline: Deadline,
) {
    if let Some(name) = &upstream.deadline_header {
        let left = upstream.guard.first_byte(now).min(deadline.left(now));
        let left = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        request.fields.set(name, &HeaderValue::from(left));
    }
}

/// Sends `request` and waits for the response head. The time limit starts at the end of the
/// request: the origin is not responsible for a slow upload, and `[accept]` limits that.
async fn send_over_http1(
    upstream: &Upstream,
    wire: &mut Wire,
    request: &mut OriginRequest<'_>,
    interims: OnInterim<'_>,
    mut now: Instant,
    timer: &mut CallTimer<'_>,
) -> Result<Response<()>, ExchangeError> {
    let mut deadline = timer.deadline;
    let is_of_client = request.body.is_of_client();
    let is_call = upstream.is_shield && request.begin_grpc_call();
    request.begin(wire);
    if is_of_client {
        if let Some(answer) = wire.send_request(interims, upstream.limits.between_bytes).await? {
            return Ok(answer);
        }
        now = upstream.clock.mono();
        deadline = Deadline::after(now, upstream.limits.total);
    }
    let (deadline, limit) = upstream.limit_response(deadline, is_call, now);
    let answer = timer.bound(deadline, now, limit, pin!(wire.read_head(interims))).await;
    answer.unwrap_or_else(|limit| Err(ExchangeError::ResponseTimeout(limit)))
}

/// The error for a request that was partly sent.
pub(crate) fn failure(upstream: &Upstream, broken: ExchangeError) -> FetchError {
    let HeadLimits { fields, bytes } = upstream.limits.head;
    let upstream = upstream.name.clone();
    match broken {
        ExchangeError::Closed(source) => match HandshakeError::after(&source) {
            Some(source) => FetchError::NoTls { upstream, source },
            None => FetchError::ConnectionTerminated { upstream, source },
        },
        ExchangeError::Tls(source) => FetchError::NoTls { upstream, source },
        ExchangeError::WriteTimeout(limit) => {
            FetchError::ConnectionWriteTimeout { upstream, limit }
        }
        ExchangeError::ResponseTimeout(limit) => {
            FetchError::HttpResponseTimeout { upstream, limit }
        }
        ExchangeError::Body(BodyError::TooLarge(limit)) => FetchError::RequestTooLarge { limit },
        ExchangeError::Body(_) => {
            FetchError::HttpRequestError { reason: "its body was incomplete" }
        }
        ExchangeError::Invalid(ParseError::TooLarge) => {
            FetchError::HttpResponseHeaderSectionSize { upstream, fields, bytes }
        }
        ExchangeError::Invalid(ParseError::Malformed(reason)) => {
            FetchError::HttpProtocolError { upstream, reason }
        }
    }
}
