//! A client of the control API.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use serde_json::Value;

use crate::client::{Client, ClientError, Reply, repeat_until_decided};
use crate::cluster::Cluster;
use crate::wait::eventually;

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

/// A client of one control replica, with a token that has all scopes.
#[derive(Debug, Clone)]
pub struct Control {
    url: String,
    bearer: String,
}

impl Control {
    /// The first control replica of a cluster.
    pub fn for_cluster(cluster: &Cluster) -> Self {
        let url = cluster.file().controls.first().unwrap().url.clone();
        Self { url, bearer: format!("Bearer {}", cluster.token()) }
    }

    /// The replica at `url`.
    pub fn for_url(url: &str, token: &str) -> Self {
        Self { url: url.to_owned(), bearer: format!("Bearer {token}") }
    }

    /// Every control replica of a cluster.
    pub fn all(cluster: &Cluster) -> Vec<Self> {
        let bearer = format!("Bearer {}", cluster.token());
        let controls = cluster.file().controls.into_iter();
        controls.map(|node| Self { url: node.url, bearer: bearer.clone() }).collect()
    }

    /// Its URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The value of `Authorization` with its token.
    pub fn bearer(&self) -> &str {
        &self.bearer
    }

    /// Whether this replica is at `url`.
    pub fn has_url(&self, url: &str) -> bool {
        self.url == url
    }

    /// Sends any request, with the token.
    pub async fn send(
        &self,
        method: Method,
        target: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Reply, ClientError> {
        let mut all = vec![("authorization", self.bearer.as_str())];
        all.extend(headers);
        Client::try_request(method, &format!("{}{target}", self.url), &all, body.into()).await
    }

    /// Sends a request, and retries it until the outcome is known, as a real client does. A `POST`
    /// gets an idempotency key unless it has one, so that it takes effect once.
    pub async fn call(
        &self,
        method: Method,
        target: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Reply {
        let (key, body) = (generate_key(), body.into());
        let mut headers = headers.to_vec();
        if method == Method::POST && headers.iter().all(|(name, _)| *name != "idempotency-key") {
            headers.push(("idempotency-key", &key));
        }
        let send = || self.send(method.clone(), target, &headers, body.clone());
        repeat_until_decided(|| async { send().await.unwrap() }).await
    }

    /// Sends a purge once, with this `query` string.
    pub async fn try_purge(
        &self,
        order: &Value,
        query: &str,
        key: Option<&str>,
    ) -> Result<Reply, ClientError> {
        let mut headers = JSON.to_vec();
        headers.extend(key.map(|key| ("idempotency-key", key)));
        self.send(Method::POST, &format!("/v1/purges?{query}"), &headers, order.to_string()).await
    }

    /// Sends a purge, which must be accepted, and returns the response body.
    pub async fn purge(&self, order: &Value, query: &str) -> Value {
        let reply =
            self.call(Method::POST, &format!("/v1/purges?{query}"), &JSON, order.to_string()).await;
        assert_eq!(reply.status, 202, "{order}: {}", reply.text());
        reply.json()
    }

    /// Sends a purge, and waits until every edge has applied it.
    pub async fn purge_everywhere(&self, order: &Value) -> Value {
        let receipt = self.purge(order, "ack=effective&timeout=40s").await;
        let edges = receipt.get("edges").unwrap();
        assert_eq!(edges.get("pending"), Some(&Value::Array(Vec::new())), "{receipt}");
        assert_eq!(edges.get("acked"), edges.get("total"), "{receipt}");
        receipt
    }

    /// Sends many purges sequentially over one connection.
    pub async fn purge_sequentially(&self, orders: impl IntoIterator<Item = Value>) {
        let mut client = Client::http1(&self.url).await.unwrap();
        for order in orders {
            let request = Request::post("/v1/purges").header("authorization", &self.bearer);
            let key = generate_key();
            let request =
                request.header("content-type", "application/json").header("idempotency-key", &key);
            let mut reply =
                client.send(request.body(order.to_string().into()).unwrap()).await.unwrap();
            if reply.is_undecided() {
                let headers = [("content-type", "application/json"), ("idempotency-key", &key)];
                reply = self.call(Method::POST, "/v1/purges", &headers, order.to_string()).await;
            }
            assert_eq!(reply.status, 202, "{order}");
        }
    }

    /// One purge with its delivery status.
    pub async fn purge_view(&self, id: &str) -> Value {
        let reply = self.call(Method::GET, &format!("/v1/purges/{id}"), &[], "").await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.json()
    }

    /// Waits until every registered edge has applied a purge.
    pub async fn wait_until_applied(&self, id: &str, deadline: Duration) {
        eventually(format!("purge {id} is applied everywhere"), deadline, async || {
            let view = self.purge_view(id).await;
            let edges = view.get("edges").unwrap();
            (edges.get("acked") == edges.get("total")).then_some(())
        })
        .await;
    }

    /// All purges, oldest first.
    pub async fn history(&self) -> Vec<Value> {
        let mut all = Vec::new();
        let mut query = String::new();
        loop {
            let target = format!("/v1/purges{query}");
            let page = self.call(Method::GET, &target, &[], "").await;
            assert_eq!(page.status, 200, "{}", page.text());
            let page = page.json();
            all.extend(page.get("purges").unwrap().as_array().unwrap().clone());
            match page.get("next").unwrap().as_str() {
                Some(next) => query = format!("?after={next}"),
                None => return all,
            }
        }
    }
}

/// An idempotency key that no other request of this process has.
fn generate_key() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("test-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}
