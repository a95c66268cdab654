//! Listeners, their TLS identities and the API client over real sockets.

mod client;
mod identity;
mod listener;
mod plain;
mod tls;
