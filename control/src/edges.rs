//! What a replica knows of edges, and what it sends them.
//!
//! - [`ledger`] holds the [`registry`] of edges in memory, and recent [`refusals`]
//! - [`health`] this replica's judgement of an edge · [`verdict`] the majority's
//! - [`feed`] the streams to edges · [`delivery`] which purges each edge has applied, exchanged by
//!   [`ack_gossip`] · [`leases`] which silent edges have stopped serving
//! - [`seed_schedule`] which edge fetches which URLs · [`limit_board`] which clients ask often

pub(crate) mod ack_gossip;
pub(crate) mod delivery;
pub(crate) mod feed;
mod health;
mod leases;
pub(crate) mod ledger;
pub(crate) mod limit_board;
pub(crate) mod refusals;
pub(crate) mod registry;
pub(crate) mod seed_schedule;
mod verdict;
