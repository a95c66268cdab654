//! Slow, failing and dead origins, and what clients get meanwhile.

mod adaptive_limit;
mod breakers_and_retries;
mod broken_pages;
mod faulty_origin;
mod health_checks;
mod maintenance;
mod outage;
mod restarts;
mod shared_connections;
mod slow_bodies;
mod stale_timeouts;
mod timeouts;
mod unprocessed;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod vanished;
