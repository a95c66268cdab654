//! Connects to a name by racing its addresses (RFC 8305).
//!
//! If none of the addresses accepts, the name is looked up again and its new addresses join the
//! race: a restarted container often has another one.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::sys::resolver::{MAX_AGE, MIN_INTERVAL, Resolver, is_private};

/// Decides whether a resolved address may be used.
type AddressCheck<'c> = &'c (dyn Fn(SocketAddr) -> io::Result<()> + Sync);

/// Max addresses of one lookup that are tried.
const MAX_ADDRESSES: usize = 16;
/// If an attempt is still pending after this time, the next address is tried as well (RFC 8305 §5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Max connections for one call, if the name loses the address of each while it is opened.
const MAX_CONNECTIONS: usize = 3;

/// Connects to `host:port`. Attempts are paced so that each starts within `limit`.
pub(super) async fn dial(
    resolver: &Arc<Resolver>,
    address: &str,
    limit: Duration,
    check: AddressCheck<'_>,
) -> io::Result<TcpStream> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "the address is not host:port");
    let (host, port) = parts.ok_or_else(invalid)?;
    let started_at = resolver.now();
    let time_left = || limit.saturating_sub(resolver.now().saturating_duration_since(started_at));
    for number in 0..MAX_CONNECTIONS {
        let max_wait = if number == 0 { limit } else { time_left() };
        let addresses = resolver.resolve(host, max_wait).await.map_err(io::Error::other)?;
        let resolved_at = resolver.now();
        let stream = race_addresses(resolver, host, port, addresses, time_left(), check).await?;
        let ip = stream.peer_addr()?.ip();
        if !is_private(ip) || resolver.now() < resolved_at + MAX_AGE {
            return Ok(stream);
        }
        // An attempt waits while nobody has its address, so the next owner may have accepted it.
        if resolver.confirm_address(host, ip, time_left()).await.map_err(io::Error::other)? {
            return Ok(stream);
        }
    }
    let message = format!("{host} has lost the address of {MAX_CONNECTIONS} connections in a row");
    Err(io::Error::new(io::ErrorKind::ConnectionRefused, message))
}

async fn race_addresses(
    resolver: &Arc<Resolver>,
    host: &str,
    port: u16,
    mut cached: Vec<SocketAddr>,
    limit: Duration,
    check: AddressCheck<'_>,
) -> io::Result<TcpStream> {
    cached.truncate(MAX_ADDRESSES);
    // Divides `limit` among the cached addresses, plus one share for those of a new lookup.
    let shares = u32::try_from(cached.len() + 1).unwrap_or(u32::MAX);
    let delay = ATTEMPT_DELAY.min(limit / shares);
    let mut race = Race { port, delay, check, attempts: JoinSet::new(), error: None };
    if let Some(stream) = race.start_each(&cached).await {
        return Ok(stream);
    }
    if let Some(lookup) = resolver.refresh(host, MIN_INTERVAL) {
        tokio::select! {
            () = lookup.done.cancelled() => {}
            stream = race.finish() => match stream {
                Some(stream) => return Ok(stream),
                // An unresponsive name server must not turn "connection refused" into a timeout.
                None => {
                    let wait = resolver.grace_left(&lookup).min(delay);
                    timeout(wait, lookup.done.cancelled()).await.ok();
                }
            },
        }
    }
    let mut fresh = resolver.order_addresses(host);
    fresh.retain(|address| !cached.contains(address));
    fresh.truncate(MAX_ADDRESSES);
    if let Some(stream) = race.start_each(&fresh).await {
        return Ok(stream);
    }
    let stream = race.finish().await;
    stream.ok_or_else(|| race.error.unwrap_or_else(|| io::ErrorKind::NotConnected.into()))
}

/// Concurrent connection attempts, aborted on drop.
struct Race<'c> {
    check: AddressCheck<'c>,
    port: u16,
    delay: Duration,
    attempts: JoinSet<io::Result<TcpStream>>,
    error: Option<io::Error>,
}

impl Race<'_> {
    /// Starts an attempt for each address: the next one after a failure or after the delay.
    async fn start_each(&mut self, addresses: &[SocketAddr]) -> Option<TcpStream> {
        for mut address in addresses.iter().copied() {
            address.set_port(self.port);
            if let Err(error) = (self.check)(address) {
                self.error.get_or_insert(error);
                continue;
            }
            self.attempts.spawn(TcpStream::connect(address));
            let delay = sleep(self.delay);
            tokio::select! {
                stream = self.join_next() => if stream.is_some() { return stream },
                () = delay => {}
            }
        }
        None
    }

    /// Waits until an attempt succeeds or all have failed. Cancel safe.
    async fn finish(&mut self) -> Option<TcpStream> {
        while !self.attempts.is_empty() {
            if let Some(stream) = self.join_next().await {
                return Some(stream);
            }
        }
        None
    }

    async fn join_next(&mut self) -> Option<TcpStream> {
        let result = self.attempts.join_next().await?.map_err(io::Error::other);
        result.and_then(|connected| connected).map_err(|error| self.error = Some(error)).ok()
    }
}

#[cfg(test)]
mod tests;
