//! One request to one origin server, up to the response head: over a reused or new connection,
//! within the deadline.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};
use http_body::{Frame, SizeHint};
use meridian_control_tls::handshake::HandshakeError;
use meridian_edge_base::error::{BodyError, FetchError};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_http::batch::join_batch;
use meridian_edge_http::file_server::{FileFuture, FilePart};
use meridian_edge_http::http1::client::OnInterim;
use meridian_edge_http::http1::limits::{HeadLimits, ParseError};
use meridian_edge_http::http1::pool::{RENEWAL_PAUSE, parse_keep_alive};
use meridian_edge_http::http2::client::state::CloseReason;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::connect::{
    AcquiredConnection, AlpnOffer, acquire_connection, choose_offer, connect_http1, open_unshared,
    take_idle,
};
use crate::directory::{FileBody, request_file};
use crate::http1::{ExchangeError, Http1Connection};
use crate::http2::head::may_end_connection;
use crate::http2::pool::Http2Pool;
use crate::http2::stream::{Http2Error, ResponseStream, send_http2_request};
use crate::pinned::Reuse;
use crate::request::OriginRequest;
use crate::resilience::deadline::Deadline;
use crate::resilience::guard::UpstreamCall;
use crate::resilience::permit::BulkheadPermit;
use crate::resilience::slow_call::CallTimer;
use crate::server::Upstream;
use crate::spare::request_spares;
use crate::spare_body::{MAX_RECORDED_HTTP1, MAX_RECORDED_HTTP2, SpareBody};
use crate::vanished::{clear_pools_if_vanished, guard_connection};

/// Max replays of a request over HTTP/2 whose connection ended before the origin processed it. The
/// last has a connection of its own, whose requests others cannot use up.
const MAX_REPLAYS: u32 = 3;
/// The backoff after the first refused stream. It doubles with each, to spare a busy origin.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
/// The longest backoff if another origin can take the request.
const MAX_BACKOFF_BEFORE_FAILOVER: Duration = Duration::from_millis(160);

/// The connection or stream that carries a response.
#[derive(Debug)]
enum UpstreamConnection {
    Http1(Box<Http1Connection>),
    Http2(Box<ResponseStream>),
    File(Box<FileBody>),
}

/// A connection in use, with its permit.
#[derive(Debug)]
pub struct ConnectionLease {
    upstream: Arc<Upstream>,
    core: usize,
    connection: UpstreamConnection,
    reuse: Reuse,
    /// The origin's keep-alive timeout, if it announces one.
    keep_alive: Option<Duration>,
    /// Reports the body's progress and outcome to the origin's circuit breaker and health state.
    call: Option<UpstreamCall>,
    permit: BulkheadPermit,
}

impl ConnectionLease {
    fn new(
        upstream: &Arc<Upstream>,
        core: usize,
        connection: UpstreamConnection,
        permit: BulkheadPermit,
    ) -> Self {
        let upstream = Arc::clone(upstream);
        Self {
            upstream,
            core,
            connection,
            reuse: Reuse::Pool,
            keep_alive: None,
            call: None,
            permit,
        }
    }

    /// Returns the connection for reuse after a complete exchange.
    pub(crate) fn release(mut self, now: Instant) {
        self.upstream.record_success();
        if let Some(call) = self.call.take() {
            call.report_success(now);
        }
        drop(self.into_permit(now));
    }

    /// Gives up the connection, and returns the permit for another request. The connection is
    /// reused if the response was read completely.
    pub(crate) fn into_permit(self, now: Instant) -> BulkheadPermit {
        if let UpstreamConnection::Http1(conn) = self.connection
            && let Some(conn) = conn.into_idle()
        {
            let keep_alive = self.keep_alive.unwrap_or(Duration::MAX);
            match self.reuse {
                Reuse::Pool => self.upstream.pools.put(self.core, conn, keep_alive, now),
                Reuse::Pin(key) => self.upstream.pinned.put(key, conn, keep_alive, now),
                Reuse::Close => {}
            }
        }
        self.permit
    }

    pub(crate) fn now(&self) -> Instant {
        self.upstream.clock.mono()
    }

