//! Idle connections to one server: one pool per core, newest first.
//!
//! # Invariants
//! - A pooled connection has no request in flight.
//! - At most `max_idle` per core, each for at most `idle_timeout`, or less if the origin announced
//!   an earlier end: a request must not reach a closing connection.
//! - A connection gets no request after [`MAX_CONNECTION_AGE`], and ends between two of them.
//! - A request that cannot be repeated gets only a connection within its [`SafeIdleTime`].
//! - A core replaces one connection per [`RENEWAL_PAUSE`] because of purges, apart from those that
//!   are older than [`FREE_RENEWAL_AGE`]. So a flood of purges is no flood of handshakes.
//! - Each core has at most one spare: a connection that was opened in advance. Servers have another
//!   timeout for the first request, and may answer it with a 408. So the spare has its own estimate,
//!   which applies to all requests.

use std::task::Poll;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName};
use parking_lot::{Mutex, MutexGuard};

use crate::http1::client::ClientConnection;
use crate::http1::safe_idle::SafeIdleTime;

/// How long a connection, including an HTTP/2 one, accepts new requests. A connection in constant
/// use would never notice that the origin has a new address or certificate. Load balancers keep
/// serving their old addresses for a few minutes.
pub const MAX_CONNECTION_AGE: Duration = Duration::from_mins(5);
/// Safety margin before the origin's keep-alive timeout: the origin's timer started when it sent
/// the response, this edge's when it received it, and the next request needs time as well.
const MARGIN: Duration = Duration::from_secs(1);
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
/// A spare is opened this long before the last safe connection stops being safe.
const SPARE_LEAD_TIME: Duration = Duration::from_millis(1_500);
/// A server whose connections are safe for less than this does not want idle ones, and gets no spare.
const MIN_SAFE_TIME_FOR_SPARE: Duration = Duration::from_secs(2);
/// A spare that is safe for this long is then replaced. Until that is known, it stays open, to show
/// how long the server waits.
const SPARE_LIFETIME: Duration = Duration::from_secs(8);
/// The min time between two connections that replace young ones after a purge.
pub const RENEWAL_PAUSE: Duration = Duration::from_millis(10);
/// Older connections are replaced at once, so that the misses after a single purge do not wait.
const FREE_RENEWAL_AGE: Duration = Duration::from_secs(1);

/// The pools of all cores.
#[derive(Debug)]
pub struct Pools<B> {
    cores: Vec<Mutex<Pool<B>>>,
    max_idle: usize,
    idle_timeout: Duration,
}

#[derive(Debug)]
struct Pool<B> {
    used: IdleList<B>,
    spare: IdleList<B>,
    /// Limits the rate of spares that carry no request.
    next_spare_at: Option<Instant>,
    /// Set while a task opens spares.
    wants_spares_until: Option<Instant>,
    /// Connections that were opened before this time are not kept.
    retired_at: Option<Instant>,
    next_renewal_at: Option<Instant>,
}

/// Connections to which the same timeout of the server applies, oldest first.
#[derive(Debug)]
struct IdleList<B> {
    connections: Vec<Idle<B>>,
    safe_time: SafeIdleTime,
}

#[derive(Debug)]
struct Idle<B> {
    connection: Box<ClientConnection<B>>,
    /// The keep-alive timeout, less a margin.
    announced: Option<Duration>,
    pooled_at: Instant,
    expires_at: Instant,
}

impl<B> Pools<B> {
    /// Empty pools.
    pub fn new(cores: usize, max_idle: u32, idle_timeout: Duration) -> Self {
        let list = || IdleList { connections: Vec::new(), safe_time: SafeIdleTime::default() };
        let pool = |_| {
            Mutex::new(Pool {
                used: list(),
                spare: list(),
                next_spare_at: None,
                wants_spares_until: None,
                retired_at: None,
                next_renewal_at: None,
            })
        };
        Self { cores: (0..cores).map(pool).collect(), max_idle: max_idle as usize, idle_timeout }
    }

