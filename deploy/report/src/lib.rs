//! What the command line and the console report about a cluster.

pub mod changes;
pub mod client;
pub mod cluster;
pub mod node_client;
pub mod outage;
pub mod poller;
pub mod request_rates;
pub mod sites;
pub mod text;
pub mod traffic;
pub mod view;
pub mod watch;
