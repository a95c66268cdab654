//! Protocol errors of a client on a stream, and their consequences.

use h3::error::Code;

/// Why a stream cannot continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProtocolError {
    /// The connection ends, with this code and reason.
    Connection(Code, &'static str),
    /// The request is malformed.
    Message,
    /// The head of the request is longer than the limit.
    HeadTooLarge,
}
