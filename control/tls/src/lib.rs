//! TLS for clients, origins and nodes: certificates, session tickets, and rustls configurations.
//!
//! - [`certificate`]: a chain with its key. [`pem`]: the file format. [`cert_resolver`]: selection
//!   by SNI. `chain_order`: sorts a chain
//! - [`certificate_files`]: certificate files, reloaded when they are renewed
//! - [`tickets`]: session resumption on any core, edge and process. [`ticket_key_store`]: also
//!   after a restart
//! - [`authority`]: a private CA. [`roots`]: the trusted CAs
//! - [`local_ca`]: certificates for `localhost`, and for sites that use the local CA
//! - [`client_tls`]: TLS termination at edges and front doors, built from all of these
//! - [`shared_secrets`]: the encrypted values that the control plane sends to these nodes.
//!   [`site_tls`]: their format
//! - [`client_roots`]: client certificates (mTLS) of a site
//! - [`challenges`]: TLS-ALPN-01 challenges
//! - [`node_role`]: the role in a node's certificate
//! - [`config`]: rustls configurations for each kind of connection. `verify`: verification of
//!   origin certificates
//! - [`connect`]: the client side of the handshake. [`handshake`]: its errors
//! - [`encryption`]: encryption of secrets that are stored and sent to other nodes.
//!   [`encrypted_sites`]: of secrets within sites
//! - [`redacted_sites`]: placeholders for secrets that are not encrypted
//! - [`error`]: all errors. `crypto`: the crypto provider
//!
//! By design, this crate has no sockets, clocks or tasks. Callers pass the Unix time.

pub mod authority;
pub mod cert_resolver;
pub mod certificate;
pub mod certificate_files;
mod chain_order;
pub mod challenges;
pub mod client_roots;
pub mod client_tls;
pub mod config;
pub mod connect;
mod crypto;
pub mod encrypted_sites;
pub mod encryption;
pub mod error;
pub mod handshake;
pub mod local_ca;
pub mod node_role;
pub mod pem;
pub mod redacted_sites;
pub mod roots;
pub mod shared_secrets;
pub mod site_tls;
pub mod ticket_key_store;
pub mod tickets;
mod verify;
