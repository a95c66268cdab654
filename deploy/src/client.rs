//! A small HTTP client for the control API and for admin listeners.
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
    ACCEPT, AUTHORIZATION, CONTENT_RANGE, CONTENT_TYPE, ETAG, HOST, HeaderName, IF_MATCH,
    USER_AGENT,
};
use http::{HeaderMap, Method, Request, StatusCode};
use meridian_control_node::client::{CallError, Connection, Trusted};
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
pub(crate) static TARGET_AUTHORITY: OnceLock<Trusted> = OnceLock::new();

/// What `https` URLs of nodes have to prove, if the environment names an authority.
pub(crate) fn authority() -> Result<Option<Trusted>, String> {
    if let Some(trusted) = TARGET_AUTHORITY.get() {
        return Ok(Some(trusted.clone()));
    }
    let read = env::var_os(AUTHORITY).map(|file| Trusted::read(file.as_ref()));
    read.transpose().map_err(|error| format!("{AUTHORITY}: {error}"))
}

/// Makes repeated requests take effect only once.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The required consistency of an answer.
const CONSISTENCY: HeaderName = HeaderName::from_static("consistency");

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
    trusted: Option<Trusted>,
    limit: Duration,
    largest: usize,
}

#[derive(Debug, Clone)]
struct Ask<'a> {
    method: Method,
    target: &'a str,
    body: Bytes,
    /// An additional header field.
    field: Option<(HeaderName, &'a str)>,
    /// Fields that describe the body, if it is not JSON.
    content: Option<&'a HeaderMap>,
}

impl<'a> Ask<'a> {
    fn of(method: Method, target: &'a str) -> Self {
        Self { method, target, body: Bytes::new(), field: None, content: None }
    }
}

/// A complete answer.
#[derive(Debug)]
struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Answer {
    fn etag(&self) -> Option<String> {
        let tag = self.headers.get(ETAG)?.to_str().ok()?;
        Some(tag.to_owned())
    }
}

