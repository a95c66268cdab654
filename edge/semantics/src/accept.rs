//! `Accept` (RFC 9110 §12.5.1), reduced to the image types that an origin chooses between.
//!
//! # Deviations
//! - Wildcards select no type: browsers that cannot show AVIF also send `image/*`.
//! - Weights above 0 are equal, so that they cannot multiply the variants.

use http::header::{ACCEPT, HeaderMap, HeaderValue};

use crate::language::parse_weight;
use crate::list;

/// A small set of image media types, with a precomputed `Accept` value for each subset.
#[derive(Debug)]
pub struct ImageTypes {
    names: Box<[String]>,
    /// `Accept` values by subset: bit `n` of the index is set if the value includes type `n`.
    values: Box<[Option<HeaderValue>]>,
}

impl ImageTypes {
    /// Takes memory exponential in the number of `names`.
    pub fn new(names: &[String]) -> Self {
        let build_value = |subset: usize| {
            let chosen = names.iter().enumerate().filter(|(bit, _)| (subset >> bit) & 1 == 1);
            // Always add the wildcard, or an origin that has only a JPEG could respond with 406.
            let others = if subset == 0 { "*/*" } else { "*/*;q=0.8" };
            let members: Vec<_> = chosen.map(|(_, name)| name.as_str()).chain([others]).collect();
            HeaderValue::try_from(members.join(",")).ok()
        };
        Self { names: names.into(), values: (0..1 << names.len()).map(build_value).collect() }
    }

    /// The media types, in the order in which they are sent to the origin.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The value that replaces the `Accept` of `request`. `None` if no types are configured, which
    /// leaves the header unchanged.
    pub fn reduce_accept(&self, request: &HeaderMap) -> Option<&HeaderValue> {
        if self.names.is_empty() {
            return None;
        }
        let mut named = 0_usize;
        let mut rejected = 0_usize;
        for member in
            request.get_all(ACCEPT).iter().flat_map(|line| list::split_members(line.as_bytes()))
        {
            let mut parts = member.text.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
            let essence = parts.next().unwrap_or_default();
            let is_match = |name: &String| essence.eq_ignore_ascii_case(name.as_bytes());
            let Some(bit) = self.names.iter().position(is_match) else { continue };
            named |= 1 << bit;
            // If in doubt, as with an unknown parameter, the client gets a universally supported
            // format.
            if parts.any(|parameter| parse_weight(parameter).unwrap_or(0) == 0) {
                rejected |= 1 << bit;
            }
        }
        self.values.get(named & !rejected)?.as_ref()
    }
}
