//! Response bodies from upstream.
//!
//! A body without a length is a stream, unless it is being cached: gRPC, a tailed log, HTML that is
//! rendered in parts. A stream is idle while its origin has nothing to send, so only
//! `event_stream_timeout` applies to it, and no minimum rate.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use meridian_control_client::liveness::Liveness;
use meridian_control_client::liveness::body::{BodyWatch, Refetch};
use meridian_control_client::liveness::resume::Remainder;
use meridian_edge_base::error::BodyError;
use meridian_edge_base::message::body_sample::BodySample;
use meridian_edge_base::message::digest::{BodyTap, Digest, HeadDigest};
use meridian_edge_base::message::event_stream::is_event_stream;
use meridian_edge_cache::store::body_copy::BodyCopy;
use meridian_edge_http::file_server::FilePart;
use meridian_edge_http::trailers::{remove_announcement, unpack};
use meridian_edge_semantics::trailers::remove_forbidden;
use tokio::time::{Sleep, sleep};

use crate::exchange::ConnectionLease;
use crate::resilience::body_rate::BodyRateCheck;
use crate::resilience::guard::UpstreamCall;
use crate::server::Upstream;

/// The body of an upstream response.
#[derive(Debug)]
pub enum UpstreamBody {
    /// The whole body arrived with the head, so the connection and permit are already released.
    Complete(Bytes),
    Arriving(Box<Transfer>),
}

/// A body that is still arriving, with its read timeout and minimum rate. It holds the connection
/// and the permit, which are released after a complete body. After an incomplete one the connection
/// is closed.
#[derive(Debug)]
pub struct Transfer {
    /// The connection; `None` once the transfer has ended.
    lease: Option<ConnectionLease>,
    /// Max time between two chunks.
    read_timeout: Duration,
    is_stream: bool,
    /// The body comes from a shield, which packs its trailers.
    has_packed_trailers: bool,
    /// Set when the client abandons its upload. That ends the response, too, and is not the fault of upstream.
    pub upload_failed: Option<Arc<AtomicBool>>,
    rate_check: Option<BodyRateCheck>,
    /// The read timeout; runs while upstream sends nothing.
    idle_timer: Option<Pin<Box<Sleep>>>,
    /// Detects a hung shield. Set if the body comes from one.
    watch: Option<Box<BodyWatch<UpstreamBody>>>,
    /// Computes the body's digest, if a traffic report needs it.
    tap: Option<Box<BodyTap>>,
    /// Compares the body with another client's.
    sample: Option<Box<BodySample>>,
    /// Collects a last-resort copy of the body.
    copy: Option<Box<BodyCopy>>,
    /// The site's count of bytes from origins.
    site_bytes: Option<Arc<AtomicU64>>,
    /// A counter to increment after this many more bytes.
    length_mark: Option<(Arc<AtomicU64>, u64)>,
}

impl UpstreamBody {
    /// Wraps the body that follows a response head with these headers.
    pub fn new(
        mut lease: ConnectionLease,
        upstream: &Upstream,
        headers: &mut HeaderMap,
        now: Instant,
    ) -> Self {
        if let Some(bytes) = lease.take_complete_body() {
            lease.count_bytes(bytes.len() as u64);
            lease.release(now);
            return Self::Complete(bytes);
        }
        let has_length = lease.size_hint().exact().is_some();
        let has_packed_trailers = upstream.is_shield && !has_length;
        if has_packed_trailers {
            remove_announcement(headers);
        }
        let mut transfer = Box::new(Transfer {
            lease: Some(lease),
            read_timeout: upstream.limits.between_events,
            is_stream: true,
            has_packed_trailers,
            upload_failed: None,
            rate_check: None,
            idle_timer: None,
            watch: None,
            tap: None,
            sample: None,
            copy: None,
            site_bytes: None,
            length_mark: None,
        });
        if has_length {
            transfer.apply_non_stream_limits(upstream);
        }
        Self::Arriving(transfer)
    }

    /// Whether the body is a stream, which may be idle for a long time.
    pub fn is_stream(&self) -> bool {
        matches!(self, Self::Arriving(transfer) if transfer.is_stream)
    }

    /// Passes the digest of the response to `done`, now or once the body is complete. Call it before
    /// any of the body is read.
    pub fn on_digest(
        &mut self,
        head: HeadDigest,
        done: impl FnOnce(Digest) + Send + Sync + 'static,
    ) {
        match self {
            Self::Complete(bytes) => {
                let digest = head.add_body(std::slice::from_ref(bytes), bytes.len() as u64);
                if let Some(digest) = digest {
                    done(digest);
                }
            }
            Self::Arriving(transfer) => {
                let tap = transfer.tap.get_or_insert_with(|| Box::new(BodyTap::new(head)));
                tap.add_callback(Box::new(done));
            }
        }
    }

