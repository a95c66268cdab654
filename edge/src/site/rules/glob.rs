//! A pattern in which `*` matches any sequence of bytes.

use meridian_edge_access::readings::plain;

use crate::site::rules::index::Anchor;

/// See the module.
#[derive(Debug, Clone)]
pub(super) struct Glob {
    first: Box<[u8]>,
    /// `None`: the pattern has no star.
    rest: Option<Rest>,
    ignore_case: bool,
}

/// The parts after the first star.
#[derive(Debug, Clone)]
struct Rest {
    /// Between stars, in this order.
    middle: Box<[Box<[u8]>]>,
    /// At the end.
    last: Box<[u8]>,
}

impl Glob {
    pub(super) fn new(pattern: &str, ignore_case: bool) -> Self {
        Self::of(pattern.split('*').map(|piece| piece.as_bytes().into()).collect(), ignore_case)
    }

    /// Matches only `text`, even if that has a star.
    pub(super) fn exact(text: &str, ignore_case: bool) -> Self {
        Self { first: text.as_bytes().into(), rest: None, ignore_case }
    }

    /// For readings of a path.
    pub(super) fn plain(pattern: &str) -> Self {
        Self::of(pattern.split('*').map(|piece| plain(piece).into()).collect(), false)
    }

    fn of(mut pieces: Vec<Box<[u8]>>, ignore_case: bool) -> Self {
        let first = pieces.remove(0); // a split returns at least one piece
        let rest = pieces.pop().map(|last| Rest { middle: pieces.into(), last });
        Self { first, rest, ignore_case }
    }

    pub(super) const fn has_star(&self) -> bool {
        self.rest.is_some()
    }

    /// Its fixed start or end, if one says more than `/`.
    pub(super) fn find_anchor(&self) -> Option<Anchor<'_>> {
        match &self.rest {
            Some(Rest { last, .. }) if self.first.len() <= 1 => {
                (!last.is_empty()).then_some(Anchor::PathEnd(last))
            }
            Some(_) | None => Some(Anchor::PathStart(&self.first)),
        }
    }

    /// Whether the whole `text` matches. Takes time proportional to its length times the pieces.
    pub(super) fn matches(&self, text: &[u8]) -> bool {
        let is_same = |one: &[u8], other: &[u8]| {
            if self.ignore_case { one.eq_ignore_ascii_case(other) } else { one == other }
        };
        let start = text.split_at_checked(self.first.len());
        let Some((_, mut left)) = start.filter(|(start, _)| is_same(start, &self.first)) else {
            return false;
        };
        let Some(Rest { middle, last }) = &self.rest else { return left.is_empty() };
        for piece in middle.iter().filter(|piece| !piece.is_empty()) {
            let Some(at) = left.windows(piece.len()).position(|window| is_same(window, piece))
            else {
                return false;
            };
            left = left.get(at + piece.len()..).unwrap_or_default();
        }
        let end = left.len().checked_sub(last.len()).and_then(|at| left.get(at..));
        end.is_some_and(|end| is_same(end, last))
    }
}
