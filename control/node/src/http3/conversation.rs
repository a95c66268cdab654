//! A connection from its handshake to its end, and its requests.
//!
//! # Invariants
//! - A request is over when the client has all of its response. Only then the connection may close.
//! - Requests that are refused because the connection closes were not processed, and clients may repeat them.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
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
use crate::http3::connection::Connection;
use crate::http3::content;
use crate::http3::served::{Handler, Limits};
use crate::http3::streams::{Over, Sending, Streams, number};
use crate::interim::Interims;
use crate::listener::limits::Overdue;

/// The largest head; h3 0.0.8 panics at 24,577 fields, which is more than fit in here.
const LARGEST_HEAD: usize = 512 << 10;
/// Requests that a client may still send when the node has announced the end of a connection.
const LAST_REQUESTS: u32 = 100;
/// The longest time that the node waits for them.
const LAST_CALL: Duration = Duration::from_secs(1);
/// Requests without a valid head that a connection may have: h3 0.0.8 and quinn 0.11 remember each until its end.
const MAX_SPOILED: u32 = 100;

/// Headers about a connection, which HTTP/3 does not have (RFC 9114 §4.2).
const OF_CONNECTIONS: [HeaderName; 5] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// A client and what answers it.
pub(super) struct Conversation<H: Handler> {
    pub(super) handler: H,
    pub(super) connection: Arc<H::Connection>,
    /// The address that the client proved in the handshake. It may move later, but what it then says of its address
    /// is not proven when its next request arrives, so this one counts until the end.
    pub(super) peer: SocketAddr,
    pub(super) limits: Limits,
    /// Requests whose head has not come yet, or was not valid.
    pub(super) unread: AtomicU32,
}

/// Closes the connection: without that it would end with code 0, which HTTP/3 does not have.
struct Closing(quinn::Connection);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close(number(Code::H3_NO_ERROR), b"");
    }
}

impl<H: Handler> Conversation<H> {
    /// Answers requests until the connection ends.
    pub(super) async fn run(self: Arc<Self>, quic: quinn::Connection) {
        let closing = Closing(quic);
        // `content` applies the exact limit. Encoded headers may be slightly larger, and h3 adds 32 bytes for each.
        let size = self.limits.headers.size;
        let most = (size + size / 8).min(LARGEST_HEAD);
        let largest = (2 * size).min(LARGEST_HEAD) as u64;
        let streams = Streams::new(closing.0.clone(), &self.connection, most);
        let announced = Arc::clone(&streams.requests);
        let mut builder = h3::server::builder();
        builder.max_field_section_size(largest).send_grease(false);
        let Ok(mut http3) = builder.build(streams).await else { return };
        let mut requests = JoinSet::new();
        let (mut retires, mut last_call, mut unserved) = (false, None, false);
        loop {
            tokio::select! {
                biased;
                Some(ended) = requests.join_next() => {
                    unserved |= matches!(ended, Ok(false)) && closing.0.close_reason().is_some();
                }
                request = http3.accept() => match (request, announced.over()) {
                    (Ok(Some(request)), Some(over)) => {
                        requests.spawn(Arc::clone(&self).answer(request, over));
                    }
                    (Ok(None), _) => break, // the client has announced the end, and has all responses
                    _ => {
                        while let Some(ended) = requests.join_next().await {
                            unserved |= matches!(ended, Ok(false));
                        }
                        if unserved && closing.0.close_reason() == Some(ConnectionError::TimedOut) {
                            self.handler.overdue(Overdue::Send);
                        }
                        return;
                    }
                },
                () = self.connection.retired(), if !retires => {
                    retires = true;
                    let wait = (2 * closing.0.rtt()).min(LAST_CALL);
                    last_call = Some(Box::pin(sleep(wait)));
                    announced.refuse_after(LAST_REQUESTS.into());
                    if http3.shutdown(LAST_REQUESTS as usize + 1).await.is_err() {
                        return;
                    }
                }
                () = called(&mut last_call), if last_call.is_some() => {
                    last_call = None;
                    announced.refuse_after(0);
                    if http3.shutdown(1).await.is_err() {
                        return;
                    }
                }
            }
            if retires && last_call.is_none() && requests.is_empty() {
                break;
            }
        }
        while requests.join_next().await.is_some() {}
    }