    /// Adds the body to `sample`, now or as it is read. Call it before any of the body is read.
    pub fn take_sample(&mut self, mut sample: BodySample) {
        match self {
            Self::Complete(bytes) => {
                sample.add_data(bytes);
                sample.finish();
            }
            Self::Arriving(transfer) => transfer.sample = Some(Box::new(sample)),
        }
    }

    /// Adds the body to `copy`, now or as it is read. Call it before any of the body is read.
    pub fn copy_to(&mut self, mut copy: BodyCopy) {
        match self {
            Self::Complete(bytes) => {
                if copy.add_data(bytes) {
                    copy.finish();
                }
            }
            Self::Arriving(transfer)
                if transfer.lease.as_ref().is_some_and(ConnectionLease::is_end_stream) =>
            {
                copy.finish()
            }
            Self::Arriving(transfer) => transfer.copy = Some(Box::new(copy)),
        }
    }

    /// Reads a body that has no client until its copy is complete or has failed.
    pub async fn finish_copy(mut self) {
        while matches!(&self, Self::Arriving(transfer) if transfer.copy.is_some())
            && let Some(Ok(_)) = self.frame().await
        {}
    }

    /// Adds the length of the body to `counter`, now or as it is read.
    pub fn count_bytes_in(&mut self, counter: &Arc<AtomicU64>) {
        match self {
            Self::Complete(bytes) => _ = counter.fetch_add(bytes.len() as u64, Ordering::Relaxed),
            Self::Arriving(transfer) => transfer.site_bytes = Some(Arc::clone(counter)),
        }
    }

    /// Increments `counter` once the body has reached `length` bytes.
    pub fn count_at_length(&mut self, length: u64, counter: &Arc<AtomicU64>) {
        if self.size_hint().lower() >= length {
            counter.fetch_add(1, Ordering::Relaxed);
        } else if let Self::Arriving(transfer) = self {
            transfer.length_mark = Some((Arc::clone(counter), length));
        }
    }

    /// Takes the next bytes, if they are in a file that the kernel may send, and nothing needs to
    /// see them.
    pub fn take_file_part(&mut self) -> Option<FilePart> {
        let Self::Arriving(transfer) = self else { return None };
        if transfer.tap.is_some() || transfer.sample.is_some() || transfer.copy.is_some() {
            return None;
        }
        let lease = transfer.lease.as_mut()?;
        let part = lease.take_file_part()?;
        lease.count_bytes(part.length());
        lease.mark_waiting_for_client();
        transfer.count_for_site(part.length());
        Some(part)
    }

    /// Reports the progress to `call`, now or at the end.
    pub fn report_to(&mut self, call: UpstreamCall, now: Instant) {
        if let Self::Arriving(transfer) = self
            && let Some(lease) = &mut transfer.lease
        {
            return lease.report_to(call);
        }
        call.report_success(now);
    }
}

impl Transfer {
    fn apply_non_stream_limits(&mut self, upstream: &Upstream) {
        self.is_stream = false;
        (self.read_timeout, self.rate_check) =
            (upstream.limits.between_bytes, BodyRateCheck::for_upstream(upstream));
    }

    /// Stops treating the body as a stream, unless it is an event stream: the response is being
    /// cached, so other clients wait for its end.
    pub fn expect_end(&mut self, upstream: &Upstream, headers: &HeaderMap) {
        if self.is_stream && !is_event_stream(headers) {
            self.apply_non_stream_limits(upstream);
        }
    }

    /// Abandons the body if its shield hangs. `can_failover`: the request may be repeated at
    /// another upstream.
    pub fn watch_shield(&mut self, liveness: &Liveness, can_failover: bool) {
        self.watch = Some(Box::new(BodyWatch::new(liveness.clone(), can_failover)));
    }

    pub fn is_watched(&self) -> bool {
        self.watch.is_some()
    }

    /// Continues the body from another upstream if its shield hangs.
    pub fn allow_resume(&mut self, remainder: Remainder, refetch: Refetch<UpstreamBody>) {
        if let Some(watch) = &mut self.watch {
            watch.allow_resume(remainder, refetch);
        }
    }

    /// The `BodyWatch`, if it has abandoned a hung shield.
    fn abandoned_watch(&self) -> Option<&BodyWatch<UpstreamBody>> {
        self.watch.as_deref().filter(|watch| watch.is_abandoned())
    }

