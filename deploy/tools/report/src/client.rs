//! The client for the APIs of nodes: takes URLs, fails over between replicas, and returns
//! human-readable errors.
//!
//! Each call opens a new connection, unless the client is for polling or has keep-alive. With `https`,
//! the node must present a certificate from the cluster's CA: see `MERIDIAN_AUTHORITY`.
//!
//! # Invariants
//! - Each call has a timeout, by default 5 s, and a max response size, by default
//!   16 MiB.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    ACCEPT, AUTHORIZATION, AsHeaderName, CONTENT_RANGE, ETAG, HOST, HeaderName, IF_MATCH, LOCATION,
    USER_AGENT,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use meridian_control_client::client::error_body::ErrorBody;
use meridian_control_client::client::pool::{Pool, Retry};
use meridian_control_client::client::request::{BuilderExt, CONSISTENCY};
use meridian_control_client::client::{ApiClient, CallError, ClusterCa};
use meridian_control_client::traces;
use meridian_control_client::traces::span::Span;
use meridian_control_node::generated_token::read_named_token;
use meridian_control_node::sys;
use meridian_control_node::tokens::format_bearer;
use meridian_control_node::trace_context::{TraceContext, write_headers};
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::handshake::HandshakeError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_tls::roots;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::uncounted::UNCOUNTED;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use url::Url;

use crate::client::error::ClientError;

pub mod error;
mod probe;

/// Timeout of a call, including connecting; longer than the nodes' own timeouts.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Default max response size. Large enough for the metrics of many sites, and for long
/// explanations.
const MAX_RESPONSE_SIZE: usize = 16 << 20;

/// The environment variable with the path of the cluster's `ca.pem`, for `https` URLs of nodes.
const CA_VARIABLE: &str = "MERIDIAN_AUTHORITY";

/// The CA from the directory of the cluster that this command uses. Takes precedence over
/// `CA_VARIABLE`.
pub static TARGET_CA: OnceLock<ClusterCa> = OnceLock::new();

/// The span of this command, if it is recorded.
pub static COMMAND_SPAN: OnceLock<TraceContext> = OnceLock::new();

/// The CA that verifies nodes with `https` URLs, if the cluster directory or the environment
/// provides one.
pub fn load_cluster_ca() -> Result<Option<ClusterCa>, String> {
    if let Some(ca) = TARGET_CA.get() {
        return Ok(Some(ca.clone()));
    }
    let read = env::var_os(CA_VARIABLE).map(|file| ClusterCa::read(file.as_ref()));
    read.transpose().map_err(|error| format!("{CA_VARIABLE}: {error}"))
}

/// The `User-Agent`, which appears in the logs of nodes.
pub const AGENT: HeaderValue =
    HeaderValue::from_static(concat!("meridian/", env!("CARGO_PKG_VERSION")));

/// Makes repeated requests take effect only once.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Max entries in [`ACCEPTED_TOKENS`].
const MAX_ACCEPTED_TOKENS: usize = 4_096;

/// The idle connections of polling clients. A request with side effects gets a connection of its own.
static POOL: LazyLock<Pool> = LazyLock::new(|| Pool::new(Retry::SafeMethods));

/// For polling clients, the token that a listener has accepted after a 401. The key is its URL and
/// the tokens of the client, so that a reader never sends the token of an operator.
static ACCEPTED_TOKENS: Mutex<BTreeMap<TokenKey, String>> = Mutex::new(BTreeMap::new());

type TokenKey = (String, Option<String>, Vec<String>);

/// The value of `Client::responding` before a probe.
const NOT_PROBED: usize = usize::MAX;

/// A client for one listener, or for the first of several that responds.
#[derive(Debug, Clone)]
pub struct Client {
    base: BaseUrl,
    /// The `Host` of the requests, if it is not that of `base`.
    host: Option<String>,
    /// Listeners to try next, in this order.
    fallbacks: Vec<BaseUrl>,
    /// The position of the listener that is tried first; 0 is `base`. Shared by clones.
    responding: Arc<AtomicUsize>,
    token: Option<String>,
    /// Tokens that are sent in turn, each only after a 401, so that nodes which need none never see
    /// them.
    challenge_tokens: Vec<String>,
    /// The role that the node's certificate must have, if its URL is `https`.
    role: NodeRole,
    /// The TLS connector for an `https` server that is not a cluster node.
    site_tls: Option<Connector>,
    /// The cluster CA. Overrides `MERIDIAN_AUTHORITY`.
    ca: Option<ClusterCa>,
    timeout: Duration,
    max_size: usize,
    is_uncounted: bool,
    is_polling: bool,
    /// The idle connections of a client with keep-alive. Shared by clones.
    pool: Option<Arc<Pool>>,
}

