//! A request that a function makes for its client. It goes the way of any request of that client, except that no
//! function runs twice.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use http::HeaderName;

use crate::functions::cache_options::CacheOptions;
use crate::functions::cache_sources::CacheSources;
use crate::functions::runtime::MAX_FETCHES;

/// See the module.
#[derive(Debug, Clone)]
pub(crate) struct Inner {
    /// That of its URL.
    pub(crate) scheme: &'static str,
    /// The sites whose functions have begun for this client.
    pub(crate) begun: Arc<[String]>,
    /// What the key has for the fields that the function has set or changed.
    pub(crate) said: Option<Arc<str>>,
    /// The headers with credentials that it has set or changed.
    pub(crate) credentials: Vec<HeaderName>,
    /// Of all functions for this client.
    pub(crate) fetches: Arc<Fetches>,
    pub(crate) options: Option<Arc<CacheOptions>>,
    /// Why upstream did not respond, in more detail than clients get.
    pub(crate) failure: OnceLock<String>,
    /// Set if the function may use the Cache API.
    pub(crate) sources: Option<Arc<CacheSources>>,
}

impl Inner {
    /// Whether the function of this site makes the request.
    pub(crate) fn is_of(&self, site: &str) -> bool {
        self.begun.last().is_some_and(|last| last == site)
    }
}

/// Counts the requests of functions for one client's request.
#[derive(Debug, Default)]
pub(crate) struct Fetches(AtomicU32);

impl Fetches {
    /// Whether one more is allowed.
    pub(crate) fn one_more(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed) < MAX_FETCHES
    }
}
