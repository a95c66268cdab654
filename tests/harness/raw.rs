//! Sends arbitrary bytes over a plain connection.

use std::net::SocketAddr;

use meridian_control_tls::config::HTTP11;
use tokio::io::{AsyncReadExt, AsyncWriteExt, split};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::tls;
use crate::wait::{WAIT_TIMEOUT, scaled};

/// Sends `bytes` to the server at `url`, and reads until it closes the connection or `enough`
/// accepts the received text.
pub async fn exchange(url: &str, bytes: &[u8], enough: impl Fn(&str) -> bool) -> String {
    let stream = tls::connect(url, &[HTTP11]).await.unwrap();
    let (mut from, mut to) = split(stream);
    let mut answer = Vec::new();
    let read = async {
        let mut part = [0; 4096];
        // A server that refuses a request may reset the connection; what it sent before that
        // counts.
        while let Ok(length @ 1..) = from.read(&mut part).await {
            answer.extend_from_slice(part.get(..length).unwrap());
            if enough(&String::from_utf8_lossy(&answer)) {
                break;
            }
        }
    };
    let write = async {
        // It may stop reading for the same reason.
        drop(to.write_all(bytes).await);
        drop(to.flush().await);
    };
    let both = async { tokio::join!(read, write) };
    timeout(scaled(WAIT_TIMEOUT), both).await.expect("the server answers or closes in time");
    String::from_utf8_lossy(&answer).into_owned()
}

/// An origin that sends `answer` on every connection and closes it, until the set is dropped.
pub async fn origin(answer: &'static [u8]) -> (SocketAddr, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") && stream.read_buf(&mut head).await.unwrap() > 0 {}
            stream.write_all(answer).await.unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    (address, serving)
}

/// An origin that sends `answer` to the first request of each connection, reads a second one, and
/// closes the connection without a response.
pub async fn closing_origin(answer: &'static [u8]) -> (SocketAddr, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            connections.spawn(async move {
                for answer in [answer, b""] {
                    let mut asked = Vec::new();
                    while !is_whole_message(&String::from_utf8_lossy(&asked))
                        && stream.read_buf(&mut asked).await.unwrap() > 0
                    {}
                    stream.write_all(answer).await.unwrap();
                }
            });
        }
    });
    (address, serving)
}

/// An origin that reads one chunked request completely, sends `answer`, and returns the received
/// text.
pub async fn recording_origin(answer: &'static [u8]) -> (SocketAddr, JoinSet<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut received = Vec::new();
        // The last chunk, and the empty line after the trailers.
        let is_whole = |received: &[u8]| {
            let text = String::from_utf8_lossy(received);
            text.rsplit_once("\r\n0\r\n").is_some_and(|(_, rest)| rest.ends_with("\r\n"))
                && text.ends_with("\r\n\r\n")
        };
        while !is_whole(&received) && stream.read_buf(&mut received).await.unwrap() > 0 {}
        stream.write_all(answer).await.unwrap();
        stream.shutdown().await.unwrap();
        String::from_utf8_lossy(&received).into_owned()
    });
    (address, serving)
}

/// The status of the first response in `text`.
pub fn status(text: &str) -> u16 {
    let line = text.lines().next().unwrap_or_default();
    let code = line.split(' ').nth(1).and_then(|code| code.parse().ok());
    code.unwrap_or_else(|| panic!("no status in {text:?}"))
}

/// Whether a message is complete; without `Content-Length` it has no body.
fn is_whole_message(text: &str) -> bool {
    let has_length = text.to_ascii_lowercase().contains("\r\ncontent-length:");
    if has_length { is_complete_response(text) } else { text.contains("\r\n\r\n") }
}

/// Whether a response with `Content-Length` is complete.
pub fn is_complete_response(text: &str) -> bool {
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
    let length = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
    });
    length.is_some_and(|length| body.len() >= length)
}
