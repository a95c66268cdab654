//! Tunnels: connections that have switched to another protocol (RFC 9110 §7.8). Checks what clients
//! may request, and copies bytes in both directions.
//!
//! A tunnel starts when the origin responds with 101 to a request for one of the site's protocols.
//! It runs in the task of the client connection and keeps that connection's permit. It releases the
//! origin connection's permit: tunnels last for hours and would starve requests, so
//! `accept.max_tunnels` bounds them instead. It ends when either side closes, after
//! `accept.tunnel_idle_timeout` without a byte, or when the edge drains: a drain has to finish, and
//! a tunnel might never end. Purges do not affect tunnels.
//!
//! Deliberately unsupported: `CONNECT` tunnels, since the client would choose their target; and
//! WebSocket over HTTP/2 (RFC 8441), which `edge/http2` does not announce.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderMap, Method, Request, Version, header};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use meridian_edge_access::limit::in_flight::InFlightPermits;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_upstream::exchange::ConnectionLease;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tracing::{debug, info};

use crate::downstream::record::RequestRecord;

/// Number of idle checks per idle timeout.
const IDLE_CHECKS: u32 = 4;

/// All tunnels of an edge: their limit, their number and their traffic.
#[derive(Debug)]
pub struct Tunnels {
    permits: Arc<Semaphore>,
    limit: usize,
    idle_timeout: Duration,
    /// Bytes transferred: `[from clients, to clients]`.
    pub bytes: [AtomicU64; 2],
}

impl Tunnels {
    pub fn new(limit: u32, idle_timeout: Duration) -> Arc<Self> {
        let limit = limit as usize;
        let permits = Arc::new(Semaphore::new(limit));
        Arc::new(Self { permits, limit, idle_timeout, bytes: Default::default() })
    }

    /// A permit for one more tunnel.
    pub(crate) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    /// Permits in use: by tunnels and by requests for one.
    pub fn in_use(&self) -> u64 {
        self.limit.saturating_sub(self.permits.available_permits()) as u64
    }
}

/// The protocol among `offered` that this request wants to switch to, if any.
pub(crate) fn find_upgrade_protocol<'s>(
    offered: &'s [impl AsRef<str>],
    request: &Request<ClientBody>,
) -> Option<&'s str> {
    let is_upgrade = *request.method() == Method::GET
        && request.version() == Version::HTTP_11
        && request.body().is_end_stream()
        && list_tokens(request.headers(), &header::CONNECTION)
            .any(|option| option.eq_ignore_ascii_case("upgrade"));
    // In the client's order of preference.
    is_upgrade
        .then(|| {
            list_tokens(request.headers(), &header::UPGRADE).find_map(|name| {
                offered
                    .iter()
                    .map(AsRef::<str>::as_ref)
                    .find(|offer| offer.eq_ignore_ascii_case(name))
            })
        })
        .flatten()
}

/// Whether a response switches the connection to `protocol`.
pub(crate) fn is_upgrade_to(headers: &HeaderMap, protocol: &str) -> bool {
    let mut protocols = list_tokens(headers, &header::UPGRADE);
    protocols.next().is_some_and(|name| name.eq_ignore_ascii_case(protocol))
        && protocols.next().is_none()
}

fn list_tokens<'h>(
    headers: &'h HeaderMap,
    name: &header::HeaderName,
) -> impl Iterator<Item = &'h str> + use<'h> {
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

/// The origin's end of a tunnel, passed to the client's end in the 101 response.
#[derive(Clone)]
pub(crate) struct OriginEnd(Arc<Mutex<Option<ConnectionLease>>>);

impl OriginEnd {
    pub(crate) fn new(lease: ConnectionLease) -> Self {
        Self(Arc::new(Mutex::new(Some(lease))))
    }

    /// Creates the tunnel between the client's end and this one.
    pub(crate) fn connect_client(
        &self,
        client: OnUpgrade,
        permit: OwnedSemaphorePermit,
        tunnels: &Arc<Tunnels>,
    ) -> Option<Tunnel> {
        let origin = self.0.lock().take()?;
        let tunnels = Arc::clone(tunnels);
        let ends = TunnelEnds {
            client,
            origin,
            _permit: permit,
            tunnels,
            permits: InFlightPermits::NONE,
            record: None,
        };
        Some(Tunnel(Arc::new(Mutex::new(Some(ends)))))
    }
}

/// A tunnel that starts after its 101 is sent. The response carries it to its connection.
#[derive(Clone)]
pub(crate) struct Tunnel(Arc<Mutex<Option<TunnelEnds>>>);

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tunnel")
    }
}

