//! How much of a cached 200 a [hit](crate::request::hit) sends, and what that changes in its serialized
//! head. The decisions are those of [`crate::respond`].

use std::ops::Range;

use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderName};
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::{HeaderLines, iter_headers};
use meridian_edge_http::http1::writer::write_header;
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::ranges::{ByteRange, RangeSelection};
use meridian_edge_semantics::validate::{Precondition, is_sent_with_not_modified};

use crate::respond::negotiate::Representation;
use crate::respond::{evaluate_conditions, requested_ranges};

#[derive(Clone, Copy)]
pub(super) enum HitExtent {
    Full,
    NotModified,
    Range { range: ByteRange, complete_length: u64 },
}

impl HitExtent {
    /// `None`: the response is an error, or has several ranges.
    pub(super) fn select(
        request: &RequestView<'_>,
        selected: &Representation<'_, &StoredBody, HeaderLines>,
    ) -> Option<Self> {
        match evaluate_conditions(request, &selected.head) {
            Precondition::Proceed => {}
            Precondition::NotModified => return Some(Self::NotModified),
            Precondition::Failed => return None,
        }
        if !selected.allows_ranges {
            return Some(Self::Full);
        }
        let complete_length = selected.body.len();
        match requested_ranges(request, &selected.head, complete_length) {
            RangeSelection::Full => Some(Self::Full),
            RangeSelection::Single(range) => Some(Self::Range { range, complete_length }),
            RangeSelection::Multiple(_) | RangeSelection::Unsatisfiable => None,
        }
    }

    pub(super) const fn status(self) -> StatusCode {
        match self {
            Self::Full => StatusCode::OK,
            Self::NotModified => StatusCode::NOT_MODIFIED,
            Self::Range { .. } => StatusCode::PARTIAL_CONTENT,
        }
    }

    /// The part that is sent of a body with `length` bytes.
    pub(super) const fn select_bytes(self, length: u64) -> Range<u64> {
        match self {
            Self::Full => 0..length,
            Self::NotModified => 0..0,
            Self::Range { range, .. } => range.first..range.last + 1,
        }
    }

    /// Whether the response has the header `name`, before the edits for its client.
    pub(super) fn has_header(self, cached: &HeaderLines, name: &HeaderName) -> bool {
        if self.keeps_header(cached, name.as_str().as_bytes()) {
            return cached.contains(name);
        }
        matches!(self, Self::Range { .. }) // it has a new value
    }

    fn keeps_header(self, cached: &HeaderLines, name: &[u8]) -> bool {
        match self {
            Self::Full => true,
            Self::NotModified => is_sent_with_not_modified(name, || cached.contains(&ETAG)),
            Self::Range { .. } => !matches!(name, b"content-length" | b"content-range"),
        }
    }

    /// Turns `head`, which was serialized from `cached`, into the head of this response.
    #[inline]
    pub(super) fn edit_head(self, head: &mut Vec<u8>, cached: &HeaderLines) {
        let status_line = match self {
            Self::Full => return,
            Self::NotModified => "HTTP/1.1 304 Not Modified\r\n",
            Self::Range { .. } => "HTTP/1.1 206 Partial Content\r\n",
        };
        let mut edited = Vec::with_capacity(head.capacity());
        edited.extend_from_slice(status_line.as_bytes());
        for (name, value) in iter_headers(head).filter(|(name, _)| self.keeps_header(cached, name))
        {
            edited.extend_from_slice(name);
            edited.extend_from_slice(b": ");
            edited.extend_from_slice(value);
            edited.extend_from_slice(b"\r\n");
        }
        if let Self::Range { range, complete_length } = self {
            write_header(&mut edited, &CONTENT_RANGE, &range.content_range(complete_length));
            write_header(&mut edited, &CONTENT_LENGTH, &range.length().into());
        }
        *head = edited;
    }
}
