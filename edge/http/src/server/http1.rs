//! Serves an HTTP/1 connection. Its socket has one of two owners at any time:
//!
//! - the fast path, which answers requests that arrive in one read and need nothing special;
//! - hyper, from the first other request until the connection is idle after a request without a body.
//!   So most idle connections have none of hyper's buffers.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::{HeaderValue, Request, Response, Version, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use tokio_util::either::Either;

use crate::client_body::ClientBody;
use crate::http1_framing::BodyFraming;
use crate::http2::service::Transport;
use crate::server::connection::{Connection, Order};
use crate::server::handler::{Handler, PendingResponse};
use crate::server::http1_response::{poll_response, send_response};
use crate::server::http1_socket::{Http1Socket, NextStep};
use crate::server::limits::Limits;
use crate::server::socket::prepare_reset;
use crate::trailers::{PackedTrailersBody, wants_packed};

/// hyper's default limit of headers. hyper keeps up to this many on its stack; any configured limit
/// costs it two allocations per request.
const HYPER_DEFAULT_MAX_HEADERS: usize = 100;

/// The max size of hyper's buffers. A slow download keeps that much in memory.
const BUFFER_SIZE: usize = 64 << 10;
/// The same if a request may have a body. hyper's reads grow to it only while each fills its buffer,
/// and a fast upload then takes far fewer system calls.
const UPLOAD_BUFFER_SIZE: usize = 512 << 10;

/// Serves the connection to its end, or returns its socket if it is to be parked.
pub(super) async fn serve<S: Transport + Send + 'static, H: Handler>(
    mut socket: Box<Http1Socket<S, H>>,
    handler: &H,
    connection: &Arc<Connection>,
    limits: &Limits,
) -> io::Result<Option<S>> {
    loop {
        let next = tokio::select! {
                    biased; // answer a request that has already arrived
                    next = poll_fn(|context| socket.poll_fast_path(context)) => next?,
                    order = connection.wait_for_order() => match order {
                        Order::Park if socket.is_idle() && connection.can_park() => {
                            return Ok(Some(socket.into_socket()));
                        }
                        Order::Park => continue,
                        Order::Reset => return Err(prepare_reset(&socket.into_socket())),
        Order::Close => {
                            poll_fn(|context| socket.poll_direct(context)).await?;
                            NextStep::Closed
                        }
                    },
                };
        match next {
            NextStep::Respond(mut pending) => {
                let waiting = poll_fn(|context| {
                    poll_response(&mut socket, connection, &mut pending, context)
                });
                let response = waiting.await?;
                drop(pending);
                // Boxed, so that idle connections need no memory for this future.
                if let Some(response) = response
                    && !Box::pin(send_response(&mut socket, connection, response)).await?
                {
                    return Ok(None);
                }
            }
            NextStep::UseHyper => match lend_to_hyper(socket, handler, connection, limits).await? {
                Some(returned) => socket = returned,
                None => return Ok(None),
            },
            NextStep::Closed => {
                socket.try_close_notify().await;
                return Ok(None);
            }
        }
    }
}

/// Lets hyper serve requests. Returns the socket when hyper has nothing left to do, or `None` when the
/// connection has ended or become a tunnel.
async fn lend_to_hyper<S: Transport + Send + 'static, H: Handler>(
    socket: Box<Http1Socket<S, H>>,
    handler: &H,
    connection: &Arc<Connection>,
    limits: &Limits,
) -> io::Result<Option<Box<Http1Socket<S, H>>>> {
    let service = HyperService { handler: handler.clone(), connection: Arc::clone(connection) };
    let buffer_size = if socket.has_buffered_get() { BUFFER_SIZE } else { UPLOAD_BUFFER_SIZE };
    // Boxed, so that idle connections need no memory for it.
    let mut serving = Box::new(
        configure_hyper(limits, buffer_size)
            .serve_connection(TokioIo::new(socket), service)
            .with_upgrades(),
    );
    let until_idle = poll_fn(|context| match Pin::new(&mut *serving).poll(context) {
        Poll::Pending if connection.http1.is_hyper_waiting() && connection.can_use_fast_path() => {
            Poll::Ready(None)
        }
        ended => ended.map(Some),
    });
    let ended = tokio::select! {
        biased;
        ended = until_idle => ended,
        () = connection.wait_for_close() => {
            Pin::new(&mut *serving).graceful_shutdown();
            Some(serving.as_mut().await)
        }
    };
    match ended {
        Some(result) => result.map(|()| None).map_err(io::Error::other),
        None => Ok(serving.into_parts().map(|parts| parts.io.into_inner())),
    }
}

fn configure_hyper(limits: &Limits, buffer_size: usize) -> http1::Builder {
    let mut builder = http1::Builder::new();
    if limits.max_headers != HYPER_DEFAULT_MAX_HEADERS {
        builder.max_headers(limits.max_headers);
    }
    builder.max_header_size(limits.head_size).max_buf_size(limits.head_size.max(buffer_size));
    builder
}

/// Passes the requests that hyper has parsed to the handler.
struct HyperService<H> {
    handler: H,
    connection: Arc<Connection>,
}

impl<H: Handler> Service<Request<Incoming>> for HyperService<H> {
    type Response = Response<PackedTrailersBody<H::Body>>;
    type Error = !;
    type Future = HyperFuture<H>;

    fn call(&self, request: Request<Incoming>) -> HyperFuture<H> {
        self.connection.http1.set_body_framing(BodyFraming::from_body(request.body()));
        let version = request.version();
        let packs_trailers = wants_packed(request.headers());
        let request = request.map(ClientBody::from_http1);
        let watch = request.body().watch();
        let future = self.handler.call(request, &self.connection, None);
        let future: Either<_, PendingResponse<H::Body>> = match watch {
            None => Either::Left(future),
            Some(watch) => Either::Right(Box::pin(watch.announce_close(future))),
        };
        HyperFuture { future, connection: Arc::clone(&self.connection), version, packs_trailers }
    }
}

/// Wraps a response future for hyper. Adds `Connection: close` to the last response of a
/// connection, because hyper may write it before it learns of the shutdown.
struct HyperFuture<H: Handler> {
    future: Either<H::Future, PendingResponse<H::Body>>,
    connection: Arc<Connection>,
    version: Version,
    /// The client is a node that wants all trailers.
    packs_trailers: bool,
}

impl<H: Handler> Future for HyperFuture<H> {
    type Output = Result<Response<PackedTrailersBody<H::Body>>, !>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = ready!(Pin::new(&mut self.future).poll(context));
        if self.connection.must_announce_close() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().entry(header::CONNECTION).or_insert(close);
        }
        let (mut head, body) = response.into_parts();
        let body = PackedTrailersBody::new(body, &mut head.headers, self.packs_trailers);
        self.connection.http1.close_delimited.begin_response(self.version, &body);
        Poll::Ready(Ok(Response::from_parts(head, body)))
    }
}
