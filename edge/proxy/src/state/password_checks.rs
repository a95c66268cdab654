//! The state of basic auth: verified passwords, failed attempts, and concurrency limits.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::edge::password_checks::PasswordChecks as Config;
use meridian_control_node::sys;
use meridian_edge_access::basic_auth::attempts::FailedAttempts;
use meridian_edge_access::basic_auth::credential_cache::CredentialCache;
use tokio::sync::Semaphore;

/// Correct passwords that are remembered, so that the next request needs no hashing: 1 MB.
const MAX_REMEMBERED: usize = 10_000;
/// How long a correct password is remembered after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(900);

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
        Self {
            remembered: CredentialCache::new(&sys::random_key(), MAX_REMEMBERED, IDLE_TIMEOUT),
            attempts: FailedAttempts::new(config.attempts.get()),
            workers: Arc::new(Semaphore::new(count(config.workers))),
            queue: Arc::new(Semaphore::new(count(config.queue))),
        }
    }
}
