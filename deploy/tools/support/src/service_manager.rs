//! Notifies the service manager that started the node: systemd, or another one that supports
//! `sd_notify`.
//!
//! A node that fails its own health check sends no keep-alives, so the watchdog (`WatchdogSec`)
//! restarts it.

use std::env;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::StatusCode;
use meridian_config::edge::Edge;
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_node::upgrade::is_restarting;
use meridian_report::client::Client;
use sd_notify::NotifyState;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Notifies the service manager when the path `ready_path` on the listener `health` succeeds, then
/// sends watchdog keep-alives, and reports the stop. Never completes.
pub async fn notify_loop(health: SocketAddr, ready_path: &str, stop: &CancellationToken) -> ! {
    if env::var_os("NOTIFY_SOCKET").is_some() {
        handover::wait_for(Step::Accepting).await; // until then, the old process notifies for the service
        let health = local_url(health);
        // After an upgrade the watchdog is already armed, so do not wait for full readiness.
        let ready_path = if handover::has_predecessor() { "/healthz" } else { ready_path };
        tokio::select! {
            never = report_health(&health, ready_path) => match never {},
            () = stop.cancelled() => {}
        }
        if !handover::is_replaced() && !is_restarting() {
            notify(&[NotifyState::Stopping]);
        }
    }
    pending().await
}

/// Makes `pid` the main process of the service.
pub fn set_main_pid(pid: u32) {
    notify(&[NotifyState::MainPid(pid), NotifyState::Status("")]);
}

/// Shows `status` in the status of the service.
pub fn set_status(status: &str) {
    notify(&[NotifyState::Status(status)]);
}

/// The URL at which this machine reaches a listener; a wildcard address becomes loopback.
pub fn local_url(mut health: SocketAddr) -> String {
    match health.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => health.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => health.set_ip(Ipv6Addr::LOCALHOST.into()),
        IpAddr::V4(_) | IpAddr::V6(_) => {}
    }
    format!("http://{health}")
}

async fn report_health(health: &str, ready_path: &str) -> ! {
    let Ok(client) = Client::new(health, None) else { pending::<!>().await };
    while !is_healthy(&client, ready_path).await {
        sleep(POLL_INTERVAL).await;
    }
    IS_READY.store(true, Ordering::Relaxed);
    notify(&[NotifyState::Ready]);
    let Some(watchdog) = sd_notify::watchdog_enabled() else {
        pending::<!>().await;
    };
    let client = client.with_timeout(watchdog / 2);
    loop {
        if is_healthy(&client, "/healthz").await {
            notify(&[NotifyState::Watchdog]);
        }
        sleep(watchdog / 4).await;
    }
}

async fn is_healthy(client: &Client, path: &str) -> bool {
    client.probe(path).await.is_ok_and(|(status, _)| status == StatusCode::OK)
}

/// Whether readiness has been reported. Before that, a reload must not report it.
static IS_READY: AtomicBool = AtomicBool::new(false);

/// Reports that the node is reloading its configuration, until [`notify_reloaded`].
pub fn notify_reloading() {
    if IS_READY.load(Ordering::Relaxed) {
        let since = NotifyState::monotonic_usec_now();
        notify(
            &[Some(NotifyState::Reloading), since.ok()].into_iter().flatten().collect::<Vec<_>>(),
        );
    }
}

/// Reports that the reload has finished.
pub fn notify_reloaded() {
    if IS_READY.load(Ordering::Relaxed) {
        notify(&[NotifyState::Ready]);
    }
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot reach the service manager");
    }
}

pub fn find_handover_timeout(edge: &Edge) -> Duration {
    let Some(shield) = &edge.shield else { return Duration::ZERO };
    shield.effective_handover_timeout().get().max(meridian_edge::KEEP_ALIVE_TIMEOUT)
}

/// The variable with the directory for a node's state, which systemd and `meridian up` set.
pub const STATE_VARIABLE: &str = "STATE_DIRECTORY";

#[cfg(test)]
mod tests {
    use super::local_url;

    #[test]
    fn asks_itself_on_loopback() {
        let rows = [
            ("0.0.0.0:9081", "http://127.0.0.1:9081"),
            ("[::]:9081", "http://[::1]:9081"),
            ("192.0.2.1:9081", "http://192.0.2.1:9081"),
        ];
        for (listen, want) in rows {
            assert_eq!(local_url(listen.parse().unwrap()), want);
        }
    }
}
