//! Keeps an idle connection to each edge, to detect immediately when the edge stops.
//!
//! The control plane detects a dead edge only after `heartbeat_timeout` without a heartbeat. Until
//! then, clients would be redirected to a closed port. So the front door keeps an idle connection
//! to each edge. If that closes and a new one is refused, it stops redirecting clients there.
//!
//! # Invariants
//! - Only a refused connection marks an edge as down: it comes from the edge's own machine.
//!   Timeouts and network errors are left to the control plane.
//! - An edge is marked as refusing only if it has accepted a connection before. A front door that
//!   cannot reach edges at all relies on the control plane alone.
//! - There is one connection per edge, without any data.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::units::{Address, NodeName};
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_control_wire::base_url::BaseUrl;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::state::FrontState;

/// Delay before the next attempt if an edge refuses connections: a restart takes a second.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Initial backoff if an edge closes the connection immediately.
const MIN_BACKOFF: Duration = Duration::from_millis(1);

/// The connect timeout, and the delay after an inconclusive attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps a connection to every edge of `front`, until `stop`.
pub(crate) async fn monitor_edges(front: Arc<FrontState>, stop: CancellationToken) {
    let mut monitors: BTreeMap<NodeName, (BaseUrl, JoinSet<()>)> = BTreeMap::new();
    let forever = async {
        loop {
            let urls = front.edge_urls();
            let outdated = monitors.extract_if(.., |name, (url, _)| urls.get(name) != Some(url));
            for (name, (_, mut task)) in Vec::from_iter(outdated) {
                // Wait for its end. On another thread it could still report that the old address
                // refuses connections, and nothing would correct that while the new one works.
                task.shutdown().await;
                front.set_refusing(&name, false);
            }
            for (name, url) in urls {
                let Some(address) = literal_address(&url) else { continue };
                monitors.entry(name.clone()).or_insert_with(|| {
                    let mut task = JoinSet::new();
                    task.spawn(monitor_edge(Arc::clone(&front), name, address));
                    (url, task)
                });
            }
            front.edges_changed.notified().await;
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// The socket address of a URL whose host is an IP address. Host names are not monitored: they
/// could resolve differently next time.
fn literal_address(url: &BaseUrl) -> Option<Address> {
    let default_port = if url.is_https() { 443 } else { 80 };
    let socket_addr = SocketAddr::new(url.ip()?, url.port().unwrap_or(default_port));
    socket_addr.to_string().parse().ok()
}

/// Keeps a connection to one edge, forever.
async fn monitor_edge(front: Arc<FrontState>, name: NodeName, address: Address) {
    let mut has_connected = false;
    let mut is_down = false;
    let mut backoff = Backoff::new(MIN_BACKOFF, RETRY_DELAY);
    loop {
        match timeout(CONNECT_TIMEOUT, sys::connect(address.as_str())).await {
            Ok(Ok(mut stream)) => {
                // A restarting edge opens its listeners one after the other, so the connection must
                // survive for a moment.
                if is_down && timeout(RETRY_DELAY, stream.read(&mut [0])).await.is_ok() {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                (has_connected, is_down) = (true, false);
                front.set_refusing(&name, false);
                // An edge sends nothing on an idle connection, so any event means that it has
                // closed.
                let connected_at = sys::now();
                drop(stream.read(&mut [0]).await);
                if sys::now().saturating_duration_since(connected_at) < RETRY_DELAY {
                    // The edge closed the connection immediately, so back off: while a process
                    // stops, its listeners close one after the other.
                    sleep(backoff.next_delay()).await;
                } else {
                    backoff.reset();
                }
            }
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused && has_connected => {
                is_down = true;
                front.set_refusing(&name, true);
                sleep(RETRY_DELAY).await;
            }
            Ok(Err(_)) | Err(_) => {
                front.set_refusing(&name, false);
                sleep(CONNECT_TIMEOUT).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::literal_address;

    #[test]
    fn connects_only_to_urls_with_an_address() {
        let rows = [
            ("http://127.0.0.1:8080", Some("127.0.0.1:8080")),
            ("http://192.0.2.1", Some("192.0.2.1:80")),
            ("https://192.0.2.1", Some("192.0.2.1:443")),
            ("http://[::1]", Some("[::1]:80")),
            ("http://[::1]:81", Some("[::1]:81")),
            ("http://fra-1.example:80", None),
        ];
        for (url, want) in rows {
            let got = literal_address(&url.parse().unwrap());
            assert_eq!(got.as_ref().map(|address| address.as_str()), want, "{url}");
        }
    }
}