impl Client {
    /// A client for the listener at `url`, with the bearer token `token` if there is one.
    pub(crate) fn new(url: &str, token: Option<String>) -> Result<Self, ClientError> {
        let base =
            Base::parse(url).map_err(|rule| ClientError::Url { url: url.to_owned(), rule })?;
        let (limit, largest) = (CALL_TIMEOUT, LARGEST_ANSWER);
        Ok(Self {
            base,
            others: Vec::new(),
            token,
            challenge_token: None,
            role: NodeRole::Control,
            site: None,
            trusted: None,
            limit,
            largest,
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
        let roots = ca.map_or_else(roots::system, roots::file);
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
        let base =
            Base::parse(url).map_err(|rule| ClientError::Url { url: url.to_owned(), rule })?;
        self.others.push(base);
        Ok(self)
    }

    /// Repeats a request with `token` if the node answers 401.
    #[must_use]
    pub(crate) fn when_challenged(self, token: Option<String>) -> Self {
        Self { challenge_token: token, ..self }
    }

    /// Sets the cluster CA for an `https` URL.
    #[must_use]
    pub(crate) fn trusting(self, trusted: Trusted) -> Self {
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
        let answer = self.success(Ask::of(Method::GET, target)).await?;
        self.json(target, &answer.body)
    }

    /// The same for the state of edges. Prefers the state of a quorum, and falls back to that of a
    /// single replica, which is more useful to a person than none.
    pub(crate) async fn get_edge_state<T: DeserializeOwned>(
        &self,
        target: &str,
    ) -> Result<T, ClientError> {
        match self.get(target).await {
            Err(error) if error.is_of_minority() => {
                let ask =
                    Ask { field: Some((CONSISTENCY, "local")), ..Ask::of(Method::GET, target) };
                self.json(target, &self.success(ask).await?.body)
            }
            answer => answer,
        }
    }

    /// `GET target`, as JSON, with its entity tag if it has one.
    pub(crate) async fn get_tagged(
        &self,
        target: &str,
    ) -> Result<(Value, Option<String>), ClientError> {
        let answer = self.success(Ask::of(Method::GET, target)).await?;
        Ok((self.json(target, &answer.body)?, answer.etag()))
    }

    /// `GET target`, as bytes.
    pub(crate) async fn bytes(&self, target: &str) -> Result<Bytes, ClientError> {
        Ok(self.success(Ask::of(Method::GET, target)).await?.body)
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
        let mut ask = Ask::of(Method::PUT, target);
        ask.body = body.to_string().into();
        ask.field = if_match.map(|tag| (IF_MATCH, tag));
        let answer = self.success(ask).await?;
        let reported =
            if answer.body.is_empty() { Value::Null } else { self.json(target, &answer.body)? };
        Ok((reported, answer.etag()))
    }

    /// `DELETE target`, if the current value has the entity tag `if_match`.
    pub(crate) async fn delete_if(
        &self,
        target: &str,
        if_match: Option<&str>,
    ) -> Result<(), ClientError> {
        let field = if_match.map(|tag| (IF_MATCH, tag));
        self.success(Ask { field, ..Ask::of(Method::DELETE, target) }).await.map(drop)
    }

    /// `DELETE target`; returns the answer.
    pub(crate) async fn delete<T: DeserializeOwned>(&self, target: &str) -> Result<T, ClientError> {
        let answer = self.success(Ask::of(Method::DELETE, target)).await?;
        self.json(target, if answer.body.is_empty() { b"null" } else { &answer.body })
    }

    /// `POST target` with a JSON body.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        target: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        let mut ask = Ask::of(Method::POST, target);
        ask.body = serde_json::to_vec(body)
            .map_err(|error| self.unusable(target, error.to_string()))?
            .into();
        let answer = self.success(ask).await?;
        self.json(target, &answer.body)
    }

    /// `GET target` with the consistency `level`; returns the answer and its actual consistency.
    pub(crate) async fn get_at(
        &self,
        target: &str,
        level: &str,
    ) -> Result<(Value, String), ClientError> {
        let mut ask = Ask::of(Method::GET, target);
        ask.field = Some((CONSISTENCY, level));
        let answer = self.success(ask).await?;
        let reported =
            answer.headers.get("meridian-consistency").and_then(|field| field.to_str().ok());
        Ok((self.json(target, &answer.body)?, reported.unwrap_or_default().to_owned()))
    }

    /// `POST target` with a JSON body and the durability `level`.
    pub(crate) async fn post_at(
        &self,
        target: &str,
        body: Bytes,
        level: &str,
    ) -> Result<Value, ClientError> {
        let field = Some((CONSISTENCY, level));
        let answer = self.success(Ask { body, field, ..Ask::of(Method::POST, target) }).await?;
        self.json(target, &answer.body)
    }

    /// `POST target` with a JSON body, which takes effect once per `key`.
    pub(crate) async fn post_once<T: DeserializeOwned>(
        &self,
        target: &str,
        body: Bytes,
        key: &str,
    ) -> Result<T, ClientError> {
        let field = Some((IDEMPOTENCY_KEY, key));
        let answer = self.success(Ask { body, field, ..Ask::of(Method::POST, target) }).await?;
        self.json(target, &answer.body)
    }

    /// `PUT target` with a JSON body, which takes effect once per `key`.
    pub(crate) async fn put_once<T: DeserializeOwned>(
        &self,
        target: &str,
        body: &Value,
        key: &str,
    ) -> Result<T, ClientError> {
        let (body, field) = (body.to_string().into(), Some((IDEMPOTENCY_KEY, key)));
        let answer = self.success(Ask { body, field, ..Ask::of(Method::PUT, target) }).await?;
        self.json(target, &answer.body)
    }

    /// `PUT target` with a part of a content; `range` is its position (RFC 9110 §14.5).
    pub(crate) async fn put_piece(
        &self,
        target: &str,
        piece: Bytes,
        range: &str,
    ) -> Result<(), ClientError> {
        let field = Some((CONTENT_RANGE, range));
        self.success(Ask { body: piece, field, ..Ask::of(Method::PUT, target) }).await.map(drop)
    }

    /// `PUT target` with a content that `fields` describe.
    pub(crate) async fn put_content(
        &self,
        target: &str,
        body: Bytes,
        fields: &HeaderMap,
    ) -> Result<(), ClientError> {
        let content = Some(fields);
        self.success(Ask { body, content, ..Ask::of(Method::PUT, target) }).await.map(drop)
    }

    /// The `Cache-Status` of `GET target`.
    pub(crate) async fn cache_status(&self, target: &str) -> Result<String, ClientError> {
        let answer = self.success(Ask::of(Method::GET, target)).await?;
        let reported = answer.headers.get("cache-status").and_then(|value| value.to_str().ok());
        Ok(reported.unwrap_or_default().to_owned())
    }

    /// The status of `GET target`, and the error detail.
    pub(crate) async fn probe(&self, target: &str) -> Result<(StatusCode, String), ClientError> {
        let answer = self.call(Ask::of(Method::GET, target)).await?;
        Ok((answer.status, problem(&answer.body).1))
    }

    /// Tries the listeners in order until one answers. Stops at an error after which the request
    /// may have taken effect.
    async fn success(&self, ask: Ask<'_>) -> Result<Answer, ClientError> {
        let mut outcome = self.success_here(ask.clone()).await;
        for other in &self.others {
            match &outcome {
                Err(error) if error.others_may_answer(&ask.method) => {}
                _ => break,
            }
            let there = Self { base: other.clone(), others: Vec::new(), ..self.clone() };
            outcome = there.success_here(ask.clone()).await;
        }
        outcome
    }

    async fn success_here(&self, ask: Ask<'_>) -> Result<Answer, ClientError> {
        let url = self.url(ask.target);
        let answer = self.call(ask).await?;
        if answer.status.is_success() {
            return Ok(answer);
        }
        let (code, detail) = problem(&answer.body);
        let violations = violations(&answer.body);
        Err(ClientError::Refused { url, status: answer.status, code, detail, violations })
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
        let Answer { status, headers, body } = self.sent(target, request).await?;
        Ok((status, headers, body))
    }

    async fn call(&self, ask: Ask<'_>) -> Result<Answer, ClientError> {
        let target = ask.target;
        let answer = self.sent(target, self.request(ask.clone())?).await?;
        if answer.status != StatusCode::UNAUTHORIZED || self.challenge_token.is_none() {
            return Ok(answer);
        }
        let again = Self { token: self.challenge_token.clone(), ..self.clone() };
        self.sent(target, again.request(ask)?).await
    }

    async fn sent(&self, target: &str, mut request: Request<Bytes>) -> Result<Answer, ClientError> {
        let (trusted, deadline) = (self.trusted()?, sys::now() + self.limit);
        let method = request.method().clone();
        let span = command_trace::request(&method, request.headers_mut());
        let calling = async {
            let address = self.base.address();
            let mut connection = match (&self.site, trusted) {
                (Some(site), _) => Connection::open_to_server(site, address, deadline).await?,
                (None, None) => Connection::open(address, deadline).await?,
                (None, Some(trusted)) => {
                    Connection::open_as_program(&trusted, self.role, address, deadline).await?
                }
            };
            connection.call(request, self.largest, deadline).await
        };
        let (head, body) = calling.await.map_err(|error| self.failed(target, error))?.into_parts();
        if let Some(mut span) = span {
            span.answered(head.status);
        }
        Ok(Answer { status: head.status, headers: head.headers, body })
    }

    /// What an `https` URL needs: the authority of the cluster.
    fn trusted(&self) -> Result<Option<Trusted>, ClientError> {
        if !self.base.is_https || self.site.is_some() || self.trusted.is_some() {
            return Ok(self.trusted.clone());
        }
        let trusted = authority().map_err(|rule| self.refused(rule))?;
        let rule = || {
            self.refused(format!(
                "https requires the cluster CA: set {AUTHORITY} to the path of its ca.pem"
            ))
        };
        trusted.map(Some).ok_or_else(rule)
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
            CallError::Overdue { .. } => {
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

    fn request(&self, ask: Ask<'_>) -> Result<Request<Bytes>, ClientError> {
        let Ask { method, target, body, field, content } = ask;
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .header(HOST, &self.base.authority)
            .header(ACCEPT, "application/json, application/problem+json, text/plain, */*")
            .header(USER_AGENT, concat!("meridian/", env!("CARGO_PKG_VERSION")));
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        if let Some((name, value)) = field {
            request = request.header(name, value);
        }
        match content {
            Some(fields) => fields.iter().for_each(|(name, value)| {
                let so_far = std::mem::take(&mut request);
                request = so_far.header(name, value);
            }),
            None if body.is_empty() => {}
            None => request = request.header(CONTENT_TYPE, "application/json"),
        }
        request.body(body).map_err(|error| self.invalid(target, &error))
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

/// Code and detail of a problem (RFC 9457), or the start of any other body.
fn problem(body: &[u8]) -> (Option<String>, String) {
    const SHOWN: usize = 200; // enough to recognize an error page
    if let Ok(Value::Object(problem)) = serde_json::from_slice(body) {
        let text = |name| problem.get(name).and_then(Value::as_str).map(str::to_owned);
        if let Some(detail) = text("detail").or_else(|| text("title")) {
            return (text("code"), detail);
        }
    }
    let text = String::from_utf8_lossy(body);
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    (None, line.chars().take(SHOWN).collect())
}

/// The violations of a problem, one line each.
fn violations(body: &[u8]) -> Vec<String> {
    let problem: Value = serde_json::from_slice(body).unwrap_or_default();
    let all = problem.get("violations").and_then(Value::as_array);
    let text = |violation: &Value, name| {
        violation.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let line = |violation: &Value| {
        let (key, value) = (text(violation, "key"), text(violation, "value"));
        let equals = if value.is_empty() { "" } else { " = " };
        let rule = text(violation, "rule");
        if key.is_empty() { rule } else { format!("{key}{equals}{value}: {rule}") }
    };
    all.into_iter().flatten().map(line).collect()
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
    use super::{problem, query_value, violations};

    #[test]
    fn encodes_query_values() {
        assert_eq!(
            query_value("http://a:1/b c?d=1&e#f%20+"),
            "http://a:1/b%20c%3Fd%3D1%26e%23f%2520%2B"
        );
    }

    #[test]
    fn shortens_errors_that_are_not_problems() {
        let body =
            br#"{"title":"Forbidden","code":"forbidden","detail":"scope operate is missing"}"#;
        let want = (Some("forbidden".to_owned()), "scope operate is missing".to_owned());
        assert_eq!(problem(body), want);
        assert_eq!(problem(b"<h1>\n oops</h1>"), (None, "<h1> oops</h1>".to_owned()));
        assert_eq!(problem(b"[1]"), (None, "[1]".to_owned()));
        assert_eq!(violations(b"[1]"), Vec::<String>::new());
        let body = br#"{"violations":[{"key":"a","value":"7","rule":"must be 1"},
            {"key":"b","value":null,"rule":"is required"}]}"#;
        assert_eq!(violations(body), ["a = 7: must be 1", "b: is required"]);
    }
}