/// What a web server has at a URL.
#[derive(Debug)]
pub enum Document {
    Body(Bytes),
    Moved(Url),
}

/// A request, before it is addressed to one of the listeners.
#[derive(Debug)]
struct Call<'a> {
    method: Method,
    target: &'a str,
    body: Bytes,
    header: Option<(HeaderName, &'a str)>,
    /// Headers that describe the body, if it is not JSON.
    content_headers: Option<&'a HeaderMap>,
}

impl<'a> Call<'a> {
    fn new(method: Method, target: &'a str) -> Self {
        Self { method, target, body: Bytes::new(), header: None, content_headers: None }
    }

    fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    fn header(self, name: HeaderName, value: impl Into<Option<&'a str>>) -> Self {
        Self { header: value.into().map(|value| (name, value)), ..self }
    }
}

impl Client {
    /// A client for the listener at `url`, with the bearer token `token` if there is one.
    pub fn new(url: &str, token: Option<String>) -> Result<Self, ClientError> {
        Ok(Self {
            base: parse_base(url)?,
            host: None,
            fallbacks: Vec::new(),
            responding: Arc::new(AtomicUsize::new(NOT_PROBED)),
            token,
            challenge_tokens: Vec::new(),
            role: NodeRole::Control,
            site_tls: None,
            ca: None,
            timeout: CALL_TIMEOUT,
            max_size: MAX_RESPONSE_SIZE,
            is_uncounted: false,
            is_polling: false,
            pool: None,
        })
    }

    /// Like `new`, for an edge.
    pub fn for_edge(url: &str, token: Option<String>) -> Result<Self, ClientError> {
        Self::for_role(NodeRole::Edge, url, token)
    }

    /// Like `new`, for a node of any role.
    pub fn for_role(role: NodeRole, url: &str, token: Option<String>) -> Result<Self, ClientError> {
        Ok(Self::new(url, token)?.with_role(role))
    }

    /// A client for a web server that is not a cluster node. With `https`, its certificate is
    /// verified with the CAs in the file `ca`, or with those of the system.
    pub fn for_site(url: &str, ca: Option<&Path>) -> Result<Self, ClientError> {
        let client = Self::new(url, None)?;
        if !client.base.is_https() {
            return Ok(client);
        }
        let host = client.base.host();
        let roots = ca.map_or_else(roots::system_roots, roots::from_file);
        let connector = roots.and_then(|roots| for_origins(roots, None, false));
        let connector = connector.and_then(|config| Connector::new(config, host));
        let site_tls = connector.map_err(|error| client.url_error(error.to_string()))?;
        Ok(Self { site_tls: Some(site_tls), ..client })
    }

    pub fn is_https(&self) -> bool {
        self.base.is_https()
    }

    /// Whether `url` has the scheme and the `Host` of this client.
    pub fn is_server_of(&self, url: &Url) -> bool {
        Url::parse(&self.url("/")).is_ok_and(|own| own.origin() == url.origin())
    }

    fn url_error(&self, rule: String) -> ClientError {
        ClientError::Url { url: self.url(""), rule }
    }

    /// Adds another listener, which is used if the earlier ones are unreachable or have no quorum.
    pub fn with_fallback(mut self, url: &str) -> Result<Self, ClientError> {
        self.fallbacks.push(parse_base(url)?);
        Ok(self)
    }

    /// Adds a token with which a request is repeated if the node responds with 401.
    #[must_use]
    pub fn with_challenge_token(mut self, token: Option<String>) -> Self {
        self.challenge_tokens.extend(token);
        self
    }

    /// Sets the role of the node. By default, it is a replica.
    #[must_use]
    pub fn with_role(self, role: NodeRole) -> Self {
        Self { role, ..self }
    }