    /// Takes the body, if all of it arrived with the head.
    pub(crate) fn take_complete_body(&mut self) -> Option<Bytes> {
        if self.is_end_stream() {
            return Some(Bytes::new());
        }
        match &mut self.connection {
            UpstreamConnection::Http1(conn) => conn.take_complete_body(),
            UpstreamConnection::Http2(stream) => stream.take_complete_body(),
            UpstreamConnection::File(body) => body.take_complete(),
        }
    }

    /// Takes the next bytes, if they are in a file that the kernel may send.
    pub(crate) fn take_file_part(&mut self) -> Option<FilePart> {
        let UpstreamConnection::File(body) = &mut self.connection else { return None };
        body.take_part()
    }

    /// Whether the response was read completely.
    pub(crate) fn is_end_stream(&self) -> bool {
        match &self.connection {
            UpstreamConnection::Http1(conn) => conn.is_end_stream(),
            UpstreamConnection::Http2(stream) => stream.is_end_stream(),
            UpstreamConnection::File(body) => body.remaining == 0,
        }
    }

    /// The next part of the response body, its end, or an error.
    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        match &mut self.connection {
            UpstreamConnection::Http1(conn) => {
                if self.upstream.bulkhead.has_many_slow_clients() {
                    conn.shrink_buffers(
                        self.upstream.bulkhead.lacks_memory.load(Ordering::Relaxed),
                    );
                }
                conn.poll_frame(context)
            }
            UpstreamConnection::Http2(stream) => stream.poll_frame(context),
            UpstreamConnection::File(body) => {
                if self.upstream.bulkhead.has_many_slow_clients() {
                    body.shrink_reads();
                }
                body.poll_chunk(context).map_ok(Frame::data).map_err(ExchangeError::Closed)
            }
        }
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match &self.connection {
            UpstreamConnection::Http1(conn) => conn.size_hint(),
            UpstreamConnection::Http2(stream) => stream.size_hint(),
            UpstreamConnection::File(body) => SizeHint::with_exact(body.remaining),
        }
    }

    /// The connection after a protocol upgrade; `None` for HTTP/2. Releases the permit.
    pub fn into_http1(self) -> Option<Box<Http1Connection>> {
        match self.connection {
            UpstreamConnection::Http1(conn) => Some(conn),
            UpstreamConnection::Http2(_) | UpstreamConnection::File(_) => None,
        }
    }

    /// Reports the progress of the body to `call`.
    pub(crate) fn report_to(&mut self, call: UpstreamCall) {
        self.call = Some(call);
    }

    /// Records an incomplete body as a failure, and drops the connection.
    pub(crate) fn abort(self, source: BodyError) {
        let upstream = self.upstream.name.clone();
        let error = FetchError::HttpResponseIncomplete { upstream, source };
        if let Some(call) = self.call {
            call.report_error(&error, self.upstream.clock.mono());
        }
        self.upstream.record_failure(&error);
    }

    /// Records received body bytes.
    pub(crate) fn count_bytes(&self, n: u64) {
        self.upstream.counters.body_bytes.fetch_add(n, Ordering::Relaxed);
    }

    /// Records that a part of the body waits for the client.
    pub(crate) fn mark_waiting_for_client(&mut self) {
        let now = self.upstream.clock.mono();
        if let Some(call) = &mut self.call {
            call.report_progress(now);
        }
        self.upstream.bulkhead.mark_waiting_for_client(&mut self.permit, now);
    }

    /// Records that the client waits for more of the body.
    pub(crate) fn mark_waiting_for_origin(&self) {
        self.permit.mark_waiting_for_origin(self.upstream.clock.mono());
    }
}

/// Why there is no usable response.
#[derive(Debug)]
pub struct ExchangeFailure {
    pub error: FetchError,
    /// The request body, if the origin has not taken the request.
    pub unsent: Option<RequestBody>,
}

impl ExchangeFailure {
    fn new(error: FetchError, spare: SpareBody) -> Self {
        let unsent = if error.nothing_was_sent() { spare.recover() } else { None };
        Self { error, unsent }
    }
}

impl From<FetchError> for ExchangeFailure {
    fn from(error: FetchError) -> Self {
        Self { error, unsent: None }
    }
}

