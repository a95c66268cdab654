//! Reuses the connections of [`ApiClient`]s.
//!
//! # Invariants
//! - A connection is not reused after an error or a cancelled call, so a response never belongs to an earlier request.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request, Response};
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::sys;
use parking_lot::Mutex;

use crate::client::{ApiClient, CallError, Connection};

/// Max servers with idle connections.
const MAX_SERVERS: usize = 1_024;

/// When a request that failed on a reused connection is sent again on a new one. The server may have closed the idle
/// connection, or it may have received the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// Never retries. The caller can decide with [`CallError::was_sent`].
    Never,
    /// Retries `GET` and `HEAD` if the connection broke. Other methods always get a new connection.
    SafeMethods,
    /// Retries after any error.
    Always,
}

/// Idle connections, by a key that identifies the server and its TLS settings.
#[derive(Debug)]
pub struct Pool {
    retry: Retry,
    max_per_server: usize,
    idle_timeout: Duration,
    /// Each server's idle connections, oldest first.
    idle: Mutex<BTreeMap<String, Vec<IdleConnection>>>,
}

#[derive(Debug)]
struct IdleConnection {
    connection: Connection,
    since: Instant,
}

impl Default for Pool {
    /// A pool for requests that are safe to send twice.
    fn default() -> Self {
        Self::new(Retry::Always)
    }
}

impl Pool {
    /// Keeps one connection per server, for as long as it stays open.
    pub fn new(retry: Retry) -> Self {
        Self::with_limits(retry, 1, Duration::MAX)
    }

    /// Keeps `max_per_server` connections per server, and reuses those that were idle for less than `idle_timeout`.
    pub fn with_limits(retry: Retry, max_per_server: usize, idle_timeout: Duration) -> Self {
        Self { retry, max_per_server, idle_timeout, idle: Mutex::default() }
    }

    /// Like [`ApiClient::call`], on an idle connection of `key` if there is one.
    ///
    /// # Errors
    /// If there is no response by `deadline`, or it is too large.
    pub fn call<'a>(
        &'a self,
        key: &'a str,
        client: &'a ApiClient,
        request: Request<Bytes>,
        max_size: usize,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Response<Bytes>, CallError>> {
        Box::pin(async move {
            let is_safe = matches!(*request.method(), Method::GET | Method::HEAD);
            let may_reuse = is_safe || self.retry != Retry::SafeMethods;
            if may_reuse && let Some(connection) = self.take(key) {
                if self.retry == Retry::Never {
                    return self.call_on(key, connection, request, max_size, deadline).await;
                }
                match self.call_on(key, connection, request.clone(), max_size, deadline).await {
                    Err(CallError::Broken { .. }) => {}
                    Err(_) if self.retry == Retry::Always => {}
                    result => return result,
                }
            }
            let connection = client.connect(deadline).await?;
            self.call_on(key, connection, request, max_size, deadline).await
        })
    }

    /// Closes the idle connections of `key`.
    pub fn remove(&self, key: &str) {
        self.idle.lock().remove(key);
    }

    /// Closes all idle connections.
    pub fn clear(&self) {
        self.idle.lock().clear();
    }

    async fn call_on(
        &self,
        key: &str,
        mut connection: Connection,
        request: Request<Bytes>,
        max_size: usize,
        deadline: Instant,
    ) -> Result<Response<Bytes>, CallError> {
        let response = connection.call(request, max_size, deadline).await?;
        self.put(key, connection);
        Ok(response)
    }

    /// Whether `key` has an idle connection.
    pub fn has_idle(&self, key: &str) -> bool {
        self.idle.lock().contains_key(key)
    }

    /// Takes the connection that was idle for longest, so that few calls keep several open.
    pub fn take(&self, key: &str) -> Option<Connection> {
        let now = sys::now();
        let mut servers = self.idle.lock();
        let connections = servers.get_mut(key)?;
        connections.retain(|idle| {
            now.saturating_duration_since(idle.since) < self.idle_timeout
                && idle.connection.is_open()
        });
        let oldest = (!connections.is_empty()).then(|| connections.remove(0));
        if connections.is_empty() {
            servers.remove(key);
        }
        oldest.map(|idle| idle.connection)
    }

    /// Keeps a connection whose last response was read to its end.
    pub fn put(&self, key: &str, connection: Connection) {
        let mut servers = self.idle.lock();
        if servers.len() >= MAX_SERVERS || !connection.is_open() {
            // Evicts servers whose connections are all closed: `take` may never be called for them
            // again.
            servers.retain(|_, all| all.iter().any(|idle| idle.connection.is_open()));
            return;
        }
        let connections = servers.entry(key.to_owned()).or_default();
        connections.push(IdleConnection { connection, since: sys::now() });
        if connections.len() > self.max_per_server {
            connections.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_connection_to_another_node_is_not_used_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = ApiClient::plain(&listener.local_addr().unwrap().to_string());
        // Each connection leads to another node, which keeps it open.
        let serving = async {
            for status in [421, 200] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let response = format!("HTTP/1.1 {status} \r\nContent-Length: 0\r\n\r\n");
                while stream.read(&mut [0; 1_024]).await.is_ok_and(|length| length > 0) {
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            }
        };
        let calling = async {
            let pool = Pool::new(Retry::Never);
            let deadline = sys::now() + Duration::from_secs(60);
            for want in [421, 200, 200] {
                let calling = pool.call("peer", &client, Request::default(), 0, deadline);
                assert_eq!(calling.await.unwrap().status(), want);
            }
        };
        tokio::join!(serving, calling);
    }
}
