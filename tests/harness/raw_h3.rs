//! HTTP/3 frames with arbitrary content, and the fate of their streams.
//!
//! Writes every field as a literal without Huffman coding (RFC 9204 §4.5.6).

use quinn::{Connection, ConnectionError, Endpoint, ReadError, RecvStream, SendStream, VarInt};
use tokio::time::timeout;

use crate::hpack;
use crate::http3::connect;
use crate::wait::{WAIT_TIMEOUT, scaled};

/// More than any answer has that is read here.
const MAX_RESPONSE: usize = 1 << 20;

/// The static table of QPACK (RFC 9204, Appendix A).
const STATIC_TABLE: &str = "\
    :authority|:path=/|age=0|content-disposition|content-length=0|cookie|date|etag|\
    if-modified-since|if-none-match|last-modified|link|location|referer|set-cookie|\
    :method=CONNECT|:method=DELETE|:method=GET|:method=HEAD|:method=OPTIONS|:method=POST|\
    :method=PUT|:scheme=http|:scheme=https|:status=103|:status=200|:status=304|:status=404|\
    :status=503|accept=*/*|accept=application/dns-message|accept-encoding=gzip, deflate, br|\
    accept-ranges=bytes|access-control-allow-headers=cache-control|\
    access-control-allow-headers=content-type|access-control-allow-origin=*|\
    cache-control=max-age=0|cache-control=max-age=2592000|cache-control=max-age=604800|\
    cache-control=no-cache|cache-control=no-store|cache-control=public, max-age=31536000|\
    content-encoding=br|content-encoding=gzip|content-type=application/dns-message|\
    content-type=application/javascript|content-type=application/json|\
    content-type=application/x-www-form-urlencoded|content-type=image/gif|content-type=image/jpeg|\
    content-type=image/png|content-type=text/css|content-type=text/html; charset=utf-8|\
    content-type=text/plain|content-type=text/plain;charset=utf-8|range=bytes=0-|\
    strict-transport-security=max-age=31536000|\
    strict-transport-security=max-age=31536000; includesubdomains|\
    strict-transport-security=max-age=31536000; includesubdomains; preload|vary=accept-encoding|\
    vary=origin|x-content-type-options=nosniff|x-xss-protection=1; mode=block|:status=100|\
    :status=204|:status=206|:status=302|:status=400|:status=403|:status=421|:status=425|\
    :status=500|accept-language|access-control-allow-credentials=FALSE|\
    access-control-allow-credentials=TRUE|access-control-allow-headers=*|\
    access-control-allow-methods=get|access-control-allow-methods=get, post, options|\
    access-control-allow-methods=options|access-control-expose-headers=content-length|\
    access-control-request-headers=content-type|access-control-request-method=get|\
    access-control-request-method=post|alt-svc=clear|authorization|\
    content-security-policy=script-src 'none'; object-src 'none'; base-uri 'none'|early-data=1|\
    expect-ct|forwarded|if-range|origin|purpose=prefetch|server|timing-allow-origin=*|\
    upgrade-insecure-requests=1|user-agent|x-forwarded-for|x-frame-options=deny|\
    x-frame-options=sameorigin";

/// How a request or its connection ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum H3Outcome {
    /// Status and body.
    Response(u16, Vec<u8>),
    /// The stream was reset with this code.
    Reset(u64),
    /// The connection was closed with this code.
    Closed(u64),
}

/// A raw connection over HTTP/3.
#[derive(Debug)]
pub struct RawH3 {
    /// The underlying QUIC connection.
    pub quic: Connection,
    _endpoint: Endpoint,
    _control: Option<SendStream>,
}

/// Encodes a QUIC variable-length integer (RFC 9000 §16) in four bytes.
pub fn encode_varint(number: u32) -> [u8; 4] {
    (number | 0x8000_0000).to_be_bytes()
}

/// Encodes a frame.
pub fn encode_h3_frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind][..], &encode_varint(u32::try_from(payload.len()).unwrap()), payload].concat()
}

/// Encodes headers as a QPACK field section.
pub fn encode_section(fields: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut section = vec![0, 0];
    for (name, value) in fields {
        hpack::add_text(&mut section, 0x20, 3, name);
        hpack::add_text(&mut section, 0, 7, value);
    }
    section
}

