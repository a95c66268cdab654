//! Requests over HTTP/1.1 and HTTP/2, to `http://` and `https://` URLs.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use meridian_control_tls::config::{H2, HTTP11};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::tls::{self, Stream};
use crate::tokens::add_token;
use crate::wait::{WAIT_TIMEOUT, pause, scaled};

/// Time limit of an exchange, including the body.
const EXCHANGE_PATIENCE: Duration = Duration::from_secs(60);

/// Any error of a request.
pub type ClientError = Box<dyn std::error::Error + Send + Sync>;

/// A keep-alive connection, with one request at a time.
#[derive(Debug)]
pub struct Client {
    scheme: &'static str,
    authority: String,
    sender: Sender,
    /// Drives the connection; ends with the client.
    _connection: JoinSet<()>,
}

#[derive(Debug)]
enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

/// A complete response.
#[derive(Debug, Clone)]
pub struct Reply {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The complete body.
    pub body: Bytes,
}

impl Reply {
    /// The first value of a header, or `None`.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The body as text.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    /// The body as JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    /// The `code` member of a problem response (RFC 9457).
    pub fn problem_code(&self) -> String {
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        self.json().get("code").and_then(|code| code.as_str()).unwrap().to_owned()
    }

    /// Whether a control replica could not decide in time. The request may then be repeated, a write
    /// with the same idempotency key.
    pub fn is_undecided(&self) -> bool {
        let is_problem = self.header("content-type") == Some("application/problem+json");
        is_problem
            && ["no_quorum", "outcome_unknown", "durability_short"].contains(&&*self.problem_code())
    }

    /// The `Cache-Status` header, or an empty string.
    pub fn cache_status(&self) -> &str {
        self.header("cache-status").unwrap_or_default()
    }

    /// All `Cache-Status` headers as one list. The edge nearest to the client is last.
    pub fn cache_statuses(&self) -> String {
        let lines = self.headers.get_all("cache-status").iter();
        lines.map(|line| line.to_str().unwrap()).collect::<Vec<_>>().join(", ")
    }

    /// Whether it was a hit at the edge nearest to the client, not just at a shield or peer.
    pub fn is_hit(&self) -> bool {
        let statuses = self.cache_statuses();
        let nearest = statuses.rsplit(", ").next().unwrap_or_default();
        nearest.split("; ").nth(1) == Some("hit")
    }
}

/// Sends a request to a control replica until its outcome is known.
pub(crate) async fn repeat_until_decided<F>(mut send: impl FnMut() -> F) -> Reply
where
    F: Future<Output = Reply>,
{
    let end = Instant::now() + scaled(WAIT_TIMEOUT);
    loop {
        let reply = send().await;
        if !reply.is_undecided() {
            return reply;
        }
        assert!(Instant::now() < end, "the control plane does not decide: {reply:?}");
        pause(Duration::from_millis(50)).await;
    }
}

impl Client {
    /// Connects for HTTP/1.1; a path in `url` is ignored.
    pub async fn http1(url: &str) -> Result<Self, ClientError> {
        let (authority, _) = split(url);
        Self::http1_over(scheme(url), authority, connect(url, HTTP11).await?).await
    }

