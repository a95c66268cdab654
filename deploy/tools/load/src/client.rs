//! A client with one request at a time, on its own HTTP/1.1 connection or on a shared HTTP/2
//! connection.
//!
//! # Invariants
//! - Bodies are counted and discarded, except by [`Client::fetch`].
//! - A request is retried only if a reused connection broke before the first byte of the response:
//!   the server had closed it while idle (RFC 9112 §9.3.1).

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::{Builder, SendRequest};
use http::header::{AUTHORIZATION, HeaderValue, RANGE, USER_AGENT};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, Method, Request, StatusCode, Uri};
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use meridian_control_node::stream::{BufferedSocket, Stream};
use meridian_control_node::sys;
use tokio::sync::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};
use url::Url;

use crate::cache_status::{CacheClaim, CacheStatus, UpstreamClaim};
use crate::endpoint::Endpoint;
use crate::http1::{Connection, ResponseHead, SendError};
use crate::redirects::Redirect;

/// Connect timeout; within a region, connecting takes far less.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// HTTP/2 flow-control windows, per stream and per connection.
const HTTP2_WINDOWS: [u32; 2] = [2 << 20, 5 << 20];

/// Max bytes of a body that [`Client::fetch`] returns.
pub(crate) const MAX_KEPT_BODY: usize = 4 << 20;

/// The headers that differ between the requests of a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestHeaders {
    pub(crate) host: Option<Authority>,
    /// Never empty.
    pub(crate) range: Option<Range<u64>>,
}

impl RequestHeaders {
    fn format_range(&self) -> Option<String> {
        self.range.as_ref().map(|range| format!("bytes={}-{}", range.start, range.end - 1))
    }
}

/// The head of a visitor's request, without its target.
pub(crate) struct BrowserRequest {
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
}

/// Status, size and cache status of a complete response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ResponseSummary {
    pub(crate) status: StatusCode,
    /// Size of the body.
    pub(crate) bytes: u64,
    pub(crate) claim: CacheClaim,
    pub(crate) upstream: Option<UpstreamClaim>,
    /// The whole TTL in seconds, if the headers have it.
    pub(crate) ttl: Option<u32>,
    /// The cache served a stale response.
    pub(crate) stale: bool,
    /// The response is an error from upstream.
    pub(crate) relayed: bool,
    /// The request was retried.
    pub(crate) retried: bool,
    pub(crate) redirect: Option<Redirect>,
}

/// Why a request got no complete response.
#[derive(Debug)]
pub(crate) enum RequestError {
    /// No connection could be opened.
    Connect(io::Error),
    /// The connection broke, or the response was invalid.
    Io(io::Error),
    /// The request timed out.
    Timeout,
}

/// A client of one server.
pub(crate) struct Client {
    server: Endpoint,
    timeout: Duration,
    /// Reused, because resetting a timer is cheaper than creating one.
    timer: Option<Pin<Box<Sleep>>>,
    transport: Transport,
}

enum Transport {
    Http1(Http1Client),
    Http2(SharedHttp2, Authority, HeaderMap),
}

/// A dedicated HTTP/1.1 connection, opened on demand.
struct Http1Client {
    /// `None` before the first request and after errors.
    connection: Option<Connection>,
    method: Method,
    host: HeaderValue,
    /// The header lines after `Host`.
    header_bytes: Vec<u8>,
    /// Buffer for a request.
    request: Vec<u8>,
    keeps_headers: bool,
}

/// An HTTP/2 connection shared by several clients; opened by the first that needs it.
#[derive(Clone, Default)]
pub(crate) struct SharedHttp2(Arc<Mutex<Option<SendRequest<Bytes>>>>);

impl Client {
    /// An HTTP/1.1 client that sends `host` as the `Host` header and connects on demand.
    pub(crate) fn new(server: &Endpoint, host: &HeaderValue, timeout: Duration) -> Self {
        let transport = Transport::Http1(Http1Client::new(host));
        Self { server: server.clone(), timeout, timer: None, transport }
    }

    /// A client that shares a connection; `None` if `host` is not a valid authority.
    pub(crate) fn with_http2(
        server: &Endpoint,
        host: &HeaderValue,
        timeout: Duration,
        connection: SharedHttp2,
    ) -> Option<Self> {
        let transport = Transport::Http2(
            connection,
            Authority::try_from(host.as_bytes()).ok()?,
            HeaderMap::new(),
        );
        Some(Self { server: server.clone(), timeout, timer: None, transport })
    }

    /// Sets further headers of all requests.
    pub(crate) fn with_headers(mut self, headers: &HeaderMap) -> Self {
        match &mut self.transport {
            Transport::Http1(client) => client.set_headers(headers),
            Transport::Http2(_, _, common) => common.clone_from(headers),
        }
        self
    }

