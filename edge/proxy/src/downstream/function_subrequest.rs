//! A request that a function makes for its client. It is handled like any request of that client,
//! except that no function runs twice.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use http::HeaderName;

use crate::function_runtime::cache_options::CacheOptions;
use crate::function_runtime::cache_sources::CacheSources;
use crate::function_runtime::runtime::MAX_FETCHES;

#[derive(Debug, Clone)]
pub(crate) struct FunctionSubrequest {
    /// The scheme of the fetched URL.
    pub(crate) scheme: &'static str,
    /// The sites whose functions have already run for this client request.
    pub(crate) call_chain: Arc<[String]>,
    /// The cache key component for headers that the function has set or changed.
    pub(crate) function_key: Option<Arc<str>>,
    /// The credential headers that the function has set or changed.
    pub(crate) credentials: Vec<HeaderName>,
    /// Shared by all functions that run for this client request.
    pub(crate) fetches: Arc<FetchCounter>,
    pub(crate) options: Option<Arc<CacheOptions>>,
    /// Why upstream did not respond, in more detail than clients get.
    pub(crate) failure: OnceLock<String>,
    /// Set if the function may use the Cache API.
    pub(crate) sources: Option<Arc<CacheSources>>,
}

impl FunctionSubrequest {
    /// Whether the function of this site makes the request.
    pub(crate) fn is_from_site(&self, site: &str) -> bool {
        self.call_chain.last().is_some_and(|last| last == site)
    }
}

/// Counts the requests of functions for one client's request.
#[derive(Debug, Default)]
pub(crate) struct FetchCounter(AtomicU32);

impl FetchCounter {
    /// Counts a fetch, and returns whether it is within the limit.
    pub(crate) fn try_increment(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed) < MAX_FETCHES
    }
}
