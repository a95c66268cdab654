//! Where clients see a response that was fetched from another path, after a rule has rewritten theirs.
//!
//! The key of such a response names both places, its own first ([`crate::store::key`]). So a purge of either holds
//! wherever keys go: in the store, in running fetches, on disk, at a shield.

use std::sync::Arc;

use crate::purge::selector::BETWEEN;

/// Paths with their queries, as purges name them; the one of the client is the last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SeenAs(Box<str>);

impl SeenAs {
    /// Another place before those that are known.
    pub(crate) fn at(target: &str, known: Option<&Self>) -> Arc<Self> {
        let mut all = target.to_owned();
        if let Some(Self(known)) = known {
            all.push(BETWEEN);
            all.push_str(known);
        }
        Arc::new(Self(all.into()))
    }

    /// From a text that another edge has sent.
    pub(crate) fn read(text: &str) -> Option<Arc<Self>> {
        let is_whole = text.split(BETWEEN).all(|target| target.starts_with('/'));
        is_whole.then(|| Arc::new(Self(text.into())))
    }

    /// The same places after `change`, which returns `None` for those that stay.
    pub(crate) fn map(&self, change: impl Fn(&str) -> Option<String>) -> Arc<Self> {
        let places =
            self.0.split(BETWEEN).map(|place| change(place).unwrap_or_else(|| place.to_owned()));
        Arc::new(Self(places.collect::<Vec<_>>().join(&BETWEEN.to_string()).into()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}
