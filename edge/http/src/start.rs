//! Starts and stops the parts of a node.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use meridian_config::control as config;
use meridian_control_node::capacity::count_fitting;
use meridian_control_node::error::NodeError;
use meridian_control_node::open_files;
use meridian_control_node::sys::{self, TcpListener};
use meridian_control_node::tasks::Tasks;
use tokio_util::sync::CancellationToken;

use crate::server::limits::Limits;
use crate::server::service_listener::ListenerConfig;

/// Interval between progress messages during a slow start. `meridian up` waits as long as they
/// arrive.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Awaits `opening`, and logs progress every few seconds.
pub async fn with_progress_log<T>(opening: impl Future<Output = T>) -> T {
    let started_at = sys::now();
    let report = || {
        let seconds = sys::now().saturating_duration_since(started_at).as_secs();
        tracing::info!(target: "starting", "checking its data after a crash: {seconds} s so far");
    };
    with_reports(opening, REPORT_INTERVAL, report).await
}

async fn with_reports<T>(
    opening: impl Future<Output = T>,
    interval: Duration,
    report: impl Fn(),
) -> T {
    let mut opening = pin!(opening);
    loop {
        if let Ok(opened) = tokio::time::timeout(interval, &mut opening).await {
            return opened;
        }
        report();
    }
}

/// Waits for all tasks. The first that ends or panics stops the rest.
pub async fn join_tasks(mut tasks: Tasks, stop: &CancellationToken) -> Result<(), NodeError> {
    let mut outcome = Ok(());
    while let Some(ended) = tasks.join_next().await {
        stop.cancel();
        outcome = outcome.and(ended.map_err(NodeError::TaskFailed));
    }
    outcome
}

/// Binds `address`; `key` is its name in the configuration.
pub async fn listen(
    key: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), NodeError> {
    let to_error = |source| NodeError::Listen { key, address, source };
    let listener = sys::listen(address).await.map_err(to_error)?;
    let bound = listener.local_addr().map_err(to_error)?;
    Ok((listener, bound))
}

/// `limits.max_connections`, or its default. That may still exceed a low open file limit.
pub fn find_max_connections(config: &config::Limits) -> usize {
    match config.max_connections {
        Some(configured) => usize::try_from(configured.get()).unwrap_or(usize::MAX),
        None => count_fitting(128 << 10).min(open_files::limit() / 5).max(4_096),
    }
}

/// The settings of a plaintext listener.
pub fn configure_listener(config: &config::Limits) -> ListenerConfig {
    let timeout = config.header_timeout.get();
    let configured = find_max_connections(config);
    // Use at most a fifth of the open file limit: a front door has several listeners, and a connection
    // to an edge for each client.
    let connections =
        open_files::clamp_to_limit("limits.max_connections", configured, open_files::limit() / 5);
    let limits = Limits {
        head_size: config.max_header_size.to_usize(),
        max_headers: usize::from(config.max_headers.get()),
        streams: config.max_streams.get(),
        head_timeout: timeout,
        idle_timeout: timeout,
        send_timeout: timeout,
        lame_duck: config.lame_duck.get(),
        drain_timeout: config.drain_timeout.get(),
        ..Limits::default()
    };
    ListenerConfig { connections, tls: None, limits }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::Semaphore;

    use super::with_reports;

    #[tokio::test]
    async fn a_long_start_is_reported_again_and_again() {
        let reports = Semaphore::new(0);
        let opening = async { reports.acquire_many(3).await.is_ok() };
        let opened = with_reports(opening, Duration::from_millis(1), || reports.add_permits(1));
        assert_eq!(tokio::time::timeout(Duration::from_secs(20), opened).await, Ok(true));
    }
}