    /// Starts HTTP/1.1 over an open stream.
    pub async fn http1_over(
        scheme: &'static str,
        authority: &str,
        stream: impl Stream + 'static,
    ) -> Result<Self, ClientError> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let connection = async { drop(connection.await) };
        Ok(Self::over(scheme, authority, Sender::Http1(sender), connection))
    }

    /// Connects for HTTP/2, in clear text with prior knowledge.
    pub async fn http2(url: &str) -> Result<Self, ClientError> {
        let (authority, _) = split(url);
        Self::http2_over(scheme(url), authority, connect(url, H2).await?).await
    }

    /// Starts HTTP/2 over an open stream.
    pub async fn http2_over(
        scheme: &'static str,
        authority: &str,
        stream: impl Stream + 'static,
    ) -> Result<Self, ClientError> {
        let stream = TokioIo::new(stream);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        let connection = async { drop(connection.await) };
        Ok(Self::over(scheme, authority, Sender::Http2(sender), connection))
    }

    fn over(
        scheme: &'static str,
        authority: &str,
        sender: Sender,
        connection: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let mut tasks = JoinSet::new();
        tasks.spawn(connection);
        Self { scheme, authority: authority.to_owned(), sender, _connection: tasks }
    }

    /// Sends a request and reads the complete response. Its URI is a path; `Host` is added if it is
    /// missing.
    pub async fn send(&mut self, request: Request<Bytes>) -> Result<Reply, ClientError> {
        timeout(scaled(EXCHANGE_PATIENCE), async {
            let (head, body) = self.send_streaming(request).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            Ok(Reply { status: head.status, headers: head.headers, body })
        })
        .await?
    }

    /// Sends a request and reads the response head; the caller reads the body.
    pub async fn send_streaming(
        &mut self,
        request: Request<Bytes>,
    ) -> Result<Response<Incoming>, ClientError> {
        let mut request = request.map(Full::new);
        add_token(&mut request, &self.authority);
        match &mut self.sender {
            Sender::Http1(sender) => {
                if !request.headers().contains_key("host") {
                    let host = self.authority.parse().unwrap();
                    request.headers_mut().insert("host", host);
                }
                sender.ready().await?;
                Ok(sender.send_request(request).await?)
            }
            Sender::Http2(sender) => {
                let path = request.uri().path_and_query().unwrap().clone();
                let uri =
                    http::Uri::builder().scheme(self.scheme).authority(self.authority.as_str());
                *request.uri_mut() = uri.path_and_query(path).build().unwrap();
                sender.ready().await?;
                Ok(sender.send_request(request).await?)
            }
        }
    }

    /// Requests a path over this connection.
    pub async fn get_path(&mut self, path: &str) -> Reply {
        self.send(get(path)).await.unwrap_or_else(|error| panic!("{path}: {error:?}"))
    }

    /// Requests a URL over a new connection.
    pub async fn get(url: &str) -> Reply {
        Self::try_get(url).await.unwrap_or_else(|error| panic!("{url}: {error:?}"))
    }

    /// Like [`Self::get`], for requests that may fail.
    pub async fn try_get(url: &str) -> Result<Reply, ClientError> {
        let (_, path) = split(url);
        Self::http1(url).await?.send(get(path)).await
    }

    /// Requests a URL with these headers.
    pub async fn get_with(url: &str, headers: &[(&str, &str)]) -> Reply {
        Self::request(Method::GET, url, headers, Bytes::new()).await
    }

    /// Sends JSON with PUT, with an optional bearer token.
    pub async fn put_json(url: &str, body: &str, token: Option<&str>) -> Reply {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let mut headers = vec![("content-type", "application/json")];
        headers.extend(bearer.as_deref().map(|bearer| ("authorization", bearer)));
        let body = Bytes::copy_from_slice(body.as_bytes());
        repeat_until_decided(|| Self::request(Method::PUT, url, &headers, body.clone())).await
    }

    /// Sends any request over a new connection.
    pub async fn request(
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Reply {
        let reply = Self::try_request(method, url, headers, body).await;
        reply.unwrap_or_else(|error| panic!("{url}: {error:?}"))
    }

    /// Like [`Self::request`], for requests that may fail.
    pub async fn try_request(
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Reply, ClientError> {
        let (_, path) = split(url);
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(body).unwrap();
        Self::http1(url).await?.send(request).await
    }
}

/// Builds a GET request for a path.
pub fn get(path: &str) -> Request<Bytes> {
    Request::get(path).body(Bytes::new()).unwrap()
}

/// The value of a metric at this listener, summed over its labels.
pub async fn metric(listener: &str, name: &str) -> f64 {
    let reply = Client::get(&format!("{listener}/metrics")).await;
    let lines = reply
        .text()
        .lines()
        .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' '])));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// Splits `http://host:port/path` into authority and path.
fn split(url: &str) -> (&str, &str) {
    let rest = url.split_once("://").unwrap_or_else(|| panic!("{url} is no URL")).1;
    match rest.find('/') {
        Some(at) => rest.split_at(at),
        None => (rest, "/"),
    }
}

fn scheme(url: &str) -> &'static str {
    if url.starts_with("https:") { "https" } else { "http" }
}

async fn connect(url: &str, protocol: &[u8]) -> Result<Box<dyn Stream>, ClientError> {
    let (authority, _) = split(url);
    let server = format!("{}://{authority}", scheme(url));
    Ok(timeout(scaled(EXCHANGE_PATIENCE), tls::connect(&server, &[protocol])).await??)
}
