//! A client with one request at a time, on its own HTTP/1.1 connection or on a shared HTTP/2 connection.
//!
//! # Invariants
//! - Bodies are counted and discarded.
//! - A request is repeated only if a reused connection broke before the first byte of the answer:
//!   the server had closed it while idle (RFC 9112 §9.3.1).

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::{Builder, SendRequest};
use http::header::{HeaderValue, USER_AGENT};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Request, StatusCode, Uri};
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use meridian_control_node::stream::Stream;
use meridian_control_node::sys;
use tokio::sync::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::cache_status::{Claim, Claimed};
use crate::endpoint::Endpoint;
use crate::http1::{Broken, Connection, Head};

/// Time limit for connecting; within a region it takes far less.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes that a server may send ahead over HTTP/2, on a stream and on a connection.
const WINDOWS: [u32; 2] = [2 << 20, 5 << 20];

/// A complete answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    /// Size of the body.
    pub(crate) bytes: u64,
    pub(crate) claim: Claim,
    /// A stale response was served from the store.
    pub(crate) stale: bool,
    /// It is an error from upstream.
    pub(crate) relayed: bool,
    /// The request was repeated.
    pub(crate) retried: bool,
}

/// Why an answer is incomplete.
#[derive(Debug)]
pub(crate) enum Failure {
    /// No connection could be opened.
    Connect(io::Error),
    /// The connection broke, or the answer was invalid.
    Broken(io::Error),
    /// The time limit was exceeded.
    Timeout,
}

/// A client of one server.
pub(crate) struct Client {
    server: Endpoint,
    timeout: Duration,
    /// Kept, as it is cheaper to move a timer than to start one.
    timer: Option<Pin<Box<Sleep>>>,
    link: Link,
}

enum Link {
    Own(Own),
    Shared(Shared, Authority),
}

/// Its own HTTP/1.1 connection.
struct Own {
    /// `None` before the first request and after errors.
    open: Option<Connection>,
    /// Header lines of every request.
    fields: Vec<u8>,
    /// Buffer for a request.
    request: Vec<u8>,
}

/// An HTTP/2 connection shared by several clients; opened by the first that needs it.
#[derive(Clone, Default)]
pub(crate) struct Shared(Arc<Mutex<Option<SendRequest<Bytes>>>>);

impl Client {
    /// A client that sends `host` in its requests; it connects on demand.
    pub(crate) fn new(server: &Endpoint, host: &HeaderValue, timeout: Duration) -> Self {
        let link = Link::Own(Own::new(host));
        Self { server: server.clone(), timeout, timer: None, link }
    }

    /// A client that shares a connection; `None` if `host` is not a valid authority.
    pub(crate) fn sharing(
        server: &Endpoint,
        host: &HeaderValue,
        timeout: Duration,
        connection: Shared,
    ) -> Option<Self> {
        let link = Link::Shared(connection, Authority::try_from(host.as_bytes()).ok()?);
        Some(Self { server: server.clone(), timeout, timer: None, link })
    }

    /// Requests `path` and reads the complete answer. Dropping the future cancels the request.
    pub(crate) async fn get(&mut self, path: &PathAndQuery) -> Result<Answer, Failure> {
        self.get_since(path, Instant::now()).await
    }

    /// The same for a caller that has just read the clock.
    pub(crate) async fn get_since(
        &mut self,
        path: &PathAndQuery,
        now: Instant,
    ) -> Result<Answer, Failure> {
        let Some(end) = now.checked_add(self.timeout) else { return self.exchange(path).await };
        let mut timer = self.timer.take().unwrap_or_else(|| Box::pin(sleep_until(end)));
        timer.as_mut().reset(end);
        let outcome = tokio::select! {
            biased; // take an answer that has arrived
            outcome = self.exchange(path) => outcome,
            () = &mut timer => Err(Failure::Timeout),
        };
        self.timer = Some(timer);
        outcome
    }