/// Sends one request to `upstream`, and waits for the response head.
///
/// A pooled connection may have been closed unnoticed. Then the request is sent again over a new
/// one. This is not a retry: the origin did not fail, it closed an idle connection (RFC 9112
/// §9.3.1). A request that is not repeatable is never sent twice, so it gets only a connection that
/// the origin is not about to close, unless `always_reuse` is set. Every step has its own timeout
/// and the common deadline.
pub async fn send_request(
    upstream: &Arc<Upstream>,
    core: usize,
    permit: BulkheadPermit,
    mut request: OriginRequest<'_>,
    interims: OnInterim<'_>,
    timer: &mut CallTimer<'_>,
    tasks: &TaskTracker,
) -> Result<(Response<()>, ConnectionLease), ExchangeFailure> {
    if let Some(server) = &upstream.directory {
        return wait_for_file(upstream, core, permit, request_file(server, &request), timer).await;
    }
    let CallTimer { started_at: mut now, deadline, .. } = *timer;
    let may_repeat = request.may_repeat();
    let (reuse, pinned) = choose_reuse(upstream, &mut request, now);
    let is_pooled = matches!(reuse, Reuse::Pool);
    let mut reusable = pinned.map(|conn| (conn, true));
    if let Some(pool) = &upstream.http2
        && is_pooled
        && choose_offer(upstream, &request) == AlpnOffer::Http2
    {
        let attempt = send_over_http2(upstream, pool, core, may_repeat, &mut request, deadline);
        // Boxed, like the connect below: otherwise they would dominate the size of each fetch's
        // future.
        match timer.watch(Box::pin(attempt).as_mut()).await? {
            Http2Attempt::Response(response, mut stream) => {
                if let Some(upload) = stream.take_upload(upstream.limits.between_bytes) {
                    drop(tasks.spawn(upload));
                }
                let stream = UpstreamConnection::Http2(stream);
                return Ok((response, ConnectionLease::new(upstream, core, stream, permit)));
            }
            Http2Attempt::NeedsHttp1(conn) => reusable = conn.map(|conn| (conn, false)),
        }
        now = upstream.clock.mono();
    }
    join_batch().await; // before the pool checks that a connection is still open
    let needs_safe = !may_repeat && !upstream.always_reuse;
    let mut is_from_pool = false;
    if is_pooled && reusable.is_none() {
        let mut idle = take_idle(upstream, core, needs_safe, request.purged_at, now);
        while idle.is_pending() {
            Box::pin(sleep(RENEWAL_PAUSE / 4)).await;
            now = upstream.clock.mono();
            idle = take_idle(upstream, core, needs_safe, request.purged_at, now);
        }
        if let Poll::Ready(Some(conn)) = idle {
            (reusable, is_from_pool) = (Some((conn, true)), true);
        }
    }
    loop {
        let (mut conn, was_idle) = match reusable.take() {
            Some(reusable) => reusable,
            None => match timer.watch(Box::pin(connect_http1(upstream, deadline)).as_mut()).await {
                Ok(conn) => {
                    now = upstream.clock.mono();
                    (conn, false)
                }
                Err(error) => return Err(ExchangeFailure { error, unsent: Some(request.body) }),
            },
        };
        if was_idle {
            guard_connection(upstream, &mut conn, &request, may_repeat);
        }
        let spare = SpareBody::keep(&mut request.body, request.body_memory, MAX_RECORDED_HTTP1);
        add_deadline(upstream, &mut request, now, deadline);
        let sent = send_over_http1(upstream, &mut conn, &mut request, interims, now, timer).await;
        upstream.http1_support.record_exchange(&sent);
        let source = match sent {
            // Some servers announce the end of an idle connection with a 408 (RFC 9110 §15.5.9).
            Ok(response)
                if response.status() == StatusCode::REQUEST_TIMEOUT
                    && was_idle
                    && may_repeat
                    && conn.is_closing() =>
            {
                io::ErrorKind::ConnectionAborted.into()
            }
            Ok(response) => {
                now = upstream.clock.mono();
                conn.mark_answered(now);
                if is_pooled && needs_safe {
                    request_spares(upstream, core, &conn, now, tasks);
                }
                let keep_alive = parse_keep_alive(response.headers());
                // The origin may need the rest of the request, even after its response (RFC 9112
                // §9.5).
                let connection = UpstreamConnection::Http1(
                    conn.spawn_upload(tasks, upstream.limits.between_bytes),
                );
                let lease = ConnectionLease::new(upstream, core, connection, permit);
                return Ok((response, ConnectionLease { reuse, keep_alive, ..lease }));
            }
            Err(ExchangeError::Closed(source)) => source,
            Err(exchange_error) => return Err(map_exchange_error(upstream, exchange_error).into()),
        };
        if std::mem::take(&mut is_from_pool) {
            upstream.pools.record_lost_request(core, upstream.clock.mono());
        }
        let may_resend = was_idle && (may_repeat || conn.is_unsent());
        request.body = prepare_resend(upstream, &conn, source, spare, may_resend)?;
    }
}