    /// The scheme and host of a request with these headers.
    pub(crate) fn find_site(&self, headers: Option<&RequestHeaders>) -> Option<Url> {
        let scheme = if self.server.tls().is_some() { "https" } else { "http" };
        let host = match (headers.and_then(|headers| headers.host.as_ref()), &self.transport) {
            (Some(host), _) | (None, Transport::Http2(_, host, _)) => host.as_str(),
            (None, Transport::Http1(client)) => client.host.to_str().ok()?,
        };
        Url::parse(&format!("{scheme}://{host}/")).ok()
    }

    /// Requests `path` and reads the complete response. Dropping the future cancels the request.
    pub(crate) async fn get(
        &mut self,
        path: &PathAndQuery,
    ) -> Result<ResponseSummary, RequestError> {
        self.get_since(path, None, Instant::now()).await
    }

    /// Like `get`, but counts the timeout from `now`, which saves the caller a second clock read.
    pub(crate) async fn get_since(
        &mut self,
        path: &PathAndQuery,
        headers: Option<&RequestHeaders>,
        now: Instant,
    ) -> Result<ResponseSummary, RequestError> {
        let Some(deadline) = now.checked_add(self.timeout) else {
            return self.exchange(path, headers).await;
        };
        let mut timer = self.timer.take().unwrap_or_else(|| Box::pin(sleep_until(deadline)));
        timer.as_mut().reset(deadline);
        let outcome = tokio::select! {
            biased; // prefer a response that has arrived
            outcome = self.exchange(path, headers) => outcome,
            () = &mut timer => Err(RequestError::Timeout),
        };
        self.timer = Some(timer);
        outcome
    }

    /// Sends a browser's request. Also returns the headers and the start of the body.
    pub(crate) async fn fetch(
        &mut self,
        path: &PathAndQuery,
        request: &BrowserRequest,
    ) -> Result<(ResponseSummary, HeaderMap, Vec<u8>), RequestError> {
        let Transport::Http1(client) = &mut self.transport else {
            return Err(RequestError::Io(io::ErrorKind::Unsupported.into()));
        };
        client.keeps_headers = true;
        client.method.clone_from(&request.method);
        client.set_headers(&request.headers);
        let mut bytes = 0;
        let mut body = Vec::new();
        let collect = |chunk: &[u8]| {
            bytes += chunk.len() as u64;
            body.extend_from_slice(chunk.get(..MAX_KEPT_BODY - body.len()).unwrap_or(chunk));
            Ok(())
        };
        let sending = client.send_get(&self.server, path, None, collect);
        let sent = tokio::time::timeout(self.timeout, sending).await;
        let (mut head, retried) = sent.unwrap_or(Err(RequestError::Timeout))?;
        let headers = *head.headers.take().unwrap_or_default();
        Ok((ResponseSummary::from_head(head, bytes, retried), headers, body))
    }

    async fn exchange(
        &mut self,
        path: &PathAndQuery,
        headers: Option<&RequestHeaders>,
    ) -> Result<ResponseSummary, RequestError> {
        match &mut self.transport {
            Transport::Http1(client) => {
                let mut bytes = 0;
                let count = |chunk: &[u8]| {
                    bytes += chunk.len() as u64;
                    Ok(())
                };
                let (head, retried) = client.send_get(&self.server, path, headers, count).await?;
                Ok(ResponseSummary::from_head(head, bytes, retried))
            }
            Transport::Http2(connection, authority, common) => {
                let scheme = if self.server.tls().is_some() { Scheme::HTTPS } else { Scheme::HTTP };
                let mut target = http::uri::Parts::default();
                target.scheme = Some(scheme);
                let host = headers.and_then(|headers| headers.host.as_ref());
                target.authority = Some(host.unwrap_or(authority).clone());
                target.path_and_query = Some(path.clone());
                let target = Uri::from_parts(target).expect("all three parts are there");
                let sender = connection.sender(&self.server).await?;
                match send_http2(sender, target.clone(), common, headers).await {
                    // The server accepts no more requests on this connection (RFC 9113 §6.8), and
                    // has not processed this one.
                    Err(error) if is_retryable(&error) => {
                        let sender = connection.sender(&self.server).await?;
                        let response = send_http2(sender, target, common, headers)
                            .await
                            .map_err(from_h2_error)?;
                        Ok(ResponseSummary { retried: true, ..response })
                    }
                    outcome => outcome.map_err(from_h2_error),
                }
            }
        }
    }
}

