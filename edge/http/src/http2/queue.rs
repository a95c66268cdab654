//! The order in which the streams of a connection send (RFC 9218 §10).

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use meridian_edge_http2::priority::Priority;

/// Set in the rank of incremental responses, which come after the others of the same urgency.
const INCREMENTAL: u64 = 1 << 63;

/// The sub-queue of a stream, according to what it is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// The stream has no response yet. These streams come first, so that every request reaches its
    /// origin without delay.
    Head,
    /// The stream may have body data to send.
    Data,
    /// The stream has body data, and waits for the connection's flow-control window.
    Window,
}

/// Sort key of a queued stream: the lowest is next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    urgency: u8,
    order: u64,
    id: u32,
}

/// Streams that are waiting to be polled.
#[derive(Debug, Default)]
pub(super) struct Queue {
    heads: VecDeque<u32>,
    data: BinaryHeap<Reverse<Rank>>,
    window: BinaryHeap<Reverse<Rank>>,
    sequence: u64,
}

impl Queue {
    #[inline]
    pub(super) fn push(&mut self, lane: Lane, id: u32, priority: Priority) {
        let heap = match lane {
            Lane::Head => return self.heads.push_back(id),
            Lane::Data => &mut self.data,
            Lane::Window => &mut self.window,
        };
        self.sequence += 1;
        // Non-incremental responses are sent one after the other, in request order.
        let order = if priority.is_incremental { INCREMENTAL | self.sequence } else { id.into() };
        heap.push(Reverse(Rank { urgency: priority.urgency, order, id }));
    }

    /// Removes and returns the next stream. `has_window` means that the connection's flow-control
    /// window is open.
    #[inline]
    pub(super) fn pop(&mut self, has_window: bool) -> Option<(Lane, u32)> {
        if let Some(id) = self.heads.pop_front() {
            return Some((Lane::Head, id));
        }
        // The ranks are in `Reverse`, so greater means more urgent; `None` is the least.
        if self.window.peek().filter(|_| has_window) > self.data.peek() {
            return self.window.pop().map(|Reverse(rank)| (Lane::Window, rank.id));
        }
        self.data.pop().map(|Reverse(rank)| (Lane::Data, rank.id))
    }

    #[inline]
    pub(super) fn has_next(&self, has_window: bool) -> bool {
        self.has_heads() || !self.data.is_empty() || (has_window && !self.window.is_empty())
    }

    #[inline]
    pub(super) fn has_heads(&self) -> bool {
        !self.heads.is_empty()
    }

    /// Removes a stream from all lanes.
    pub(super) fn remove(&mut self, id: u32) {
        self.heads.retain(|other| *other != id);
        self.data.retain(|Reverse(rank)| rank.id != id);
        self.window.retain(|Reverse(rank)| rank.id != id);
    }
}