    /// Sets the cluster CA for an `https` URL.
    #[must_use]
    pub fn with_ca(self, ca: ClusterCa) -> Self {
        Self { ca: Some(ca), ..self }
    }

    /// Sets the timeout of each call.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets the max size of each response, in bytes.
    #[must_use]
    pub fn with_max_size(self, max_size: usize) -> Self {
        Self { max_size, ..self }
    }

    /// Sets whether replicas leave the calls out of their statistics.
    #[must_use]
    pub fn with_uncounted(self, is_uncounted: bool) -> Self {
        Self { is_uncounted, ..self }
    }

    /// For calls that are repeated all the time: they are uncounted, and reuse their connection and
    /// the token that has worked.
    #[must_use]
    pub fn for_polling(self) -> Self {
        Self { is_uncounted: true, is_polling: true, ..self }
    }

    /// Reuses up to `connections`. A request may then be sent twice, so each must be safe to repeat.
    #[must_use]
    pub fn with_keep_alive(self, connections: usize) -> Self {
        let pool = Pool::with_limits(Retry::Always, connections, Duration::MAX);
        Self { pool: Some(Arc::new(pool)), ..self }
    }

    /// Connects to `host` in place of its own, at the same port. `Host` and the expected
    /// certificate stay the same.
    pub fn with_server(self, host: &str) -> Result<Self, ClientError> {
        let scheme = if self.is_https() { "https" } else { "http" };
        let address = self.base.address();
        let port = address.rsplit(':').next().unwrap_or_default();
        let base = parse_base(&format!("{scheme}://{host}:{port}"))?;
        Ok(Self { host: Some(self.host().to_owned()), base, ..self })
    }

    /// Sets the `Host` of the requests.
    #[must_use]
    pub fn with_host(self, host: &str) -> Self {
        Self { host: Some(host.to_owned()), ..self }
    }

    fn host(&self) -> &str {
        self.host.as_deref().unwrap_or(self.base.authority())
    }

    /// `GET target`, as JSON.
    pub async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T, ClientError> {
        self.fetch_json(Call::new(Method::GET, target)).await
    }

    /// Like `get`, from the state of one replica, which needs no quorum.
    pub async fn get_local<T: DeserializeOwned>(&self, target: &str) -> Result<T, ClientError> {
        self.fetch_json(Call::new(Method::GET, target).header(CONSISTENCY, "local")).await
    }

    /// Like `get`, for the state of edges. Prefers a quorum read, and falls back to a local read
    /// from one replica, which is more useful to the user than an error.
    pub async fn get_edge_state<T: DeserializeOwned>(
        &self,
        target: &str,
    ) -> Result<T, ClientError> {
        match self.get(target).await {
            Err(error) if error.is_no_quorum() => self.get_local(target).await,
            response => response,
        }
    }

    /// `GET target`, as JSON, with its entity tag if it has one.
    pub async fn get_with_etag(
        &self,
        target: &str,
    ) -> Result<(Value, Option<String>), ClientError> {
        let response = self.fetch(Call::new(Method::GET, target)).await?;
        Ok((self.parse_json(target, response.body())?, get_header(&response, ETAG)))
    }

    /// `GET target`, as bytes.
    pub async fn get_bytes(&self, target: &str) -> Result<Bytes, ClientError> {
        Ok(self.fetch(Call::new(Method::GET, target)).await?.into_body())
    }

    /// Like `get_bytes`, but a redirect is no error.
    pub async fn get_document(&self, target: &str) -> Result<Document, ClientError> {
        let response = self.send_with_token(&Call::new(Method::GET, target)).await?;
        let location =
            get_header(&response, LOCATION).filter(|_| response.status().is_redirection());
        if let Some(url) =
            location.and_then(|to| Url::parse(&self.url(target)).ok()?.join(&to).ok())
        {
            return Ok(Document::Moved(url));
        }
        Ok(Document::Body(self.check_status(target, response)?.into_body()))
    }

    /// `PUT target` with a JSON body; returns the response body, if there is one.
    pub async fn put(&self, target: &str, body: &Value) -> Result<Value, ClientError> {
        Ok(self.put_if(target, body, None).await?.0)
    }

