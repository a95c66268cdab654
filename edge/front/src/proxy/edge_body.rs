//! The body of an edge's response. It abandons an edge that hangs or fails, and releases its
//! connection when it is complete.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use meridian_control_client::liveness::body::BodyWatch;
use meridian_control_node::sys;
use meridian_edge_http::server::connection::Connection;

use crate::proxy::edge_pool::{EdgeConnection, UpstreamEdge};

/// A connection that is checked out for one request.
#[derive(Debug)]
pub(super) struct ActiveConnection {
    pub(super) conn: EdgeConnection,
    pub(super) edge: Arc<UpstreamEdge>,
    pub(super) reuse: Reuse,
}

/// How a connection is reused after a complete exchange.
#[derive(Debug)]
pub(super) enum Reuse {
    Pool,
    /// For requests that cannot be repeated, as long as the edge has announced.
    Announced(Duration),
    /// Reserved for a client that authenticates with NTLM or Negotiate. The edge pins an origin
    /// connection to this connection, so it never enters the pool.
    Dedicated(Arc<Connection>),
    /// Unless the response makes it [`Self::Announced`].
    Close,
}

/// What a client connection keeps of its [`Dedicated`] edge connection.
pub(super) type DedicatedSlot = parking_lot::Mutex<Option<Dedicated>>;

/// The idle edge connection of an NTLM or Negotiate client. It closes with the client's connection.
pub(super) struct Dedicated {
    pub(super) conn: EdgeConnection,
    pub(super) edge: Arc<UpstreamEdge>,
}

impl ActiveConnection {
    fn release(self) {
        let Self { conn, edge, reuse } = self;
        let Some(conn) = conn.into_idle() else { return };
        match reuse {
            Reuse::Pool => edge.pool.put(0, conn, Duration::MAX, sys::now()),
            Reuse::Announced(timeout) => edge.announced.put(0, conn, timeout, sys::now()),
            Reuse::Dedicated(client) => {
                *client.attach::<DedicatedSlot>().lock() = Some(Dedicated { conn, edge })
            }
            Reuse::Close => {}
        }
    }
}

#[derive(Debug)]
pub(crate) enum EdgeBody {
    /// The body arrived with its head, or has ended.
    Complete(Bytes),
    Streaming(Box<Streaming>),
    Failed,
}

/// A body that is still being read.
#[derive(Debug)]
pub(crate) struct Streaming {
    /// `None` once the edge has been abandoned.
    active: Option<ActiveConnection>,
    pub(super) watch: BodyWatch<EdgeBody>,
}

impl EdgeBody {
    /// Wraps the response body on `active`. `can_fail_over` returns whether another edge can serve
    /// the request.
    pub(super) fn new(mut active: ActiveConnection, can_fail_over: impl FnOnce() -> bool) -> Self {
        if let Some(bytes) = active.conn.take_complete_body() {
            active.release();
            return Self::Complete(bytes);
        }
        let watch = BodyWatch::new(active.edge.liveness.clone(), can_fail_over());
        Self::Streaming(Box::new(Streaming { active: Some(active), watch }))
    }

    /// The connection that the body is being read from.
    pub(super) fn find_connection(&mut self) -> Option<&mut EdgeConnection> {
        let Self::Streaming(streaming) = self else { return None };
        let Streaming { active, watch } = &mut **streaming;
        match active {
            Some(active) => Some(&mut active.conn),
            None => watch.resumed_body()?.find_connection(),
        }
    }
}

impl Body for EdgeBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Streaming { active, watch } = match &mut *self {
            Self::Complete(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Self::Complete(bytes) => {
                return Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))));
            }
            Self::Streaming(streaming) => &mut **streaming,
            Self::Failed => return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into()))),
        };
        if let Some(ActiveConnection { conn, .. }) = active {
            match conn.poll_frame(context).map(Option::transpose) {
                Poll::Ready(Ok(frame)) => {
                    watch.record_data(
                        frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len),
                    );
                    if let Some(active) = active.take_if(|active| active.conn.is_end_stream()) {
                        active.release();
                        *self = Self::Complete(Bytes::new());
                    }
                    return Poll::Ready(frame.map(Ok));
                }
                Poll::Ready(Err(error)) => {
                    tracing::debug!(?error, "incomplete response from an edge");
                    watch.abandon();
                }
                Poll::Pending => _ = ready!(watch.poll_abandoned(context)),
            }
            *active = None;
        }
        if let Ok(frame) = ready!(watch.poll_remainder(context)).transpose() {
            return Poll::Ready(frame.map(Ok));
        }
        // hyper discards its unsent bytes on an error, so yield once and return the error at the
        // next poll.
        *self = Self::Failed;
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        self.size_hint().exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Complete(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streaming(streaming) => match &streaming.active {
                Some(active) => active.conn.size_hint(),
                None => {
                    streaming.watch.remaining_len().map(SizeHint::with_exact).unwrap_or_default()
                }
            },
            Self::Failed => SizeHint::new(),
        }
    }
}
