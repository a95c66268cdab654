//! Which bytes of a file a simulated cache has. Clients are assumed to read all that they request.

use http::HeaderMap;
use meridian_config::edge::RangeFill;
use meridian_edge_semantics::partial::{ContentRange, PartContent, PartLimits, Parts};
use meridian_edge_semantics::ranges::{ByteRange, requested_ranges};
use meridian_edge_site::compiled::RangeRules;

const LIMITS: PartLimits = PartLimits { parts: 32, bytes: u64::MAX };

#[derive(Debug, Clone, Copy)]
pub(super) struct NoContent;

impl PartContent for NoContent {
    fn slice_range(&self, _: ByteRange) -> Self {
        Self
    }

    fn followed_by(self, _: Self) -> Self {
        Self
    }
}

#[derive(Debug, Clone)]
pub(super) enum CachedBytes {
    Nothing,
    Parts(Parts<NoContent>),
    All,
}

impl CachedBytes {
    /// What is cached after a GET for a file of this `length`. `None`: it lacks no bytes.
    pub(super) fn fetch_missing(
        &self,
        rules: &RangeRules,
        request: &HeaderMap,
        length: Option<u64>,
    ) -> Option<Self> {
        let parts = match self {
            Self::Nothing => None,
            Self::Parts(parts) => Some(parts),
            Self::All => return None,
        };
        let length = length.or_else(|| parts.map(Parts::complete_length)).unwrap_or_default();
        let range = requested_ranges(request, 1).first().and_then(|spec| spec.resolve(length));
        let wanted = range.unwrap_or(ByteRange { first: 0, last: length.saturating_sub(1) });
        if parts.is_some_and(|parts| parts.find_covering(wanted).is_some()) {
            return None;
        }
        let Some(range) = range.and_then(|range| choose_part(rules, range, length)) else {
            return Some(Self::All);
        };
        let fetched = ContentRange { range, complete_length: length };
        Some(Self::Parts(match parts {
            Some(parts) => parts.with_part(fetched, NoContent, LIMITS),
            None => Parts::new(fetched, NoContent),
        }))
    }
}

/// The part that an edge fetches for `wanted`. `None`: the whole file.
fn choose_part(rules: &RangeRules, wanted: ByteRange, length: u64) -> Option<ByteRange> {
    if length > rules.slice_above {
        let size = rules.slice_size;
        let end = (wanted.last / size + 1).saturating_mul(size).min(length);
        return Some(ByteRange { first: wanted.first / size * size, last: end - 1 });
    }
    (rules.fill == RangeFill::Pass || wanted.first > rules.skip).then_some(wanted)
}
