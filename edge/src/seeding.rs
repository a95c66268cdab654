//! Fills the store before clients request anything: [`prefetch`] fetches URLs, [`upload`] stores uploads, and [`error_page`]
//! fetches the error pages of sites.

pub(crate) mod error_page;
pub(crate) mod prefetch;
pub(crate) mod upload;
