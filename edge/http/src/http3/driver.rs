//! Drives an HTTP/3 connection and its requests, from the handshake until it closes.
//!
//! # Invariants
//! - A request is finished when the client has received its complete response. Only then may the
//!   connection close.
//! - Requests that are rejected because the connection is closing were not processed, and clients
//!   may retry them.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h3::error::{Code, StreamError};
use h3::server::{RequestResolver, RequestStream};
use http::{HeaderName, Request, Response, StatusCode, header};
use http_body::Body;
use meridian_edge_http2::request::RequestError;
use quinn::ConnectionError;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client_body::ClientBody;
use crate::head::complete_headers;
use crate::http3::request_body;
use crate::http3::streams::{Delivered, QuicAdapter, SendHalf, to_varint};
use crate::http3::windows::{UploadWindow, Windows, watch_upload};
use crate::interim::Interims;
use crate::server::connection::Connection;
use crate::server::handler::Handler;
use crate::server::limits::{Limits, TimeoutKind};

/// Max size of a head. h3 0.0.8 panics at 24,577 headers, and that many cannot fit into this size.
const MAX_HEAD_SIZE: usize = 512 << 10;
/// Requests that a client may still send after the first GOAWAY.
const DRAIN_REQUESTS: u32 = 100;
/// Max wait for those requests after the first GOAWAY.
const MAX_DRAIN_WAIT: Duration = Duration::from_secs(1);
/// Max requests without a valid head per connection: h3 0.0.8 and quinn 0.11 remember each until
/// the connection ends.
const MAX_BAD_HEADS: u32 = 100;

/// Connection-specific headers, which HTTP/3 forbids (RFC 9114 §4.2).
const CONNECTION_HEADERS: [HeaderName; 5] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// A client connection and its request handler.
pub(super) struct ConnectionDriver<H: Handler> {
    pub(super) handler: H,
    pub(super) connection: Arc<Connection>,
    pub(super) limits: Arc<Limits>,
    /// Requests whose head has not arrived yet, or was invalid.
    pub(super) bad_heads: AtomicU32,
}

/// Closes the connection on drop. Otherwise it would end with code 0, which HTTP/3 does not define.
struct CloseGuard(quinn::Connection);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.0.close(to_varint(Code::H3_NO_ERROR), b"");
    }
}

impl<H: Handler> ConnectionDriver<H> {
    /// Serves requests until the connection ends.
    pub(super) async fn run(self: Arc<Self>, quic: quinn::Connection) {
        let guard = CloseGuard(quic);
        // `request_body` applies the exact limit. Encoded headers may be slightly larger, and h3 adds 32 bytes for each.
        let size = self.limits.head_size;
        let max_encoded = (size + size / 8).min(MAX_HEAD_SIZE);
        let max_decoded = (2 * size).min(MAX_HEAD_SIZE) as u64;
        let windows = Windows::new(guard.0.clone());
        let streams = QuicAdapter::new(guard.0.clone(), &self.connection, &windows, max_encoded);
        let tracker = Arc::clone(&streams.requests);
        let mut builder = h3::server::builder();
        builder.max_field_section_size(max_decoded).send_grease(false);
        let Ok(mut http3) = builder.build(streams).await else { return };
        let mut requests = JoinSet::new();
        let mut is_draining = false;
        let mut drain_timer = None;
        let mut has_unsent = false;
        loop {
            tokio::select! {
                biased;
                Some(ended) = requests.join_next() => {
                    has_unsent |= matches!(ended, Ok(false)) && guard.0.close_reason().is_some();
                    if requests.is_empty() {
                        windows.reset_send_window();
                    }
                }
                request = http3.accept() => match (request, tracker.take_delivered()) {
                    (Ok(Some(request)), Some(delivered)) => {
                        let windows = Arc::clone(&windows);
                        requests.spawn(Arc::clone(&self).serve_request(request, delivered, windows));
                    }
                    (Ok(None), _) => break, // the client has sent GOAWAY, and has all responses
                    _ => {
                        while let Some(ended) = requests.join_next().await {
                            has_unsent |= matches!(ended, Ok(false));
                        }
                        if has_unsent && guard.0.close_reason() == Some(ConnectionError::TimedOut) {
                            self.handler.count_timeout(TimeoutKind::Send);
                        }
                        return;
                    }
                },
                () = self.connection.wait_for_close(), if !is_draining => {
                    is_draining = true;
                    let wait = (2 * guard.0.rtt()).min(MAX_DRAIN_WAIT);
                    drain_timer = Some(Box::pin(sleep(wait)));
                    tracker.reject_after(DRAIN_REQUESTS.into());
                    if http3.shutdown(DRAIN_REQUESTS as usize + 1).await.is_err() {
                        return;
                    }
                }
                () = wait_for_timer(&mut drain_timer), if drain_timer.is_some() => {
                    drain_timer = None;
                    tracker.reject_after(0);
                    if http3.shutdown(1).await.is_err() {
                        return;
                    }
                }
            }
            if is_draining && drain_timer.is_none() && requests.is_empty() {
                break;
            }
        }
        while requests.join_next().await.is_some() {}
    }

