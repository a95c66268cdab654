//! The state of basic auth: verified passwords, failed attempts, and concurrency limits.

use std::num::NonZeroU32;
use std::sync::Arc;

use meridian_config::edge::password_checks::PasswordChecks as Config;
use meridian_control_node::sys;
use meridian_edge_access::passwords::attempts::Attempts;
use meridian_edge_access::passwords::remembered::Remembered;
use tokio::sync::Semaphore;

/// Shared by all sites and cores.
pub(crate) struct PasswordChecks {
    /// Verified passwords.
    pub(crate) remembered: Remembered,
    /// Failed attempts by client.
    pub(crate) attempts: Attempts,
    /// Permits for computing a hash.
    pub(crate) workers: Arc<Semaphore>,
    /// Permits for requests that wait for their hash.
    pub(crate) queue: Arc<Semaphore>,
}

impl PasswordChecks {
    pub(crate) fn new(config: &Config) -> Self {
        let count = |count: NonZeroU32| usize::try_from(count.get()).unwrap_or(usize::MAX);
        let capacity = count(config.remembered);
        Self {
            remembered: Remembered::new(&sys::random_key(), capacity, config.idle.get()),
            attempts: Attempts::new(config.attempts.get()),
            workers: Arc::new(Semaphore::new(count(config.workers))),
            queue: Arc::new(Semaphore::new(count(config.queue))),
        }
    }
}
