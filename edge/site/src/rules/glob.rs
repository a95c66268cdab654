//! A pattern in which `*` matches any sequence of bytes.

use meridian_edge_access::interpretations::decode_lowercase;

use crate::rules::index::Anchor;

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
    /// The parts between stars, in order.
    middle: Box<[Box<[u8]>]>,
    /// The part after the last star.
    last: Box<[u8]>,
}

impl Glob {
    pub(super) fn new(pattern: &str, ignore_case: bool) -> Self {
        Self::from_parts(
            pattern.split('*').map(|part| part.as_bytes().into()).collect(),
            ignore_case,
        )
    }

    /// Matches only `text`, even if that has a star.
    pub(super) fn exact(text: &str, ignore_case: bool) -> Self {
        Self { first: text.as_bytes().into(), rest: None, ignore_case }
    }

    /// A pattern for the decoded interpretations of a path.
    pub(super) fn decoded(pattern: &str) -> Self {
        Self::from_parts(
            pattern.split('*').map(|part| decode_lowercase(part).into()).collect(),
            false,
        )
    }

    fn from_parts(mut parts: Vec<Box<[u8]>>, ignore_case: bool) -> Self {
        let first = parts.remove(0); // a split returns at least one part
        let rest = parts.pop().map(|last| Rest { middle: parts.into(), last });
        Self { first, rest, ignore_case }
    }

    pub(super) const fn has_star(&self) -> bool {
        self.rest.is_some()
    }

    /// The pattern's fixed prefix or suffix, if one is more specific than `/`.
    pub(super) fn find_anchor(&self) -> Option<Anchor<'_>> {
        match &self.rest {
            Some(Rest { last, .. }) if self.first.len() <= 1 => {
                (!last.is_empty()).then_some(Anchor::PathEnd(last))
            }
            Some(_) | None => Some(Anchor::PathStart(&self.first)),
        }
    }

    /// Whether all of `text` matches. Takes time proportional to its length times the number of
    /// parts.
    pub(super) fn matches(&self, text: &[u8]) -> bool {
        let is_same = |a: &[u8], b: &[u8]| {
            if self.ignore_case { a.eq_ignore_ascii_case(b) } else { a == b }
        };
        let start = text.split_at_checked(self.first.len());
        let Some((_, mut remaining)) = start.filter(|(start, _)| is_same(start, &self.first))
        else {
            return false;
        };
        let Some(Rest { middle, last }) = &self.rest else { return remaining.is_empty() };
        for part in middle.iter().filter(|part| !part.is_empty()) {
            let Some(offset) =
                remaining.windows(part.len()).position(|window| is_same(window, part))
            else {
                return false;
            };
            remaining = remaining.get(offset + part.len()..).unwrap_or_default();
        }
        let end =
            remaining.len().checked_sub(last.len()).and_then(|offset| remaining.get(offset..));
        end.is_some_and(|end| is_same(end, last))
    }
}
