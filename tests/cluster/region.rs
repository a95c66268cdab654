//! Whole regions: their health, their limits for clients, the owners of URLs, and a new one that is
//! empty.

mod cold;
mod health;
mod limits;
mod owners;
