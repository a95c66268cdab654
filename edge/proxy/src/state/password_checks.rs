//! The state of basic auth: verified passwords, failed attempts, and concurrency limits.

use std::num::NonZeroU32;
use std::sync::Arc;

use meridian_config::edge::password_checks::PasswordChecks as Config;
use meridian_control_node::sys;
use meridian_edge_access::basic_auth::attempts::FailedAttempts;
use meridian_edge_access::basic_auth::credential_cache::CredentialCache;
use tokio::sync::Semaphore;

/// Shared by all sites and cores.
pub struct PasswordChecks {
    /// Verified passwords.
    pub(crate) remembered: CredentialCache,
    /// Failed attempts by client.
    pub(crate) attempts: FailedAttempts,
    /// Permits for computing a hash.
    pub(crate) workers: Arc<Semaphore>,
    /// Permits for requests that wait for their hash.
    pub(crate) queue: Arc<Semaphore>,
}

impl PasswordChecks {
    pub fn new(config: &Config) -> Self {
        let count = |count: NonZeroU32| usize::try_from(count.get()).unwrap_or(usize::MAX);
        let capacity = count(config.remembered);
        Self {
            remembered: CredentialCache::new(&sys::random_key(), capacity, config.idle.get()),
            attempts: FailedAttempts::new(config.attempts.get()),
            workers: Arc::new(Semaphore::new(count(config.workers))),
            queue: Arc::new(Semaphore::new(count(config.queue))),
        }
    }
}
