//! A connection for arbitrary bytes that parses answers strictly.

use std::time::Duration;

use meridian_control_tls::config::HTTP11;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::raw_origin::{chunks, fields};
use crate::tls::{self, Stream};
use crate::wait::{WAIT_TIMEOUT, scaled};

/// After this time without data, the server has nothing more to send.
const QUIET: Duration = Duration::from_millis(500);

/// A response as received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawResponse {
    /// Its status.
    pub status: u16,
    /// Its head, including the empty line.
    pub head: String,
    /// Its body, without chunk framing.
    pub body: Vec<u8>,
}

impl RawResponse {
    /// The first value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        fields(&self.head).find(|field| field.0.eq_ignore_ascii_case(name)).map(|field| field.1)
    }

    /// Its body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// The next event on a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RawEvent {
    /// A complete response.
    Response(RawResponse),
    /// The end of the connection, after these bytes of an incomplete response.
    End(Vec<u8>),
}

/// A raw connection.
#[derive(Debug)]
pub struct RawClient {
    stream: Box<dyn Stream>,
    received: Vec<u8>,
}

impl RawClient {
    /// Connects to the server at `url`.
    pub async fn connect(url: &str) -> Self {
        let stream = tls::connect(url, &[HTTP11]).await.unwrap();
        Self { stream, received: Vec::new() }
    }

    /// Sends bytes; the server may have closed the connection.
    pub async fn send(&mut self, bytes: &[u8]) {
        drop(self.stream.write_all(bytes).await);
        drop(self.stream.flush().await);
    }

    /// Shuts down the sending side.
    pub async fn finish(&mut self) {
        drop(self.stream.shutdown().await);
    }

    /// Waits for the head of a response, which [`Self::next_event`] then returns.
    pub async fn wait_for_head(&mut self) {
        let begun = async {
            while !self.received.windows(4).any(|four| four == b"\r\n\r\n") {
                let read = self.stream.read_buf(&mut self.received).await;
                assert!(matches!(read, Ok(1..)), "the connection ended before a head");
            }
        };
        timeout(scaled(WAIT_TIMEOUT), begun).await.expect("the head of an answer");
    }

    /// The next response, which may have a body, or the end of the connection.
    pub async fn next_event(&mut self) -> RawEvent {
        self.next_event_for("GET").await
    }

    /// The next response, to a request with `method`.
    pub async fn next_event_for(&mut self, method: &str) -> RawEvent {
        timeout(scaled(WAIT_TIMEOUT), self.read(method)).await.unwrap_or_else(|_elapsed| {
            let so_far = String::from_utf8_lossy(&self.received);
            panic!("neither an answer nor an end within {WAIT_TIMEOUT:?}; so far: {so_far:?}")
        })
    }

    async fn read(&mut self, method: &str) -> RawEvent {
        let mut ended = false;
        loop {
            if let Some((answer, rest)) = whole(&self.received, method, ended) {
                self.received = rest;
                if !(100..=199).contains(&answer.status) {
                    return RawEvent::Response(answer);
                }
                continue;
            }
            if ended {
                return RawEvent::End(std::mem::take(&mut self.received));
            }
            ended = !matches!(self.stream.read_buf(&mut self.received).await, Ok(1..));
        }
    }

    /// All complete responses until the connection ends or goes idle: a server that expects more
    /// bytes waits for them.
    pub async fn read_until_idle(&mut self) -> Vec<RawResponse> {
        let mut answers = Vec::new();
        while let Ok(RawEvent::Response(answer)) = timeout(QUIET, self.read("GET")).await {
            answers.push(answer);
        }
        answers
    }

    /// All responses until the connection ends, and the remaining bytes.
    pub async fn read_all(&mut self) -> (Vec<RawResponse>, Vec<u8>) {
        let mut answers = Vec::new();
        loop {
            match self.next_event().await {
                RawEvent::Response(answer) => answers.push(answer),
                RawEvent::End(rest) => return (answers, rest),
            }
        }
    }
}

/// The first complete answer in `bytes`, and the rest.
fn whole(bytes: &[u8], method: &str, ended: bool) -> Option<(RawResponse, Vec<u8>)> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let (head, after) = bytes.split_at(end + 4);
    let head = String::from_utf8_lossy(head).into_owned();
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let value =
        |wanted: &str| fields(&head).find(|f| f.0.eq_ignore_ascii_case(wanted)).map(|f| f.1);
    let is_bodiless = method == "HEAD" || matches!(status, 100..=199 | 204 | 304);
    let (body, rest) = if is_bodiless {
        (Vec::new(), after)
    } else if value("transfer-encoding").is_some() {
        chunks(after).unwrap_or_else(|why| panic!("{why} in an answer: {head}"))?
    } else if let Some(length) = value("content-length") {
        let (body, rest) = after.split_at_checked(length.parse().ok()?)?;
        (body.to_vec(), rest)
    } else if ended {
        (after.to_vec(), &[][..])
    } else {
        return None;
    };
    Some((RawResponse { status, head: head.clone(), body }, rest.to_vec()))
}
