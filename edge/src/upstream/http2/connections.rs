//! The open HTTP/2 connections to an origin, per core.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_control_node::http1::pool::MAX_CONNECTION_AGE;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::upstream::http2::connection::{Carried, Connection, MAX_STREAMS};

/// Origins keep a connection for longer than this after its last response.
const SURELY_KEPT: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug)]
pub(crate) struct Connections {
    cores: Vec<OfCore>,
    /// Whether the origin chose HTTP/1.1 for the last connection.
    prefers_http1: AtomicBool,
    /// How many requests the origin takes at once on a connection, as it told last; 0: not yet.
    room: Arc<AtomicUsize>,
    most: usize,
    idle_timeout: Duration,
}

/// Those of one core.
#[derive(Debug)]
pub(crate) struct OfCore {
    open: Mutex<Vec<Connection>>,
    /// The turns to open one: other requests that come meanwhile share it. Each takes [`Connections::share`].
    pub(crate) opening: Semaphore,
}

impl Connections {
    /// At most `most` are kept for each core, and each for at most `idle_timeout` without a request.
    pub(crate) fn new(cores: usize, most: u32, idle_timeout: Duration) -> Self {
        let core = |_| OfCore { open: Mutex::default(), opening: Semaphore::new(MAX_STREAMS) };
        let cores = (0..cores).map(core).collect();
        let (prefers_http1, room) = (AtomicBool::new(false), Arc::default());
        Self { cores, prefers_http1, room, most: most as usize, idle_timeout }
    }

    pub(crate) fn of(&self, core: usize) -> Option<&OfCore> {
        self.cores.get(core)
    }

    pub(crate) fn prefers_http1(&self) -> bool {
        self.prefers_http1.load(Ordering::Relaxed)
    }

    /// Records what the origin chose.
    pub(crate) fn chose(&self, http1: bool) {
        self.prefers_http1.store(http1, Ordering::Relaxed);
    }

    /// Where connections keep how many requests the origin takes at once.
    pub(crate) fn room(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.room)
    }

    /// How many of the [`MAX_STREAMS`] turns a new connection takes: as many as the requests that it can carry. So
    /// the fewer those are, the more connections are opened at once.
    pub(crate) fn share(&self) -> u32 {
        let room = self.room.load(Ordering::Relaxed);
        let share = if room == 0 { MAX_STREAMS } else { room };
        u32::try_from(share).unwrap_or(1)
    }

    /// A connection of `core` that takes one more request. One that has rested is only for requests that may be
    /// sent twice: the origin may just be closing it.
    pub(crate) fn find(&self, core: &OfCore, may_repeat: bool, now: Instant) -> Option<Carried> {
        let longest = if may_repeat { self.idle_timeout } else { SURELY_KEPT };
        let mut open = core.open();
        open.retain(Connection::is_open);
        let mut usable = open.iter().filter(|one| one.has_room() && one.rested(now) < longest);
        usable.next().map(Connection::carry)
    }

    /// Keeps a new connection for other requests, if there is space, and returns it for the first one.
    pub(crate) fn add(&self, core: &OfCore, connection: Connection) -> Carried {
        let carried = connection.carry();
        let mut open = core.open();
        if open.len() < self.most {
            open.push(connection);
        }
        carried
    }

    /// Closes connections that had no request for too long, and lets old ones end with their requests.
    pub(crate) fn reap(&self, now: Instant) {
        let is_kept = |one: &Connection| {
            one.is_open()
                && one.rested(now) < self.idle_timeout
                && one.age(now) < MAX_CONNECTION_AGE
        };
        self.cores.iter().for_each(|core| core.open().retain(is_kept));
    }

    /// Lets all connections end with their requests.
    pub(crate) fn retire(&self) {
        self.cores.iter().for_each(|core| core.open().clear());
    }

    /// The number of connections without a request.
    pub(crate) fn idle(&self) -> usize {
        let idle = |core: &OfCore| core.open().iter().filter(|one| one.is_idle()).count();
        self.cores.iter().map(idle).sum()
    }
}

impl OfCore {
    fn open(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.open.lock()
    }
}
