//! Sites and cases, each from the seed and its own number alone.
//!
//! Paths and values come from small sets, so that rules overlap and clients meet in the cache.

pub(super) mod cases;
mod clients;
mod dice;
pub(super) mod features;
mod mix;
mod pages;
pub(super) mod sites;
mod urls;
