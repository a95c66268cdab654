//! Whole regions: their health, their limits for clients, the owners of URLs, and a new one that is
//! empty.

mod add_and_remove;
mod failover;
mod owners;
mod rate_limits;
