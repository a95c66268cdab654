//! The body of an edge's response. It does not wait for an edge that hangs.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use meridian_control_node::liveness::Liveness;
use meridian_control_node::liveness::body::BodyWatch;

/// See the module.
#[derive(Debug)]
pub(in crate::front) struct EdgeBody {
    /// `None`: it was abandoned.
    incoming: Option<Incoming>,
    pub(super) watch: Box<BodyWatch<Self>>,
}

impl EdgeBody {
    /// `can_move`: another edge can serve the request.
    pub(super) fn new(incoming: Incoming, liveness: Liveness, can_move: bool) -> Self {
        Self { incoming: Some(incoming), watch: Box::new(BodyWatch::new(liveness, can_move)) }
    }
}

impl Body for EdgeBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Self { incoming, watch } = self.get_mut();
        if let Some(body) = incoming {
            if let Poll::Ready(frame) = Pin::new(body).poll_frame(context) {
                if let Some(Ok(frame)) = &frame {
                    watch.record_data(frame.data_ref().map_or(0, Bytes::len));
                }
                return Poll::Ready(frame).map_err(io::Error::other);
            }
            ready!(watch.poll_abandoned(context));
            *incoming = None;
        }
        watch.poll_remainder(context).map_err(io::Error::other)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().map_or_else(|| self.watch.missing() == Some(0), Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        match &self.incoming {
            Some(incoming) => incoming.size_hint(),
            None => self.watch.missing().map(SizeHint::with_exact).unwrap_or_default(),
        }
    }
}
