//! Link proxies: each link between two nodes of a local cluster goes through one, so that it can be
//! cut, delayed, rate limited and reset without the nodes noticing the proxy.
//!
//! - [`net`] all links of a cluster, on their own threads: start, change, stop
//! - [`selector`] selects nodes by name, region or role · [`change`] change requests · [`view`] the
//!   reported state
//! - [`shape`] traffic shaping of one direction; `delay_queue` queued bytes with their delivery
//!   times (pure); `rate_limiter` a rate limit shared by connections (pure)
//! - `link` state and counters of a link; `listener` its listener; `relay` a connection
//! - `table` all links, by name; `api` the HTTP API
//!
//! A link leads from the connecting node to its target, and has two directions: *forward*, from the
//! connecting node, and *reverse*. Change requests name a direction by the sender of the bytes,
//! regardless of which node connected.
//!
//! # Invariants
//! - A cut direction never delivers anything, not even later: bytes in transit are lost, connection
//!   attempts hang as with lost packets, and open connections are reset when the link is healed.
//! - Bytes keep their order, whatever the jitter.
//! - Memory is limited: when the limit is reached, reading stops, and TCP slows down the sender.
//! - An unmodified link costs two copies and no allocation per chunk.
//!
//! # Deviations
//! - The kernel completes TCP handshakes without delay. A delayed link compensates for this: the
//!   first byte is sent one round trip later.
//! - Nodes that are down refuse connections; through a link these are reset instead. A link to an
//!   origin resets only the first, and then refuses too, until just after the origin is back.
//! - A dropped packet has the same effect as in TCP: its data, and all data after it, waits for a
//!   retransmission. Each read is treated as one packet, and handshakes lose none.
//!
//! Links do not parse what they relay; the origin can inject faults into HTTP responses.

pub mod selector;
pub mod shape;

pub mod change;
pub mod view;

mod delay_queue;
mod rate_limiter;

mod link;
mod listener;
mod relay;

mod table;

mod api;

pub mod error;
pub mod net;
