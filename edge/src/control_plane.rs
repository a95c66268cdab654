//! The edge as a client of the control plane: it registers, sends heartbeats, and follows changes.
//!
//! - [`registration`] and [`heartbeat`] talk to the control replicas · [`token_file`] the token for that
//! - [`purge_stream`] receives purges and site changes, in order · [`site_updates`] applies site
//!   changes · [`site_building`] makes what requests use · [`stored_sites`] keeps them on disk
//! - [`function_updates`] takes over the code of functions · [`stored_code`] keeps it on disk
//! - [`sealed_values`] opens the secrets of sites · [`rollout_reports`] traffic during staged rollouts
//! - [`resume`] goes on after a restart · [`purge_relay`] sends the purges of plugins
//! - [`limit_exchange`] limits that the edges of a region count together
//! - [`seed_orders`] fetches URLs before clients request them
//! - [`replica_rotation`] chooses the replica · [`replica_connection`] connects to it

mod function_updates;
mod heartbeat;
mod limit_exchange;
mod purge_relay;
pub(crate) mod purge_stream;
pub(crate) mod registration;
pub(crate) mod replica_connection;
mod replica_rotation;
pub(crate) mod resume;
mod rollout_reports;
mod sealed_values;
pub(crate) mod seed_orders;
pub(crate) mod site_building;
pub(crate) mod site_updates;
mod stored_code;
mod stored_sites;
pub(crate) mod token_file;
