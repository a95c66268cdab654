//! A replica and a front door over real sockets, with scripted edges.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a panic is a test's verdict"
)]

mod cable;
mod cluster;
#[cfg(feature = "etcd")]
mod etcd_server;
mod kit;
mod listening;
mod ports;

mod agreement;
mod among;
mod disks;
mod edges;
#[cfg(feature = "etcd")]
mod etcd_api;
mod explain;
mod following;
mod forgetting;
mod front;
mod identities;
mod leasing;
mod limits;
mod log;
mod loopback;
mod members;
mod mixed;
mod naming;
mod observing;
mod ordering;
mod peers;
mod purges;
mod regions;
mod registers;
mod renewing;
mod rollouts;
mod secrets;
mod site;
mod site_history;
mod start;
mod stream;
mod upgrading;
