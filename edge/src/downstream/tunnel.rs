//! Tunnels: connections that have switched to another protocol (RFC 9110 §7.8). Checks what clients
//! may request, and copies bytes in both directions.
//!
//! A tunnel starts when the origin answers 101 to a request for one of the site's protocols. It
//! runs in the task of the client connection and keeps its permit. It returns the one at the origin:
//! tunnels last for hours and would starve requests, so `accept.max_tunnels` bounds them instead. It
//! ends when either side closes, after `accept.tunnel_idle_timeout` without a byte, or when the
//! edge drains: a drain has to end, and a tunnel may not. Purges do not affect tunnels.
//!
//! Absent on purpose: `CONNECT` tunnels, since the client would choose their target; and WebSocket
//! over HTTP/2 (RFC 8441), which hyper does not offer by default.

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
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::limit::in_flight::Places;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::downstream::record::Record;
use crate::upstream::exchange::Lease;

/// Checks for idleness per idle timeout.
const LOOKS: u32 = 4;

/// All tunnels of an edge: their limit, their number and their traffic.
#[derive(Debug)]
pub(crate) struct Tunnels {
    places: Arc<Semaphore>,
    limit: usize,
    idle: Duration,
    /// From clients, and to them.
    pub(crate) bytes: [AtomicU64; 2],
}

impl Tunnels {
    pub(crate) fn new(limit: u32, idle: Duration) -> Arc<Self> {
        let limit = limit as usize;
        let places = Arc::new(Semaphore::new(limit));
        Arc::new(Self { places, limit, idle, bytes: Default::default() })
    }

    /// A permit for one more tunnel.
    pub(crate) fn place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.places).try_acquire_owned().ok()
    }

    /// Permits in use: by tunnels and by requests for one.
    pub(crate) fn taken(&self) -> u64 {
        self.limit.saturating_sub(self.places.available_permits()) as u64
    }
}

/// The one of the `offered` protocols that this request wants to switch to, if any.
pub(crate) fn wanted<'s>(
    offered: &'s [impl AsRef<str>],
    request: &Request<ClientBody>,
) -> Option<&'s str> {
    let asks = *request.method() == Method::GET
        && request.version() == Version::HTTP_11
        && request.body().is_end_stream()
        && names(request.headers(), &header::CONNECTION).any(|o| o.eq_ignore_ascii_case("upgrade"));
    // In the client's order of preference.
    asks.then(|| {
        names(request.headers(), &header::UPGRADE).find_map(|name| {
            offered.iter().map(AsRef::<str>::as_ref).find(|offer| offer.eq_ignore_ascii_case(name))
        })
    })
    .flatten()
}

/// Whether a response switches the connection to `protocol`.
pub(crate) fn is_to(answer: &HeaderMap, protocol: &str) -> bool {
    let mut names = names(answer, &header::UPGRADE);
    names.next().is_some_and(|name| name.eq_ignore_ascii_case(protocol)) && names.next().is_none()
}

fn names<'h>(
    headers: &'h HeaderMap,
    name: &header::HeaderName,
) -> impl Iterator<Item = &'h str> + use<'h> {
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

/// The origin's end of a tunnel, passed to the client's end in the 101 response.
#[derive(Clone)]
pub(crate) struct Far(Arc<Mutex<Option<Lease>>>);

impl Far {
    pub(crate) fn new(lease: Lease) -> Self {
        Self(Arc::new(Mutex::new(Some(lease))))
    }

    /// Creates the tunnel between the client's end and this one.
    pub(crate) fn tunnel(
        &self,
        near: OnUpgrade,
        place: OwnedSemaphorePermit,
        tunnels: &Arc<Tunnels>,
    ) -> Option<Tunnel> {
        let far = self.0.lock().take()?;
        let tunnels = Arc::clone(tunnels);
        let ends = Ends { near, far, _place: place, tunnels, places: Places::NONE, record: None };
        Some(Tunnel(Arc::new(Mutex::new(Some(ends)))))
    }
}

/// A tunnel that starts after its 101 is sent. The response carries it to its connection.
#[derive(Clone)]
pub(crate) struct Tunnel(Arc<Mutex<Option<Ends>>>);

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tunnel")
    }
}

struct Ends {
    near: OnUpgrade,
    far: Lease,
    _place: OwnedSemaphorePermit,
    tunnels: Arc<Tunnels>,
    /// Its places in limits of requests in flight.
    places: Places,
    record: Option<Box<Record>>,
}

impl Tunnel {
    /// Keeps places in limits of requests in flight until the end.
    pub(crate) fn keep(&self, places: Places) {
        if let Some(ends) = &mut *self.0.lock() {
            ends.places = places;
        }
    }

    /// Keeps the record of its request until the end. The request is answered now.
    pub(crate) fn record(&self, mut record: Box<Record>) {
        record.count_now();
        if let Some(ends) = &mut *self.0.lock() {
            ends.record = Some(record);
        }
    }

    /// Copies bytes in both directions until the end.
    pub(crate) async fn run(self, stop: &CancellationToken) {
        let ends = self.0.lock().take();
        let Some(Ends { near, far, _place, tunnels, places: _places, record }) = ends else {
            return;
        };
        let moved = Moved { bytes: Default::default(), record };
        tokio::select! {
            () = stop.cancelled() => {}
            () = carry(near, far, &tunnels, &moved) => {}
        }
    }
}

/// What has gone through one tunnel, also if its connection is cut.
struct Moved {
    /// From the client, and to it.
    bytes: [AtomicU64; 2],
    record: Option<Box<Record>>,
}

impl Moved {
    fn total(&self) -> u64 {
        self.bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }
}

impl Drop for Moved {
    fn drop(&mut self) {
        let [_up, down] = &self.bytes;
        if let Some(record) = &mut self.record {
            record.sent = down.load(Ordering::Relaxed);
        }
    }
}

async fn carry(near: OnUpgrade, far: Lease, tunnels: &Tunnels, moved: &Moved) {
    let Some(far) = far.into_wire() else { return };
    let near = match near.await {
        Ok(near) => near,
        Err(error) => return debug!(%error, "tunnel setup failed"),
    };
    let ([up, down], [moved_up, moved_down]) = (&tunnels.bytes, &moved.bytes);
    let mut near = Counted { io: TokioIo::new(near), total: up, moved: moved_up };
    let mut far = Counted { io: far, total: down, moved: moved_down };
    tokio::select! {
        ended = copy_bidirectional(&mut near, &mut far) => {
            if let Err(error) = ended {
                debug!(%error, "tunnel failed");
            }
        }
        () = silence(moved, tunnels.idle) => {
            info!(key = "accept.tunnel_idle_timeout", "idle tunnel closed");
        }
    }
}

/// Ready when no byte has moved for `idle`, at most a quarter of it later.
async fn silence(moved: &Moved, idle: Duration) {
    let (mut before, mut silent) = (0, 0);
    while silent <= LOOKS {
        sleep(idle / LOOKS).await;
        let now = moved.total();
        silent = if now == before { silent + 1 } else { 0 };
        before = now;
    }
}

/// One end that counts the bytes read from it.
struct Counted<'c, S> {
    io: S,
    total: &'c AtomicU64,
    moved: &'c AtomicU64,
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let before = into.filled().len();
        let read = Pin::new(&mut self.io).poll_read(context, into);
        let n = (into.filled().len() - before) as u64;
        self.total.fetch_add(n, Ordering::Relaxed);
        self.moved.fetch_add(n, Ordering::Relaxed);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<'_, S> {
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
