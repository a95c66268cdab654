//! Real processes, scripted origins and clients for tests.
//!
//! - [`wait`] waits for conditions, the only place that polls; [`size`] small and full versions
//! - [`binary`] finds the program; [`process`] a child process; [`ports`] reserved ports
//! - [`cluster`] a complete `meridian up`; [`control`] its control API; [`writers`] persistent
//!   writers of purges; [`edge`] a single edge without a control plane
//! - [`init_cluster`] a cluster from `meridian init` and `join`; [`replica`] a single control replica
//! - [`front`] a front door for single edges · [`seed`] seeds at a single edge
//! - [`many_sites`] run-time sites in bulk, and a new edge for them
//! - [`origin`] a scripted origin that records requests · [`tls_relay`] TLS before any server
//! - [`variant`] runs in which single edges use TLS to clients or origins
//! - [`collector`] what nodes tell a collector of traces
//! - [`capture`] keeps what passes between two nodes
//! - [`client`] requests over HTTP/1.1 and HTTP/2; [`http3`] over HTTP/3; [`raw`] arbitrary bytes
//! - [`tokens`] the tokens that [`client`] sends to nodes by itself
//! - [`tls`] an authority that the clients trust, certificates of it, and streams over TLS
//! - [`raw_origin`] an origin, [`raw_client`], [`raw_h2`] and [`raw_h3`] clients, that check every byte;
//!   [`hpack`] heads of HTTP/2
//! - [`site`] a folder with files
//! - [`linear`] whether a recorded history is linearizable
//!
//! The harness uses only public interfaces: the command line, `cluster.json`, configuration files
//! and network protocols. It does not link any node.
//!
//! # Invariants
//! - Every process started by a test ends when its handle is dropped, and the test fails if
//!   children remain.
//! - Nothing listens on a fixed port.

pub mod size;
pub mod traffic;
pub mod wait;

pub mod binary;
pub mod ports;
pub mod process;

pub mod capture;
pub mod cluster;
pub mod collector;
pub mod control;
pub mod edge;
pub mod front;
pub mod init_cluster;
pub mod many_sites;
pub mod origin;
pub mod replica;
pub mod seed;
pub mod tls_relay;
pub mod variant;
pub mod writers;

pub mod client;
pub mod har;
pub mod hpack;
pub mod http3;
pub mod raw;
pub mod raw_client;
pub mod raw_h2;
pub mod raw_h3;
pub mod raw_origin;
pub mod site;
pub mod tls;
pub mod tokens;

pub mod linear;

use meridian_features as _;