struct TunnelEnds {
    client: OnUpgrade,
    origin: ConnectionLease,
    _permit: OwnedSemaphorePermit,
    tunnels: Arc<Tunnels>,
    /// The request's concurrency limit permits.
    permits: InFlightPermits,
    record: Option<Box<RequestRecord>>,
}

impl Tunnel {
    /// Holds permits of concurrency limits until the tunnel ends.
    pub(crate) fn hold_permits(&self, permits: InFlightPermits) {
        if let Some(ends) = &mut *self.0.lock() {
            ends.permits = permits;
        }
    }

    /// Counts the request as answered now, and keeps its record until the tunnel ends.
    pub(crate) fn attach_record(&self, mut record: Box<RequestRecord>) {
        record.count_now();
        if let Some(ends) = &mut *self.0.lock() {
            ends.record = Some(record);
        }
    }

    /// Copies bytes in both directions until the end.
    pub(crate) async fn run(self) {
        let ends = self.0.lock().take();
        let Some(TunnelEnds { client, origin, _permit, tunnels, permits: _permits, record }) = ends
        else {
            return;
        };
        let traffic = TunnelTraffic { bytes: Default::default(), record };
        relay(client, origin, &tunnels, &traffic).await;
    }
}

/// The byte counts of one tunnel. Recorded on drop, so also if its connection is aborted.
struct TunnelTraffic {
    /// `[from the client, to the client]`
    bytes: [AtomicU64; 2],
    record: Option<Box<RequestRecord>>,
}

impl TunnelTraffic {
    fn total(&self) -> u64 {
        self.bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }
}

impl Drop for TunnelTraffic {
    fn drop(&mut self) {
        let [_up, down] = &self.bytes;
        if let Some(record) = &mut self.record {
            record.bytes_sent = down.load(Ordering::Relaxed);
        }
    }
}

async fn relay(
    client: OnUpgrade,
    origin: ConnectionLease,
    tunnels: &Tunnels,
    traffic: &TunnelTraffic,
) {
    let Some(origin) = origin.into_http1() else { return };
    let client = match client.await {
        Ok(client) => client,
        Err(error) => return debug!(%error, "tunnel setup failed"),
    };
    let [up, down] = &tunnels.bytes;
    let [tunnel_up, tunnel_down] = &traffic.bytes;
    let mut client =
        CountingStream { io: TokioIo::new(client), total: up, tunnel_total: tunnel_up };
    let mut origin = CountingStream { io: origin, total: down, tunnel_total: tunnel_down };
    tokio::select! {
        result = copy_bidirectional(&mut client, &mut origin) => {
            if let Err(error) = result {
                debug!(%error, "tunnel failed");
            }
        }
        () = wait_until_idle(traffic, tunnels.idle_timeout) => {
            info!(key = "accept.tunnel_idle_timeout", "idle tunnel closed");
        }
    }
}

/// Resolves when no byte was transferred for `idle_timeout`, up to a quarter of it late.
async fn wait_until_idle(traffic: &TunnelTraffic, idle_timeout: Duration) {
    let mut before = 0;
    let mut idle_checks = 0;
    while idle_checks <= IDLE_CHECKS {
        sleep(idle_timeout / IDLE_CHECKS).await;
        let now = traffic.total();
        idle_checks = if now == before { idle_checks + 1 } else { 0 };
        before = now;
    }
}

/// Wraps one end of a tunnel, and counts the bytes read from it.
struct CountingStream<'c, S> {
    io: S,
    total: &'c AtomicU64,
    tunnel_total: &'c AtomicU64,
}

impl<S: AsyncRead + Unpin> AsyncRead for CountingStream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(context, buf);
        let n = (buf.filled().len() - before) as u64;
        self.total.fetch_add(n, Ordering::Relaxed);
        self.tunnel_total.fetch_add(n, Ordering::Relaxed);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountingStream<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
