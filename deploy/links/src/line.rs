//! Queued bytes of one connection in one direction, each with its delivery time.
//!
//! # Invariants
//! - Uses neither clock nor sockets: the caller passes the time and the data.
//! - Data is delivered in the order in which it was pushed, including the end.
//! - Holds at most [`MAX_HELD`] plus the last piece.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use meridian_control_node::backoff::Backoff;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::pace::Pace;
use crate::shape::Shape;

/// Size of a read or write.
pub(crate) const PIECE: usize = 32 << 10;

/// Limit of queued bytes: 1 MiB is enough for 80 Mbit/s with 100 ms of delay.
pub(crate) const MAX_HELD: usize = 1 << 20;

/// With a rate limit, data for this time is read in advance.
const AHEAD: Duration = Duration::from_millis(100);

/// Pause between two slices, long enough that a reader sees them separately.
const SLICE_GAP: Duration = Duration::from_millis(1);

/// The first retransmission timeout of Linux, which doubles with each loss up to the max.
const MIN_RETRANSMISSION: Duration = Duration::from_millis(200);
const MAX_RETRANSMISSION: Duration = Duration::from_secs(120);

/// How a direction ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// The sender has finished.
    Close,
    /// The connection broke.
    Reset,
}

/// The next item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next<'l> {
    Bytes(&'l [u8]),
    End(End),
}

/// One direction of a connection.
#[derive(Debug)]
pub(crate) struct Direction {
    shape: Shape,
    chance: StdRng,
    queue: VecDeque<Queued>,
    held: usize,
    /// After a slice, no write happens before this time.
    pause: Option<Instant>,
}

#[derive(Debug)]
struct Queued {
    arrived: Instant,
    due: Instant,
    what: What,
}

#[derive(Debug)]
enum What {
    Bytes(Bytes),
    End(End),
}

impl Direction {
    /// An empty queue; `seed` determines the jitter.
    pub(crate) fn new(shape: Shape, seed: u64) -> Self {
        let chance = StdRng::seed_from_u64(seed);
        Self { shape, chance, queue: VecDeque::new(), held: 0, pause: None }
    }

    /// Its current behaviour.
    pub(crate) fn shape(&self) -> &Shape {
        &self.shape
    }

    /// Whether nothing is queued.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Number of queued bytes.
    pub(crate) fn held(&self) -> usize {
        self.held
    }

    /// Changes the behaviour at `now`, and returns the number of bytes lost by that. Queued bytes
    /// are never delayed further, and arrive sooner if the delay becomes shorter.
    pub(crate) fn reshape(&mut self, shape: Shape, now: Instant) -> usize {
        self.shape = shape;
        self.pause = None;
        if shape.cut {
            self.queue.clear();
            return std::mem::take(&mut self.held);
        }
        let mut before = now;
        for held in &mut self.queue {
            let sooner = (held.arrived + shape.delay + shape.jitter).max(before);
            held.due = held.due.min(sooner);
            before = held.due;
        }
        0
    }

    /// How many bytes may be pushed now; 0 if the sender must wait.
    pub(crate) fn room(&self) -> usize {
        let Some(rate) = self.shape.rate.filter(|_| !self.shape.cut) else {
            return MAX_HELD.saturating_sub(self.held).min(PIECE);
        };
        let worth = |time: Duration| {
            let bytes = time.as_millis().saturating_mul(u128::from(rate.get())) / 1_000;
            usize::try_from(bytes).unwrap_or(usize::MAX)
        };
        let under_way = AHEAD.saturating_add(self.shape.delay).saturating_add(self.shape.jitter);
        let most = worth(under_way).clamp(1, MAX_HELD);
        most.saturating_sub(self.held).min(worth(AHEAD / 2).clamp(1, PIECE))
    }

    /// Queues bytes that arrived at `now`, and returns how many were lost.
    pub(crate) fn push(&mut self, bytes: Bytes, now: Instant, pace: &Pace) -> usize {
        if self.shape.cut {
            return bytes.len();
        }
        let sent = self.shape.rate.map_or(now, |rate| pace.book(now, bytes.len(), rate));
        self.held += bytes.len();
        self.put(sent, now, What::Bytes(bytes));
        0
    }

    /// Queues an end that arrived at `now`.
    pub(crate) fn end(&mut self, end: End, now: Instant) {
        if !self.shape.cut {
            self.put(now, now, What::End(end));
        }
    }

