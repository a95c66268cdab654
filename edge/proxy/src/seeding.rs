//! Fills the store before clients request anything: [`prefetch`] fetches URLs, [`upload`] stores uploads, and [`error_page`]
//! fetches the error pages of sites. [`download`] fetches a page for a report, and stores nothing.
//! [`task`] does what a seed asks for one URL, with its `seed_headers`, which may include an `outage_copy`.
//! `browser_variants` lists the requests of browsers for a response with `Vary`.

mod browser_variants;
pub mod download;
pub mod error_page;
mod outage_copy;
pub mod prefetch;
mod seed_headers;
pub mod task;
pub mod upload;
