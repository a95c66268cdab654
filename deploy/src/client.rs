//! The API client as commands use it: with URLs, failover between replicas, and errors for people.
//!
//! Each call opens a new connection, since a command makes only a few calls. With `https`, the node must show a
//! certificate of the cluster: see [`AUTHORITY`].
//!
//! # Invariants
//! - A call has a time limit, by default [`CALL_TIMEOUT`], and one for the size of the answer, by
//!   default [`LARGEST_ANSWER`].

use std::env;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    ACCEPT, AsHeaderName, CONTENT_RANGE, ETAG, HOST, HeaderName, IF_MATCH, USER_AGENT,
};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use meridian_control_node::client::error_body::ErrorBody;
use meridian_control_node::client::request::{BuilderExt, CONSISTENCY};
use meridian_control_node::client::{ApiClient, CallError, ClusterCa};
use meridian_control_node::sys;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::handshake::HandshakeError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_tls::roots;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::base::Base;
use crate::client::error::ClientError;

pub(crate) mod base;
pub(crate) mod command_trace;
pub(crate) mod error;

/// Time limit of a call, including the connection: longer than the nodes' own limits.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest answer: metrics of many sites, explanations of long tables.
const LARGEST_ANSWER: usize = 16 << 20;

/// The environment variable with the path of the cluster's `ca.pem`, for `https` URLs of nodes.
const AUTHORITY: &str = "MERIDIAN_AUTHORITY";

/// The CA in the directory of the cluster that this command uses. It takes precedence.
pub(crate) static TARGET_AUTHORITY: OnceLock<ClusterCa> = OnceLock::new();

/// What `https` URLs of nodes have to prove, if the environment names an authority.
pub(crate) fn authority() -> Result<Option<ClusterCa>, String> {
    if let Some(trusted) = TARGET_AUTHORITY.get() {
        return Ok(Some(trusted.clone()));
    }
    let read = env::var_os(AUTHORITY).map(|file| ClusterCa::read(file.as_ref()));
    read.transpose().map_err(|error| format!("{AUTHORITY}: {error}"))
}

