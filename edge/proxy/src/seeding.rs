//! Fills the store before clients request anything: [`prefetch`] fetches URLs, [`upload`] stores uploads, and [`error_page`]
//! fetches the error pages of sites. [`download`] fetches a page for a report, and stores nothing.
//! `browser_variants` lists the requests of browsers for a response with `Vary`.

mod browser_variants;
pub mod download;
pub mod error_page;
pub mod prefetch;
pub mod upload;
