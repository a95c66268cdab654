//! The HTTP server of every node: edges, front doors, origins, control replicas and the console.
//!
//! # How a connection is served
//! 1. [`accept`] takes a permit from [`slots`], accepts a socket, and spawns a task for it. The task,
//!    the listener and the requests share a [`connection`].
//! 2. `serve` reads what precedes the first request: a [`proxy_header`], a [`tls`] handshake, and the
//!    bytes that distinguish HTTP/1 from HTTP/2.
//! 3. Each request goes to the node's [`handler`]:
//!    - Over `http1`, the `http1_socket` offers the bytes of each read to the handler's fast path, and
//!      [`http1_response`] and [`direct_write`] send the response. hyper borrows the socket for any
//!      other request, until the connection is idle again.
//!    - Over HTTP/2, `http2` runs the session. [`crate::http3`] does so for QUIC.
//! 4. No request has a timer. The socket records its [`activity`] and its [`rate`], and twice a second
//!    the listener closes the connections that exceed their [`limits`].
//! 5. An `idle` plaintext connection is parked: its task ends, and its socket waits in `idle_sockets`.
//! 6. At a stop, the listener lets each connection finish its requests.
//!
//! The edge implements [`handler::Handler`] itself. Other nodes implement the simpler [`service`] or
//! [`api`], and start it with [`service_listener`].
//!
//! Small parts: [`http1_state`] what hyper's service tells the socket; [`socket`] system calls;
//! [`tls_stream`] encrypts; `latch` wakes a task.

pub mod accept;
pub mod activity;
pub mod api;
pub mod connection;
pub mod direct_write;
pub mod handler;
mod http1;
pub mod http1_response;
mod http1_socket;
pub mod http1_state;
mod http2;
mod idle;
#[cfg(not(feature = "simulation"))]
mod idle_sockets;
#[cfg(feature = "simulation")]
mod idle_sockets_stub;
mod latch;
pub mod limits;
pub mod proxy_header;
pub mod rate;
mod serve;
pub mod service;
pub mod service_listener;
pub mod slots;
pub mod socket;
pub mod tls;
pub mod tls_stream;

#[cfg(feature = "simulation")]
use idle_sockets_stub as idle_sockets;