    /// Answers a request, and returns whether the client has the response. `over`: it has, or it does not want that
    /// any more.
    async fn answer(
        self: Arc<Self>,
        request: RequestResolver<Streams<H::Connection>, Bytes>,
        mut over: Over,
    ) -> bool {
        let most_unread = self.limits.streams.saturating_add(MAX_SPOILED);
        if self.unread.fetch_add(1, Ordering::Relaxed) >= most_unread {
            self.connection.retire();
        }
        let answered = async {
            let (limit, interims) = (self.limits.head_timeout, Arc::default());
            let Ok(opened) = timeout(limit, open(request, &self.limits, &interims)).await else {
                self.handler.overdue(Overdue::Head);
                return false;
            };
            let Some((request, mut stream)) = opened else { return false };
            self.unread.fetch_sub(1, Ordering::Relaxed);
            let answer = self.handler.answer(request, &self.connection, self.peer, &interims);
            let Ok(response) = send_interims(&mut stream, &interims, answer).await else {
                return false;
            };
            send(stream, response).await.unwrap_or(false)
        };
        tokio::select! {
            biased;
            is_sent = answered => {
                if is_sent {
                    over.await;
                }
                is_sent
            }
            () = &mut over => false,
        }
    }
}

async fn called(last_call: &mut Option<Pin<Box<tokio::time::Sleep>>>) {
    if let Some(last_call) = last_call {
        last_call.await;
    }
}

type Opened<C> = (Request<ClientBody>, RequestStream<Sending<C>, Bytes>);

/// Reads the head of a request. `None`: it was refused, or the client has left.
async fn open<C: Connection>(
    request: RequestResolver<Streams<C>, Bytes>,
    limits: &Limits,
    interims: &Arc<Interims>,
) -> Option<Opened<C>> {
    let (head, stream) = request.resolve_request().await.ok()?;
    let (mut response, content) = stream.split();
    match content::request(head, content, limits.headers, interims).await {
        Ok(request) => return Some((request, response)),
        Err(RequestError::Malformed) => response.stop_stream(Code::H3_MESSAGE_ERROR),
        Err(RequestError::TooLarge) => {
            let mut refusal = Response::new(ClientBody::None);
            *refusal.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            drop(send(response, refusal).await);
        }
    }
    None
}

/// Sends interim responses until `answer` has the final one.
async fn send_interims<C: Connection, T>(
    stream: &mut RequestStream<Sending<C>, Bytes>,
    interims: &Interims,
    answer: impl Future<Output = T>,
) -> Result<T, StreamError> {
    let mut answer = pin!(answer);
    loop {
        let next = poll_fn(|context| {
            interims.watch(context.waker());
            let response = answer.as_mut().poll(context);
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
async fn send<C: Connection, B: Body<Data = Bytes> + Unpin>(
    mut stream: RequestStream<Sending<C>, Bytes>,
    response: Response<B>,
) -> Result<bool, StreamError> {
    let (mut head, mut body) = response.into_parts();
    for name in &OF_CONNECTIONS {
        head.headers.remove(name);
    }
    complete_headers(&mut head.headers, &body);
    stream.send_response(Response::from_parts(head, ())).await?;
    let mut next =
        |context: &mut Context<'_>| Pin::new(&mut body).poll_frame(context).map_err(drop);
    while let Some(frame) = poll_fn(&mut next).await {
        let Ok(frame) = frame else {
            stream.stop_stream(Code::H3_INTERNAL_ERROR); // the client must not take it for complete
            return Ok(false); // quinn does not tell when the client knows that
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
    drop(body); // the request is over, and its line in the access log complete
    stream.finish().await?;
    Ok(true)
}
