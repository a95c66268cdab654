//! Idle connections to one server: one pool per core, newest first.
//!
//! # Invariants
//! - A pooled connection has no request in flight.
//! - At most `max_idle` per core, each for at most `idle_timeout`, or less if the origin announced
//!   an earlier end: a request must not reach a closing connection.
//! - A connection gets no request after [`MAX_CONNECTION_AGE`], and ends between two of them.

use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName};
use parking_lot::{Mutex, MutexGuard};

use crate::http1::client::ClientConnection;

/// How long a connection, including an HTTP/2 one, accepts new requests. A connection in constant
/// use would never notice that the origin has a new address or certificate. Load balancers keep
/// serving their old addresses for a few minutes.
pub const MAX_CONNECTION_AGE: Duration = Duration::from_secs(5 * 60);
/// Safety margin before the origin's keep-alive timeout: the origin's timer started when it sent
/// the response, this edge's when it received it, and the next request needs time as well.
const MARGIN: Duration = Duration::from_secs(1);
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// The pools of all cores.
#[derive(Debug)]
pub struct Pools<B> {
    cores: Vec<Mutex<Vec<Idle<B>>>>,
    max_idle: usize,
    idle_timeout: Duration,
}

#[derive(Debug)]
struct Idle<B> {
    connection: Box<ClientConnection<B>>,
    expires_at: Instant,
}

impl<B> Pools<B> {
    /// Empty pools.
    pub fn new(cores: usize, max_idle: u32, idle_timeout: Duration) -> Self {
        let cores = (0..cores).map(|_| Mutex::default()).collect();
        Self { cores, max_idle: max_idle as usize, idle_timeout }
    }

    fn lock_pool(&self, core: usize) -> Option<MutexGuard<'_, Vec<Idle<B>>>> {
        Some(self.cores.get(core)?.lock())
    }

    /// Takes an idle connection.
    pub fn take(&self, core: usize, now: Instant) -> Option<Box<ClientConnection<B>>> {
        let mut pool = self.lock_pool(core)?;
        while let Some(mut idle) = pool.pop() {
            if idle.is_usable(now) {
                return Some(idle.connection);
            }
        }
        None
    }

    /// Whether there may be an idle connection.
    pub fn has_idle(&self, core: usize) -> bool {
        self.lock_pool(core).is_some_and(|pool| !pool.is_empty())
    }

    /// Returns a connection to the pool for at most `keep_alive`, unless the pool is full.
    pub fn put(
        &self,
        core: usize,
        connection: Box<ClientConnection<B>>,
        keep_alive: Duration,
        now: Instant,
    ) {
        let Some(mut pool) = self.lock_pool(core) else { return };
        let expires_at = (now + keep_alive.min(self.idle_timeout))
            .min(connection.opened_at() + MAX_CONNECTION_AGE);
        if now < expires_at && pool.len() < self.max_idle {
            pool.push(Idle { connection, expires_at });
        }
    }

    /// Closes connections that were idle for too long.
    pub fn reap(&self, now: Instant) {
        for core in 0..self.cores.len() {
            if let Some(mut pool) = self.lock_pool(core) {
                pool.retain_mut(|idle| idle.is_usable(now));
            }
        }
    }

    /// The number of idle connections.
    pub fn idle_count(&self) -> usize {
        (0..self.cores.len()).filter_map(|core| self.lock_pool(core)).map(|pool| pool.len()).sum()
    }
}

impl<B> Idle<B> {
    fn is_usable(&mut self, now: Instant) -> bool {
        now < self.expires_at && self.connection.is_open()
    }
}

/// The origin's declared keep-alive timeout (`Keep-Alive: timeout=5, max=100`, RFC 2068 §19.7.1.1),
/// minus a margin.
pub fn parse_keep_alive(response: &HeaderMap) -> Option<Duration> {
    response.keys().find(|name| **name == KEEP_ALIVE)?; // a scan is cheaper than a hash lookup, and most responses lack the header
    let lines = response.get_all(KEEP_ALIVE).iter().filter_map(|line| line.to_str().ok());
    let mut min: Option<Duration> = None;
    for parameter in lines.flat_map(|line| line.split(',')) {
        let Some((name, value)) = parameter.split_once('=') else { continue };
        let Ok(value) = value.trim().trim_matches('"').parse::<u32>() else { continue };
        let declared = match name.trim() {
            name if name.eq_ignore_ascii_case("timeout") => {
                Duration::from_secs(value.into()).saturating_sub(MARGIN)
            }
            name if name.eq_ignore_ascii_case("max") && value == 0 => Duration::ZERO,
            _ => continue,
        };
        min = Some(min.map_or(declared, |min| min.min(declared)));
    }
    min
}

#[cfg(test)]
mod tests {
    use meridian_control_node::stream::Stream;
    use meridian_control_node::sys;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::http1::limits::HeadLimits;

    #[tokio::test]
    async fn a_connection_in_constant_use_ends_between_two_requests() {
        let origin = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(origin.local_addr().unwrap()).await.unwrap();
        let (_kept_open, _) = origin.accept().await.unwrap();
        let (second, began) = (Duration::from_secs(1), sys::now());
        let limits = HeadLimits { headers: 9, bytes: 999 };
        let pools = Pools::<String>::new(1, 9, Duration::from_secs(60));
        let mut used = Some(ClientConnection::new(Stream::Plain(stream), limits, began));
        let mut now = began;
        while let Some(wire) = used {
            pools.put(0, wire, Duration::MAX, now);
            now += second;
            used = pools.take(0, now);
        }
        assert_eq!(now - began, MAX_CONNECTION_AGE);
    }

    #[test]
    fn stops_using_connections_before_the_origin_closes_them() {
        let rows = [
            (None, None),
            (Some("timeout=5"), Some(4)),
            (Some("timeout=5, max=100"), Some(4)),
            (Some("max=100"), None),
            (Some("max=0, timeout=60"), Some(0)),
            (Some("Timeout = \"15\" "), Some(14)),
            (Some("timeout=1"), Some(0)), // less than the margin
            (Some("timeout=0"), Some(0)),
            (Some("timeout=soon"), None),
            (Some("timeout=-1, other"), None),
            (Some("timeout=99999999999999"), None),
        ];
        for (field, want) in rows {
            let mut fields = HeaderMap::new();
            if let Some(field) = field {
                fields.insert("keep-alive", field.parse().unwrap());
            }
            assert_eq!(parse_keep_alive(&fields), want.map(Duration::from_secs), "{field:?}");
        }
    }
}