impl Http1Client {
    fn new(host: &HeaderValue) -> Self {
        let mut client = Self {
            connection: None,
            method: Method::GET,
            host: host.clone(),
            header_bytes: Vec::new(),
            request: Vec::new(),
            keeps_headers: false,
        };
        client.set_headers(&HeaderMap::new());
        client
    }

    fn set_headers(&mut self, headers: &HeaderMap) {
        let agent =
            (!headers.contains_key(USER_AGENT)).then_some(("User-Agent", AGENT_NAME.as_bytes()));
        let lines = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        self.header_bytes.clear();
        for (name, value) in agent.into_iter().chain(lines) {
            for part in [b"\r\n", name.as_bytes(), b": ", value] {
                self.header_bytes.extend_from_slice(part);
            }
        }
        self.header_bytes.extend_from_slice(b"\r\n\r\n");
    }

    fn encode_request(&mut self, path: &PathAndQuery, headers: Option<&RequestHeaders>) {
        let target = path.as_str();
        let slash = if target.starts_with('/') { "" } else { "/" }; // for `http://host?query`
        self.request.clear();
        let host = headers.and_then(|headers| headers.host.as_ref());
        let host = host.map_or(self.host.as_bytes(), |host| host.as_str().as_bytes());
        let method = self.method.as_str().as_bytes();
        for part in
            [method, b" ", slash.as_bytes(), target.as_bytes(), b" HTTP/1.1\r\nHost: ", host]
        {
            self.request.extend_from_slice(part);
        }
        if let Some(range) = headers.and_then(RequestHeaders::format_range) {
            self.request.extend_from_slice(b"\r\nRange: ");
            self.request.extend_from_slice(range.as_bytes());
        }
        self.request.extend_from_slice(&self.header_bytes);
    }

    /// Requests `path` and streams the body to the callback. Also returns whether the request was
    /// retried.
    async fn send_get(
        &mut self,
        server: &Endpoint,
        path: &PathAndQuery,
        headers: Option<&RequestHeaders>,
        mut on_chunk: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(ResponseHead, bool), RequestError> {
        self.encode_request(path, headers);
        let mut retried = false;
        // The connection is stored for reuse only after a complete response.
        if let Some(mut reused) = self.connection.take()
            && reused.is_idle()
        {
            match reused.send_request(&self.request, &mut on_chunk).await {
                Ok(head) => {
                    self.connection = Some(reused);
                    return Ok((head, false));
                }
                Err(SendError::IdleClosed) => retried = true,
                Err(SendError::Other(error)) => return Err(RequestError::Io(error)),
            }
        }
        let mut fresh = Connection::new(
            connect(server, HttpVersion::Http1).await.map_err(RequestError::Connect)?,
        );
        fresh.keeps_headers = self.keeps_headers;
        match fresh.send_request(&self.request, on_chunk).await {
            Ok(head) => {
                self.connection = Some(fresh);
                Ok((head, retried))
            }
            Err(SendError::IdleClosed) => {
                Err(RequestError::Io(io::ErrorKind::UnexpectedEof.into()))
            }
            Err(SendError::Other(error)) => Err(RequestError::Io(error)),
        }
    }
}

const AGENT_NAME: &str = concat!("meridian-load/", env!("CARGO_PKG_VERSION"));

impl ResponseSummary {
    const fn new(
        status: StatusCode,
        claimed: CacheStatus,
        redirect: Option<Redirect>,
        bytes: u64,
    ) -> Self {
        let CacheStatus { claim, stale, relayed, upstream, ttl } = claimed;
        Self { status, bytes, claim, upstream, ttl, stale, relayed, retried: false, redirect }
    }

    fn from_head(head: ResponseHead, bytes: u64, retried: bool) -> Self {
        Self { retried, ..Self::new(head.status, head.cache_status, head.redirect, bytes) }
    }
}

impl SharedHttp2 {
    /// The open connection, or a new one.
    async fn sender(&self, server: &Endpoint) -> Result<SendRequest<Bytes>, RequestError> {
        let mut slot = self.0.lock().await; // other clients wait here, so only one connection is opened
        if let Some(sender) = slot.clone()
            && let Ok(sender) = sender.ready().await
        {
            return Ok(sender);
        }
        let stream = connect(server, HttpVersion::Http2).await.map_err(RequestError::Connect)?;
        let mut builder = Builder::new();
        let [stream_window, total_window] = HTTP2_WINDOWS;
        builder.initial_window_size(stream_window).initial_connection_window_size(total_window);
        // Assume the usual stream limit until the server's `SETTINGS` arrive.
        builder.enable_push(false).initial_max_send_streams(100);
        let (sender, driver) = builder.handshake(stream).await.map_err(from_h2_error)?;
        // The connection task ends when the last sender is dropped. Its errors surface through the
        // requests.
        TokioExecutor::new().execute(async move { drop(driver.await) });
        *slot = Some(sender.clone());
        Ok(sender)
    }
}

/// Uses h2 directly: hyper would add a channel and a task to each request.
async fn send_http2(
    mut sender: SendRequest<Bytes>,
    target: Uri,
    common: &HeaderMap,
    headers: Option<&RequestHeaders>,
) -> Result<ResponseSummary, h2::Error> {
    let mut request = Request::new(());
    *request.uri_mut() = target;
    request.headers_mut().clone_from(common);
    request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT_NAME));
    if let Some(Ok(range)) =
        headers.and_then(RequestHeaders::format_range).map(HeaderValue::try_from)
    {
        request.headers_mut().insert(RANGE, range);
    }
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
    let redirect = Redirect::from_response(head.status, || values("location").next());
    let claimed = CacheStatus::from_headers(head.status, values);
    Ok(ResponseSummary::new(head.status, claimed, redirect, bytes))
}