    /// Polls the rest of a body that has abandoned its shield. Any other body without a lease has
    /// ended.
    fn poll_remainder(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(watch) = self.watch.as_mut().filter(|watch| watch.is_abandoned()) else {
            return Poll::Ready(None);
        };
        watch.poll_remainder(context).map_err(|_not_resumed| BodyError::Incomplete)
    }

    fn count_for_site(&mut self, bytes: u64) {
        if let Some(counter) = &self.site_bytes {
            counter.fetch_add(bytes, Ordering::Relaxed);
        }
        if let Some((counter, missing)) = &mut self.length_mark {
            *missing = missing.saturating_sub(bytes);
            if *missing == 0 {
                counter.fetch_add(1, Ordering::Relaxed);
                self.length_mark = None;
            }
        }
    }

    /// Finishes a complete body, and releases its connection for reuse.
    fn finish(&mut self) {
        if let Some(lease) = self.lease.take_if(|lease| lease.is_end_stream()) {
            let now = lease.now();
            lease.release(now);
        }
        if let Some(tap) = self.tap.take() {
            tap.finish();
        }
        if let Some(mut sample) = self.sample.take() {
            sample.finish();
        }
        if let Some(copy) = self.copy.take() {
            copy.finish();
        }
    }

    /// Ends the body with an error.
    fn abort(&mut self, error: BodyError) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let is_client_fault =
            self.upload_failed.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed));
        if let Some(lease) = self.lease.take().filter(|_| !is_client_fault) {
            lease.abort(error);
        }
        Poll::Ready(Some(Err(error)))
    }
}

impl HttpBody for UpstreamBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = match &mut *self {
            Self::Complete(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Self::Complete(bytes) => {
                return Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))));
            }
            Self::Arriving(transfer) => &mut **transfer,
        };
        let Some(lease) = &mut this.lease else { return this.poll_remainder(context) };
        match lease.poll_frame(context) {
            Poll::Ready(Some(Ok(mut frame))) => {
                if let Some(trailers) = frame.trailers_mut() {
                    if this.has_packed_trailers {
                        unpack(trailers);
                    }
                    remove_forbidden(trailers);
                }
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                lease.count_bytes(bytes as u64);
                this.idle_timer = None;
                if let Some(data) = frame.data_ref() {
                    this.tap.iter_mut().for_each(|tap| tap.add_data(data));
                    this.sample.iter_mut().for_each(|sample| sample.add_data(data));
                    this.copy.take_if(|copy| !copy.add_data(data));
                }
                if let Some(watch) = &mut this.watch {
                    watch.record_data(bytes);
                }
                if lease.is_end_stream() {
                    this.finish();
                } else if let Some(Err(error)) =
                    this.rate_check.as_mut().map(|rate_check| rate_check.record_bytes(bytes))
                {
                    return this.abort(error);
                } else {
                    lease.mark_waiting_for_client();
                }
                this.count_for_site(bytes as u64);
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(Some(Err(_))) => {
                let failure = this.abort(BodyError::Incomplete);
                let Some(watch) = &mut this.watch else { return failure };
                watch.abandon();
                this.poll_remainder(context)
            }
            Poll::Ready(None) => {
                this.finish();
                Poll::Ready(None)
            }
            Poll::Pending => {
                if this.is_stream {
                    lease.mark_waiting_for_client(); // other requests may use its permit meanwhile
                } else {
                    lease.mark_waiting_for_origin();
                }
                if let Some(rate_check) = &mut this.rate_check {
                    rate_check.start_waiting();
                }
                if let Some(watch) = &mut this.watch
                    && let Poll::Ready(limit) = watch.poll_abandoned(context)
                {
                    drop(this.abort(BodyError::Stalled(limit)));
                    return this.poll_remainder(context);
                }
                let limit = this.read_timeout;
                let idle_timer = this.idle_timer.get_or_insert_with(|| Box::pin(sleep(limit)));
                ready!(idle_timer.as_mut().poll(context));
                this.abort(BodyError::Stalled(limit))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Complete(bytes) => bytes.is_empty(),
            Self::Arriving(this) => this
                .abandoned_watch()
                .map_or(this.lease.is_none(), |watch| watch.remaining_len() == Some(0)),
        }
    }

    #[inline]
    fn size_hint(&self) -> SizeHint {
        let this = match self {
            Self::Complete(bytes) => return SizeHint::with_exact(bytes.len() as u64),
            Self::Arriving(transfer) => transfer,
        };
        if let Some(watch) = this.abandoned_watch() {
            return watch.remaining_len().map(SizeHint::with_exact).unwrap_or_default();
        }
        this.lease.as_ref().map_or(SizeHint::with_exact(0), |lease| lease.size_hint())
    }
}
