//! A replica's state of the edges, and the change streams to them.
//!
//! - [`edge_registry`] applies changes to the in-memory [`edge_table`], and holds recent
//!   [`rejections`]
//! - [`peer_directory`] the edges that each edge may fetch from
//! - [`health`] this replica's view of an edge's health · [`verdict`] the majority's ·
//!   [`origin_loss`] how long it waits for its clients after it has lost the origin
//! - [`feed`] the streams to edges · [`delivery`] which purges each edge has applied, exchanged by
//!   [`ack_gossip`] · [`leases`] which unreachable edges have stopped serving
//! - [`limit_relay`] shared rate limit counters
//! - [`site_resets`] when edges that skip versions must purge a site

pub(crate) mod ack_gossip;
pub(crate) mod delivery;
pub(crate) mod edge_registry;
pub(crate) mod edge_table;
pub(crate) mod feed;
mod health;
mod leases;
pub(crate) mod limit_relay;
mod origin_loss;
pub(crate) mod peer_directory;
pub(crate) mod rejections;
pub(crate) mod site_resets;
mod verdict;
