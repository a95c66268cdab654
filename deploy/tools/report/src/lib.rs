//! What the command line and the console report about a cluster. Each question has one function
//! here, and both of them only render its result.
//!
//! - [`explain`] what happens to a URL · [`outage`] what survives an origin outage · [`traffic`] why
//!   requests miss · [`series`] requests over time · [`sites`] where sites are defined
//! - [`status`] checks the nodes · [`problems`] ranks and describes what it finds
//! - [`mod@watch`] samples the cluster each second: `poller` polls the nodes · [`view`] their state ·
//!   [`request_rates`] requests per second · [`changes`] state changes
//! - [`cluster`] the topology · [`edges`] calls all edges · [`client`] calls one node · [`memo`] shares
//!   recent results · [`text`] quotes and rounds · [`url_input`] URLs as people type them
//!
//! Nothing here prints, or knows how a command finds its cluster.

pub mod changes;
pub mod client;
pub mod cluster;
pub mod edges;
pub mod explain;
pub mod memo;
pub mod outage;
mod poller;
pub mod problems;
pub mod request_rates;
pub mod series;
pub mod sites;
pub mod status;
pub mod text;
pub mod traffic;
pub mod url_input;
pub mod view;
pub mod watch;