    fn lock_pool(&self, core: usize) -> Option<MutexGuard<'_, Pool<B>>> {
        Some(self.cores.get(core)?.lock())
    }

    /// Takes an idle connection, which the server may be closing.
    pub fn take(&self, core: usize, now: Instant) -> Option<Box<ClientConnection<B>>> {
        let Poll::Ready(idle) = self.take_since(core, None, now) else { return None };
        idle
    }

    /// Like [`Self::take`], for one that was opened `since` then. If all are older, one is closed to
    /// make way for a new one. `Pending`: it is too early for that.
    pub fn take_since(
        &self,
        core: usize,
        since: Option<Instant>,
        now: Instant,
    ) -> Poll<Option<Box<ClientConnection<B>>>> {
        let Some(mut pool) = self.lock_pool(core) else { return Poll::Ready(None) };
        let is_new = |idle: &Idle<B>| since <= Some(idle.connection.opened_at());
        while let Some(index) = pool.used.connections.iter().rposition(is_new) {
            let mut idle = pool.used.connections.remove(index);
            if idle.check_open(&mut pool.used.safe_time, now) && now < idle.expires_at {
                return Poll::Ready(Some(idle.connection));
            }
        }
        if pool.spare.connections.iter().all(is_new)
            && let Some(spare) = pool.take_spare(now)
        {
            return Poll::Ready(Some(spare));
        }
        pool.close_oldest(now).map(|()| None)
    }

    /// Takes an idle connection for a request that cannot be repeated.
    pub fn take_safe(&self, core: usize, now: Instant) -> Option<Box<ClientConnection<B>>> {
        let mut pool = self.lock_pool(core)?;
        pool.used.take_safe(now).or_else(|| pool.take_spare(now))
    }

    /// Whether [`Self::take`] may find a connection.
    pub fn has_idle(&self, core: usize, now: Instant) -> bool {
        self.lock_pool(core)
            .is_some_and(|pool| !pool.used.connections.is_empty() || pool.has_safe(now))
    }

    /// Whether [`Self::take_safe`] may find a connection.
    pub fn has_safe(&self, core: usize, now: Instant) -> bool {
        self.lock_pool(core).is_some_and(|pool| pool.has_safe(now))
    }

    /// Returns a connection to the pool for at most `keep_alive`, which is [`Duration::MAX`] if the
    /// server announced none.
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
        if now < expires_at && pool.retired_at <= Some(connection.opened_at()) {
            // In a full pool, it replaces the newest: the oldest show the server's timeout.
            pool.used.connections.truncate(self.max_idle.saturating_sub(1));
            let announced = (keep_alive != Duration::MAX).then_some(keep_alive);
            pool.used.connections.push(Idle { connection, announced, pooled_at: now, expires_at });
        }
    }

    /// Records that the server closed a pooled connection under a request.
    pub fn record_lost_request(&self, core: usize, now: Instant) {
        if let Some(mut pool) = self.lock_pool(core) {
            pool.used.safe_time.reset(now);
            pool.spare.safe_time.reset(now);
        }
    }

    /// Asks for spares until `until`. Returns `true` if the caller must start a task that opens
    /// them, and that runs while [`Self::wants_spares`].
    pub fn request_spares(&self, core: usize, until: Instant) -> bool {
        self.lock_pool(core)
            .is_some_and(|mut pool| pool.wants_spares_until.replace(until).is_none())
    }

    /// Whether the task that opens spares must go on.
    pub fn wants_spares(&self, core: usize, now: Instant) -> bool {
        self.lock_pool(core).is_some_and(|mut pool| {
            pool.wants_spares_until.take_if(|until| *until <= now);
            pool.wants_spares_until.is_some()
        })
    }

    /// Whether to open a spare now, so that [`Self::take_safe`] keeps finding a connection.
    pub fn needs_spare(&self, core: usize, now: Instant) -> bool {
        let Some(pool) = self.lock_pool(core) else { return false };
        let is_useful = if pool.spare.connections.is_empty() {
            let limit = |idle: &Idle<B>| pool.used.safe_time.limit(idle.announced);
            pool.used.connections.last().is_some_and(|idle| limit(idle) >= MIN_SAFE_TIME_FOR_SPARE)
        } else {
            pool.spare.safe_time.limit(None) >= SPARE_LIFETIME
        };
        is_useful
            && pool.next_spare_at.is_none_or(|at| at <= now)
            && !pool.has_safe(now + SPARE_LEAD_TIME)
    }

    /// Makes `connection` the spare, and returns whether it did. Its TLS handshake must have ended
    /// just now. Unless another connection is still open, the server may handle only one at a time,
    /// and the spare would block it.
    pub fn put_spare(
        &self,
        core: usize,
        connection: Box<ClientConnection<B>>,
        now: Instant,
    ) -> bool {
        let Some(mut pool) = self.lock_pool(core) else { return false };
        pool.reap(now);
        if pool.count() == 0 {
            return false;
        }
        let is_known = pool.spare.safe_time.limit(None) >= SPARE_LIFETIME;
        let lifetime = if is_known { SPARE_LIFETIME } else { MAX_CONNECTION_AGE };
        let expires_at = now + lifetime.min(self.idle_timeout);
        pool.spare.connections =
            vec![Idle { connection, announced: None, pooled_at: now, expires_at }];
        pool.next_spare_at = Some(now + SPARE_LIFETIME.saturating_sub(SPARE_LEAD_TIME));
        true
    }

    /// Closes connections that were idle for too long, and learns from the others.
    pub fn reap(&self, now: Instant) {
        self.cores.iter().for_each(|pool| pool.lock().reap(now));
    }

    /// Closes the connections that were opened before `time`: idle ones now, others after their request.
    pub fn retire(&self, time: Instant) {
        for pool in &self.cores {
            let mut pool = pool.lock();
            pool.retired_at = Some(time);
            pool.used.connections.retain(|idle| time <= idle.connection.opened_at());
            pool.spare.connections.retain(|idle| time <= idle.connection.opened_at());
        }
    }

    /// Closes all idle connections.
    pub fn clear(&self) {
        for pool in &self.cores {
            let mut pool = pool.lock();
            pool.used.connections.clear();
            pool.spare.connections.clear();
        }
    }

    /// The number of idle connections.
    pub fn idle_count(&self) -> usize {
        self.cores.iter().map(|pool| pool.lock().count()).sum()
    }
}

