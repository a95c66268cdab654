//! What a node tells the service manager that started it: systemd, or another one with its protocol.
//!
//! A node that does not answer its own health check is silent, and the watchdog
//! (`WatchdogSec`) restarts it.

use std::convert::Infallible;
use std::env;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::StatusCode;
use meridian_control_node::sys::handover::{self, Step};
use sd_notify::NotifyState;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::client::Client;

/// Between two questions whether the node is ready.
const SOON: Duration = Duration::from_millis(50);

/// Tells the service manager when the node whose health listener is at `health` answers `ready`, that it is alive, and
/// when it stops. Never completes.
pub(crate) async fn inform(
    health: SocketAddr,
    ready: &str,
    stop: &CancellationToken,
) -> Infallible {
    if env::var_os("NOTIFY_SOCKET").is_some() {
        handover::wait_for(Step::Accepting).await; // until then the process before speaks for the service
        let health = local(health);
        // The watchdog counts already if the service has been ready before.
        let ready = if handover::has_predecessor() { "/healthz" } else { ready };
        tokio::select! {
            never = while_running(&health, ready) => match never {},
            () = stop.cancelled() => {}
        }
        if !handover::is_replaced() {
            tell(&[NotifyState::Stopping]);
        }
    }
    pending().await
}

/// From now on, the service is that process.
pub(crate) fn follow(process: u32) {
    tell(&[NotifyState::MainPid(process), NotifyState::Status("")]);
}

/// Shows `words` in the status of the service.
pub(crate) fn explain(words: &str) {
    tell(&[NotifyState::Status(words)]);
}

/// The address of a health listener for this machine itself.
pub(crate) fn local(mut health: SocketAddr) -> String {
    match health.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => health.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => health.set_ip(Ipv6Addr::LOCALHOST.into()),
        IpAddr::V4(_) | IpAddr::V6(_) => {}
    }
    format!("http://{health}")
}

async fn while_running(health: &str, ready: &str) -> Infallible {
    let Ok(client) = Client::new(health, None) else { return pending().await };
    while !is_well(&client, ready).await {
        sleep(SOON).await;
    }
    IS_READY.store(true, Ordering::Relaxed);
    tell(&[NotifyState::Ready]);
    let Some(patience) = sd_notify::watchdog_enabled() else {
        return pending().await;
    };
    let client = client.within(patience / 2);
    loop {
        if is_well(&client, "/healthz").await {
            tell(&[NotifyState::Watchdog]);
        }
        sleep(patience / 4).await;
    }
}

async fn is_well(client: &Client, path: &str) -> bool {
    client.probe(path).await.is_ok_and(|(status, _)| status == StatusCode::OK)
}

/// Whether it knows that the node is ready: before that, it must not hear so from a reload.
static IS_READY: AtomicBool = AtomicBool::new(false);

/// Tells the service manager that the node takes over its configuration, until [`reloaded`].
pub(crate) fn reloading() {
    if IS_READY.load(Ordering::Relaxed) {
        let since = NotifyState::monotonic_usec_now();
        tell(&[Some(NotifyState::Reloading), since.ok()].into_iter().flatten().collect::<Vec<_>>());
    }
}

/// The node has done that.
pub(crate) fn reloaded() {
    if IS_READY.load(Ordering::Relaxed) {
        tell(&[NotifyState::Ready]);
    }
}

fn tell(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot reach the service manager");
    }
}

#[cfg(test)]
mod tests {
    use super::local;

    #[test]
    fn asks_itself_on_loopback() {
        let rows = [
            ("0.0.0.0:9081", "http://127.0.0.1:9081"),
            ("[::]:9081", "http://[::1]:9081"),
            ("192.0.2.1:9081", "http://192.0.2.1:9081"),
        ];
        for (listen, want) in rows {
            assert_eq!(local(listen.parse().unwrap()), want);
        }
    }
}
