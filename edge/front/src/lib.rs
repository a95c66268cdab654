//! The front door: redirects each client to the nearest usable edge with a 307, or proxies its
//! requests.
//!
//! - `state.rs`: the state of the edges. `poller.rs`: updates it and the query policies of sites
//!   from any replica, and keeps them while none is reachable. `saved_state.rs`: for restarts
//! - `edge_monitor.rs`: detects immediately when an edge stops listening. `edge_probes.rs`: whether
//!   this node can reach edges that the control plane reports as unhealthy
//! - `dns.rs`: steering by DNS, if configured; `dns_zone.rs`: from a query to its response;
//!   `dns_message.rs`: the wire format
//! - `redirect.rs`: from a request to its `Location`. `admin.rs`: metrics, health and status
//! - `proxy.rs`: the proxy listener, which forwards requests to edges; also purges at the
//!   redirecting listener. `error_response.rs`: the errors of both
//! - `visitor_report.rs`: what visitors get, for `meridian status`
//! - `reload.rs`: applies a changed configuration. `memory.rs`: the memory budget
//! - `tls.rs`: HTTPS on all client listeners; `acme_certificates.rs`: ACME certificates and
//!   challenges from the control plane
//! - `sockets.rs`: opens the sockets, or gets them from [`hold_sockets`], which keeps them open
//!   while front doors restart: `socket_holder.rs`
//! - `run.rs`: startup and shutdown
//!
//! It is a separate process. `control/steering` chooses the edge.
//!
//! # Invariants
//! - A client is only ever sent to the URL of a registered edge, or to this node's own proxy
//!   listener. Its request determines only the path, the query, and the host name used for this
//!   machine.
//! - A request never causes a call to the control plane.

mod acme_certificates;
mod admin;
mod dns;
mod dns_message;
mod dns_zone;
mod edge_monitor;
mod edge_probes;
mod error_response;
mod memory;
mod metrics;
mod poller;
mod proxy;
mod redirect;
pub mod reload;
mod run;
mod saved_state;
#[cfg(not(feature = "simulation"))]
mod socket_holder;
mod sockets;
mod state;
mod tls;
mod visitor_report;

pub use crate::run::{BoundFront, bind, run};
#[cfg(not(feature = "simulation"))]
pub use crate::socket_holder::hold_sockets;
