//! A minimal HTTP/1.1 client for measurements (RFC 9112): one request at a time over a keep-alive
//! connection, without copies, maps or tasks.
//!
//! # Invariants
//! - Data is passed on as it arrives. Only heads and chunk sizes are buffered until they are
//!   complete, within the limits of the codec.
//! - An answer is complete, or an error is returned: the announced length is checked.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::ready;

use http::StatusCode;
use meridian_control_node::http1::body::{BodyDecoder, Part};
use meridian_control_node::http1::head::parse_head;
use meridian_control_node::http1::limits::HeadLimits;
use meridian_control_node::stream::Stream;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};

use crate::cache_status::Claimed;

/// Size of the read buffer.
const ROOM: usize = 64 << 10;
const LIMITS: HeadLimits = HeadLimits { headers: 128, bytes: 64 << 10 };

/// An open connection.
pub(crate) struct Connection {
    stream: Stream,
    /// It has answered before and is still usable.
    served: bool,
}

/// The head of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) status: StatusCode,
    pub(crate) claimed: Claimed,
    /// The connection can be reused.
    goes_on: bool,
}

/// Why an answer is incomplete.
#[derive(Debug)]
pub(crate) enum Broken {
    /// The server closed an idle connection without answering, so the request can be repeated (RFC
    /// 9112 §9.3.1).
    Idle,
    Other(io::Error),
}

impl Connection {
    pub(crate) const fn new(stream: Stream) -> Self {
        Self { stream, served: false }
    }

    /// Whether another request can be sent: the last answer allowed it, and nothing has arrived
    /// since.
    pub(crate) fn is_free(&mut self) -> bool {
        self.served && self.stream.is_idle()
    }

    /// Sends `request`, which has no body and is not a `HEAD`, and passes the body of the answer to
    /// `body`, whose errors end the call. After an error or a cancelled call the connection is
    /// unusable.
    pub(crate) async fn ask(
        &mut self,
        request: &[u8],
        mut body: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<Head, Broken> {
        let served = std::mem::take(&mut self.served);
        let mut answer = Answer::default();
        let sent = async {
            self.stream.write_all(request).await?;
            self.stream.flush().await // TLS keeps a part of what it takes
        };
        let outcome = match sent.await {
            Ok(()) => {
                poll_fn(|context| {
                    loop {
                        let mut room = [const { MaybeUninit::uninit() }; ROOM];
                        let mut into = ReadBuf::uninit(&mut room);
                        ready!(Pin::new(&mut self.stream).poll_read(context, &mut into))?;
                        let step = match into.filled() {
                            [] => answer.ended().map(ControlFlow::Break),
                            came => answer.take(came, &mut body),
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
                self.served = head.goes_on;
                Ok(head)
            }
            Err(error) if served && !answer.came && is_end(&error) => Err(Broken::Idle),
            Err(error) => Err(Broken::Other(error)),
        }
    }
}

fn is_end(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// An answer that is arriving.
#[derive(Default)]
struct Answer {
    /// Some bytes have arrived.
    came: bool,
    /// Buffered bytes of an incomplete element.
    kept: Vec<u8>,
    /// The final head, and the state of its body.
    head: Option<(Head, BodyDecoder)>,
}

impl Answer {
    /// Processes received bytes; returns the head when the answer is complete.
    fn take(
        &mut self,
        came: &[u8],
        body: &mut impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<ControlFlow<Head>> {
        self.came = true;
        let mut kept = std::mem::take(&mut self.kept);
        if !kept.is_empty() {
            kept.extend_from_slice(came);
        }
        let mut left = if kept.is_empty() { came } else { &kept };
        while let Some(used) = self.parse_next(left, body)? {
            left = left.get(used..).unwrap_or_default();
            if let Some((head, _)) = self.head.take_if(|(_, decoder)| decoder.is_complete()) {
                // Unexpected bytes make the connection unusable.
                let goes_on = head.goes_on && left.is_empty();
                return Ok(ControlFlow::Break(Head { goes_on, ..head }));
            }
        }
        self.kept = left.to_vec();
        Ok(ControlFlow::Continue(()))
    }

    /// The connection has ended; returns the head if that completes the answer.
    fn ended(&mut self) -> io::Result<Head> {
        let head = self.head.take_if(|(_, decoder)| decoder.handle_eof());
        head.map(|(head, _)| head).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Processes the next element and returns its length; `None` if it is incomplete.
    fn parse_next(
        &mut self,
        input: &[u8],
        body: &mut impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Option<usize>> {
        if let Some((_, decoder)) = &mut self.head {
            let part = decoder.decode(input).map_err(malformed)?;
            if let Some((Part::Data, length)) = part {
                body(input.get(..length).unwrap_or_default())?;
            }
            return Ok(part.map(|(_, length)| length));
        }
        let head = parse_head(input, false, LIMITS, |raw| {
            let values = |name| raw.list_values(name).flat_map(str::from_utf8);
            Ok((raw.status, Claimed::of(raw.status, values)))
        });
        let Some(head) = head.map_err(malformed)? else { return Ok(None) };
        let (status, claimed) = head.response;
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return Err(malformed("unexpected protocol switch"));
        }
        if !status.is_informational() {
            self.head = Some((Head { status, claimed, goes_on: !head.must_close }, head.decoder));
        }
        Ok(Some(head.length))
    }
}

fn malformed(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;

    use super::*;
    use crate::cache_status::Claim;

    /// Reads an answer in parts of this size; returns the result and the length of the body.
    fn read(bytes: &[u8], each: usize) -> (Option<io::Result<Head>>, Vec<u8>) {
        let (mut answer, mut body) = (Answer::default(), Vec::new());
        for part in bytes.chunks(each) {
            match answer.take(part, &mut |part: &[u8]| {
                body.extend_from_slice(part);
                Ok(())
            }) {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(head)) => return (Some(Ok(head)), body),
                Err(error) => return (Some(Err(error)), body),
            }
        }
        (answer.ended().ok().map(Ok), body)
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
                    found.map(|head| (String::from_utf8(body).unwrap(), head.unwrap().goes_on));
                let want = want.map(|(body, goes_on)| (body.to_owned(), goes_on));
                assert_eq!(found, want, "{answer:?} in parts of {each}");
            }
        }
        assert!(
            !read(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n", 99).0.unwrap().unwrap().goes_on
        );
        let more = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\nwhat nobody asked for";
        assert!(!read(more, 99).0.unwrap().unwrap().goes_on);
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
            ("Cache-Status: shield; fwd=miss\r\ncache-status: a; hit", Claim::Hit),
            ("X-Cache: HIT", Claim::Hit),
            ("X-Other: hit", Claim::Nothing),
        ] {
            let answer = format!("HTTP/1.1 204 No Content\r\n{field}\r\n\r\n");
            let head = read(answer.as_bytes(), 99).0.unwrap().unwrap();
            assert_eq!(
                (head.status, head.claimed.claim),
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
            assert!(!client.is_free(), "it has not served yet");
            for _ in 0..answers {
                client.ask(b"ask!", |_| Ok(())).await.unwrap();
                assert!(client.is_free());
            }
            let error = client.ask(b"ask!", |_| Ok(())).await.unwrap_err();
            assert_eq!(matches!(error, Broken::Idle), is_idle, "{error:?}");
            closed.recv().await.unwrap();
            assert!(!client.is_free());
        }
    }
}
