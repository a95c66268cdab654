//! Detects TLS, HTTP/1.1 or HTTP/2 with prior knowledge (RFC 9113 §3.3) by the first bytes.
//!
//! hyper-util can detect it as well, but waits for the first bytes without a limit.

use std::io;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;

use crate::listener::socket::Socket;

/// The connection preface of HTTP/2 (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The first byte of a TLS connection: the record type of a handshake (RFC 8446 §5.1). No HTTP
/// method begins with it.
const HANDSHAKE: u8 = 0x16;

/// Most heads fit into one read.
const FIRST_READ: usize = 2_048;

/// The protocol that a connection starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detected {
    Tls,
    Http1,
    Http2,
}

/// Reads until the protocol is known, and puts the bytes back into `socket`. The caller enforces
/// the timeout. If the connection ends earlier, the HTTP/1.1 parser reports the error.
pub(super) async fn detect_protocol(socket: &mut Socket) -> io::Result<Detected> {
    let mut prefix = BytesMut::with_capacity(FIRST_READ);
    loop {
        let read = socket.read_buf(&mut prefix).await?;
        if let Some(found) = classify_prefix(&prefix).or((read == 0).then_some(Detected::Http1)) {
            socket.unread(prefix);
            return Ok(found);
        }
    }
}

/// The protocol, if `prefix` suffices to decide.
fn classify_prefix(prefix: &[u8]) -> Option<Detected> {
    if prefix.first() == Some(&HANDSHAKE) {
        Some(Detected::Tls)
    } else if prefix.starts_with(PREFACE) {
        Some(Detected::Http2)
    } else if PREFACE.starts_with(prefix) {
        None
    } else {
        Some(Detected::Http1)
    }
}

#[cfg(test)]
mod tests {
    use super::{Detected, PREFACE, classify_prefix};

    #[test]
    fn first_bytes_show_the_protocol() {
        let rows = [
            (&b""[..], None),
            (b"\x16", Some(Detected::Tls)),
            (b"\x16\x03\x01", Some(Detected::Tls)),
            (b"G", Some(Detected::Http1)),
            (b"P", None),
            (b"PO", Some(Detected::Http1)),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r", None),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\rX", Some(Detected::Http1)),
            (PREFACE, Some(Detected::Http2)),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nmore", Some(Detected::Http2)),
        ];
        for (early, want) in rows {
            assert_eq!(classify_prefix(early), want, "{early:?}");
        }
    }
}
