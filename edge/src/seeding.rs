//! Fills the store before clients request anything: [`pull`] fetches URLs, [`push`] stores uploads, and [`error_page`]
//! fetches the error pages of sites.

pub(crate) mod error_page;
pub(crate) mod pull;
pub(crate) mod push;