impl<B> Pool<B> {
    fn count(&self) -> usize {
        self.used.connections.len() + self.spare.connections.len()
    }

    fn has_safe(&self, at: Instant) -> bool {
        self.used.find_safe(at).or_else(|| self.spare.find_safe(at)).is_some()
    }

    fn close_oldest(&mut self, now: Instant) -> Poll<()> {
        let times = self.used.connections.iter().map(|idle| idle.connection.opened_at());
        let Some((opened_at, index)) = times.zip(0..).min() else { return Poll::Ready(()) };
        if now < opened_at + FREE_RENEWAL_AGE {
            if Some(now) < self.next_renewal_at {
                return Poll::Pending;
            }
            self.next_renewal_at = Some(now + RENEWAL_PAUSE);
        }
        self.used.connections.remove(index);
        Poll::Ready(())
    }

    fn take_spare(&mut self, now: Instant) -> Option<Box<ClientConnection<B>>> {
        self.spare.take_safe(now).inspect(|_| self.next_spare_at = None)
    }

    fn reap(&mut self, now: Instant) {
        self.used.reap(now);
        self.spare.reap(now);
    }
}

impl<B> IdleList<B> {
    fn find_safe(&self, at: Instant) -> Option<usize> {
        self.connections.iter().rposition(|idle| idle.is_safe(&self.safe_time, at))
    }

    fn take_safe(&mut self, now: Instant) -> Option<Box<ClientConnection<B>>> {
        let mut idle = self.connections.remove(self.find_safe(now)?);
        // If it is closed, no other one is safe any more.
        idle.check_open(&mut self.safe_time, now).then_some(idle.connection)
    }

    fn reap(&mut self, now: Instant) {
        self.connections.retain_mut(|idle| {
            let is_open = idle.check_open(&mut self.safe_time, now);
            if is_open {
                self.safe_time.record_open(now.saturating_duration_since(idle.pooled_at), now);
            }
            is_open && now < idle.expires_at
        });
    }
}

