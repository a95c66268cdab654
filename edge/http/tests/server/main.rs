//! Listeners, their TLS identities and the API client over real sockets.

mod client;
mod fast_path;
mod identity;
mod listener;
mod tls;
