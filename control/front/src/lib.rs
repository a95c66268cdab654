//! The front door: sends each client to the nearest usable edge by a 307, or passes its requests on.
//!
//! - `door.rs`: the state of the edges. `follow.rs`: updates it from any replica, and
//!   keeps it while none is reachable
//! - `tether.rs`: detects at once when an edge stops listening. `lost.rs`: whether this
//!   node reaches edges that the control plane has lost
//! - `dns.rs`: the same by DNS, if configured; `names.rs`: from a query to its
//!   response; `message.rs`: both as bytes
//! - `redirect.rs`: from a request to its `Location`. `admin.rs`: metrics and health;
//!   `problems.rs`: its status
//! - `site.rs`: the address that browsers stay on, where requests are passed on
//! - `reload.rs`: takes over a changed configuration
//! - `tls.rs`: HTTPS at all addresses for clients; `ordered.rs`: certificates that the control
//!   plane orders, and answers for its CA; `renewal.rs` looks after both
//! - `sockets.rs`: opens its sockets, or gets them from [`hold`], which keeps them open while
//!   front doors restart: `holder.rs`
//! - `run.rs`: starts and stops it
//!
//! It is a separate process. Replicas share [`steering`], [`refusal`], [`start`], [`error`] and parts of [`metrics`] with
//! it, but no state.
//!
//! # Invariants
//! - A client is only ever sent to the URL of a registered edge, or to this node's own `site`; what it
//!   sent decides path and query, and by which name this machine is called.
//! - A request never causes a call to the control plane.

mod admin;
mod dns;
mod door;
pub mod error;
mod follow;
#[cfg(not(feature = "simulation"))]
mod holder;
mod lost;
mod message;
mod metrics;
mod names;
mod ordered;
mod problems;
mod redirect;
pub mod refusal;
pub mod reload;
mod renewal;
mod run;
mod site;
mod sockets;
pub mod start;
pub mod steering;
mod tether;
mod tls;

#[cfg(not(feature = "simulation"))]
pub use crate::holder::hold;
pub use crate::run::{Bound, bind, run};
