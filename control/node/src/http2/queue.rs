//! The order in which the streams of a connection send (RFC 9218 §10).

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use meridian_edge_http2::priority::Priority;

/// Marks the places of incremental responses, which follow the others of their urgency.
const INCREMENTAL: u64 = 1 << 63;

/// What a stream is in line for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Line {
    /// It has no response yet. These come first, so that every request reaches its origin at once.
    Head,
    /// It may have content.
    Content,
    /// It has content, and waits for the window of the connection.
    Window,
}

/// The lowest is next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    urgency: u8,
    order: u64,
    id: u32,
}

/// Streams that wait for a turn.
#[derive(Debug, Default)]
pub(super) struct Queue {
    heads: VecDeque<u32>,
    content: BinaryHeap<Reverse<Place>>,
    window: BinaryHeap<Reverse<Place>>,
    turns: u64,
}

impl Queue {
    #[inline]
    pub(super) fn push(&mut self, line: Line, id: u32, priority: Priority) {
        let heap = match line {
            Line::Head => return self.heads.push_back(id),
            Line::Content => &mut self.content,
            Line::Window => &mut self.window,
        };
        self.turns += 1;
        // The others are sent one after the other, in the order of their requests.
        let order = if priority.is_incremental { INCREMENTAL | self.turns } else { id.into() };
        heap.push(Reverse(Place { urgency: priority.urgency, order, id }));
    }

    /// The next stream. `has_room`: the window of the connection is open.
    #[inline]
    pub(super) fn pop(&mut self, has_room: bool) -> Option<(Line, u32)> {
        if let Some(id) = self.heads.pop_front() {
            return Some((Line::Head, id));
        }
        if self.window.peek().filter(|_| has_room) > self.content.peek() {
            return self.window.pop().map(|Reverse(place)| (Line::Window, place.id));
        }
        self.content.pop().map(|Reverse(place)| (Line::Content, place.id))
    }

    #[inline]
    pub(super) fn has_next(&self, has_room: bool) -> bool {
        self.has_heads() || !self.content.is_empty() || (has_room && !self.window.is_empty())
    }

    #[inline]
    pub(super) fn has_heads(&self) -> bool {
        !self.heads.is_empty()
    }

    /// Takes a stream out of all lines.
    pub(super) fn remove(&mut self, id: u32) {
        self.heads.retain(|other| *other != id);
        self.content.retain(|Reverse(place)| place.id != id);
        self.window.retain(|Reverse(place)| place.id != id);
    }
}
