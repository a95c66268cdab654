//! An origin over real sockets, with clients that check every byte.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a helper of tests: what is not as expected fails the test that asked it"
)]

mod client;
mod server;

mod static_files;

mod conditions;
mod ranges;

mod charsets;
mod file_changes;
mod synthetic;

mod faults;
mod idempotent_orders;

mod damaged_releases;
mod releases;

mod admin;
mod request_counts;

mod limits;