    fn put(&mut self, sent: Instant, arrived: Instant, what: What) {
        let jitter = match self.shape.jitter {
            Duration::ZERO => Duration::ZERO,
            most => self.chance.random_range(Duration::ZERO..=most),
        };
        let due = sent + self.draw_retransmissions() + self.shape.delay + jitter;
        let due = self.queue.back().map_or(due, |before| before.due.max(due));
        self.queue.push_back(Queued { arrived, due, what });
    }

    /// The time until a packet gets through.
    fn draw_retransmissions(&mut self) -> Duration {
        let mut total = Duration::ZERO;
        let mut backoff = Backoff::new(MIN_RETRANSMISSION, MAX_RETRANSMISSION);
        let percent = self.shape.loss_percent.min(99);
        while percent > 0 && self.chance.random_range(0..100) < percent {
            total += backoff.next_delay();
        }
        total
    }

    /// When the next item is due.
    pub(crate) fn due(&self) -> Option<Instant> {
        let due = self.queue.front()?.due;
        Some(self.pause.map_or(due, |pause| pause.max(due)))
    }

    /// The next item, due or not.
    pub(crate) fn next(&self) -> Option<Next<'_>> {
        match &self.queue.front()?.what {
            What::End(end) => Some(Next::End(*end)),
            What::Bytes(bytes) => {
                let slice = self.shape.slice.and_then(|slice| usize::try_from(slice.get()).ok());
                let most = slice.unwrap_or(usize::MAX).min(bytes.len());
                Some(Next::Bytes(bytes.get(..most).unwrap_or(bytes)))
            }
        }
    }

    /// Removes `count` delivered bytes of the next item at `now`, or the item if it is an end.
    pub(crate) fn delivered(&mut self, count: usize, now: Instant) {
        let Some(front) = self.queue.front_mut() else { return };
        let is_done = match &mut front.what {
            What::End(_) => true,
            What::Bytes(bytes) => {
                let count = count.min(bytes.len());
                drop(bytes.split_to(count));
                self.held -= count;
                bytes.is_empty()
            }
        };
        if is_done {
            self.queue.pop_front();
        }
        self.pause = self.shape.slice.map(|_| now + SLICE_GAP);
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::time::Duration;

    use bytes::Bytes;
    use proptest::prelude::*;
    use tokio::time::Instant;

    use super::{Direction, End, MAX_HELD, Next, PIECE};
    use crate::pace::Pace;
    use crate::shape::Shape;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn line(shape: Shape) -> (Direction, Pace, Instant) {
        (Direction::new(shape, 7), Pace::default(), Instant::now())
    }

    #[test]
    fn bytes_and_ends_are_delayed() {
        let (mut line, pace, now) = line(Shape::delayed(ms(30)));
        assert_eq!(line.push(Bytes::from_static(b"abc"), now, &pace), 0);
        line.end(End::Close, now + ms(5));
        assert_eq!((line.due(), line.held()), (Some(now + ms(30)), 3));
        assert_eq!(line.next(), Some(Next::Bytes(b"abc")));
        line.delivered(2, now);
        assert_eq!(line.next(), Some(Next::Bytes(b"c")));
        line.delivered(1, now);
        assert_eq!((line.due(), line.next()), (Some(now + ms(35)), Some(Next::End(End::Close))));
        line.delivered(0, now);
        assert!(line.is_empty() && line.held() == 0);
    }

    #[test]
    fn dropped_packets_arrive_after_retransmissions() {
        let (mut line, pace, now) = line(Shape { loss_percent: 25, ..Shape::default() });
        let mut delays = Vec::new();
        for _ in 0..1_000 {
            assert_eq!(line.push(Bytes::from_static(b"a"), now, &pace), 0);
            delays.push(line.due().unwrap() - now);
            line.delivered(1, now);
        }
        let count = |millis| delays.iter().filter(|delay| **delay == ms(millis)).count();
        let counts = [0, 200, 600].map(count);
        assert!(matches!(counts, [700..800, 140..240, 20..80]), "{counts:?}");
    }

    #[test]
    fn cuts_lose_queued_and_new_bytes() {
        let (mut line, pace, now) = line(Shape::delayed(ms(30)));
        line.push(Bytes::from_static(b"abc"), now, &pace);
        assert_eq!(line.reshape(Shape { cut: true, ..Shape::default() }, now), 3);
        assert_eq!(line.push(Bytes::from_static(b"de"), now, &pace), 2);
        line.end(End::Reset, now);
        assert!(line.is_empty() && line.held() == 0);
        assert_eq!(line.room(), PIECE, "who sends into a cut is not held back");
    }

    #[test]
    fn delay_changes_never_slow_down_queued_bytes() {
        let (mut line, pace, now) = line(Shape::delayed(ms(30_000)));
        line.push(Bytes::from_static(b"abc"), now, &pace);
        line.reshape(Shape::delayed(ms(40_000)), now + ms(10));
        assert_eq!(line.due(), Some(now + ms(30_000)));
        line.reshape(Shape::delayed(ms(50)), now + ms(10));
        assert_eq!(line.due(), Some(now + ms(50)));
        line.reshape(Shape::default(), now + ms(20));
        assert_eq!(line.due(), Some(now + ms(20)));
    }

    #[test]
    fn rates_spread_bytes_and_limit_reading() {
        let rate = NonZeroU64::new(10_000);
        let (mut line, pace, now) = line(Shape { rate, ..Shape::default() });
        assert_eq!(line.room(), 500, "50 ms' worth");
        line.push(Bytes::from(vec![0; 500]), now, &pace);
        line.push(Bytes::from(vec![0; 500]), now, &pace);
        assert_eq!((line.due(), line.room()), (Some(now + ms(50)), 0));
        line.delivered(500, now + ms(50));
        assert_eq!((line.due(), line.room()), (Some(now + ms(100)), 500));
    }

    #[test]
    fn slices_are_sent_separately() {
        let slice = NonZeroU64::new(2);
        let (mut line, pace, now) = line(Shape { slice, ..Shape::default() });
        line.push(Bytes::from_static(b"abc"), now, &pace);
        assert_eq!((line.due(), line.next()), (Some(now), Some(Next::Bytes(b"ab"))));
        line.delivered(2, now);
        assert_eq!((line.due(), line.next()), (Some(now + ms(1)), Some(Next::Bytes(b"c"))));
    }

    #[test]
    fn full_queues_accept_nothing() {
        let (mut line, pace, now) = line(Shape::delayed(ms(30_000)));
        while line.room() > 0 {
            line.push(Bytes::from(vec![0; line.room()]), now, &pace);
        }
        assert_eq!(line.held(), MAX_HELD);
    }

    proptest! {
        /// Whatever changes happen, bytes arrive in order, without duplicates, except for those
        /// counted as lost.
        #[test]
        fn bytes_keep_their_order(
            seed in any::<u64>(),
            steps in prop::collection::vec((0u64..40, 0u64..30, 0u64..30, 1usize..9, 0u8..12), 1..60),
        ) {
            let pace = Pace::default();
            let mut now = Instant::now();
            let mut line = Direction::new(Shape::default(), seed);
            let (mut sent, mut got, mut lost) = (Vec::new(), Vec::new(), 0);
            for (pass, delay, jitter, count, kind) in steps {
                now += ms(pass);
                let before = line.due();
                match kind {
                    0 => lost += line.reshape(Shape { cut: true, ..Shape::default() }, now),
                    1..4 => {
                        let slice = NonZeroU64::new(delay % 3);
                        let (delay, jitter) = (ms(delay), ms(jitter));
                        lost += line.reshape(Shape { delay, jitter, slice, ..Shape::default() }, now);
                    }
                    _ => {
                        let bytes: Vec<u8> = (0..count).map(|_| rand::random()).collect();
                        let gone = line.push(Bytes::from(bytes.clone()), now, &pace);
                        if gone == 0 { sent.extend(bytes) }
                        prop_assert!(before.is_none() || line.due() == before, "the front stays");
                    }
                }
                while let Some(Next::Bytes(bytes)) = line.next().filter(|_| line.due() <= Some(now)) {
                    let bytes = bytes.to_vec();
                    got.extend_from_slice(&bytes);
                    line.delivered(bytes.len(), now);
                }
                if kind == 0 { sent.truncate(got.len()); }
                prop_assert!(sent.starts_with(&got));
                prop_assert_eq!(sent.len() - got.len(), line.held());
            }
            prop_assert!(lost < 1 << 20);
        }
    }
}
