//! The marker of requests that are excluded from all statistics: those of the console.
//!
//! The admin listener publishes it. So only someone who can read the statistics can hide requests
//! from them, and no token is needed.

use http::{HeaderName, HeaderValue};
use subtle::ConstantTimeEq;

/// The header that carries the marker.
pub(crate) const UNCOUNTED: HeaderName =
    HeaderName::from_static(meridian_control_wire::uncounted::UNCOUNTED);

/// The marker of a request that a peer counts. It is valid only with the secret of the edges.
pub(crate) const COUNTED_BY_PEER: HeaderValue = HeaderValue::from_static("peer");

/// A random value, new at each start.
#[derive(Debug)]
pub struct UncountedMarker(String);

impl Default for UncountedMarker {
    fn default() -> Self {
        Self(format!("{:032x}", rand::random::<u128>()))
    }
}

impl UncountedMarker {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a header value equals the marker. Compares in constant time.
    pub(crate) fn matches(&self, value: &HeaderValue) -> bool {
        self.0.as_bytes().ct_eq(value.as_bytes()).into()
    }
}