    /// `PUT target` with a JSON body, if the current value has the entity tag `if_match`. Returns
    /// the response body, if there is one, and the new tag.
    pub async fn put_if(
        &self,
        target: &str,
        body: &Value,
        if_match: Option<&str>,
    ) -> Result<(Value, Option<String>), ClientError> {
        let call = Call::new(Method::PUT, target).body(body.to_string()).header(IF_MATCH, if_match);
        let response = self.fetch(call).await?;
        Ok((self.parse_json(target, body_or_null(&response))?, get_header(&response, ETAG)))
    }

    /// `DELETE target`, if the current value has the entity tag `if_match`.
    pub async fn delete_if(&self, target: &str, if_match: Option<&str>) -> Result<(), ClientError> {
        self.fetch(Call::new(Method::DELETE, target).header(IF_MATCH, if_match)).await.map(drop)
    }

    /// `DELETE target`; returns the response body.
    pub async fn delete<T: DeserializeOwned>(&self, target: &str) -> Result<T, ClientError> {
        let response = self.fetch(Call::new(Method::DELETE, target)).await?;
        self.parse_json(target, body_or_null(&response))
    }

    /// `POST target` with a JSON body.
    pub async fn post<T: DeserializeOwned>(
        &self,
        target: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body =
            serde_json::to_vec(body).map_err(|error| self.body_error(target, error.to_string()))?;
        self.fetch_json(Call::new(Method::POST, target).body(body)).await
    }

    /// `GET target` with the consistency `level`; returns the response body and the
    /// `Meridian-Consistency` header.
    pub async fn get_at_level(
        &self,
        target: &str,
        level: &str,
    ) -> Result<(Value, String), ClientError> {
        let response =
            self.fetch(Call::new(Method::GET, target).header(CONSISTENCY, level)).await?;
        let actual = get_header(&response, "meridian-consistency").unwrap_or_default();
        Ok((self.parse_json(target, response.body())?, actual))
    }

    /// `POST target` with a JSON body and the durability `level`.
    pub async fn post_at_level(
        &self,
        target: &str,
        body: Bytes,
        level: &str,
    ) -> Result<Value, ClientError> {
        self.fetch_json(Call::new(Method::POST, target).body(body).header(CONSISTENCY, level)).await
    }

    /// `POST target` with a JSON body, which takes effect once per `key`.
    pub async fn post_once<T: DeserializeOwned>(
        &self,
        target: &str,
        body: Bytes,
        key: &str,
    ) -> Result<T, ClientError> {
        let call = Call::new(Method::POST, target).body(body);
        self.fetch_json(call.header(IDEMPOTENCY_KEY, key)).await
    }

    /// `PUT target` with a JSON body, which takes effect once per `key`.
    pub async fn put_once<T: DeserializeOwned>(
        &self,
        target: &str,
        body: &Value,
        key: &str,
    ) -> Result<T, ClientError> {
        let call = Call::new(Method::PUT, target).body(body.to_string());
        self.fetch_json(call.header(IDEMPOTENCY_KEY, key)).await
    }

    /// `PUT target` with one chunk of a file; `range` is its position (RFC 9110 §14.5).
    pub async fn put_range(
        &self,
        target: &str,
        chunk: Bytes,
        range: &str,
    ) -> Result<(), ClientError> {
        let call = Call::new(Method::PUT, target).body(chunk);
        self.fetch(call.header(CONTENT_RANGE, range)).await.map(drop)
    }

    /// `PUT target` with a body that `headers` describe.
    pub async fn put_content(
        &self,
        target: &str,
        body: Bytes,
        headers: &HeaderMap,
    ) -> Result<(), ClientError> {
        let call = Call::new(Method::PUT, target).body(body);
        self.fetch(Call { content_headers: Some(headers), ..call }).await.map(drop)
    }

    /// This edge's entry in the `Cache-Status` of `GET target`.
    pub async fn cache_status(&self, target: &str) -> Result<String, ClientError> {
        let response = self.fetch(Call::new(Method::GET, target)).await?;
        // The entries of an owner or a shield come first, and a cached copy keeps them.
        let own = response.headers().get_all("cache-status").iter().next_back();
        Ok(own.and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned())
    }

