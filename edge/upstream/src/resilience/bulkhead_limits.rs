//! The sizes of an origin's bulkhead: from its configuration, or else from the edge's resources.

use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};

use meridian_config::edge::Upstream as Config;
use meridian_control_node::open_files::clamp_to_limit;
use meridian_edge_base::sys::default_limits::{MIN_REQUESTS, derive_max_requests};
use meridian_edge_base::sys::open_files;
use tokio::sync::Semaphore;

/// The lowest defaults of `max_slow_requests` and `max_queue`.
const MIN_SLOW: u32 = 4_096;
const MIN_QUEUE: u32 = 1_024;

/// The resources exist once, however many origins are slow.
static COMMON_POOL: LazyLock<Arc<Semaphore>> =
    LazyLock::new(|| Arc::new(Semaphore::new(derive_max_requests() as usize)));

#[derive(Debug)]
pub(crate) struct BulkheadLimits {
    pub(crate) max_requests: u32,
    pub(crate) max_slow: u32,
    pub(crate) max_queue: u32,
    /// The share of permits that background work leaves to clients.
    pub(crate) reserve: f64,
    /// The share of permits and queue for uploads.
    pub(crate) uploads: f64,
    /// Without a configured `max_requests`, requests beyond [`MIN_REQUESTS`] also need one of these.
    pub(crate) common_pool: Option<Arc<Semaphore>>,
}

impl BulkheadLimits {
    /// The limits of `config`, lowered to fit the open file limit.
    pub(crate) fn from_config(config: &Config) -> Self {
        let fit = |key, wanted: u32, files: usize| {
            u32::try_from(clamp_to_limit(key, wanted as usize, files)).unwrap_or(wanted)
        };
        let files = open_files::for_origins();
        let wanted = find_max_requests(config);
        let max_requests = fit("origin.max_requests", wanted, files / 2);
        let files = files.saturating_sub(max_requests as usize);
        let max_slow = match config.max_slow_requests {
            Some(configured) => fit("origin.max_slow_requests", configured.get(), files),
            None if wanted < MIN_REQUESTS => max_requests, // the origin accepts few connections
            None => wanted.max(MIN_SLOW).min(u32::try_from(files).unwrap_or(u32::MAX)),
        };
        Self {
            max_requests,
            max_slow,
            max_queue: find_max_queue(config),
            reserve: config.client_reserve.get(),
            uploads: config.upload_share.get(),
            common_pool: config.max_requests.is_none().then(|| Arc::clone(&COMMON_POOL)),
        }
    }
}

pub(crate) fn find_max_requests(config: &Config) -> u32 {
    config.max_requests.map_or_else(derive_max_requests, NonZeroU32::get)
}

pub(crate) fn find_max_queue(config: &Config) -> u32 {
    config.max_queue.map_or_else(|| find_max_requests(config).max(MIN_QUEUE), NonZeroU32::get)
}
