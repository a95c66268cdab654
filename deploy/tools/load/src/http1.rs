//! A minimal HTTP/1.1 client for measurements (RFC 9112): one request at a time over a keep-alive
//! connection, without copies, maps or tasks.
//!
//! # Invariants
//! - Data is passed on as it arrives. Only heads and chunk sizes are buffered until they are
//!   complete, within the limits of the codec.
//! - A truncated response is an error: the declared length is checked.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::ready;

use http::{HeaderMap, HeaderValue, StatusCode};
use meridian_control_node::stream::Stream;
use meridian_edge_http::http1::body::{BodyDecoder, Part};
use meridian_edge_http::http1::head::parse_head;
use meridian_edge_http::http1::limits::HeadLimits;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};

use crate::cache_status::CacheStatus;
use crate::redirects::Redirect;

/// Size of the read buffer.
const BUFFER_SIZE: usize = 64 << 10;
const LIMITS: HeadLimits = HeadLimits { headers: 128, bytes: 64 << 10 };

/// The headers that a visitor's browser reads.
const BROWSER_HEADERS: [&str; 13] = [
    "age",
    "cache-control",
    "cache-status",
    "content-encoding",
    "content-type",
    "date",
    "etag",
    "expires",
    "last-modified",
    "location",
    "set-cookie",
    "vary",
    "via",
];

/// An open connection.
pub(crate) struct Connection {
    stream: Stream,
    /// The connection has completed a response and can be reused.
    is_reusable: bool,
    /// Fills [`ResponseHead::headers`], which costs time.
    pub(crate) keeps_headers: bool,
}

/// The parsed head of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResponseHead {
    pub(crate) status: StatusCode,
    pub(crate) cache_status: CacheStatus,
    pub(crate) redirect: Option<Redirect>,
    pub(crate) headers: Option<Box<HeaderMap>>,
    /// The connection can be reused.
    keep_alive: bool,
}

/// Why a response is incomplete.
#[derive(Debug)]
pub(crate) enum SendError {
    /// The server closed an idle connection without responding, so the request can be retried (RFC
    /// 9112 §9.3.1).
    IdleClosed,
    Other(io::Error),
}

impl Connection {
    pub(crate) const fn new(stream: Stream) -> Self {
        Self { stream, is_reusable: false, keeps_headers: false }
    }

    /// Whether another request can be sent: the last response allowed keep-alive, and nothing has
    /// arrived since.
    pub(crate) fn is_idle(&mut self) -> bool {
        self.is_reusable && self.stream.is_idle()
    }