/// Decodes a field section that uses no dynamic table (RFC 9204 §4.5).
pub fn decode_section(section: &[u8]) -> Vec<(String, String)> {
    let find_entry = |index| {
        let entry = STATIC_TABLE.split('|').nth(index).expect("a static entry");
        let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
        (name.to_owned(), value.to_owned())
    };
    let mut rest = section.strip_prefix(&[0, 0]).expect("no dynamic table");
    let mut fields = Vec::new();
    while let Some(first) = rest.first() {
        fields.push(match first {
            0x80.. => find_entry(hpack::number(&mut rest, 6)),
            0x40.. => (find_entry(hpack::number(&mut rest, 4)).0, hpack::text(&mut rest, 7)),
            _ => (hpack::text(&mut rest, 3), hpack::text(&mut rest, 7)),
        });
    }
    fields
}

/// The type and payload of the first frame, and the bytes after it, if the frame is complete.
pub fn split_frame(bytes: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (kind, rest) = split_number(bytes)?;
    let (length, rest) = split_number(rest)?;
    let (payload, rest) = rest.split_at_checked(usize::try_from(length).unwrap())?;
    Some((kind, payload, rest))
}

fn split_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let (more, rest) = rest.split_at_checked((1_usize << (first >> 6)) - 1)?;
    Some((more.iter().fold(u64::from(first & 63), |sum, byte| sum << 8 | u64::from(*byte)), rest))
}

impl RawH3 {
    /// Connects, and opens the control stream with empty settings.
    pub async fn connect(url: &str, name: &str) -> Self {
        let mut client = Self::connect_quic(url, name).await;
        let mut control = client.quic.open_uni().await.unwrap();
        control.write_all(&[0, 4, 0]).await.unwrap();
        client._control = Some(control);
        client
    }

    /// Connects, and sends nothing.
    pub async fn connect_quic(url: &str, name: &str) -> Self {
        let (endpoint, quic) = connect(url, name).await.unwrap();
        Self { quic, _endpoint: endpoint, _control: None }
    }

    /// Sends a request with arbitrary headers, and waits for its outcome.
    pub async fn request(&self, fields: &[(&[u8], &[u8])], data: Option<&[u8]>) -> H3Outcome {
        let mut bytes = encode_h3_frame(1, &encode_section(fields));
        if let Some(data) = data {
            bytes.extend(encode_h3_frame(0, data));
        }
        self.exchange(&bytes, true).await
    }

    /// Sends these bytes on a new stream, finishes the stream if `ends` is set, and waits for its
    /// outcome.
    pub async fn exchange(&self, bytes: &[u8], ends: bool) -> H3Outcome {
        let (mut to, mut from) = self.quic.open_bi().await.unwrap();
        drop(to.write_all(bytes).await); // the edge may have refused it
        if ends {
            drop(to.finish());
        }
        self.read_outcome(&mut from).await
    }

    /// Waits for the end of a response.
    pub async fn read_outcome(&self, from: &mut RecvStream) -> H3Outcome {
        let mut answer = Vec::new();
        let read = async {
            while let Some(chunk) = from.read_chunk(MAX_RESPONSE, true).await? {
                answer.extend_from_slice(&chunk.bytes);
            }
            Ok(())
        };
        match timeout(scaled(WAIT_TIMEOUT), read).await.expect("an answer, a reset or an end") {
            Ok(()) => answered(&answer),
            Err(ReadError::Reset(code)) => H3Outcome::Reset(code.into_inner()),
            Err(_) => self.wait_for_close().await,
        }
    }

    /// Waits for the end of the connection.
    pub async fn wait_for_close(&self) -> H3Outcome {
        match timeout(scaled(WAIT_TIMEOUT), self.quic.closed())
            .await
            .expect("the end of the connection")
        {
            ConnectionError::ApplicationClosed(close) => {
                H3Outcome::Closed(VarInt::into_inner(close.error_code))
            }
            other => panic!("not an end as HTTP/3 has it: {other:?}"),
        }
    }
}

/// Status and content of an answer.
fn answered(mut answer: &[u8]) -> H3Outcome {
    let (mut status, mut body) = (0, Vec::new());
    while !answer.is_empty() {
        let (kind, payload, rest) = split_frame(answer).expect("a whole frame");
        match kind {
            1 if status == 0 => {
                status = decode_section(payload).first().unwrap().1.parse().unwrap()
            }
            0 => body.extend_from_slice(payload),
            _ => {}
        }
        answer = rest;
    }
    H3Outcome::Response(status, body)
}
