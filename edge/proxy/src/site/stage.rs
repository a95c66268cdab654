//! The staged rollout state of a site, as requests need it.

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