    async fn exchange(&mut self, path: &PathAndQuery) -> Result<Answer, Failure> {
        match &mut self.link {
            Link::Own(own) => {
                let mut bytes = 0;
                let count = |part: &[u8]| {
                    bytes += part.len() as u64;
                    Ok(())
                };
                let (head, retried) = own.ask(&self.server, path, count).await?;
                Ok(Answer::new(head.status, head.claimed, bytes, retried))
            }
            Link::Shared(connection, authority) => {
                let scheme = if self.server.tls().is_some() { Scheme::HTTPS } else { Scheme::HTTP };
                let mut target = http::uri::Parts::default();
                target.scheme = Some(scheme);
                target.authority = Some(authority.clone());
                target.path_and_query = Some(path.clone());
                let target = Uri::from_parts(target).expect("all three parts are there");
                let sender = connection.sender(&self.server).await?;
                match over_http2(sender, target.clone()).await {
                    // The server takes no more requests on this connection (RFC 9113 §6.8), and has not got this one.
                    Err(error) if is_refusal(&error) => {
                        let sender = connection.sender(&self.server).await?;
                        let answer = over_http2(sender, target).await.map_err(broken)?;
                        Ok(Answer { retried: true, ..answer })
                    }
                    outcome => outcome.map_err(broken),
                }
            }
        }
    }
}

impl Own {
    fn new(host: &HeaderValue) -> Self {
        let fields: [&[u8]; 5] = [
            b" HTTP/1.1\r\nHost: ",
            host.as_bytes(),
            b"\r\nUser-Agent: ",
            AGENT.as_bytes(),
            b"\r\n\r\n",
        ];
        Self { open: None, fields: fields.concat(), request: Vec::new() }
    }

    fn write(&mut self, path: &PathAndQuery) {
        let target = path.as_str();
        let slash = if target.starts_with('/') { "" } else { "/" }; // for `http://host?query`
        self.request.clear();
        for part in [b"GET ", slash.as_bytes(), target.as_bytes(), &self.fields] {
            self.request.extend_from_slice(part);
        }
    }

    /// Requests `path` and passes on the body. Also returns whether the request was repeated.
    async fn ask(
        &mut self,
        server: &Endpoint,
        path: &PathAndQuery,
        mut body: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(Head, bool), Failure> {
        self.write(path);
        let mut retried = false;
        // The connection is kept only after a complete answer.
        if let Some(mut kept) = self.open.take()
            && kept.is_free()
        {
            match kept.ask(&self.request, &mut body).await {
                Ok(head) => {
                    self.open = Some(kept);
                    return Ok((head, false));
                }
                Err(Broken::Idle) => retried = true,
                Err(Broken::Other(error)) => return Err(Failure::Broken(error)),
            }
        }
        let mut fresh =
            Connection::new(open(server, Offer::Http1).await.map_err(Failure::Connect)?);
        match fresh.ask(&self.request, body).await {
            Ok(head) => {
                self.open = Some(fresh);
                Ok((head, retried))
            }
            Err(Broken::Idle) => Err(Failure::Broken(io::ErrorKind::UnexpectedEof.into())),
            Err(Broken::Other(error)) => Err(Failure::Broken(error)),
        }
    }
}

const AGENT: &str = concat!("meridian-load/", env!("CARGO_PKG_VERSION"));

impl Answer {
    const fn new(status: StatusCode, claimed: Claimed, bytes: u64, retried: bool) -> Self {
        let Claimed { claim, stale, relayed } = claimed;
        Self { status, bytes, claim, stale, relayed, retried }
    }
}

impl Shared {
    /// The open connection, or a new one.
    async fn sender(&self, server: &Endpoint) -> Result<SendRequest<Bytes>, Failure> {
        let mut open = self.0.lock().await; // others wait for the same connection
        if let Some(sender) = open.clone()
            && let Ok(sender) = sender.ready().await
        {
            return Ok(sender);
        }
        let stream = self::open(server, Offer::Http2).await.map_err(Failure::Connect)?;
        let (mut builder, [of_stream, of_all]) = (Builder::new(), WINDOWS);
        builder.initial_window_size(of_stream).initial_connection_window_size(of_all);
        // As many streams as servers usually allow, until this one has said it.
        builder.enable_push(false).initial_max_send_streams(100);
        let (sender, driver) = builder.handshake(stream).await.map_err(broken)?;
        // Ends when the last sender is dropped; requests see its errors.
        TokioExecutor::new().execute(async move { drop(driver.await) });
        *open = Some(sender.clone());
        Ok(sender)
    }
}

/// Uses h2 itself: hyper would add a channel and a task to each request.
async fn over_http2(mut sender: SendRequest<Bytes>, target: Uri) -> Result<Answer, h2::Error> {
    let mut request = Request::new(());
    *request.uri_mut() = target;
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
    let (response, _) = sender.send_request(request, true)?;
    let (head, mut body) = response.await?.into_parts();
    let mut bytes = 0;
    while let Some(data) = body.data().await {
        let length = data?.len();
        body.flow_control().release_capacity(length)?;
        bytes += length as u64;
    }
    let values =
        |name: &str| head.headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    Ok(Answer::new(head.status, Claimed::of(head.status, values), bytes, false))
}

fn is_refusal(error: &h2::Error) -> bool {
    let reason = if error.is_go_away() { Reason::NO_ERROR } else { Reason::REFUSED_STREAM };
    error.reason() == Some(reason)
}

fn broken(error: h2::Error) -> Failure {
    Failure::Broken(io::Error::other(error))
}

/// The version of HTTP for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Offer {
    Http1,
    Http2,
}

