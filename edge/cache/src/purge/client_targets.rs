//! The targets by which clients request a response that a rewrite rule fetches from another path.
//!
//! The cache key of such a response contains both targets, the rewritten one first
//! ([`crate::store::key`]). So a purge of either applies wherever keys are used: in the store, in
//! running fetches, on disk, at a shield.

use std::sync::Arc;

use crate::purge::selector::TARGET_SEPARATOR;

/// A list of request targets (path and query), normalised as for purges. The client's original
/// target comes last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTargets(Box<str>);

impl ClientTargets {
    /// Puts `target` in front of the `earlier` targets.
    pub fn prepend(target: &str, earlier: Option<&Self>) -> Arc<Self> {
        let mut all = target.to_owned();
        if let Some(Self(earlier)) = earlier {
            all.push(TARGET_SEPARATOR);
            all.push_str(earlier);
        }
        Arc::new(Self(all.into()))
    }

    /// Parses the list that another edge has sent.
    pub fn parse(text: &str) -> Option<Arc<Self>> {
        let is_valid = text.split(TARGET_SEPARATOR).all(|target| target.starts_with('/'));
        is_valid.then(|| Arc::new(Self(text.into())))
    }

    /// Applies `change` to each target; where it returns `None`, the target is unchanged.
    pub fn map(&self, change: impl Fn(&str) -> Option<String>) -> Arc<Self> {
        let targets = self
            .0
            .split(TARGET_SEPARATOR)
            .map(|target| change(target).unwrap_or_else(|| target.to_owned()));
        Arc::new(Self(targets.collect::<Vec<_>>().join(&TARGET_SEPARATOR.to_string()).into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}
