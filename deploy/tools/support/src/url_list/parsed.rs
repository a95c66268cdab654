//! What the parsers of lists return.

use meridian_control_wire::seed::SeedUrl;

/// Max URLs or lines of a list. Short lines take many times their size in memory.
pub(super) const MAX_URLS: usize = 2_000_000;

/// The links in one document.
#[derive(Debug, Default)]
pub struct UrlList {
    pub urls: Vec<SeedUrl>,
    /// Further sitemaps.
    pub nested: Vec<String>,
    /// Warnings about ambiguous lines.
    pub(super) warnings: Vec<String>,
}