    /// Serves a request, and returns whether the client has received the response. `delivered`
    /// resolves once the client has received it or cancelled the request.
    async fn serve_request(
        self: Arc<Self>,
        request: RequestResolver<QuicAdapter, Bytes>,
        mut delivered: Delivered,
        windows: Arc<Windows>,
    ) -> bool {
        let max_bad_heads = self.limits.streams.saturating_add(MAX_BAD_HEADS);
        if self.bad_heads.fetch_add(1, Ordering::Relaxed) >= max_bad_heads {
            self.connection.close_gracefully();
        }
        let mut upload = Weak::new();
        let serving = async {
            let limit = self.limits.head_timeout;
            let interims = Arc::default();
            let Ok(opened) =
                timeout(limit, read_request(request, &self.limits, &interims, &windows)).await
            else {
                self.handler.count_timeout(TimeoutKind::Head);
                return false;
            };
            let Some((request, window, mut stream)) = opened else { return false };
            upload = window;
            self.bad_heads.fetch_sub(1, Ordering::Relaxed);
            let responding = async {
                let future = self.handler.call(request, &self.connection, Some(&interims));
                let response = send_interims(&mut stream, &interims, future).await?;
                send_response(stream, response).await
            };
            let watching = async {
                self.guard_window(&upload).await;
                pending().await
            };
            tokio::select! {
                biased;
                sent = responding => sent.unwrap_or(false),
                never = watching => never,
            }
        };
        let is_sent = tokio::select! {
            biased;
            is_sent = serving => is_sent,
            () = &mut delivered => false,
        };
        if is_sent {
            delivered.await;
            self.guard_window(&upload).await; // an upload can outlast its response
        }
        is_sent
    }

    /// Keeps `upload` from blocking other requests, or sends them to a new connection.
    async fn guard_window(&self, upload: &Weak<UploadWindow>) {
        if !watch_upload(upload).await {
            self.connection.close_gracefully();
        }
    }
}

async fn wait_for_timer(drain_timer: &mut Option<Pin<Box<tokio::time::Sleep>>>) {
    if let Some(drain_timer) = drain_timer {
        drain_timer.await;
    }
}

type OpenRequest = (Request<ClientBody>, Weak<UploadWindow>, RequestStream<SendHalf, Bytes>);

/// Reads the head of a request. `None`: it was rejected, or the client has disconnected.
async fn read_request(
    request: RequestResolver<QuicAdapter, Bytes>,
    limits: &Limits,
    interims: &Arc<Interims>,
    windows: &Arc<Windows>,
) -> Option<OpenRequest> {
    let (head, stream) = request.resolve_request().await.ok()?;
    let (mut response, content) = stream.split();
    match request_body::build_request(head, content, limits.headers(), interims, windows).await {
        Ok((request, upload)) => return Some((request, upload, response)),
        Err(RequestError::Malformed) => response.stop_stream(Code::H3_MESSAGE_ERROR),
        Err(RequestError::TooLarge) => {
            let mut rejection = Response::new(ClientBody::None);
            *rejection.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            drop(send_response(response, rejection).await);
        }
    }
    None
}

/// Sends interim responses until the handler returns the final one.
async fn send_interims<T>(
    stream: &mut RequestStream<SendHalf, Bytes>,
    interims: &Interims,
    future: impl Future<Output = T>,
) -> Result<T, StreamError> {
    let mut future = pin!(future);
    loop {
        let next = poll_fn(|context| {
            interims.register_waker(context.waker());
            let response = future.as_mut().poll(context);
            if response.is_ready() {
                interims.close();
            }
            let pending = interims.take();
            if response.is_pending() && pending.is_empty() {
                Poll::Pending
            } else {
                Poll::Ready((pending, response))
            }
        });
        let (pending, response) = next.await;
        for interim in pending {
            stream.send_response(interim).await?;
        }
        if let Poll::Ready(response) = response {
            return Ok(response);
        }
    }
}

/// Sends a response, and returns whether it is complete.
async fn send_response<B: Body<Data = Bytes> + Unpin>(
    mut stream: RequestStream<SendHalf, Bytes>,
    response: Response<B>,
) -> Result<bool, StreamError> {
    let (mut head, mut body) = response.into_parts();
    for name in &CONNECTION_HEADERS {
        head.headers.remove(name);
    }
    complete_headers(&mut head.headers, &body);
    stream.send_response(Response::from_parts(head, ())).await?;
    let mut next =
        |context: &mut Context<'_>| Pin::new(&mut body).poll_frame(context).map_err(drop);
    while let Some(frame) = poll_fn(&mut next).await {
        let Ok(frame) = frame else {
            stream.stop_stream(Code::H3_INTERNAL_ERROR); // the client must not mistake the response for complete
            return Ok(false); // quinn does not report when the client has seen the reset
        };
        match frame.into_data() {
            Ok(data) if data.is_empty() => {}
            Ok(data) => stream.send_data(data).await?,
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    stream.send_trailers(trailers).await?;
                }
            }
        }
    }
    drop(body); // ends the request, and completes its access log entry
    stream.finish().await?;
    Ok(true)
}
