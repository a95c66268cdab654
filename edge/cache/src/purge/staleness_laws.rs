//! The bound on staleness holds for any clock drift and network delay: a simulation with true time
//! and inaccurate clocks.
//!
//! One control plane acknowledges purges; pings, answers and the stream take arbitrary time. After
//! each event the edge's belief is compared with the truth. Negative controls: two edges with wrong
//! calculations are detected.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::control_loss::ControlLoss;
use meridian_control_wire::cursor::Cursor;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::purge::control_lag::{ControlLag, LagLimit, LagPolicy, SyncPoint};
use crate::purge::staleness::Staleness;

/// What happens next.
#[derive(Debug, Clone, Copy)]
enum Event {
    /// The control plane acknowledges a purge.
    Purge,
    /// The edge sends a ping.
    Ping,
    /// Ping `n` arrives at the replica.
    Heard(usize),
    /// Answer `n` arrives at the edge.
    Answered(usize),
    /// The stream delivers this many entries.
    Stream(usize),
    /// Time passes.
    Pass,
}

/// From when the edge counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Count {
    /// When it sent the ping.
    Sent,
    /// When the answer arrived: wrong.
    Received,
    /// When it sent the ping, even if the stream has not delivered the purges before it: wrong.
    Unapplied,
}

const LEASE: Duration = Duration::from_secs(3);

struct World {
    start: Instant,
    /// Nanoseconds.
    truth: u64,
    /// Error of the edge's clock, in parts per million.
    rate: i64,
    count: Count,
    /// When each purge was acknowledged.
    acknowledged: Vec<u64>,
    applied: usize,
    to_replica: Vec<Instant>,
    to_edge: VecDeque<(Instant, usize)>,
    staleness: Staleness,
    lag: Arc<ControlLag>,
}

impl World {
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn new(rate: i64, count: Count) -> Self {
        let start = Instant::now();
        let lag = Arc::new(ControlLag::new(start));
        Self {
            start,
            truth: 0,
            rate,
            count,
            acknowledged: Vec::new(),
            applied: 0,
            to_replica: Vec::new(),
            to_edge: VecDeque::new(),
            staleness: Staleness::new(Arc::clone(&lag)),
            lag,
        }
    }

    /// The edge's clock.
    fn now(&self) -> Instant {
        let gained = i128::from(self.truth) * i128::from(self.rate) / 1_000_000;
        let shown = i128::from(self.truth) + gained;
        self.start + Duration::from_nanos(u64::try_from(shown).unwrap())
    }

    fn step(&mut self, after: u64, event: Event) {
        self.truth += after;
        match event {
            Event::Purge => self.acknowledged.push(self.truth),
            Event::Ping => self.to_replica.push(self.now()),
            Event::Heard(which) => {
                if !self.to_replica.is_empty() {
                    let asked = self.to_replica.remove(which % self.to_replica.len());
                    self.to_edge.push_back((asked, self.acknowledged.len()));
                }
            }
            Event::Answered(which) => {
                if !self.to_edge.is_empty() {
                    let which = which % self.to_edge.len();
                    let (asked, at) = self.to_edge.remove(which).unwrap();
                    self.answered(asked, at);
                }
            }
            Event::Stream(count) => {
                let upto = (self.applied + count).min(self.acknowledged.len());
                for at in self.applied + 1..=upto {
                    self.staleness.on_delivered(&cursor(at));
                }
                self.applied = upto;
                self.staleness.on_delivered(&cursor(upto)); // a bookmark
            }
            Event::Pass => {}
        }
    }

    fn answered(&mut self, asked: Instant, at: usize) {
        let lease = Some(LEASE);
        match self.count {
            Count::Sent => self.staleness.on_pong(cursor(at), SyncPoint { at: asked, lease }),
            Count::Received => {
                let fresh = SyncPoint { at: self.now(), lease };
                self.staleness.on_pong(cursor(at), fresh);
            }
            Count::Unapplied => self.lag.record_sync(SyncPoint { at: asked, lease }),
        }
    }

    /// Age of the oldest acknowledged purge that is not applied.
    fn truly_stale(&self) -> Option<u64> {
        self.acknowledged.get(self.applied).map(|acknowledged| self.truth - acknowledged)
    }

    /// The first violation.
    fn wrong(&self) -> Option<String> {
        let (now, truth) = (self.now(), Duration::from_nanos(self.truly_stale()?));
        let bound = self.lag.upper_bound(now);
        if bound.is_some_and(|bound| bound < truth) {
            return Some(format!("a bound of {bound:?} where a purge of {truth:?} ago is missing"));
        }
        let plan = |limit| LagPolicy { loss: ControlLoss::FailClosed, limit: LagLimit::new(limit) };
        let most = Duration::from_secs(10);
        for (limit, ends) in [(most, LEASE), (LEASE / 2, LEASE / 2)] {
            if truth > ends && self.lag.is_within(plan(limit), now) {
                return Some(format!("open {truth:?} after a purge, with {ends:?} to go on"));
            }
        }
        None
    }
}

fn cursor(at: usize) -> Cursor {
    format!("c{at}").parse().unwrap()
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        2 => Just(Event::Purge),
        3 => Just(Event::Ping),
        3 => any::<usize>().prop_map(Event::Heard),
        3 => any::<usize>().prop_map(Event::Answered),
        3 => (0..4_usize).prop_map(Event::Stream),
        1 => Just(Event::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn missing_purges_are_never_older_than_the_bound(
        rate in -200_i64..=200,
        events in proptest::collection::vec((0..2_000_000_000_u64, event()), 1..120),
    ) {
        let mut world = World::new(rate, Count::Sent);
        for (after, event) in events {
            world.step(after, event);
            assert_eq!(world.wrong(), None);
        }
    }
}

/// The first violation by an edge that counts from `count`, in many runs.
fn found(count: Count) -> Option<String> {
    (0..200).find_map(|seed| {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(rng.random_range(-200..=200), count);
        (0..120).find_map(|_| {
            let which = rng.random_range(0..8);
            let events = [
                Event::Purge,
                Event::Ping,
                Event::Heard(which),
                Event::Answered(which),
                Event::Stream(which % 4),
                Event::Pass,
            ];
            let event = events[rng.random_range(0..events.len())];
            world.step(rng.random_range(0..2_000_000_000), event);
            world.wrong()
        })
    })
}

#[test]
fn detects_wrong_calculations() {
    assert_eq!(found(Count::Sent), None);
    let received = found(Count::Received).expect("the bound counts from when the answer came");
    assert!(received.contains("bound"), "{received}");
    assert!(found(Count::Unapplied).is_some(), "what was not applied was taken for known");
}

#[test]
fn detects_clocks_beyond_the_allowed_drift() {
    let mut world = World::new(-1_000, Count::Sent);
    for (after, event) in [
        (0, Event::Ping),
        (0, Event::Heard(0)),
        (0, Event::Answered(0)),
        (0, Event::Stream(0)),
        (0, Event::Purge),
        (2_999_000_000, Event::Pass),
    ] {
        world.step(after, event);
    }
    assert!(world.wrong().is_some(), "the bound allows for more than it says");
}
