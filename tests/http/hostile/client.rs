//! A client for all protocols of the tables. Their requests are written as HTTP/1.1; over HTTP/2 the same is said in
//! its own words, if it has them.

use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::hpack::NO_DYNAMIC_TABLE;
use meridian_tests::raw_client::{RawClient, RawEvent};
use meridian_tests::raw_h2::RawH2;

/// What HTTP/2 has no words for (RFC 9113 §8.2.2). [`crate::hostile::http2_downgrade`] says it all the same.
const OF_CONNECTIONS: [&[u8]; 5] =
    [b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"];

/// A connection to an edge.
pub(crate) enum Client {
    Http1(RawClient),
    /// With the next stream.
    Http2(RawH2, u32),
}

/// A request in the words of HTTP/2.
#[derive(Debug, PartialEq)]
pub(crate) struct Said<'b> {
    fields: Vec<(Vec<u8>, &'b [u8])>,
    body: &'b [u8],
}

impl Client {
    /// Connects the way for which the edge was started.
    pub(crate) async fn of(edge: &EdgeProcess) -> Self {
        match edge.client_protocol() {
            ClientProtocol::ClearText | ClientProtocol::Tls => {
                Self::Http1(RawClient::connect(edge.url()).await)
            }
            ClientProtocol::Http2 => {
                Self::Http2(RawH2::connect(edge.url(), NO_DYNAMIC_TABLE).await, 1)
            }
        }
    }

    /// Sends a request, over HTTP/2 only if [`said`] has it.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        match self {
            Self::Http1(client) => client.send(bytes).await,
            Self::Http2(client, id) => {
                let said = said(bytes).unwrap_or_else(|| panic!("not in HTTP/2: {bytes:?}"));
                let fields: Vec<_> =
                    said.fields.iter().map(|(name, value)| (&name[..], *value)).collect();
                client.open_stream(*id, &fields, said.body.is_empty()).await;
                if !said.body.is_empty() {
                    client.send_data(*id, said.body, true).await;
                }
            }
        }
    }

    /// The answer to the last request.
    pub(crate) async fn next(&mut self) -> RawEvent {
        self.next_to("GET").await
    }

    /// The same for a request with `method`.
    pub(crate) async fn next_to(&mut self, method: &str) -> RawEvent {
        match self {
            Self::Http1(client) => client.next_event_for(method).await,
            Self::Http2(client, id) => {
                *id += 2;
                client.read_response(*id - 2).await
            }
        }
    }
}

/// Whether a request of a table can be sent the way for which the edge was started.
pub(crate) fn is_sayable(edge: &EdgeProcess, bytes: &[u8]) -> bool {
    edge.client_protocol() != ClientProtocol::Http2 || said(bytes).is_some()
}

/// One request of HTTP/1.1 in HTTP/2. `None`: there are no words for it there.
pub(crate) fn said(bytes: &[u8]) -> Option<Said<'_>> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let (head, body) = (&bytes[..end], &bytes[end + 4..]);
    let (line, mut rest) = next_line(head);
    let line = line.strip_suffix(b" HTTP/1.1")?;
    let (method, target) = split_at(line, b' ')?;
    if !target.starts_with(b"/") {
        return None;
    }
    let (mut hosts, mut others, mut has_length) = (Vec::new(), Vec::new(), false);
    while !rest.is_empty() {
        let (line, after) = next_line(rest);
        rest = after;
        let (name, value) = split_at(line, b':')?;
        let (name, value) = (name.to_ascii_lowercase(), trimmed(value));
        if OF_CONNECTIONS.contains(&&name[..]) {
            return None;
        }
        has_length |= name == b"content-length";
        if name == b"host" {
            hosts.push((b":authority".to_vec(), value));
        } else {
            others.push((name, value));
        }
    }
    if !body.is_empty() && !has_length {
        return None; // it is another request
    }
    let pseudo = [(&b":method"[..], method), (b":scheme", b"https"), (b":path", target)];
    let pseudo = pseudo.map(|(name, value)| (name.to_vec(), value));
    Some(Said { fields: pseudo.into_iter().chain(hosts).chain(others).collect(), body })
}

/// What comes before the first such byte, and after it.
fn split_at(text: &[u8], byte: u8) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|one| *one == byte)?;
    Some((&text[..at], &text[at + 1..]))
}

/// A value without the spaces and tabs around it, which do not belong to it (RFC 9110 §5.5).
fn trimmed(value: &[u8]) -> &[u8] {
    let belongs = |byte: &u8| !b" \t".contains(byte);
    let (first, last) = (value.iter().position(belongs), value.iter().rposition(belongs));
    first.zip(last).map_or(&[], |(first, last)| &value[first..=last])
}

/// A line, and what follows it.
fn next_line(text: &[u8]) -> (&[u8], &[u8]) {
    match text.windows(2).position(|two| two == b"\r\n") {
        Some(end) => (&text[..end], &text[end + 2..]),
        None => (text, &[]),
    }
}

#[test]
fn only_one_complete_request_converts_to_http2() {
    let whole = b"POST /a HTTP/1.1\r\nHost: h\r\nX-Y:  z \r\nContent-Length: 2\r\n\r\nok";
    let fields: [(&[u8], &[u8]); 6] = [
        (b":method", b"POST"),
        (b":scheme", b"https"),
        (b":path", b"/a"),
        (b":authority", b"h"),
        (b"x-y", b"z"),
        (b"content-length", b"2"),
    ];
    let fields = fields.map(|(name, value)| (name.to_vec(), value)).to_vec();
    assert_eq!(said(whole), Some(Said { fields, body: b"ok" }));
    let none: [&[u8]; 5] = [
        b"GET http://h/a HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET /a HTTP/1.0\r\nHost: h\r\n\r\n",
        b"GET /a HTTP/1.1\r\nConnection: close\r\n\r\n",
        b"GET /a HTTP/1.1\r\nHost: h\r\n\r\nGET /b HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET /a HTTP/1.1\nHost: h\n\n",
    ];
    for bytes in none {
        assert_eq!(said(bytes), None, "{}", String::from_utf8_lossy(bytes));
    }
}
