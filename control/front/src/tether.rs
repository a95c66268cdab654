//! Keeps an idle connection to each edge, whose end reveals that the edge has stopped.
//!
//! The control plane detects a dead edge only after `heartbeat_timeout` without a heartbeat. Until then,
//! clients would be redirected to a closed port. So the front door keeps an idle connection to each
//! edge. If that closes and a new one is refused, it stops redirecting clients there.
//!
//! # Invariants
//! - Only a refused connection counts: it comes from the edge's own machine. Silence, timeouts and
//!   network errors are left to the control plane.
//! - An edge only counts as refusing if it has accepted a connection before. A front door that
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
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::door::Door;

/// Pause before the next attempt if an edge refuses connections: a restart takes a second.
const AGAIN: Duration = Duration::from_millis(50);

/// First pause before the next attempt if an edge closed the connection at once.
const SOON: Duration = Duration::from_millis(1);

/// Pause before the next attempt without a clear result, and time limit of a connection attempt.
const LATER: Duration = Duration::from_secs(1);

/// Keeps a connection to every edge of `door`, until `stop`.
pub(crate) async fn hold(door: Arc<Door>, stop: CancellationToken) {
    let mut held: BTreeMap<NodeName, (BaseUrl, AbortHandle)> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let forever = async {
        loop {
            let known = door.whereabouts();
            held.retain(|name, (url, task)| {
                let stays = known.get(name) == Some(url);
                if !stays {
                    task.abort();
                    door.refuses(name, false);
                }
                stays
            });
            for (name, url) in known {
                let Some(address) = address(&url) else { continue };
                held.entry(name.clone()).or_insert_with(|| {
                    let task = tasks.spawn(tether(Arc::clone(&door), name, address));
                    (url, task)
                });
            }
            while tasks.try_join_next().is_some() {}
            door.moved.notified().await;
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// The address in a URL, if it contains one: a name could resolve differently next time.
fn address(url: &BaseUrl) -> Option<Address> {
    let usual = if url.is_https() { 443 } else { 80 };
    let at = SocketAddr::new(url.ip()?, url.port().unwrap_or(usual));
    at.to_string().parse().ok()
}

/// Keeps a connection to one edge, forever.
async fn tether(door: Arc<Door>, name: NodeName, address: Address) {
    let mut proven = false;
    let mut gone = false;
    let mut backoff = Backoff::new(SOON, AGAIN);
    loop {
        match timeout(LATER, sys::connect(address.as_str())).await {
            Ok(Ok(mut stream)) => {
                // A restarting edge opens its listeners one after the other, so the connection must
                // survive for a moment.
                if gone && timeout(AGAIN, stream.read(&mut [0])).await.is_ok() {
                    sleep(AGAIN).await;
                    continue;
                }
                (proven, gone) = (true, false);
                door.refuses(&name, false);
                // An edge sends nothing on an idle connection, so any event means its end.
                let begun = sys::now();
                drop(stream.read(&mut [0]).await);
                if sys::now().saturating_duration_since(begun) < AGAIN {
                    // It accepts and closes connections: while a process stops, its listeners close
                    // one after the other.
                    sleep(backoff.next_delay()).await;
                } else {
                    backoff.reset();
                }
            }
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused && proven => {
                gone = true;
                door.refuses(&name, true);
                sleep(AGAIN).await;
            }
            Ok(Err(_)) | Err(_) => {
                door.refuses(&name, false);
                sleep(LATER).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::address;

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
            let got = address(&url.parse().unwrap());
            assert_eq!(got.as_ref().map(|address| address.as_str()), want, "{url}");
        }
    }
}