    /// Sends `request`, which has no body, and passes the response body to
    /// `on_chunk`, whose errors end the call. After an error or a cancelled call the connection is
    /// unusable.
    pub(crate) async fn send_request(
        &mut self,
        request: &[u8],
        mut on_chunk: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<ResponseHead, SendError> {
        // Cleared first, so that a failed or cancelled call leaves the connection unusable.
        let is_reused = std::mem::take(&mut self.is_reusable);
        let is_head = request.starts_with(b"HEAD ");
        let mut parser = ResponseParser {
            keeps_headers: self.keeps_headers,
            is_head,
            ..ResponseParser::default()
        };
        let sent = async {
            self.stream.write_all(request).await?;
            self.stream.flush().await // TLS buffers a part of what is written
        };
        let outcome = match sent.await {
            Ok(()) => {
                poll_fn(|context| {
                    loop {
                        let mut storage = [const { MaybeUninit::uninit() }; BUFFER_SIZE];
                        let mut buffer = ReadBuf::uninit(&mut storage);
                        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
                        let step = match buffer.filled() {
                            [] => parser.finish().map(ControlFlow::Break),
                            received => parser.feed(received, &mut on_chunk),
                        };
                        if let ControlFlow::Break(head) = step? {
                            return std::task::Poll::Ready(Ok(head));
                        }
                    }
                })
                .await
            }
            Err(error) => Err(error),
        };
        match outcome {
            Ok(head) => {
                self.is_reusable = head.keep_alive;
                Ok(head)
            }
            Err(error) if is_reused && !parser.has_data && is_closed(&error) => {
                Err(SendError::IdleClosed)
            }
            Err(error) => Err(SendError::Other(error)),
        }
    }
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Parses a response incrementally.
#[derive(Default)]
struct ResponseParser {
    keeps_headers: bool,
    /// The request was a `HEAD`, so the response has no body.
    is_head: bool,
    /// Some bytes have arrived.
    has_data: bool,
    /// Buffered bytes of an incomplete head or chunk framing.
    pending: Vec<u8>,
    /// The final head, and the state of its body.
    head: Option<(ResponseHead, BodyDecoder)>,
}

impl ResponseParser {
    /// Processes received bytes; returns the head when the response is complete.
    fn feed(
        &mut self,
        received: &[u8],
        on_chunk: &mut impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<ControlFlow<ResponseHead>> {
        self.has_data = true;
        let mut pending = std::mem::take(&mut self.pending);
        if !pending.is_empty() {
            pending.extend_from_slice(received);
        }
        let mut rest = if pending.is_empty() { received } else { &pending };
        while let Some(used) = self.parse_next(rest, on_chunk)? {
            rest = rest.get(used..).unwrap_or_default();
            if let Some((head, _)) = self.head.take_if(|(_, decoder)| decoder.is_complete()) {
                // Unexpected bytes make the connection unusable.
                let keep_alive = head.keep_alive && rest.is_empty();
                return Ok(ControlFlow::Break(ResponseHead { keep_alive, ..head }));
            }
        }
        self.pending = rest.to_vec();
        Ok(ControlFlow::Continue(()))
    }

    /// Handles the end of the connection; returns the head if that completes the response.
    fn finish(&mut self) -> io::Result<ResponseHead> {
        let head = self.head.take_if(|(_, decoder)| decoder.handle_eof());
        head.map(|(head, _)| head).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Parses the next head, body data or chunk framing, and returns its length; `None` if it is
    /// incomplete.
    fn parse_next(
        &mut self,
        input: &[u8],
        on_chunk: &mut impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Option<usize>> {
        if let Some((_, decoder)) = &mut self.head {
            let part = decoder.decode(input).map_err(malformed)?;
            if let Some((Part::Data, length)) = part {
                on_chunk(input.get(..length).unwrap_or_default())?;
            }
            return Ok(part.map(|(_, length)| length));
        }
        let head = parse_head(input, self.is_head, LIMITS, |raw| {
            let values = |name| raw.list_values(name).flat_map(str::from_utf8);
            let headers = self.keeps_headers.then(|| {
                let mut headers = HeaderMap::new();
                for name in BROWSER_HEADERS {
                    for value in raw.list_values(name).flat_map(HeaderValue::from_bytes) {
                        headers.append(name, value);
                    }
                }
                Box::new(headers)
            });
            let redirect = Redirect::from_response(raw.status, || values("location").next());
            Ok((raw.status, CacheStatus::from_headers(raw.status, values), redirect, headers))
        });
        let Some(head) = head.map_err(malformed)? else { return Ok(None) };
        let (status, cache_status, redirect, headers) = head.response;
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return Err(malformed("unexpected protocol switch"));
        }
        if !status.is_informational() {
            self.head = Some((
                ResponseHead {
                    status,
                    cache_status,
                    redirect,
                    headers,
                    keep_alive: !head.must_close,
                },
                head.decoder,
            ));
        }
        Ok(Some(head.length))
    }
}

fn malformed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;

    use super::*;
    use crate::cache_status::CacheClaim;

    /// Reads an answer in parts of this size; returns the result and the length of the body.
    fn read(bytes: &[u8], each: usize) -> (Option<io::Result<ResponseHead>>, Vec<u8>) {
        let (mut answer, mut body) = (ResponseParser::default(), Vec::new());
        for part in bytes.chunks(each) {
            match answer.feed(part, &mut |part: &[u8]| {
                body.extend_from_slice(part);
                Ok(())
            }) {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(head)) => return (Some(Ok(head)), body),
                Err(error) => return (Some(Err(error)), body),
            }
        }
        (answer.finish().ok().map(Ok), body)
    }

    #[test]
    fn answers_have_their_stated_length() {
        // The answer, its body, and whether the connection can be reused; `None` if it is
        // incomplete.
        let rows: [(&str, Option<(&str, bool)>); 16] = [
            ("200 OK\r\nContent-Length: 5\r\n\r\nhello", Some(("hello", true))),
            ("200 OK\r\nContent-Length: 0\r\n\r\n", Some(("", true))),
            ("200 OK\r\nContent-Length: 6\r\n\r\nhello", None),
            (
                "200 OK\r\nContent-Length: 5\r\nconnection: x, Close\r\n\r\nhello",
                Some(("hello", false)),
            ),
            ("304 Not Modified\r\nContent-Length: 5\r\n\r\n", Some(("", true))),
            ("204 No Content\r\n\r\n", Some(("", true))),
            ("200 OK\r\n\r\nhello", Some(("hello", false))),
            (
                "100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na",
                Some(("a", true)),
            ),
            (
                "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5;x=y\r\nhello\r\nA\r\n, world!!!\r\n0\r\n\r\n",
                Some(("hello, world!!!", true)),
            ),
            (
                "200 OK\r\nTransfer-Encoding: gzip, chunked\r\nContent-Length: 9\r\n\r\n1\r\na\r\n0\r\nX: y\r\n\r\n",
                Some(("a", false)), // RFC 9112 §6.1
            ),
            ("200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n", None),
            ("200 OK\r\nTransfer-Encoding: gzip\r\n\r\nhello", Some(("hello", false))),
            ("200 OK\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\na", Some(("a", true))),
            ("200 OK\r\nContent-Length: 1, 1\r\n\r\na", Some(("a", true))),
            ("200 OK\r\nContent-Le", None),
            ("", None),
        ];
        for (answer, want) in rows {
            let answer = format!("HTTP/1.1 {answer}");
            for each in [1, 2, 7, answer.len()] {
                let (found, body) = read(answer.as_bytes(), each);
                let found =
                    found.map(|head| (String::from_utf8(body).unwrap(), head.unwrap().keep_alive));
                let want = want.map(|(body, goes_on)| (body.to_owned(), goes_on));
                assert_eq!(found, want, "{answer:?} in parts of {each}");
            }
        }
        assert!(
            !read(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n", 99)
                .0
                .unwrap()
                .unwrap()
                .keep_alive
        );
        let more = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\nwhat nobody asked for";
        assert!(!read(more, 99).0.unwrap().unwrap().keep_alive);
    }

    #[test]
    fn rejects_invalid_answers() {
        let endless = format!("HTTP/1.1 200 OK\r\nX: {}", "x".repeat(LIMITS.bytes));
        let many = format!("HTTP/1.1 200 OK\r\n{}\r\n", "X: y\r\n".repeat(LIMITS.headers + 1));
        for answer in [
            "SSH-2.0-OpenSSH",
            "HTTP/1.1 101 Switching Protocols\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: five\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nab\r\n0\r\n\r\n",
            &endless,
            &many,
        ] {
            assert!(read(answer.as_bytes(), 1 << 20).0.unwrap().is_err(), "{answer:.60}");
        }
    }

    #[test]
    fn heads_tell_the_source_of_an_answer() {
        for (field, claim) in [
            ("Cache-Status: shield; fwd=miss\r\ncache-status: a; hit", CacheClaim::Hit),
            ("X-Cache: HIT", CacheClaim::Hit),
            ("X-Other: hit", CacheClaim::Unknown),
        ] {
            let answer = format!("HTTP/1.1 204 No Content\r\n{field}\r\n\r\n");
            let head = read(answer.as_bytes(), 99).0.unwrap().unwrap();
            assert_eq!(
                (head.status, head.cache_status.claim),
                (StatusCode::NO_CONTENT, claim),
                "{field}"
            );
        }
    }

    proptest! {
        #[test]
        fn network_bytes_never_panic(
            head in "(HTTP/1.1 200 OK\r\n)?(Transfer-Encoding: chunked\r\n\r\n)?[0-9a-f]{0,20}",
            rest in prop::collection::vec(any::<u8>(), 0..99),
            each in 1_usize..50,
        ) {
            let bytes = [head.as_bytes(), &rest].concat();
            drop(read(&bytes, each));
        }
    }

    #[tokio::test]
    async fn only_silent_reused_connections_count_as_idle() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (ready, mut closed) = tokio::sync::mpsc::channel(1);
        let early = "HTTP/1.1 103 Early Hints\r\n\r\n";
        let part = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na";
        let mut server = JoinSet::new();
        server.spawn(async move {
            // Number of answers, and the last bytes before closing.
            for (answers, last) in [(0, ""), (1, ""), (1, "HTTP/1.1 2"), (1, early), (1, part)] {
                let (mut client, _) = listener.accept().await.unwrap();
                let mut request = [0; 4];
                for _ in 0..answers {
                    client.read_exact(&mut request).await.unwrap();
                    let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na";
                    client.write_all(answer).await.unwrap();
                }
                client.read_exact(&mut request).await.unwrap();
                client.write_all(last.as_bytes()).await.unwrap();
                drop(client);
                ready.send(()).await.unwrap();
            }
        });
        for (answers, is_idle) in [(0, false), (1, true), (1, false), (1, false), (1, false)] {
            let mut client =
                Connection::new(Stream::Plain(TcpStream::connect(address).await.unwrap()));
            assert!(!client.is_idle(), "it has not served yet");
            for _ in 0..answers {
                client.send_request(b"ask!", |_| Ok(())).await.unwrap();
                assert!(client.is_idle());
            }
            let error = client.send_request(b"ask!", |_| Ok(())).await.unwrap_err();
            assert_eq!(matches!(error, SendError::IdleClosed), is_idle, "{error:?}");
            closed.recv().await.unwrap();
            assert!(!client.is_idle());
        }
    }
}