/// Waits for the response of a directory, whose file system may hang like any origin.
async fn wait_for_file(
    upstream: &Arc<Upstream>,
    core: usize,
    permit: BulkheadPermit,
    lookup: FileFuture,
    timer: &mut CallTimer<'_>,
) -> Result<(Response<()>, ConnectionLease), ExchangeFailure> {
    join_batch().await;
    let now = timer.started_at;
    let (deadline, limit) = upstream.response_timeouts(timer.deadline, false, now);
    let response = timer.timeout(deadline, now, limit, pin!(lookup)).await;
    let response = response
        .map_err(|limit| map_exchange_error(upstream, ExchangeError::ResponseTimeout(limit)))?;
    join_batch().await;
    let (response, body) = FileBody::split_response(response);
    Ok((response, ConnectionLease::new(upstream, core, UpstreamConnection::File(body), permit)))
}

/// The body for a new connection, after `conn` has closed without a response.
#[cold]
#[allow(clippy::result_large_err, reason = "the caller returns the error as it is")]
fn prepare_resend(
    upstream: &Upstream,
    conn: &Http1Connection,
    source: io::Error,
    spare: SpareBody,
    may_resend: bool,
) -> Result<RequestBody, ExchangeFailure> {
    clear_pools_if_vanished(upstream, &source);
    let error = if conn.is_unsent() {
        unprocessed_error(upstream, source)
    } else {
        map_exchange_error(upstream, ExchangeError::Closed(source))
    };
    if !may_resend {
        return Err(ExchangeFailure::new(error, spare));
    }
    if !conn.is_unsent() {
        count_replay(upstream);
    }
    spare.recover().ok_or_else(|| error.into())
}

fn count_replay(upstream: &Upstream) {
    upstream.guard.counters.replayed.fetch_add(1, Ordering::Relaxed);
    upstream.counters.requests.fetch_add(1, Ordering::Relaxed);
}

/// Decides whether the connection is pooled, pinned or closed after `request`. Also returns the
/// pinned connection that the request must use, if any.
fn choose_reuse(
    upstream: &Upstream,
    request: &mut OriginRequest<'_>,
    now: Instant,
) -> (Reuse, Option<Box<Http1Connection>>) {
    let pinned = request.pin.as_ref().and_then(|key| upstream.pinned.take(key, now));
    if pinned.is_none() && !request.has_connection_auth() {
        return (Reuse::Pool, None);
    }
    (request.pin.take().map_or(Reuse::Close, Reuse::Pin), pinned)
}

/// Result of an HTTP/2 attempt.
enum Http2Attempt {
    Response(Response<()>, Box<ResponseStream>),
    /// The request must use HTTP/1.1, over this new connection if there is one.
    NeedsHttp1(Option<Box<Http1Connection>>),
}

