//! The body of an edge's response. It does not wait for an edge that hangs, and releases its connection at its end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::liveness::body::BodyWatch;
use meridian_control_node::sys;

use crate::site::edges::{Edge, Wire};

/// A connection in use.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) wire: Wire,
    pub(super) edge: Arc<Edge>,
    pub(super) reuse: Reuse,
}

/// Where a connection goes after a complete exchange.
#[derive(Debug)]
pub(super) enum Reuse {
    Pool,
    /// To a client that logs in with NTLM or Negotiate. The edge pins an origin connection to it, so it never enters
    /// the pool.
    Dedicated(Arc<Connection>),
    Close,
}

/// The idle connection of such a client, which ends with the client's own.
pub(super) struct Dedicated {
    pub(super) wire: Wire,
    pub(super) edge: Arc<Edge>,
}

impl Lease {
    fn release(self) {
        let Self { wire, edge, reuse } = self;
        let Some(wire) = wire.into_idle() else { return };
        match reuse {
            Reuse::Pool => edge.pool.put(0, wire, Duration::MAX, sys::now()),
            Reuse::Dedicated(client) => client.attach(Dedicated { wire, edge }),
            Reuse::Close => {}
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) enum EdgeBody {
    /// It arrived with its head, or has ended.
    Complete(Bytes),
    Arriving(Box<Arriving>),
    Failed,
}

/// A body that is still being read.
#[derive(Debug)]
pub(crate) struct Arriving {
    /// `None`: it was abandoned.
    lease: Option<Lease>,
    pub(super) watch: BodyWatch<EdgeBody>,
}

impl EdgeBody {
    /// `can_move`: whether another edge can serve the request.
    pub(super) fn new(mut lease: Lease, can_move: impl FnOnce() -> bool) -> Self {
        if let Some(bytes) = lease.wire.take_complete_body() {
            lease.release();
            return Self::Complete(bytes);
        }
        let watch = BodyWatch::new(lease.edge.liveness.clone(), can_move());
        Self::Arriving(Box::new(Arriving { lease: Some(lease), watch }))
    }
}

impl Body for EdgeBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Arriving { lease, watch } = match &mut *self {
            Self::Complete(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Self::Complete(bytes) => {
                return Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))));
            }
            Self::Arriving(arriving) => &mut **arriving,
            Self::Failed => return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into()))),
        };
        if let Some(Lease { wire, .. }) = lease {
            if let Poll::Ready(frame) = wire.poll_frame(context) {
                if let Some(Ok(frame)) = &frame {
                    watch.record_data(frame.data_ref().map_or(0, Bytes::len));
                }
                if let Some(lease) = lease.take_if(|lease| lease.wire.is_end_stream()) {
                    lease.release();
                    *self = Self::Complete(Bytes::new());
                }
                if let Some(Err(error)) = frame {
                    // hyper discards its unsent bytes on an error, so the error has to wait.
                    tracing::debug!(?error, "incomplete response from an edge");
                    *self = Self::Failed;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                return Poll::Ready(frame.and_then(Result::ok).map(Ok));
            }
            ready!(watch.poll_abandoned(context));
            *lease = None;
        }
        watch.poll_remainder(context).map_err(io::Error::other)
    }

    fn is_end_stream(&self) -> bool {
        self.size_hint().exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Complete(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Arriving(arriving) => match &arriving.lease {
                Some(lease) => lease.wire.size_hint(),
                None => arriving.watch.missing().map(SizeHint::with_exact).unwrap_or_default(),
            },
            Self::Failed => SizeHint::new(),
        }
    }
}
