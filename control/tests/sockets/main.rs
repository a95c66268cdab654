//! A replica and a front door over real sockets, with scripted edges.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a panic is a test's verdict"
)]

mod cluster;
#[cfg(feature = "etcd")]
mod etcd_server;
mod faulty_link;
mod harness;
mod ports;
mod stream_client;

mod change_stream;
mod consensus;
mod dns;
mod edge_disks;
mod edges;
#[cfg(feature = "etcd")]
mod etcd_api;
mod explain;
mod front_certificates;
mod front_polling;
mod front_proxy;
mod front_redirects;
mod front_restarts;
mod health_quorum;
mod leases;
mod limits;
mod log;
mod membership;
mod mixed_consistency;
mod mixed_versions;
mod mtls;
mod peers;
mod purges;
mod regions;
mod registers;
mod replica_listener;
mod restored_replicas;
mod rollouts;
mod secrets;
mod site_history;
mod startup_errors;
