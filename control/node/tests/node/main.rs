//! Listeners and their TLS identities over real sockets.

mod identity;
mod listener;
mod tls;