/// Makes repeated requests take effect only once.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// A client for one listener, or for the first of several that answers.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    base: Base,
    /// Listeners to try next, in this order.
    others: Vec<Base>,
    token: Option<String>,
    /// Sent only after a 401, so that nodes which need no token never see it.
    challenge_token: Option<String>,
    /// What the node has to be, if its URL is `https`.
    role: NodeRole,
    /// Set if its URL is `https` and it is no node: what it has to prove.
    site: Option<Connector>,
    /// The cluster CA, in place of that in [`AUTHORITY`].
    trusted: Option<ClusterCa>,
    limit: Duration,
    largest: usize,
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
    pub(crate) fn new(url: &str, token: Option<String>) -> Result<Self, ClientError> {
        Ok(Self {
            base: parse_base(url)?,
            others: Vec::new(),
            token,
            challenge_token: None,
            role: NodeRole::Control,
            site: None,
            trusted: None,
            limit: CALL_TIMEOUT,
            largest: LARGEST_ANSWER,
        })
    }

    /// The same for an edge.
    pub(crate) fn of_edge(url: &str, token: Option<String>) -> Result<Self, ClientError> {
        Ok(Self { role: NodeRole::Edge, ..Self::new(url, token)? })
    }

    /// A client for a web server that is no node. With `https` it proves itself by the authorities in the file
    /// `ca`, or by those that this machine trusts.
    pub(crate) fn of_site(url: &str, ca: Option<&Path>) -> Result<Self, ClientError> {
        let client = Self::new(url, None)?;
        if !client.base.is_https {
            return Ok(client);
        }
        let host = client.base.dial.rsplit_once(':').map_or("", |(host, _port)| host);
        let roots = ca.map_or_else(roots::system_roots, roots::from_file);
        let made = roots.and_then(|roots| for_origins(roots, None, false));
        let made = made.and_then(|config| Connector::new(config, host));
        let site = made.map_err(|error| client.refused(error.to_string()))?;
        Ok(Self { site: Some(site), ..client })
    }

    pub(crate) fn is_https(&self) -> bool {
        self.base.is_https
    }

    fn refused(&self, rule: String) -> ClientError {
        ClientError::Url { url: self.url(""), rule }
    }

    /// Adds another listener, which is used if the earlier ones are unreachable or have no quorum.
    pub(crate) fn or(mut self, url: &str) -> Result<Self, ClientError> {
        self.others.push(parse_base(url)?);
        Ok(self)
    }

    /// Repeats a request with `token` if the node answers 401.
    #[must_use]
    pub(crate) fn when_challenged(self, token: Option<String>) -> Self {
        Self { challenge_token: token, ..self }
    }

    /// Sets the cluster CA for an `https` URL.
    #[must_use]
    pub(crate) fn trusting(self, trusted: ClusterCa) -> Self {
        Self { trusted: Some(trusted), ..self }
    }

    /// Sets the time limit of each call.
    #[must_use]
    pub(crate) fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Sets the size limit of each answer, in bytes.
    #[must_use]
    pub(crate) fn up_to(self, largest: usize) -> Self {
        Self { largest, ..self }
    }

    /// Sets the `Host` of the requests.
    #[must_use]
    pub(crate) fn naming(mut self, host: &str) -> Self {
        host.clone_into(&mut self.base.authority);
        self
    }

    /// `GET target`, as JSON.
    pub(crate) async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T, ClientError> {
        self.fetch_json(Call::new(Method::GET, target)).await
    }

    /// The same for the state of edges. Prefers the state of a quorum, and falls back to that of a
    /// single replica, which is more useful to a person than none.
    pub(crate) async fn get_edge_state<T: DeserializeOwned>(
        &self,
        target: &str,
    ) -> Result<T, ClientError> {
        match self.get(target).await {
            Err(error) if error.is_of_minority() => {
                self.fetch_json(Call::new(Method::GET, target).header(CONSISTENCY, "local")).await
            }
            answer => answer,
        }
    }

    /// `GET target`, as JSON, with its entity tag if it has one.
    pub(crate) async fn get_tagged(
        &self,
        target: &str,
    ) -> Result<(Value, Option<String>), ClientError> {
        let response = self.fetch(Call::new(Method::GET, target)).await?;
        Ok((self.json(target, response.body())?, get_header(&response, ETAG)))
    }

    /// `GET target`, as bytes.
    pub(crate) async fn bytes(&self, target: &str) -> Result<Bytes, ClientError> {
        Ok(self.fetch(Call::new(Method::GET, target)).await?.into_body())
    }

    /// `PUT target` with a JSON body; returns the answer, if it has a body.
    pub(crate) async fn put(&self, target: &str, body: &Value) -> Result<Value, ClientError> {
        Ok(self.put_if(target, body, None).await?.0)
    }

    /// `PUT target` with a JSON body, if the current value has the entity tag `if_match`. Returns
    /// the answer, if it has a body, and the new tag.
    pub(crate) async fn put_if(
        &self,
        target: &str,
        body: &Value,
        if_match: Option<&str>,
    ) -> Result<(Value, Option<String>), ClientError> {
        let call = Call::new(Method::PUT, target).body(body.to_string()).header(IF_MATCH, if_match);
        let response = self.fetch(call).await?;
        Ok((self.json(target, body_or_null(&response))?, get_header(&response, ETAG)))
    }

    /// `DELETE target`, if the current value has the entity tag `if_match`.
    pub(crate) async fn delete_if(
        &self,
        target: &str,
        if_match: Option<&str>,
    ) -> Result<(), ClientError> {
        self.fetch(Call::new(Method::DELETE, target).header(IF_MATCH, if_match)).await.map(drop)
    }

    /// `DELETE target`; returns the answer.
    pub(crate) async fn delete<T: DeserializeOwned>(&self, target: &str) -> Result<T, ClientError> {
        let response = self.fetch(Call::new(Method::DELETE, target)).await?;
        self.json(target, body_or_null(&response))
    }

    /// `POST target` with a JSON body.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        target: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body =
            serde_json::to_vec(body).map_err(|error| self.unusable(target, error.to_string()))?;
        self.fetch_json(Call::new(Method::POST, target).body(body)).await
    }

    /// `GET target` with the consistency `level`; returns the answer and its actual consistency.
    pub(crate) async fn get_at(
        &self,
        target: &str,
        level: &str,
    ) -> Result<(Value, String), ClientError> {
        let response =
            self.fetch(Call::new(Method::GET, target).header(CONSISTENCY, level)).await?;
        let actual = get_header(&response, "meridian-consistency").unwrap_or_default();
        Ok((self.json(target, response.body())?, actual))
    }

    /// `POST target` with a JSON body and the durability `level`.
    pub(crate) async fn post_at(
        &self,
        target: &str,
        body: Bytes,
        level: &str,
    ) -> Result<Value, ClientError> {
        self.fetch_json(Call::new(Method::POST, target).body(body).header(CONSISTENCY, level)).await
    }

    /// `POST target` with a JSON body, which takes effect once per `key`.
    pub(crate) async fn post_once<T: DeserializeOwned>(
        &self,
        target: &str,
        body: Bytes,
        key: &str,
    ) -> Result<T, ClientError> {
        let call = Call::new(Method::POST, target).body(body);
        self.fetch_json(call.header(IDEMPOTENCY_KEY, key)).await
    }

    /// `PUT target` with a JSON body, which takes effect once per `key`.
    pub(crate) async fn put_once<T: DeserializeOwned>(
        &self,
        target: &str,
        body: &Value,
        key: &str,
    ) -> Result<T, ClientError> {
        let call = Call::new(Method::PUT, target).body(body.to_string());
        self.fetch_json(call.header(IDEMPOTENCY_KEY, key)).await
    }

    /// `PUT target` with a part of a content; `range` is its position (RFC 9110 §14.5).
    pub(crate) async fn put_piece(
        &self,
        target: &str,
        piece: Bytes,
        range: &str,
    ) -> Result<(), ClientError> {
        let call = Call::new(Method::PUT, target).body(piece);
        self.fetch(call.header(CONTENT_RANGE, range)).await.map(drop)
    }

    /// `PUT target` with a content that `fields` describe.
    pub(crate) async fn put_content(
        &self,
        target: &str,
        body: Bytes,
        fields: &HeaderMap,
    ) -> Result<(), ClientError> {
        let call = Call::new(Method::PUT, target).body(body);
        self.fetch(Call { content_headers: Some(fields), ..call }).await.map(drop)
    }

    /// The `Cache-Status` of `GET target`.
    pub(crate) async fn cache_status(&self, target: &str) -> Result<String, ClientError> {
        let response = self.fetch(Call::new(Method::GET, target)).await?;
        Ok(get_header(&response, "cache-status").unwrap_or_default())
    }

    /// The status of `GET target`, and the error detail.
    pub(crate) async fn probe(&self, target: &str) -> Result<(StatusCode, String), ClientError> {
        let response = self.send_with_token(&Call::new(Method::GET, target)).await?;
        Ok((response.status(), ErrorBody::parse(response.body()).detail))
    }

    async fn fetch_json<T: DeserializeOwned>(&self, call: Call<'_>) -> Result<T, ClientError> {
        let target = call.target;
        self.json(target, self.fetch(call).await?.body())
    }

    /// Tries the listeners in order until one answers with a success. Stops at an error after which
    /// the request may have taken effect.
    async fn fetch(&self, call: Call<'_>) -> Result<Response<Bytes>, ClientError> {
        let mut result = self.fetch_from_base(&call).await;
        for other in &self.others {
            if !result.as_ref().is_err_and(|error| error.others_may_answer(&call.method)) {
                break;
            }
            let client = Self { base: other.clone(), ..self.clone() };
            result = client.fetch_from_base(&call).await;
        }
        result
    }

    async fn fetch_from_base(&self, call: &Call<'_>) -> Result<Response<Bytes>, ClientError> {
        let response = self.send_with_token(call).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let ErrorBody { code, detail, violations } = ErrorBody::parse(response.body());
        Err(ClientError::Refused { url: self.url(call.target), status, code, detail, violations })
    }

    /// Sends a request of any kind with these fields and `Host`. An answer with an error is one, too.
    pub(crate) async fn exchange(
        &self,
        method: Method,
        target: &str,
        fields: &HeaderMap,
        body: Bytes,
    ) -> Result<(StatusCode, HeaderMap, Bytes), ClientError> {
        let request = Request::builder().method(method).uri(target);
        let request = request.header(HOST, &self.base.authority).body(body);
        let mut request = request.map_err(|error| self.invalid(target, &error))?;
        request.headers_mut().extend(fields.clone());
        let (head, body) = self.send(target, request).await?.into_parts();
        Ok((head.status, head.headers, body))
    }

    async fn send_with_token(&self, call: &Call<'_>) -> Result<Response<Bytes>, ClientError> {
        let request = self.build_request(call, self.token.as_deref())?;
        let response = self.send(call.target, request).await?;
        match self.challenge_token.as_deref() {
            Some(token) if response.status() == StatusCode::UNAUTHORIZED => {
                self.send(call.target, self.build_request(call, Some(token))?).await
            }
            _ => Ok(response),
        }
    }

    async fn send(
        &self,
        target: &str,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>, ClientError> {
        let client = self.build_client()?;
        let method = request.method().clone();
        let span = command_trace::request(&method, request.headers_mut());
        let result = client.call(request, self.largest, sys::now() + self.limit).await;
        let response = result.map_err(|error| self.failed(target, error))?;
        if let Some(mut span) = span {
            span.record_status(response.status());
        }
        Ok(response)
    }

    fn build_client(&self) -> Result<ApiClient, ClientError> {
        let address = self.base.address();
        let trusted = match (&self.site, &self.trusted) {
            (Some(site), _) => return Ok(ApiClient::with_connector(address, site.clone())),
            (None, Some(trusted)) => trusted.clone(),
            (None, None) if !self.base.is_https => return Ok(ApiClient::plain(address)),
            (None, None) => authority().map_err(|rule| self.refused(rule))?.ok_or_else(|| {
                self.refused(format!(
                    "https requires the cluster CA: set {AUTHORITY} to the path of its ca.pem"
                ))
            })?,
        };
        Ok(ApiClient::with_ca(address, trusted, self.role.server_name()))
    }

    fn failed(&self, target: &str, error: CallError) -> ClientError {
        match error {
            CallError::Connect(source) if self.site.is_some() => {
                match source.get_ref().and_then(|why| why.downcast_ref::<HandshakeError>()) {
                    Some(why) => {
                        ClientError::Unproven { url: self.url(""), reason: why.to_string() }
                    }
                    None => ClientError::Unreachable { url: self.url(""), source },
                }
            }
            CallError::Connect(source) => ClientError::Unreachable { url: self.url(""), source },
            CallError::TimedOut { .. } => {
                ClientError::Timeout { url: self.url(""), limit: self.limit }
            }
            CallError::Broken { source, .. } => {
                ClientError::Broken { url: self.url(target), source }
            }
            CallError::TooLarge { limit } => {
                self.unusable(target, format!("longer than {limit} bytes"))
            }
        }
    }

    fn build_request(
        &self,
        call: &Call<'_>,
        token: Option<&str>,
    ) -> Result<Request<Bytes>, ClientError> {
        let mut builder = Request::builder()
            .method(&call.method)
            .uri(call.target)
            .header(HOST, &self.base.authority)
            .header(ACCEPT, "application/json, application/problem+json, text/plain, */*")
            .header(USER_AGENT, concat!("meridian/", env!("CARGO_PKG_VERSION")))
            .bearer_auth(token);
        if let Some((name, value)) = &call.header {
            builder = builder.header(name, *value);
        }
        for (name, value) in call.content_headers.into_iter().flatten() {
            builder = builder.header(name, value);
        }
        let body = call.body.clone();
        let is_json = call.content_headers.is_none() && !body.is_empty();
        let request = if is_json { builder.json_body(body) } else { builder.body(body) };
        request.map_err(|error| self.invalid(call.target, &error))
    }

    fn invalid(&self, target: &str, error: &http::Error) -> ClientError {
        ClientError::Url { url: self.url(target), rule: format!("invalid request target: {error}") }
    }

    fn json<T: DeserializeOwned>(&self, target: &str, body: &[u8]) -> Result<T, ClientError> {
        serde_json::from_slice(body).map_err(|error| self.unusable(target, error.to_string()))
    }

    fn unusable(&self, target: &str, reason: String) -> ClientError {
        ClientError::Unusable { url: self.url(target), reason }
    }

    fn url(&self, target: &str) -> String {
        let scheme = if self.base.is_https { "https" } else { "http" };
        format!("{scheme}://{}{target}", self.base.authority)
    }
}

fn parse_base(url: &str) -> Result<Base, ClientError> {
    Base::parse(url).map_err(|rule| ClientError::Url { url: url.to_owned(), rule })
}

fn get_header(response: &Response<Bytes>, name: impl AsHeaderName) -> Option<String> {
    Some(response.headers().get(name)?.to_str().ok()?.to_owned())
}

fn body_or_null(response: &Response<Bytes>) -> &[u8] {
    if response.body().is_empty() { b"null" } else { response.body() }
}

/// `text` encoded as a value in a query string (RFC 3986 §3.4).
pub(crate) fn query_value(text: &str) -> String {
    let mut value = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~/:".contains(&byte) {
            value.push(char::from(byte));
        } else {
            value.push_str(&format!("%{byte:02X}"));
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::query_value;

    #[test]
    fn encodes_query_values() {
        assert_eq!(
            query_value("http://a:1/b c?d=1&e#f%20+"),
            "http://a:1/b%20c%3Fd%3D1%26e%23f%2520%2B"
        );
    }
}
