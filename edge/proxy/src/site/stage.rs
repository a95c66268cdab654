//! The staged rollout state of a site, as requests need it.

use http::{HeaderName, HeaderValue};
use meridian_edge_upstream::shield_protocol::ROLLOUT;

/// A site's part in a staged rollout.
#[derive(Clone, PartialEq)]
pub struct RolloutStage<S> {
    /// The id of the rollout.
    pub id: u64,
    /// Whether shields have this version, too.
    pub uses_shields: bool,
    /// The version that regions outside the rollout use.
    pub base: Option<S>,
}

impl<S> RolloutStage<S> {
    /// The header that names this version in requests to a shield.
    pub(crate) fn to_header(&self) -> (HeaderName, HeaderValue) {
        (ROLLOUT, self.id.into())
    }
}