/// Sends `request` over HTTP/2, if the origin negotiates it. Replays it if the origin has not
/// processed it, or, as over HTTP/1.1, if a connection was closed unnoticed.
async fn send_over_http2(
    upstream: &Upstream,
    pool: &Http2Pool,
    core: usize,
    may_repeat: bool,
    request: &mut OriginRequest<'_>,
    deadline: Deadline,
) -> Result<Http2Attempt, ExchangeFailure> {
    let mut replays = 0;
    let mut backoff = INITIAL_BACKOFF;
    let may_reuse = may_repeat || upstream.always_reuse;
    let is_risky = may_end_connection(request);
    let mut may_share = !is_risky;
    loop {
        if pool.prefers_http1() && has_http1_connection(upstream, core, may_reuse) {
            return Ok(Http2Attempt::NeedsHttp1(None));
        }
        let acquired = if may_share {
            acquire_connection(upstream, pool, core, may_repeat, request.purged_at, deadline).await
        } else {
            open_unshared(upstream, pool, deadline).await
        };
        let (slot, is_reused) = match acquired {
            Ok(AcquiredConnection::Http2(slot, is_reused)) => (slot, is_reused),
            Ok(AcquiredConnection::Http1(conn)) => return Ok(Http2Attempt::NeedsHttp1(Some(conn))),
            Err(error) => {
                let body = std::mem::replace(&mut request.body, RequestBody::Empty);
                return Err(ExchangeFailure { error, unsent: Some(body) });
            }
        };
        let now = upstream.clock.mono();
        add_deadline(upstream, request, now, deadline);
        let spare = SpareBody::keep(&mut request.body, request.body_memory, MAX_RECORDED_HTTP2);
        let connection = slot.connection().clone();
        let cause = match send_http2_request(upstream, slot, request, now, deadline).await {
            Ok((response, stream)) => {
                return Ok(Http2Attempt::Response(response, Box::new(stream)));
            }
            Err(cause) => cause,
        };
        if let Http2Error::Exchange(ExchangeError::Closed(source)) = &cause {
            clear_pools_if_vanished(upstream, source);
        }
        let was_sent = !matches!(cause, Http2Error::Unprocessed(Some(_)));
        let close_reason = connection.client().close_reason();
        let is_rejected = close_reason == Some(CloseReason::Rejected);
        if is_rejected && is_risky && was_sent {
            // Blame the request rather than the origin, as a 4xx would over HTTP/1.1.
            let reason = "the origin rejects its long URL, large headers or trailers";
            return Err(FetchError::HttpRequestError { reason }.into());
        }
        let needs_http1 = close_reason == Some(CloseReason::NeedsHttp1);
        let cause = match cause {
            Http2Error::Unprocessed(unsent) if needs_http1 => Http2Error::NeedsHttp1(unsent),
            _ if needs_http1 && may_repeat => Http2Error::NeedsHttp1(None),
            other => other,
        };
        let (body, should_replay) = match cause {
            Http2Error::NeedsHttp1(unsent) => {
                let Some(body) = unsent.or_else(|| spare.recover()) else {
                    return Err(refused_stream_error(upstream).into());
                };
                request.body = body;
                return Ok(Http2Attempt::NeedsHttp1(None));
            }
            Http2Error::Unprocessed(unsent) => {
                replays += 1;
                (unsent.or_else(|| spare.recover()), replays <= MAX_REPLAYS)
            }
            Http2Error::Refused => {
                let body = spare.recover();
                let should_fail_over =
                    request.has_alternative && backoff > MAX_BACKOFF_BEFORE_FAILOVER;
                let should_replay = body.is_some()
                    && !should_fail_over
                    && back_off(upstream, deadline, &mut backoff).await;
                (body, should_replay)
            }
            Http2Error::Reset(_) | Http2Error::Exchange(ExchangeError::Closed(_))
                if is_rejected && may_share && may_repeat =>
            {
                (spare.recover(), true)
            }
            Http2Error::Exchange(ExchangeError::Closed(_)) if is_reused && may_repeat => {
                connection.drain();
                replays += 1;
                (spare.recover(), true)
            }
            // Left to the retry logic, which has a budget.
            Http2Error::Reset(_) | Http2Error::Exchange(_) => {
                return Err(ExchangeFailure::new(map_http2_error(upstream, cause), spare));
            }
        };
        request.body = match body {
            Some(body) if should_replay => body,
            unsent => {
                return Err(ExchangeFailure { error: refused_stream_error(upstream), unsent });
            }
        };
        // Stop sharing a connection after a rejection: this request may be the one that ends them.
        may_share &= !is_rejected && replays < MAX_REPLAYS;
        if was_sent {
            count_replay(upstream);
        }
    }
}

