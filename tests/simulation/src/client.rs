//! Requests over the simulated network, each on a new connection.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use turmoil::net::TcpStream;

/// A complete answer.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Answer {
    /// The body as JSON; null if it is not JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// The code of a problem.
    pub(crate) fn code(&self) -> String {
        self.json()["code"].as_str().unwrap_or_default().to_owned()
    }
}

/// A request and its target.
#[derive(Debug, Clone)]
pub(crate) struct Ask {
    /// `host:port`.
    to: String,
    method: &'static str,
    target: String,
    fields: Vec<(&'static str, String)>,
    body: String,
}

impl Ask {
    pub(crate) fn new(method: &'static str, to: &str, target: impl Into<String>) -> Self {
        let (to, target) = (to.to_owned(), target.into());
        Self { to, method, target, fields: Vec::new(), body: String::new() }
    }

    pub(crate) fn field(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    pub(crate) fn body(mut self, body: &Value) -> Self {
        self.body = body.to_string();
        self
    }

    /// Sends it; `None` without a complete answer within `patience`.
    pub(crate) async fn send(self, patience: Duration) -> Option<Answer> {
        tokio::time::timeout(patience, self.exchange()).await.ok()?
    }

    async fn exchange(self) -> Option<Answer> {
        let stream = TcpStream::connect(self.to.as_str()).await.ok()?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        let mut driver = tokio::task::JoinSet::new();
        driver.spawn(async move { drop(connection.await) });
        let mut request = Request::builder().method(self.method).uri(self.target);
        if self.fields.iter().all(|(name, _)| *name != "host") {
            request = request.header("host", self.to);
        }
        for (name, value) in self.fields {
            request = request.header(name, value);
        }
        let request = request.body(Full::<Bytes>::from(self.body)).ok()?;
        let (head, body) = sender.send_request(request).await.ok()?.into_parts();
        let body = body.collect().await.ok()?.to_bytes();
        Some(Answer { status: head.status.as_u16(), headers: head.headers, body })
    }
}
