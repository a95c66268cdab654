//! Slow, failing and dead origins, and what clients get meanwhile.

mod adaptive_limit;
mod breakers_and_retries;
mod broken_pages;
mod health_checks;
mod outage;
mod slow_bodies;
mod stale_timeouts;
mod timeouts;