    /// The status of `GET target`, and the error detail.
    pub async fn probe(&self, target: &str) -> Result<(StatusCode, String), ClientError> {
        let response = self.send_with_token(&Call::new(Method::GET, target)).await?;
        Ok((response.status(), ErrorBody::parse(response.body()).detail))
    }

    async fn fetch_json<T: DeserializeOwned>(&self, call: Call<'_>) -> Result<T, ClientError> {
        let target = call.target;
        self.parse_json(target, self.fetch(call).await?.body())
    }

    /// Tries the listeners in order until a call succeeds. Stops at an error after which the
    /// request may have taken effect. If all fail, the error is that of a running replica, and a
    /// missing quorum if one has reported that.
    async fn fetch(&self, call: Call<'_>) -> Result<Response<Bytes>, ClientError> {
        let listeners = self.order_listeners().await?;
        let mut result = listeners.first().unwrap_or(self).fetch_from_base(&call).await;
        if result.as_ref().is_err_and(ClientError::is_retryable) {
            self.responding.store(NOT_PROBED, Ordering::Relaxed);
        }
        for client in listeners.iter().skip(1) {
            if !result.as_ref().is_err_and(|error| error.allows_failover(&call.method)) {
                break;
            }
            let lacks_quorum = result.as_ref().is_err_and(ClientError::is_no_quorum);
            match client.fetch_from_base(&call).await {
                Err(ClientError::Unreachable { .. }) => {}
                Err(error) if lacks_quorum && error.allows_failover(&call.method) => {}
                next => result = next,
            }
        }
        result
    }

    /// A client for each listener, starting with one that responds.
    async fn order_listeners(&self) -> Result<Vec<Self>, ClientError> {
        let mut listeners = vec![self.clone()];
        if self.fallbacks.is_empty() {
            return Ok(listeners);
        }
        for base in &self.fallbacks {
            listeners.push(Self { base: base.clone(), ..self.clone() });
        }
        let mut first = self.responding.load(Ordering::Relaxed);
        if first >= listeners.len() {
            let replicas = listeners.iter().map(Self::build_client).collect::<Result<_, _>>()?;
            first = probe::find_responding(replicas, self.timeout).await.unwrap_or(0);
            self.responding.store(first, Ordering::Relaxed);
        }
        listeners.rotate_left(first);
        Ok(listeners)
    }

    async fn fetch_from_base(&self, call: &Call<'_>) -> Result<Response<Bytes>, ClientError> {
        self.check_status(call.target, self.send_with_token(call).await?)
    }

