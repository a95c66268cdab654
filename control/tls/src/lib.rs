//! TLS for clients, origins and nodes: certificates, session tickets, and configurations of rustls.
//!
//! - [`certificate`] a chain with its key · [`pem`] their files · [`names`] which one a client gets
//! - [`files`] certificates from files, taken over when they are renewed
//! - [`tickets`] sessions that resume at any core, edge and process · [`kept_secrets`] also after a restart
//! - [`authority`] a certificate authority of our own · [`roots`] which authorities count
//! - [`local`] certificates for `localhost`, and for sites that want them from there
//! - [`client_tls`] what clients of edges and front doors get, from all of these · [`shared_secrets`] what the control
//!   plane tells these nodes under seal, in the form of [`site_tls`]
//! - [`client_roots`] the certificates that a site requires of its clients
//! - [`challenges`] proofs that a CA sees within the handshake
//! - [`node_role`] what a node may be to the others
//! - [`config`] what rustls needs for each kind of connection · `verify` which certificates origins may show
//! - [`connect`] makes an open connection one of TLS · [`handshake`] why it cannot
//! - [`seal`] secrets that are stored and sent to other nodes · [`sealed_sites`] those within sites
//! - [`redacted_sites`] placeholders for secrets that are not encrypted
//! - [`error`] all errors · `crypto` the library below
//!
//! Absent on purpose: sockets, clocks and tasks. Time comes in as a value, since 1970.

pub mod authority;
pub mod certificate;
pub mod challenges;
pub mod client_roots;
pub mod client_tls;
pub mod config;
pub mod connect;
mod crypto;
pub mod error;
pub mod files;
pub mod handshake;
pub mod kept_secrets;
pub mod local;
pub mod names;
pub mod node_role;
pub mod pem;
pub mod redacted_sites;
pub mod roots;
pub mod seal;
pub mod sealed_sites;
pub mod shared_secrets;
pub mod site_tls;
pub mod tickets;
mod verify;
