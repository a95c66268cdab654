//! Looks names up with the system's resolver, which reports no TTL and may block for many seconds.
//!
//! Restarted containers swap their addresses, so a private answer is shared only for a moment. A
//! public one is used while it is refreshed in the background. After that, an answer is a fallback
//! for a resolver that is slow or fails.
//!
//! # Invariants
//! - Lookups run on threads of their own, so they outlive a caller that times out.
//! - A caller waits longer than [`GRACE`] only for a name without a fallback.
//! - A name that does not exist has no address. No other failure removes one.

mod addresses;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::sys::dns_error::DnsError;
use crate::sys::resolver::addresses::Addresses;

pub(super) use crate::sys::resolver::addresses::is_private;

/// New connections share an answer for this long, which is less than a container needs to start.
pub(super) const MAX_AGE: Duration = Duration::from_millis(100);
/// Interval of the lookups in the background.
pub(super) const REFRESH_AGE: Duration = Duration::from_secs(5);
/// An older public answer is not used without a lookup. The TTL of cloud load balancers, whose
/// addresses go to other customers.
pub(super) const MAX_PUBLIC_AGE: Duration = Duration::from_secs(60);
/// Max time, from its start, that a lookup may delay callers that have a fallback.
const GRACE: Duration = Duration::from_millis(250);
/// Min time between lookups of a name that fails to resolve or to connect.
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// How long addresses are a fallback while lookups fail (RFC 8767 §5).
pub(super) const MAX_STALE: Duration = Duration::from_hours(24);
const NO_ADDRESS: &str = "the name has no address";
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
    addresses: Addresses,
    /// When a lookup last succeeded.
    resolved_at: Instant,
    /// When the lookup with the last result started.
    asked_at: Option<Instant>,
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
    /// When its query was last sent.
    sent_at: Instant,
    pub(super) done: CancellationToken,
}

/// Queries the system's resolver. Blocks.
pub(super) fn query_system(host: &str) -> io::Result<Vec<SocketAddr>> {
    // The standard library exposes only the text of `gai_strerror`. These are the messages of glibc
    // and musl for NXDOMAIN. "No address associated" is none: glibc also reports it if the query for
    // IPv4 fails while the name has no IPv6 address.
    const NO_SUCH_NAME: [&str; 2] = ["not known", "does not resolve"];
    (host, 0).to_socket_addrs().map(Iterator::collect).map_err(|error| {
        let text = error.to_string();
        let is_removed = NO_SUCH_NAME.iter().any(|part| text.contains(part));
        if is_removed { io::Error::new(io::ErrorKind::NotFound, text) } else { error }
    })
}

/// Whether the last addresses of `host` may replace a lookup that is slow or fails. Not for the name
/// of a container, which has no dot: while it is stopped, Docker passes its queries on to a server
/// that fails or stays silent, and may give its address to another container.
fn has_fallback(host: &str) -> bool {
    host.contains('.')
}

/// Whether `host` may be the name of a container, whatever its addresses: pods can have public ones.
fn is_internal(host: &str) -> bool {
    let Some((_, top)) = host.trim_end_matches('.').rsplit_once('.') else { return true };
    ["internal", "local", "svc"].iter().any(|internal| top.eq_ignore_ascii_case(internal))
}

