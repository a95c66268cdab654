//! `[metrics]`: the number of series at `/metrics`.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
use crate::violation::{KeyPath, Violation};

/// Limits the number of series at `/metrics`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Metrics {
    /// Maximum number of sites with their own series. Further sites are added up under the label
    /// value `_other`. The same limit applies to origins, and to the names of certificates.
    /// Range: 1 to 1000000.
    pub max_label_values: NonZeroU32,
}

impl Default for Metrics {
    fn default() -> Self {
        // A site has about 55 series, or 4 kB.
        Self { max_label_values: NonZeroU32::new(1_000).unwrap_or(NonZeroU32::MIN) }
    }
}

impl Metrics {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let max = NonZeroU32::new(1_000_000).unwrap_or(NonZeroU32::MAX);
        check_range(
            &at.key("max_label_values"),
            self.max_label_values,
            NonZeroU32::MIN,
            max,
            errors,
        );
    }
}