fn is_retryable(error: &h2::Error) -> bool {
    let reason = if error.is_go_away() { Reason::NO_ERROR } else { Reason::REFUSED_STREAM };
    error.reason() == Some(reason)
}

fn from_h2_error(error: h2::Error) -> RequestError {
    RequestError::Io(io::Error::other(error))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HttpVersion {
    Http1,
    Http2,
}

/// Opens a connection without sending a request.
pub(crate) async fn connect(server: &Endpoint, version: HttpVersion) -> io::Result<Stream> {
    let connecting = async {
        let stream = sys::connect(server.address()).await?;
        let Some(tls) = server.tls() else { return Ok(Stream::Plain(stream)) };
        let stream = BufferedSocket::from(stream);
        let tls_stream = match version {
            HttpVersion::Http1 => tls.connect_http1(stream).await,
            HttpVersion::Http2 => tls.connect(stream).await,
        };
        let stream = Stream::from(tls_stream.map_err(io::Error::other)?);
        if version == HttpVersion::Http2 && !stream.is_http2() {
            return Err(io::Error::other("the server has no HTTP/2"));
        }
        Ok(stream)
    };
    match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(connected) => connected,
        Err(elapsed) => Err(io::Error::new(io::ErrorKind::TimedOut, elapsed)),
    }
}

/// Requests `path` from an admin listener: the body of a 200 with at most `limit` bytes, or an
/// error message.
pub(crate) async fn fetch_admin(
    server: &Endpoint,
    path: &PathAndQuery,
    limit: usize,
    timeout: Duration,
) -> Result<Vec<u8>, String> {
    let mut response = fetch_once(server, path, limit, timeout, None).await?;
    if response.0 == StatusCode::UNAUTHORIZED && server.credentials.is_some() {
        response = fetch_once(server, path, limit, timeout, server.credentials.as_deref()).await?;
    }
    match response {
        (StatusCode::OK, body) => Ok(body),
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
    let host = HeaderValue::try_from(server.host()).map_err(|error| error.to_string())?;
    let mut body = Vec::new();
    let mut is_too_long = false;
    let collect = |chunk: &[u8]| {
        body.extend_from_slice(chunk);
        is_too_long = body.len() > limit;
        if is_too_long { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
    };
    let mut client = Http1Client::new(&host);
    if let Some(credentials) = credentials {
        client.set_headers(&HeaderMap::from_iter([(AUTHORIZATION, credentials.clone())]));
    }
    let result = tokio::time::timeout(timeout, client.send_get(server, path, None, collect)).await;
    let result = result.map_err(|_elapsed| format!("no answer within {timeout:?}"))?;
    if is_too_long {
        return Err(format!("the response is larger than {limit} bytes"));
    }
    let (head, _) = result.map_err(|error| error.to_string())?;
    Ok((head.status, body))
}

impl std::fmt::Display for RequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Connect(error) => write!(f, "no connection: {error}"),
            Self::Io(error) => write!(f, "the connection broke: {error}"),
            Self::Timeout => write!(f, "response timed out"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_begin_with_a_slash() {
        let mut own = Http1Client::new(&HeaderValue::from_static("a.example"));
        for (uri, target) in [("http://a.example?b", "/?b"), ("/", "/"), ("/b?c", "/b?c")] {
            own.encode_request(uri.parse::<Uri>().unwrap().path_and_query().unwrap(), None);
            let want = format!(
                "GET {target} HTTP/1.1\r\nHost: a.example\r\nUser-Agent: {AGENT_NAME}\r\n\r\n"
            );
            assert_eq!(str::from_utf8(&own.request).unwrap(), want);
        }
    }
}