impl<B> Idle<B> {
    /// The longest that the server's timer can have run.
    fn max_idle_time(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.connection.answered_at)
    }

    fn is_safe(&self, safe_time: &SafeIdleTime, at: Instant) -> bool {
        at < self.expires_at && self.max_idle_time(at) < safe_time.limit(self.announced)
    }

    /// Whether the connection is open. If not, records that in `safe_time`.
    fn check_open(&mut self, safe_time: &mut SafeIdleTime, now: Instant) -> bool {
        if self.connection.is_open() {
            return true;
        }
        let idle = self.max_idle_time(now);
        if idle < self.announced.unwrap_or_else(|| safe_time.limit(None)) {
            safe_time.reset(now);
        } else {
            safe_time.record_closed(idle, now);
        }
        false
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
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpStream, UnixStream};

    use super::*;
    use crate::http1::limits::HeadLimits;

    #[tokio::test]
    async fn a_flood_of_purges_opens_one_connection_per_pause() {
        let mut fixture = Fixture::new();
        let (mut waiting, mut opened) = (Vec::new(), 0);
        // Each millisecond has a purge, and a miss that it causes.
        for millis in 0..1_000 {
            let now = fixture.at(millis);
            waiting.push(now);
            waiting.retain(|purged_at| {
                let Poll::Ready(idle) = fixture.pools.take_since(0, Some(*purged_at), now) else {
                    return true;
                };
                opened += usize::from(idle.is_none());
                let connection = idle.unwrap_or_else(|| fixture.connect(millis));
                assert!(connection.opened_at() >= *purged_at);
                fixture.pools.put(0, connection, Duration::MAX, now);
                false
            });
            assert!(waiting.len() < 10, "a miss waits for one pause at most");
        }
        assert_eq!(opened, 101);
    }

    #[tokio::test]
    async fn a_single_purge_replaces_all_connections_at_once() {
        let mut fixture = Fixture::new();
        for connection in [fixture.connect(0), fixture.connect(0)] {
            fixture.pools.put(0, connection, Duration::MAX, fixture.at(0));
        }
        let now = fixture.at(2_000);
        for left in [1, 0] {
            assert!(matches!(fixture.pools.take_since(0, Some(now), now), Poll::Ready(None)));
            assert_eq!(fixture.pools.idle_count(), left);
        }
    }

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

    /// A pool with a manual clock, in milliseconds, and the server's ends of its connections.
    struct Fixture {
        pools: Pools<String>,
        start: Instant,
        server_ends: Vec<UnixStream>,
    }

    impl Fixture {
        fn new() -> Self {
            let pools = Pools::new(1, 2, Duration::from_secs(30));
            Self { pools, start: sys::now(), server_ends: Vec::new() }
        }

        fn at(&self, millis: u64) -> Instant {
            self.start + Duration::from_millis(millis)
        }

        fn connect(&mut self, millis: u64) -> Box<ClientConnection<String>> {
            let (near, far) = UnixStream::pair().unwrap();
            self.server_ends.push(far);
            let limits = HeadLimits { headers: 9, bytes: 999 };
            ClientConnection::new(Stream::Unix(near), limits, self.at(millis))
        }

        fn put(&mut self, millis: u64, keep_alive: Duration) {
            let connection = self.connect(millis);
            self.pools.put(0, connection, keep_alive, self.at(millis));
        }

        fn put_spare(&mut self, millis: u64) -> bool {
            let connection = self.connect(millis);
            self.pools.put_spare(0, connection, self.at(millis))
        }

        fn has_safe(&self, millis: u64) -> bool {
            self.pools.has_safe(0, self.at(millis))
        }

        fn needs_spare(&self, millis: u64) -> bool {
            self.pools.reap(self.at(millis));
            self.pools.needs_spare(0, self.at(millis))
        }
    }

    const UNANNOUNCED: Duration = Duration::MAX;
    const ANNOUNCED: Duration = Duration::from_secs(4);

    #[tokio::test]
    async fn a_connection_is_safe_for_a_moment_or_as_announced() {
        for (keep_alive, limit) in [(UNANNOUNCED, 500), (ANNOUNCED, 4_000)] {
            let mut fixture = Fixture::new();
            fixture.put(0, keep_alive);
            assert!(fixture.pools.take_safe(0, fixture.at(limit)).is_none());
            assert!(fixture.pools.take_safe(0, fixture.at(limit - 1)).is_some());
        }
    }

    #[tokio::test]
    async fn idle_time_starts_with_the_response_head() {
        let mut fixture = Fixture::new();
        let mut connection = fixture.connect(0);
        connection.mark_answered(fixture.at(1_000));
        fixture.pools.put(0, connection, UNANNOUNCED, fixture.at(1_400));
        assert!(fixture.has_safe(1_499) && !fixture.has_safe(1_500));
        assert!(fixture.pools.take(0, fixture.at(1_500)).is_some(), "a GET may use it");
    }

    #[tokio::test]
    async fn an_early_close_makes_all_unsafe_until_one_stays_open() {
        let mut fixture = Fixture::new();
        fixture.put(0, ANNOUNCED);
        let mut closed = fixture.connect(0);
        fixture.server_ends.pop();
        assert_eq!(closed.read(&mut [0]).await.unwrap(), 0);
        fixture.pools.put(0, closed, ANNOUNCED, fixture.at(0));
        assert!(fixture.pools.take_safe(0, fixture.at(1)).is_none());
        fixture.pools.reap(fixture.at(400));
        assert!(!fixture.has_safe(400));
        fixture.put(900, ANNOUNCED);
        fixture.pools.reap(fixture.at(1_000));
        assert!(fixture.has_safe(1_399) && !fixture.has_safe(1_400));
    }

    #[tokio::test]
    async fn a_full_pool_keeps_the_oldest_and_the_newest() {
        let mut fixture = Fixture::new();
        for millis in [0, 8_000, 9_000] {
            fixture.put(millis, UNANNOUNCED);
        }
        fixture.pools.reap(fixture.at(9_000));
        assert_eq!(fixture.pools.idle_count(), 2);
        assert!(fixture.has_safe(12_999) && !fixture.has_safe(13_000));
    }

    #[tokio::test]
    async fn spares_take_over_once_their_timeout_is_known() {
        let mut fixture = Fixture::new();
        fixture.put(0, ANNOUNCED);
        assert!(!fixture.needs_spare(2_000) && fixture.needs_spare(2_500));
        assert!(fixture.put_spare(3_000));
        assert!(!fixture.needs_spare(19_000), "the first one shows how long the server waits");
        assert!(fixture.pools.take(0, fixture.at(19_000)).is_none(), "it may get a 408");
        assert!(fixture.needs_spare(20_000) && fixture.put_spare(20_000));
        assert_eq!(fixture.pools.idle_count(), 1);
        assert!(!fixture.needs_spare(26_000) && fixture.needs_spare(26_500));
        let spare = fixture.pools.take_safe(0, fixture.at(27_000)).unwrap();
        assert_eq!(spare.opened_at(), fixture.at(20_000));
    }

    #[test]
    fn one_task_opens_spares_until_the_last_request_for_them_ends() {
        let fixture = Fixture::new();
        assert!(fixture.pools.request_spares(0, fixture.at(10)));
        assert!(!fixture.pools.request_spares(0, fixture.at(20)));
        assert!(fixture.pools.wants_spares(0, fixture.at(19)));
        assert!(!fixture.pools.wants_spares(0, fixture.at(20)));
        assert!(fixture.pools.request_spares(0, fixture.at(30)));
    }

    #[tokio::test]
    async fn no_spare_for_a_server_that_it_could_block() {
        let mut fixture = Fixture::new();
        assert!(!fixture.needs_spare(0), "it keeps no connection open");
        fixture.put(0, Duration::from_secs(1));
        assert!(!fixture.needs_spare(0), "it keeps them only briefly");
        assert!(!fixture.put_spare(1_000), "the handshake ended only after the other connection");
        assert_eq!(fixture.pools.idle_count(), 0);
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