    /// Turns an error status into an error.
    pub fn check_status(
        &self,
        target: &str,
        response: Response<Bytes>,
    ) -> Result<Response<Bytes>, ClientError> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let ErrorBody { code, detail, violations } = ErrorBody::parse(response.body());
        let url = self.url(target);
        Err(ClientError::Rejected { url, role: self.role, status, code, detail, violations })
    }

    /// Sends an arbitrary request with these headers and `Host`. Error statuses are returned as
    /// responses.
    pub async fn exchange(
        &self,
        method: Method,
        target: &str,
        extra: &HeaderMap,
        body: Bytes,
    ) -> Result<(StatusCode, HeaderMap, Bytes), ClientError> {
        let request = Request::builder().method(method).uri(target);
        let request = request.header(HOST, self.host()).body(body);
        let mut request = request.map_err(|error| self.invalid_target(target, &error))?;
        request.headers_mut().extend(extra.clone());
        let (head, body) = self.send(request).await?.into_parts();
        Ok((head.status, head.headers, body))
    }

    async fn send_with_token(&self, call: &Call<'_>) -> Result<Response<Bytes>, ClientError> {
        self.send_to_api(&self.build_request(call)?).await
    }

    /// Sends `request` with the token that the node accepts. Error statuses are returned as responses.
    pub async fn send_to_api(
        &self,
        request: &Request<Bytes>,
    ) -> Result<Response<Bytes>, ClientError> {
        let key = (self.url(""), self.token.clone(), self.challenge_tokens.clone());
        let accepted = ACCEPTED_TOKENS.lock().get(&key).cloned();
        if let Some(token) = accepted {
            let response = self.send_as(request, Some(&token)).await?;
            if response.status() != StatusCode::UNAUTHORIZED {
                return Ok(response);
            }
            ACCEPTED_TOKENS.lock().remove(&key);
        }
        let mut response = self.send_as(request, self.token.as_deref()).await?;
        let mut last_token = None;
        for token in &self.challenge_tokens {
            if response.status() != StatusCode::UNAUTHORIZED {
                break;
            }
            response = self.send_as(request, Some(token)).await?;
            last_token = Some(token.clone());
        }
        if let Some(token) = self.read_generated_token(&response) {
            response = self.send_as(request, Some(&token)).await?;
            last_token = Some(token);
        }
        let mut accepted = ACCEPTED_TOKENS.lock();
        if self.is_polling
            && response.status() != StatusCode::UNAUTHORIZED
            && accepted.len() < MAX_ACCEPTED_TOKENS
        {
            accepted.extend(last_token.map(|token| (key, token)));
        }
        Ok(response)
    }

    async fn send_as(
        &self,
        request: &Request<Bytes>,
        token: Option<&str>,
    ) -> Result<Response<Bytes>, ClientError> {
        let mut request = request.clone();
        let headers = request.headers_mut();
        headers.insert(USER_AGENT, AGENT);
        if self.is_uncounted {
            headers.insert(UNCOUNTED, HeaderValue::from_static("yes"));
        }
        if let Some(token) = token {
            let invalid =
                || self.url_error("the token has a character that no header allows".to_owned());
            headers.insert(AUTHORIZATION, format_bearer(token).ok_or_else(invalid)?);
        }
        self.send(request).await
    }

    /// The token that this node has generated, if this account can read it.
    pub async fn find_generated_token(&self) -> Option<String> {
        let call = Call::new(Method::GET, "/v1/status");
        let response = self.send_as(&self.build_request(&call).ok()?, None).await.ok()?;
        self.read_generated_token(&response)
    }

    fn read_generated_token(&self, response: &Response<Bytes>) -> Option<String> {
        if response.status() != StatusCode::UNAUTHORIZED {
            return None;
        }
        read_named_token(&self.base.address(), response.headers())
    }

    /// Whether the listener accepts connections.
    pub async fn is_reachable(&self) -> bool {
        let Ok(client) = self.build_client() else { return false };
        client.connect(sys::now() + self.timeout).await.is_ok()
    }

    /// Sends `request` as it is, without a token. Error statuses are returned as responses.
    pub async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, ClientError> {
        let target = request.uri().to_string();
        let client = self.build_client()?;
        let method = request.method().clone();
        let span = start_request_span(&method, request.headers_mut());
        let deadline = sys::now() + self.timeout;
        let pool = if self.is_polling { Some(&*POOL) } else { self.pool.as_deref() };
        let result = match pool {
            Some(pool) => pool.call(&self.url(""), &client, request, self.max_size, deadline).await,
            None => client.call(request, self.max_size, deadline).await,
        };
        let response = result.map_err(|error| self.map_call_error(&target, error))?;
        if let Some(mut span) = span {
            span.record_status(response.status());
        }
        Ok(response)
    }

    fn build_client(&self) -> Result<ApiClient, ClientError> {
        let address = &self.base.address();
        let ca = match (&self.site_tls, &self.ca) {
            (Some(site_tls), _) => return Ok(ApiClient::with_connector(address, site_tls.clone())),
            (None, Some(ca)) => ca.clone(),
            (None, None) if !self.base.is_https() => return Ok(ApiClient::plain(address)),
            (None, None) => {
                load_cluster_ca().map_err(|rule| self.url_error(rule))?.ok_or_else(|| {
                    self.url_error(format!(
                        "https requires the cluster CA: set {CA_VARIABLE} to the path of its ca.pem"
                    ))
                })?
            }
        };
        Ok(ApiClient::with_ca(address, ca, self.role.server_name()))
    }

    fn map_call_error(&self, target: &str, error: CallError) -> ClientError {
        match error {
            CallError::Connect(source) if self.site_tls.is_some() => {
                match source.get_ref().and_then(|cause| cause.downcast_ref::<HandshakeError>()) {
                    Some(cause) => {
                        ClientError::Tls { url: self.url(""), reason: cause.to_string() }
                    }
                    None => ClientError::Unreachable { url: self.url(""), source },
                }
            }
            CallError::Connect(source) => ClientError::Unreachable { url: self.url(""), source },
            CallError::TimedOut { .. } => {
                ClientError::Timeout { url: self.url(""), limit: self.timeout }
            }
            CallError::Broken { source, .. } => {
                ClientError::Protocol { url: self.url(target), source }
            }
            CallError::TooLarge { limit } => {
                self.body_error(target, format!("longer than {limit} bytes"))
            }
        }
    }

    fn build_request(&self, call: &Call<'_>) -> Result<Request<Bytes>, ClientError> {
        let mut builder = Request::builder()
            .method(&call.method)
            .uri(call.target)
            .header(HOST, self.host())
            .header(ACCEPT, "application/json, application/problem+json, text/plain, */*");
        if let Some((name, value)) = &call.header {
            builder = builder.header(name, *value);
        }
        for (name, value) in call.content_headers.into_iter().flatten() {
            builder = builder.header(name, value);
        }
        let body = call.body.clone();
        let is_json = call.content_headers.is_none() && !body.is_empty();
        let request = if is_json { builder.json_body(body) } else { builder.body(body) };
        request.map_err(|error| self.invalid_target(call.target, &error))
    }

    fn invalid_target(&self, target: &str, error: &http::Error) -> ClientError {
        ClientError::Url { url: self.url(target), rule: format!("invalid request target: {error}") }
    }

    fn parse_json<T: DeserializeOwned>(&self, target: &str, body: &[u8]) -> Result<T, ClientError> {
        serde_json::from_slice(body).map_err(|error| self.body_error(target, error.to_string()))
    }

    fn body_error(&self, target: &str, reason: String) -> ClientError {
        ClientError::InvalidBody { url: self.url(target), reason }
    }

    fn url(&self, target: &str) -> String {
        let scheme = if self.base.is_https() { "https" } else { "http" };
        format!("{scheme}://{}{target}", self.host())
    }
}