impl Resolver {
    /// `query` blocks, and fails with `NotFound` for a name that does not exist.
    pub(super) fn new(
        query: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
        clock: impl Fn() -> Instant + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { query: Box::new(query), clock: Box::new(clock), state: Mutex::default() })
    }

    /// The addresses of `host` in the order to try them, without a port.
    pub(super) async fn resolve(
        self: &Arc<Self>,
        host: &str,
        limit: Duration,
    ) -> Result<Vec<SocketAddr>, DnsError> {
        self.look_up(host, limit).await?;
        let addresses = self.order_addresses(host);
        if addresses.is_empty() {
            let error = self.state.lock().names.get(host).and_then(|entry| entry.error.clone());
            return Err(DnsError::new(host, error.unwrap_or_else(|| NO_ADDRESS.to_owned())));
        }
        Ok(addresses)
    }

    /// Whether `host` still has the address `ip`.
    pub(super) async fn confirm_address(
        self: &Arc<Self>,
        host: &str,
        ip: IpAddr,
        limit: Duration,
    ) -> Result<bool, DnsError> {
        self.look_up(host, limit).await?;
        let state = self.state.lock();
        let entry = state.names.get(host);
        Ok(entry.is_some_and(|entry| entry.is_usable(host) && entry.addresses.contains(ip)))
    }

    /// Brings the entry of `host` up to date. Fails shortly before `limit`, so that the caller
    /// reports a DNS error and not its own timeout.
    async fn look_up(self: &Arc<Self>, host: &str, limit: Duration) -> Result<(), DnsError> {
        let now = self.now();
        let (may_fall_back, must_wait, min_age) = {
            let mut state = self.state.lock();
            let full = || DnsError::new(host, "too many lookups are in progress");
            let entry = state.use_entry(host, now).ok_or_else(full)?;
            let may_fall_back = has_fallback(host) && !entry.addresses.current.is_empty();
            let is_public = may_fall_back && !is_internal(host) && !entry.addresses.has_private();
            let must_wait = !is_public || entry.is_older(MAX_PUBLIC_AGE, now);
            let min_age = if entry.error.is_some() { MIN_INTERVAL } else { MAX_AGE };
            (may_fall_back, must_wait, min_age)
        };
        if !must_wait {
            self.refresh(host, REFRESH_AGE);
            return Ok(());
        }
        let Some(lookup) = self.refresh(host, min_age) else { return Ok(()) };
        if may_fall_back {
            timeout(self.grace_left(&lookup).min(limit / 4), lookup.done.cancelled()).await.ok();
            return Ok(());
        }
        let answered = async {
            loop {
                self.repeat_query(host);
                if timeout(MIN_INTERVAL, lookup.done.cancelled()).await.is_ok() {
                    return;
                }
            }
        };
        let max_wait = limit - limit / 10;
        let no_answer = |_| DnsError::new(host, format!("no answer within {max_wait:.1?}"));
        timeout(max_wait, answered).await.map_err(no_answer)
    }

    /// Sends a slow query again. The first may be lost, or be from before the name came back.
    fn repeat_query(self: &Arc<Self>, host: &str) {
        let now = self.now();
        let mut state = self.state.lock();
        if state.threads >= MAX_THREADS / 2 {
            return; // the others are for first queries
        }
        let lookup = state.names.get_mut(host).and_then(|entry| entry.lookup.as_mut());
        if let Some(lookup) = lookup.filter(|lookup| now >= lookup.sent_at + MIN_INTERVAL) {
            lookup.sent_at = now;
            state.queue.push_back(host.to_owned());
            self.start_worker(&mut state, host);
        }
    }

    /// When `host` last lost a private address. Keeps such a name up to date in the background.
    pub(super) fn find_move(self: &Arc<Self>, host: &str) -> Option<Instant> {
        let (moved_at, may_move) = {
            let state = self.state.lock();
            let entry = state.names.get(host)?;
            (entry.addresses.moved_at, entry.addresses.has_private())
        };
        if may_move {
            self.refresh(host, REFRESH_AGE);
        }
        moved_at
    }

    pub(super) fn now(&self) -> Instant {
        (self.clock)()
    }

    /// How much longer a caller that has a fallback should wait for `lookup`.
    pub(super) fn grace_left(&self, lookup: &Lookup) -> Duration {
        (lookup.started_at + GRACE).saturating_duration_since(self.now())
    }

    /// The cached addresses of `host`, with alternating families (RFC 8305 §4). Each call starts with
    /// the next address of the preferred family, as round-robin DNS would without this cache.
    pub(super) fn order_addresses(&self, host: &str) -> Vec<SocketAddr> {
        let mut state = self.state.lock();
        let Some(entry) = state.names.get_mut(host) else { return Vec::new() };
        if !entry.is_usable(host) {
            return Vec::new();
        }
        let prefers_v6 = entry.addresses.current.first().is_some_and(SocketAddr::is_ipv6);
        let (mut first, mut second): (Vec<SocketAddr>, Vec<SocketAddr>) =
            entry.addresses.current.iter().partition(|address| address.is_ipv6() == prefers_v6);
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
        let now = self.now();
        let mut state = self.state.lock();
        let entry = state.names.get_mut(host)?;
        if entry.lookup.is_some() || !entry.is_older(min_age, now) {
            return entry.lookup.clone();
        }
        let lookup = Lookup::new(now);
        entry.lookup = Some(lookup.clone());
        if entry.addresses.current.is_empty() {
            state.queue.push_front(host.to_owned()); // a caller is waiting
        } else {
            state.queue.push_back(host.to_owned());
        }
        self.start_worker(&mut state, host);
        Some(lookup)
    }

    /// Starts a thread for the queued lookup of `host`, unless there are enough.
    fn start_worker(self: &Arc<Self>, state: &mut State, host: &str) {
        if state.threads >= MAX_THREADS {
            return;
        }
        let resolver = Arc::clone(self);
        match thread::Builder::new().name("dns".to_owned()).spawn(move || resolver.run_worker()) {
            Ok(_detached) => state.threads += 1,
            Err(error) => {
                state.queue.retain(|queued| queued != host);
                state.finish_lookup(host, Err(error), self.now(), self.now());
            }
        }
    }

    /// Runs queued lookups, and ends when there are none.
    fn run_worker(&self) {
        let mut state = self.state.lock();
        while let Some(host) = state.queue.pop_front() {
            drop(state);
            let asked_at = self.now();
            let result = (self.query)(&host);
            state = self.state.lock();
            state.finish_lookup(&host, result, asked_at, self.now());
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
        if now.saturating_duration_since(entry.resolved_at) >= MAX_STALE {
            entry.addresses = Addresses::default();
        }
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

    fn finish_lookup(
        &mut self,
        host: &str,
        result: io::Result<Vec<SocketAddr>>,
        asked_at: Instant,
        now: Instant,
    ) {
        let Some(entry) = self.names.get_mut(host) else { return };
        if entry.asked_at.is_some_and(|latest| asked_at < latest) {
            return; // a repeated query has overtaken this one
        }
        match result {
            Ok(addresses) => {
                entry.replace_addresses(addresses, now);
                entry.error = None;
            }
            Err(error) => {
                if error.kind() == io::ErrorKind::NotFound {
                    entry.replace_addresses(Vec::new(), now);
                }
                if entry.error.is_none()
                    && !entry.addresses.current.is_empty()
                    && has_fallback(host)
                {
                    tracing::warn!(host, %error, "DNS lookup failed; using the last addresses");
                }
                entry.error = Some(error.to_string());
                entry.addresses.repeats = 0;
            }
        }
        entry.asked_at = Some(asked_at);
        entry.checked_at = Some(now);
        if let Some(lookup) = entry.lookup.take() {
            lookup.done.cancel();
        }
        if entry.addresses.repeats > 0 {
            entry.lookup = Some(Lookup::new(now));
            self.queue.push_front(host.to_owned()); // for the thread that has brought this answer
        }
    }
}

impl Lookup {
    fn new(now: Instant) -> Self {
        Self { started_at: now, sent_at: now, done: CancellationToken::new() }
    }
}

impl Entry {
    fn new(now: Instant) -> Self {
        Self {
            addresses: Addresses::default(),
            resolved_at: now,
            asked_at: None,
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

    /// Whether connections may use its addresses.
    fn is_usable(&self, host: &str) -> bool {
        self.error.is_none() || has_fallback(host)
    }

    fn replace_addresses(&mut self, addresses: Vec<SocketAddr>, now: Instant) {
        self.addresses.replace(addresses, now);
        self.resolved_at = now;
    }
}
