//! A cache in front of the system's resolver, which reports no TTL and may block for many seconds.
//!
//! # Invariants
//! - A name has at most one lookup at a time. It runs on a thread of its own, so it outlives a caller that times out.
//! - A caller waits longer than [`GRACE`] only for a name without known addresses.
//! - A failed lookup keeps the last addresses, but not forever: they may go to another owner.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::sys::dns_error::DnsError;

/// Addresses older than this are refreshed in the background when they are used.
pub(super) const REFRESH_AGE: Duration = Duration::from_secs(5);
/// Addresses older than this are used only after their refresh has had [`GRACE`] to finish.
pub(super) const MAX_AGE: Duration = Duration::from_secs(10);
/// Max time, from its start, that a lookup may delay callers that already have cached addresses.
const GRACE: Duration = Duration::from_millis(250);
/// Min time between lookups of a name that fails to resolve or to connect.
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// How long addresses are kept while lookups fail (RFC 8767 §5).
pub(super) const MAX_STALE: Duration = Duration::from_secs(86_400);
/// How long addresses are kept if the name no longer exists.
pub(super) const MAX_STALE_IF_REMOVED: Duration = Duration::from_secs(30);
/// Max cached names: several origins for each of 10,000 sites.
pub(super) const MAX_NAMES: usize = if cfg!(test) { 8 } else { 32_768 };
/// Max concurrent lookups. Others are queued.
const MAX_THREADS: usize = 128;

type Query = Box<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

pub(super) struct Resolver {
    query: Query,
    clock: Box<dyn Fn() -> Instant + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    names: HashMap<String, Entry>,
    /// Names whose lookup waits for a thread.
    queue: VecDeque<String>,
    threads: usize,
}

struct Entry {
    addresses: Vec<SocketAddr>,
    /// When a lookup last succeeded.
    resolved_at: Instant,
    /// When a lookup last ended.
    checked_at: Option<Instant>,
    used_at: Instant,
    /// Why the last lookup failed.
    error: Option<String>,
    lookup: Option<Lookup>,
    /// Round-robin counter: how often the addresses were returned.
    rotation: usize,
}

/// A lookup in progress.
#[derive(Clone)]
pub(super) struct Lookup {
    started_at: Instant,
    pub(super) done: CancellationToken,
}

/// Queries the system's resolver. Blocks.
pub(super) fn query_system(host: &str) -> io::Result<Vec<SocketAddr>> {
    // The standard library exposes only the text of `gai_strerror`. These are the messages of glibc
    // and musl.
    const NO_SUCH_NAME: [&str; 4] =
        ["not known", "No address associated", "does not resolve", "no usable address"];
    (host, 0).to_socket_addrs().map(Iterator::collect).map_err(|error| {
        let text = error.to_string();
        let is_removed = NO_SUCH_NAME.iter().any(|part| text.contains(part));
        if is_removed { io::Error::new(io::ErrorKind::NotFound, text) } else { error }
    })
}

