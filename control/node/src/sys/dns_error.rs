//! The error that distinguishes a failed name lookup from a failed connection.

use std::io;

/// A name has no known address.
#[derive(Debug, thiserror::Error)]
#[error("DNS lookup of {host} failed: {cause}")]
pub struct DnsError {
    host: String,
    cause: String,
}

impl DnsError {
    /// The lookup of `host` failed because of `cause`.
    pub fn new(host: &str, cause: impl Into<String>) -> Self {
        Self { host: host.to_owned(), cause: cause.into() }
    }

    /// Whether the connect error `error` wraps a `DnsError`.
    pub fn is_cause_of(error: &io::Error) -> bool {
        matches!(error.get_ref(), Some(cause) if cause.is::<Self>())
    }
}
