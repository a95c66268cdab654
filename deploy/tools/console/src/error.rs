//! Startup errors of the console.

use std::io;
use std::net::SocketAddr;

/// An error that prevents the console from starting.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    /// The listen address cannot be bound.
    #[error("cannot listen at {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system error.
        source: io::Error,
    },
}
