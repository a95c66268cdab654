//! Link proxies: each link between two nodes of a local cluster goes through one, so that it can be
//! cut, delayed, limited and reset without the nodes noticing the proxy.
//!
//! - [`net`] all links of a cluster, on their own threads: start, change, end
//! - [`names`] selects nodes by word · [`order`] changes · [`view`] the reported state
//! - [`shape`] the behaviour of one direction; `line` queued bytes with their times (pure); `pace`
//!   a rate shared by connections (pure)
//! - `link` state and counters of a link; `gate` its listener; `relay` a connection
//! - `table` all links, by name; `api` the HTTP API
//!
//! A link leads from the connecting node to its target, and has two directions: *there*, from the
//! connecting node, and *back*. Orders name a direction by the sender of the bytes, regardless of
//! which node connected.
//!
//! # Invariants
//! - A cut direction never delivers anything, not even later: bytes in transit are lost, connection
//!   attempts hang as with lost packets, and open connections are reset when the link is healed.
//! - Bytes keep their order, whatever the jitter.
//! - Memory is limited: when the limit is reached, reading stops, and TCP slows down the sender.
//! - An unmodified link costs two copies and no allocation per piece.
//!
//! # Deviations
//! - The kernel completes TCP handshakes without delay. A delayed link compensates for this: the
//!   first byte is sent one round trip later.
//! - Absent nodes refuse connections; through a link these are reset instead.
//! - A dropped packet shows as it does through TCP: its data, and all behind it, waits for a
//!   retransmission. Each read counts as one packet, and handshakes lose none.
//!
//! Absent on purpose: HTTP (the origin can inject faults in answers).

pub mod names;
pub mod shape;

pub mod order;
pub mod view;

mod line;
mod pace;

mod gate;
mod link;
mod relay;

mod table;

mod api;

pub mod error;
pub mod net;
