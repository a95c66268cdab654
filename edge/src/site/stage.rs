//! What requests need to know about the staged rollout of their site.

use http::{HeaderName, HeaderValue};

use crate::upstream::shield_protocol::ROLLOUT;

/// A site's part in a staged rollout.
#[derive(Clone, PartialEq)]
pub(crate) struct RolloutStage<S> {
    /// The id of the rollout.
    pub(crate) id: u64,
    /// Whether shields have this version, too.
    pub(crate) uses_shields: bool,
    /// The version of the other regions.
    pub(crate) base: Option<S>,
}

impl<S> RolloutStage<S> {
    /// The header that names this version in requests to a shield.
    pub(crate) fn to_header(&self) -> (HeaderName, HeaderValue) {
        (ROLLOUT, self.id.into())
    }
}
