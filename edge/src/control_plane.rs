//! The edge as a client of the control plane: it registers, sends heartbeats, and follows changes.
//!
//! - [`registration`] and [`heartbeat`] talk to the control replicas · [`token_file`] the
//!   registration token · [`unregister`] leaves at a stop
//! - [`purge_stream`] receives purges and site changes, in order · [`site_updates`] applies site
//!   changes · [`site_builder`] compiles sites for requests · [`stored_sites`] persists them
//! - [`function_updates`] loads function code · [`stored_code`] persists it
//! - [`site_decryption`] decrypts site secrets · [`rollout_reports`] traffic during staged rollouts
//! - [`resume`] restores state after a restart · [`purge_relay`] forwards the purges of plugins
//! - [`limit_exchange`] rate limits shared by the edges of a region · [`peer_updates`] the members
//!   of its region cache, and the announced shields
//! - [`seeder`] fetches URLs before clients request them · [`origin_probes`] whether only this edge
//!   has lost its origin
//! - [`replica_rotation`] chooses the replica after a failure · [`replica_distances`] finds a
//!   faster one · [`replica_connection`] connects to it

pub(crate) mod function_updates;
mod heartbeat;
mod limit_exchange;
mod origin_probes;
mod peer_updates;
mod purge_relay;
pub(crate) mod purge_stream;
pub(crate) mod registration;
pub(crate) mod replica_connection;
mod replica_distances;
mod replica_rotation;
pub(crate) mod resume;
mod rollout_reports;
pub(crate) mod seeder;
pub(crate) mod site_builder;
mod site_decryption;
pub(crate) mod site_updates;
mod stored_code;
mod stored_sites;
pub(crate) mod token_file;
mod unregister;
