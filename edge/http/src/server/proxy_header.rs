//! The PROXY protocol header, in which a load balancer reports the client's address before any
//! other data.

use std::io;
use std::net::SocketAddr;
use std::sync::Once;

use bytes::{Buf, BytesMut};
use meridian_config::network::ProxyProtocol;
use proxy_header::{Error, ParseConfig, ProxyHeader};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The signatures of version 1 and version 2 headers.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

/// Max header length: common ones take 28 to 107 bytes, but they may contain certificates.
const MAX_LEN: usize = 4_096;

/// Reads the header from a trusted proxy, if it sends one, and returns the client's address. Bytes
/// read beyond it are left in `buffer`. The caller enforces the timeout.
///
/// # Errors
/// If the connection fails, the header is malformed, or a required header is missing.
pub async fn read_proxy_header(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    mode: ProxyProtocol,
) -> io::Result<Option<SocketAddr>> {
    if mode == ProxyProtocol::Off {
        return Ok(None);
    }
    loop {
        if stream.read_buf(buffer).await? == 0 {
            return Ok(None);
        }
        let signature = SIGNATURES.into_iter().find(|signature| is_prefix_match(buffer, signature));
        let Some(signature) = signature else {
            return if mode == ProxyProtocol::Required { Err(report_missing()) } else { Ok(None) };
        };
        if buffer.len() < signature.len() {
            continue;
        }
        let (client, length) = match ProxyHeader::parse(buffer, ParseConfig::default()) {
            Ok((header, length)) => {
                (header.proxied_address().map(|addresses| addresses.source), length)
            }
            Err(Error::BufferTooShort) if buffer.len() < MAX_LEN => continue,
            Err(error) => return Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        };
        buffer.advance(length);
        return Ok(client);
    }
}

/// The error for a missing header. Warns once, since clients can cause it at will.
fn report_missing() -> io::Error {
    const WHY: &str = "a trusted proxy sent no PROXY header, and proxy_protocol is \"required\"";
    static WARNED: Once = Once::new();
    WARNED.call_once(|| tracing::warn!("connection closed: {WHY}"));
    io::Error::new(io::ErrorKind::InvalidData, WHY)
}

/// Whether one slice is a prefix of the other.
fn is_prefix_match(one: &[u8], other: &[u8]) -> bool {
    let length = one.len().min(other.len());
    one.get(..length) == other.get(..length)
}

#[cfg(test)]
mod tests {
    use std::io;

    use bytes::BytesMut;
    use tokio::io::AsyncWriteExt;

    use super::{ProxyProtocol, read_proxy_header};

    async fn read(bytes: &[u8]) -> io::Result<(Option<String>, Vec<u8>)> {
        let mut early = BytesMut::new();
        // One byte at a time: a header may come in any number of pieces.
        let (mut near, mut far) = tokio::io::duplex(1);
        let send = async move {
            far.write_all(bytes).await.ok();
        };
        let receive = async {
            let client = read_proxy_header(&mut near, &mut early, ProxyProtocol::Optional).await;
            drop(near);
            client
        };
        let (client, ()) = tokio::join!(receive, send);
        let client = client?;
        Ok((client.map(|client| client.to_string()), early.to_vec()))
    }

    #[tokio::test]
    async fn the_client_of_a_proxy_is_known_by_either_version() {
        let v2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x7f\0\0\x01\x30\x39\0\x50";
        let local = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
        let rows: [(&[u8], Option<&str>); 5] = [
            (b"PROXY TCP4 192.0.2.7 127.0.0.1 12345 80\r\n", Some("192.0.2.7:12345")),
            (b"PROXY TCP6 2001:db8::7 ::1 12345 80\r\n", Some("[2001:db8::7]:12345")),
            (b"PROXY UNKNOWN\r\n", None),
            (v2, Some("192.0.2.7:12345")),
            (local, None), // the proxy's own check
        ];
        for (header, want) in rows {
            let (client, rest) = read(header).await.unwrap();
            assert_eq!(client.as_deref(), want, "{header:?}");
            assert!(rest.is_empty(), "{header:?} left {rest:?}");
        }
    }

    #[tokio::test]
    async fn requests_without_a_header_are_left_as_they_are() {
        for start in [&b"G"[..], b"PU", b"PRI"] {
            let (client, rest) = read(start).await.unwrap();
            assert_eq!((client, &*rest), (None, start));
        }
        assert!(read(b"PROXY TCP4 a b c d\r\n").await.is_err());
    }
}