/// Opens a connection without sending a request.
pub(crate) async fn open(server: &Endpoint, offer: Offer) -> io::Result<Stream> {
    let opening = async {
        let stream = sys::connect(server.address()).await?;
        let Some(tls) = server.tls() else { return Ok(Stream::Plain(stream)) };
        let secured = match offer {
            Offer::Http1 => tls.connect_http1(stream).await,
            Offer::Http2 => tls.connect(stream).await,
        };
        let stream = Stream::from(secured.map_err(io::Error::other)?);
        if offer == Offer::Http2 && !stream.is_http2() {
            return Err(io::Error::other("the server has no HTTP/2"));
        }
        Ok(stream)
    };
    match tokio::time::timeout(CONNECT_TIMEOUT, opening).await {
        Ok(connected) => connected,
        Err(elapsed) => Err(io::Error::new(io::ErrorKind::TimedOut, elapsed)),
    }
}

/// Requests `path` from an admin listener: the body of a 200 with at most `limit` bytes, or an
/// error message.
pub(crate) async fn fetch(
    server: &Endpoint,
    path: &PathAndQuery,
    limit: usize,
    timeout: Duration,
) -> Result<Vec<u8>, String> {
    let mut answer = fetch_once(server, path, limit, timeout, None).await?;
    if answer.0 == StatusCode::UNAUTHORIZED && server.credentials.is_some() {
        answer = fetch_once(server, path, limit, timeout, server.credentials.as_deref()).await?;
    }
    match answer {
        (StatusCode::OK, whole) => Ok(whole),
        (other, _) => Err(format!("the response status is {other}")),
    }
}

async fn fetch_once(
    server: &Endpoint,
    path: &PathAndQuery,
    limit: usize,
    timeout: Duration,
    credentials: Option<&HeaderValue>,
) -> Result<(StatusCode, Vec<u8>), String> {
    let host = HeaderValue::try_from(server.address()).map_err(|error| error.to_string())?;
    let (mut whole, mut is_too_long) = (Vec::new(), false);
    let collect = |part: &[u8]| {
        whole.extend_from_slice(part);
        is_too_long = whole.len() > limit;
        if is_too_long { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
    };
    let mut own = Own::new(&host);
    if let Some(credentials) = credentials {
        own.fields.truncate(own.fields.len().saturating_sub(2)); // the empty line
        own.fields.extend([b"Authorization: ", credentials.as_bytes(), b"\r\n\r\n"].concat());
    }
    let asked = tokio::time::timeout(timeout, own.ask(server, path, collect)).await;
    let asked = asked.map_err(|_elapsed| format!("no answer within {timeout:?}"))?;
    if is_too_long {
        return Err(format!("the response is larger than {limit} bytes"));
    }
    let (head, _) = asked.map_err(|failure| failure.to_string())?;
    Ok((head.status, whole))
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Connect(error) => write!(f, "no connection: {error}"),
            Self::Broken(error) => write!(f, "the connection broke: {error}"),
            Self::Timeout => write!(f, "response timed out"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_begin_with_a_slash() {
        let mut own = Own::new(&HeaderValue::from_static("a.example"));
        for (uri, target) in [("http://a.example?b", "/?b"), ("/", "/"), ("/b?c", "/b?c")] {
            own.write(uri.parse::<Uri>().unwrap().path_and_query().unwrap());
            let want =
                format!("GET {target} HTTP/1.1\r\nHost: a.example\r\nUser-Agent: {AGENT}\r\n\r\n");
            assert_eq!(str::from_utf8(&own.request).unwrap(), want);
        }
    }
}