/// Starts the span of a request that changes something, and adds its trace context to `headers`.
fn start_request_span(method: &Method, headers: &mut HeaderMap) -> Option<Span> {
    let command = COMMAND_SPAN.get().filter(|_| *method != Method::GET)?;
    write_headers(headers, *command, None);
    traces::start_client_span(method, headers)
}

fn parse_base(url: &str) -> Result<BaseUrl, ClientError> {
    url.parse().map_err(|rule| ClientError::Url { url: url.to_owned(), rule })
}

fn get_header(response: &Response<Bytes>, name: impl AsHeaderName) -> Option<String> {
    Some(response.headers().get(name)?.to_str().ok()?.to_owned())
}

fn body_or_null(response: &Response<Bytes>) -> &[u8] {
    if response.body().is_empty() { b"null" } else { response.body() }
}

/// `text` encoded as a value in a query string (RFC 3986 §3.4).
pub fn encode_query(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~')
        .remove(b'/')
        .remove(b':');
    utf8_percent_encode(text, ENCODED).to_string()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::encode_query;

    #[test]
    fn encodes_query_values() {
        assert_eq!(
            encode_query("http://a:1/b c?d=1&e#f%20+"),
            "http://a:1/b%20c%3Fd%3D1%26e%23f%2520%2B"
        );
    }

    #[tokio::test]
    async fn only_a_client_with_keep_alive_reuses_its_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let plain = super::Client::new(&format!("http://{}", listener.local_addr().unwrap()), None)
            .unwrap();
        let serve = async {
            for number in 1..10 {
                let (mut stream, _) = listener.accept().await.unwrap();
                let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{number}");
                while stream.read(&mut [0; 4_096]).await.unwrap_or(0) > 0 {
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            }
        };
        let call = async {
            let reusing = plain.clone().with_keep_alive(1);
            let mut connections = Vec::<u8>::new();
            for client in [&plain, &plain, &reusing, &reusing.clone()] {
                connections.push(client.get("/").await.unwrap());
            }
            connections
        };
        tokio::select! {
            () = serve => unreachable!(),
            connections = call => assert_eq!(connections, [1, 2, 3, 3]),
        }
    }
}