impl Resolver {
    /// `query` blocks, and fails with `NotFound` for a name that does not exist.
    pub(super) fn new(
        query: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
        clock: impl Fn() -> Instant + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { query: Box::new(query), clock: Box::new(clock), state: Mutex::default() })
    }

    /// The addresses of `host` in the order to try them, without a port. Fails shortly before
    /// `limit`, so that the caller reports a DNS error and not its own timeout.
    pub(super) async fn resolve(
        self: &Arc<Self>,
        host: &str,
        limit: Duration,
    ) -> Result<Vec<SocketAddr>, DnsError> {
        let now = (self.clock)();
        let max_wait = limit - limit / 10;
        let (is_cached, is_old) = {
            let mut state = self.state.lock();
            let full = || DnsError::new(host, "too many lookups are in progress");
            let entry = state.use_entry(host, now).ok_or_else(full)?;
            (!entry.addresses.is_empty(), entry.is_older(MAX_AGE, now))
        };
        if let Some(lookup) = self.refresh(host, if is_cached { REFRESH_AGE } else { MIN_INTERVAL })
            && (is_old || !is_cached)
        {
            let wait = if is_cached { self.grace_left(&lookup).min(limit / 4) } else { max_wait };
            timeout(wait, lookup.done.cancelled()).await.ok();
        }
        let addresses = self.order_addresses(host);
        if !addresses.is_empty() {
            return Ok(addresses);
        }
        let error = self.state.lock().names.get(host).and_then(|entry| entry.error.clone());
        Err(DnsError::new(
            host,
            error.unwrap_or_else(|| format!("no answer within {max_wait:.1?}")),
        ))
    }

    /// How much longer a caller that has cached addresses should wait for `lookup`.
    pub(super) fn grace_left(&self, lookup: &Lookup) -> Duration {
        (lookup.started_at + GRACE).saturating_duration_since((self.clock)())
    }

    /// The cached addresses of `host`, with alternating families (RFC 8305 §4). Each call starts with
    /// the next address of the preferred family, as round-robin DNS would without this cache.
    pub(super) fn order_addresses(&self, host: &str) -> Vec<SocketAddr> {
        let mut state = self.state.lock();
        let Some(entry) = state.names.get_mut(host) else { return Vec::new() };
        let prefers_v6 = entry.addresses.first().is_some_and(SocketAddr::is_ipv6);
        let (mut first, mut second): (Vec<SocketAddr>, Vec<SocketAddr>) =
            entry.addresses.iter().partition(|address| address.is_ipv6() == prefers_v6);
        for family in [&mut first, &mut second] {
            let by = entry.rotation.checked_rem(family.len()).unwrap_or(0);
            family.rotate_left(by);
        }
        entry.rotation = entry.rotation.wrapping_add(1);
        drop(state);
        let pairs = (0..first.len().max(second.len())).flat_map(|n| [first.get(n), second.get(n)]);
        pairs.flatten().copied().collect()
    }

    /// The lookup of `host` that is in progress. Starts one if the last ended `min_age` ago or more.
    pub(super) fn refresh(self: &Arc<Self>, host: &str, min_age: Duration) -> Option<Lookup> {
        let now = (self.clock)();
        let mut state = self.state.lock();
        let entry = state.names.get_mut(host)?;
        if entry.lookup.is_some() || !entry.is_older(min_age, now) {
            return entry.lookup.clone();
        }
        let lookup = Lookup { started_at: now, done: CancellationToken::new() };
        entry.lookup = Some(lookup.clone());
        if entry.addresses.is_empty() {
            state.queue.push_front(host.to_owned()); // a caller is waiting
        } else {
            state.queue.push_back(host.to_owned());
        }
        if state.threads < MAX_THREADS {
            let resolver = Arc::clone(self);
            match thread::Builder::new().name("dns".to_owned()).spawn(move || resolver.run_worker())
            {
                Ok(_detached) => state.threads += 1,
                Err(error) => {
                    state.queue.retain(|queued| queued != host);
                    state.finish_lookup(host, Err(error), now);
                }
            }
        }
        Some(lookup)
    }

    /// Runs queued lookups, and ends when there are none.
    fn run_worker(&self) {
        let mut state = self.state.lock();
        while let Some(host) = state.queue.pop_front() {
            drop(state);
            let result = (self.query)(&host);
            state = self.state.lock();
            state.finish_lookup(&host, result, (self.clock)());
        }
        state.threads -= 1;
    }
}

impl State {
    /// Finds or adds the entry of `host`. `None` if the cache is full of lookups in progress.
    fn use_entry(&mut self, host: &str, now: Instant) -> Option<&mut Entry> {
        if !self.names.contains_key(host) {
            if self.names.len() >= MAX_NAMES {
                self.evict_idle_half()?;
            }
            self.names.insert(host.to_owned(), Entry::new(now));
        }
        let entry = self.names.get_mut(host)?;
        entry.used_at = now;
        entry.drop_addresses_after(MAX_STALE, now);
        Some(entry)
    }

    /// Evicts the least recently used half of the idle names, so that the scan is rare. `None` if
    /// no name is idle.
    fn evict_idle_half(&mut self) -> Option<()> {
        let idle = self.names.values().filter(|entry| entry.lookup.is_none());
        let mut times: Vec<Instant> = idle.map(|entry| entry.used_at).collect();
        times.sort_unstable();
        let median = *times.get(times.len() / 2)?;
        self.names.retain(|_, entry| entry.lookup.is_some() || entry.used_at > median);
        Some(())
    }

    fn finish_lookup(&mut self, host: &str, result: io::Result<Vec<SocketAddr>>, now: Instant) {
        let Some(entry) = self.names.get_mut(host) else { return };
        let none = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        match result.and_then(|found| if found.is_empty() { Err(none()) } else { Ok(found) }) {
            Ok(addresses) => {
                (entry.addresses, entry.resolved_at, entry.error) = (addresses, now, None);
            }
            Err(error) => {
                if error.kind() == io::ErrorKind::NotFound {
                    entry.drop_addresses_after(MAX_STALE_IF_REMOVED, now);
                }
                if entry.error.is_none() && !entry.addresses.is_empty() {
                    tracing::warn!(host, %error, "DNS lookup failed; using the last addresses");
                }
                entry.error = Some(error.to_string());
            }
        }
        entry.checked_at = Some(now);
        if let Some(lookup) = entry.lookup.take() {
            lookup.done.cancel();
        }
    }
}

impl Entry {
    fn new(now: Instant) -> Self {
        Self {
            addresses: Vec::new(),
            resolved_at: now,
            checked_at: None,
            used_at: now,
            error: None,
            lookup: None,
            rotation: 0,
        }
    }

    fn is_older(&self, age: Duration, now: Instant) -> bool {
        self.checked_at.is_none_or(|checked_at| now.saturating_duration_since(checked_at) >= age)
    }

    fn drop_addresses_after(&mut self, age: Duration, now: Instant) {
        if now.saturating_duration_since(self.resolved_at) >= age {
            self.addresses.clear();
        }
    }
}