/// Whether an idle HTTP/1.1 connection may be available: any if `may_reuse`, or else a safe one.
fn has_http1_connection(upstream: &Upstream, core: usize, may_reuse: bool) -> bool {
    let now = upstream.clock.mono();
    if may_reuse { upstream.pools.has_idle(core, now) } else { upstream.pools.has_safe(core, now) }
}

/// Sleeps for `backoff`, and doubles it. Returns `false`, without sleeping, if the deadline would
/// pass first.
async fn back_off(upstream: &Upstream, deadline: Deadline, backoff: &mut Duration) -> bool {
    if deadline.remaining(upstream.clock.mono()) <= *backoff {
        return false;
    }
    sleep(*backoff).await;
    *backoff *= 2;
    true
}

/// The error for a request that the origin refuses to process.
fn refused_stream_error(upstream: &Upstream) -> FetchError {
    let source = io::Error::new(io::ErrorKind::ConnectionRefused, "it refuses new streams");
    unprocessed_error(upstream, source)
}

fn unprocessed_error(upstream: &Upstream, source: io::Error) -> FetchError {
    FetchError::ConnectionTerminated {
        upstream: upstream.name.clone(),
        source,
        is_unprocessed: true,
    }
}

/// The error for a request without a response over HTTP/2.
pub(crate) fn map_http2_error(upstream: &Upstream, cause: Http2Error) -> FetchError {
    match cause {
        Http2Error::Reset(source) => map_exchange_error(upstream, ExchangeError::Closed(source)),
        Http2Error::Exchange(exchange_error) => map_exchange_error(upstream, exchange_error),
        Http2Error::Unprocessed(_) | Http2Error::Refused | Http2Error::NeedsHttp1(_) => {
            refused_stream_error(upstream)
        }
    }
}

/// Sets the deadline header to the remaining time in milliseconds, if `upstream` has one
/// configured.
fn add_deadline(
    upstream: &Upstream,
    request: &mut OriginRequest<'_>,
    now: Instant,
    deadline: Deadline,
) {
    if let Some(name) = &upstream.deadline_header {
        let remaining = upstream.guard.first_byte_timeout(now).min(deadline.remaining(now));
        let remaining = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
        request.headers.set(name, &HeaderValue::from(remaining));
    }
}

/// Sends `request` and waits for the response head. The time limit starts at the end of the
/// request: the origin is not responsible for a slow upload, and `[accept]` limits that.
async fn send_over_http1(
    upstream: &Upstream,
    conn: &mut Http1Connection,
    request: &mut OriginRequest<'_>,
    interims: OnInterim<'_>,
    mut now: Instant,
    timer: &mut CallTimer<'_>,
) -> Result<Response<()>, ExchangeError> {
    let mut deadline = timer.deadline;
    let is_streaming = request.body.is_streaming();
    let is_grpc = upstream.is_shield && request.begin_grpc_call();
    request.start_sending(conn);
    if is_streaming {
        if let Some(response) = conn.send_request(interims, upstream.limits.upload).await? {
            return Ok(response);
        }
        now = upstream.clock.mono();
        deadline = Deadline::after(now, upstream.limits.total);
    }
    let (deadline, limit) = upstream.response_timeouts(deadline, is_grpc, now);
    let response = timer.timeout(deadline, now, limit, pin!(conn.read_head(interims))).await;
    response.unwrap_or_else(|limit| Err(ExchangeError::ResponseTimeout(limit)))
}

/// The error for a request that was partly sent.
pub(crate) fn map_exchange_error(upstream: &Upstream, exchange_error: ExchangeError) -> FetchError {
    let HeadLimits { headers: max_headers, bytes } = upstream.limits.head;
    let upstream = upstream.name.clone();
    match exchange_error {
        ExchangeError::Closed(source) => match HandshakeError::from_late_alert(&source) {
            Some(source) => FetchError::TlsHandshake { upstream, source },
            None => FetchError::ConnectionTerminated { upstream, source, is_unprocessed: false },
        },
        ExchangeError::Tls(source) => FetchError::TlsHandshake { upstream, source },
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
            FetchError::HttpResponseHeaderSectionSize { upstream, fields: max_headers, bytes }
        }
        ExchangeError::Invalid(ParseError::Malformed(reason)) => {
            FetchError::HttpProtocolError { upstream, reason }
        }
    }
}
