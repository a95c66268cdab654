//! The queued bytes of one connection in one direction, each chunk with its delivery time.
//!
//! # Invariants
//! - Uses neither clock nor sockets: the caller passes the time and the data.
//! - Data is delivered in the order in which it was pushed, including the end of the stream.
//! - Holds at most [`MAX_QUEUED`] plus the last chunk.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use meridian_control_node::backoff::Backoff;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::rate_limiter::RateLimiter;
use crate::shape::Shape;

/// Size of a read or write.
pub(crate) const CHUNK_SIZE: usize = 32 << 10;

/// Max queued bytes: 1 MiB is enough for 80 Mbit/s with 100 ms of delay.
pub(crate) const MAX_QUEUED: usize = 1 << 20;

/// With a rate limit, how far to read ahead, as transfer time at that rate.
const READ_AHEAD: Duration = Duration::from_millis(100);

/// Pause between two slices, long enough that a reader sees them separately.
const SLICE_GAP: Duration = Duration::from_millis(1);

/// Linux's minimum retransmission timeout. Doubles with each loss, up to `MAX_RETRANSMISSION`.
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

/// A borrowed item at the front of the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ItemRef<'l> {
    Bytes(&'l [u8]),
    End(End),
}

/// The queue for one direction of a connection.
#[derive(Debug)]
pub(crate) struct DelayQueue {
    shape: Shape,
    rng: StdRng,
    queue: VecDeque<QueuedItem>,
    queued: usize,
    /// After a slice, no write happens before this time.
    paused_until: Option<Instant>,
}

#[derive(Debug)]
struct QueuedItem {
    arrived: Instant,
    due: Instant,
    item: Item,
}

#[derive(Debug)]
enum Item {
    Bytes(Bytes),
    End(End),
}

impl DelayQueue {
    /// An empty queue; `seed` determines the jitter.
    pub(crate) fn new(shape: Shape, seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self { shape, rng, queue: VecDeque::new(), queued: 0, paused_until: None }
    }

    pub(crate) fn shape(&self) -> &Shape {
        &self.shape
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Number of queued bytes.
    pub(crate) fn queued(&self) -> usize {
        self.queued
    }

    /// Changes the shape at `now`, and returns the number of bytes that this drops. Queued bytes
    /// are never delayed further, and arrive sooner if the delay becomes shorter.
    pub(crate) fn set_shape(&mut self, shape: Shape, now: Instant) -> usize {
        self.shape = shape;
        self.paused_until = None;
        if shape.cut {
            self.queue.clear();
            return std::mem::take(&mut self.queued);
        }
        let mut previous = now;
        for entry in &mut self.queue {
            let sooner = (entry.arrived + shape.delay + shape.jitter).max(previous);
            entry.due = entry.due.min(sooner);
            previous = entry.due;
        }
        0
    }

    /// How many bytes may be pushed now; 0 if the sender must wait.
    pub(crate) fn capacity(&self) -> usize {
        let Some(rate) = self.shape.rate.filter(|_| !self.shape.cut) else {
            return MAX_QUEUED.saturating_sub(self.queued).min(CHUNK_SIZE);
        };
        let bytes_in = |time: Duration| {
            let bytes = time.as_millis().saturating_mul(u128::from(rate.get())) / 1_000;
            usize::try_from(bytes).unwrap_or(usize::MAX)
        };
        let window = READ_AHEAD.saturating_add(self.shape.delay).saturating_add(self.shape.jitter);
        let max = bytes_in(window).clamp(1, MAX_QUEUED);
        max.saturating_sub(self.queued).min(bytes_in(READ_AHEAD / 2).clamp(1, CHUNK_SIZE))
    }

    /// Queues bytes that arrived at `now`, and returns how many were lost.
    pub(crate) fn push(&mut self, bytes: Bytes, now: Instant, limiter: &RateLimiter) -> usize {
        if self.shape.cut {
            return bytes.len();
        }
        let sent = self.shape.rate.map_or(now, |rate| limiter.reserve(now, bytes.len(), rate));
        self.queued += bytes.len();
        self.enqueue(sent, now, Item::Bytes(bytes));
        0
    }

    /// Queues the end of the stream, which arrived at `now`.
    pub(crate) fn push_end(&mut self, end: End, now: Instant) {
        if !self.shape.cut {
            self.enqueue(now, now, Item::End(end));
        }
    }

    fn enqueue(&mut self, sent: Instant, arrived: Instant, item: Item) {
        let jitter = match self.shape.jitter {
            Duration::ZERO => Duration::ZERO,
            max => self.rng.random_range(Duration::ZERO..=max),
        };
        let due = sent + self.draw_retransmissions() + self.shape.delay + jitter;
        // Jitter and loss must not reorder the stream.
        let due = self.queue.back().map_or(due, |previous| previous.due.max(due));
        self.queue.push_back(QueuedItem { arrived, due, item });
    }

    /// Draws the random delay that retransmissions add to a packet.
    fn draw_retransmissions(&mut self) -> Duration {
        let mut total = Duration::ZERO;
        let mut backoff = Backoff::new(MIN_RETRANSMISSION, MAX_RETRANSMISSION);
        // At 100% the loop would never end.
        let percent = self.shape.loss_percent.min(99);
        while percent > 0 && self.rng.random_range(0..100) < percent {
            total += backoff.next_delay();
        }
        total
    }

    /// When the next item is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        let due = self.queue.front()?.due;
        Some(self.paused_until.map_or(due, |paused_until| paused_until.max(due)))
    }

    /// The next item, due or not.
    pub(crate) fn peek(&self) -> Option<ItemRef<'_>> {
        match &self.queue.front()?.item {
            Item::End(end) => Some(ItemRef::End(*end)),
            Item::Bytes(bytes) => {
                let slice = self.shape.slice.and_then(|slice| usize::try_from(slice.get()).ok());
                let max = slice.unwrap_or(usize::MAX).min(bytes.len());
                Some(ItemRef::Bytes(bytes.get(..max).unwrap_or(bytes)))
            }
        }
    }

    /// Removes `count` delivered bytes from the front item, or the item itself if it marks the end
    /// of the stream.
    pub(crate) fn consume(&mut self, count: usize, now: Instant) {
        let Some(front) = self.queue.front_mut() else { return };
        let is_done = match &mut front.item {
            Item::End(_) => true,
            Item::Bytes(bytes) => {
                let count = count.min(bytes.len());
                drop(bytes.split_to(count));
                self.queued -= count;
                bytes.is_empty()
            }
        };
        if is_done {
            self.queue.pop_front();
        }
        self.paused_until = self.shape.slice.map(|_| now + SLICE_GAP);
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::time::Duration;

    use bytes::Bytes;
    use proptest::prelude::*;
    use tokio::time::Instant;

    use super::{CHUNK_SIZE, DelayQueue, End, ItemRef, MAX_QUEUED};
    use crate::rate_limiter::RateLimiter;
    use crate::shape::Shape;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn line(shape: Shape) -> (DelayQueue, RateLimiter, Instant) {
        (DelayQueue::new(shape, 7), RateLimiter::default(), Instant::now())
    }

    #[test]
    fn bytes_and_ends_are_delayed() {
        let (mut line, pace, now) = line(Shape::with_delay(ms(30)));
        assert_eq!(line.push(Bytes::from_static(b"abc"), now, &pace), 0);
        line.push_end(End::Close, now + ms(5));
        assert_eq!((line.next_due(), line.queued()), (Some(now + ms(30)), 3));
        assert_eq!(line.peek(), Some(ItemRef::Bytes(b"abc")));
        line.consume(2, now);
        assert_eq!(line.peek(), Some(ItemRef::Bytes(b"c")));
        line.consume(1, now);
        assert_eq!(
            (line.next_due(), line.peek()),
            (Some(now + ms(35)), Some(ItemRef::End(End::Close)))
        );
        line.consume(0, now);
        assert!(line.is_empty() && line.queued() == 0);
    }

    #[test]
    fn dropped_packets_arrive_after_retransmissions() {
        let (mut line, pace, now) = line(Shape { loss_percent: 25, ..Shape::default() });
        let mut delays = Vec::new();
        for _ in 0..1_000 {
            assert_eq!(line.push(Bytes::from_static(b"a"), now, &pace), 0);
            delays.push(line.next_due().unwrap() - now);
            line.consume(1, now);
        }
        let count = |millis| delays.iter().filter(|delay| **delay == ms(millis)).count();
        let counts = [0, 200, 600].map(count);
        assert!(matches!(counts, [700..800, 140..240, 20..80]), "{counts:?}");
    }

    #[test]
    fn cuts_lose_queued_and_new_bytes() {
        let (mut line, pace, now) = line(Shape::with_delay(ms(30)));
        line.push(Bytes::from_static(b"abc"), now, &pace);
        assert_eq!(line.set_shape(Shape { cut: true, ..Shape::default() }, now), 3);
        assert_eq!(line.push(Bytes::from_static(b"de"), now, &pace), 2);
        line.push_end(End::Reset, now);
        assert!(line.is_empty() && line.queued() == 0);
        assert_eq!(line.capacity(), CHUNK_SIZE, "who sends into a cut is not held back");
    }

    #[test]
    fn delay_changes_never_slow_down_queued_bytes() {
        let (mut line, pace, now) = line(Shape::with_delay(ms(30_000)));
        line.push(Bytes::from_static(b"abc"), now, &pace);
        line.set_shape(Shape::with_delay(ms(40_000)), now + ms(10));
        assert_eq!(line.next_due(), Some(now + ms(30_000)));
        line.set_shape(Shape::with_delay(ms(50)), now + ms(10));
        assert_eq!(line.next_due(), Some(now + ms(50)));
        line.set_shape(Shape::default(), now + ms(20));
        assert_eq!(line.next_due(), Some(now + ms(20)));
    }

    #[test]
    fn rates_spread_bytes_and_limit_reading() {
        let rate = NonZeroU64::new(10_000);
        let (mut line, pace, now) = line(Shape { rate, ..Shape::default() });
        assert_eq!(line.capacity(), 500, "50 ms' worth");
        line.push(Bytes::from(vec![0; 500]), now, &pace);
        line.push(Bytes::from(vec![0; 500]), now, &pace);
        assert_eq!((line.next_due(), line.capacity()), (Some(now + ms(50)), 0));
        line.consume(500, now + ms(50));
        assert_eq!((line.next_due(), line.capacity()), (Some(now + ms(100)), 500));
    }

    #[test]
    fn slices_are_sent_separately() {
        let slice = NonZeroU64::new(2);
        let (mut line, pace, now) = line(Shape { slice, ..Shape::default() });
        line.push(Bytes::from_static(b"abc"), now, &pace);
        assert_eq!((line.next_due(), line.peek()), (Some(now), Some(ItemRef::Bytes(b"ab"))));
        line.consume(2, now);
        assert_eq!((line.next_due(), line.peek()), (Some(now + ms(1)), Some(ItemRef::Bytes(b"c"))));
    }

    #[test]
    fn full_queues_accept_nothing() {
        let (mut line, pace, now) = line(Shape::with_delay(ms(30_000)));
        while line.capacity() > 0 {
            line.push(Bytes::from(vec![0; line.capacity()]), now, &pace);
        }
        assert_eq!(line.queued(), MAX_QUEUED);
    }

    proptest! {
        /// Whatever changes happen, bytes arrive in order, without duplicates, except for those
        /// counted as lost.
        #[test]
        fn bytes_keep_their_order(
            seed in any::<u64>(),
            steps in prop::collection::vec((0u64..40, 0u64..30, 0u64..30, 1usize..9, 0u8..12), 1..60),
        ) {
            let pace = RateLimiter::default();
            let mut now = Instant::now();
            let mut line = DelayQueue::new(Shape::default(), seed);
            let (mut sent, mut got, mut lost) = (Vec::new(), Vec::new(), 0);
            for (pass, delay, jitter, count, kind) in steps {
                now += ms(pass);
                let before = line.next_due();
                match kind {
                    0 => lost += line.set_shape(Shape { cut: true, ..Shape::default() }, now),
                    1..4 => {
                        let slice = NonZeroU64::new(delay % 3);
                        let (delay, jitter) = (ms(delay), ms(jitter));
                        lost += line.set_shape(Shape { delay, jitter, slice, ..Shape::default() }, now);
                    }
                    _ => {
                        let bytes: Vec<u8> = (0..count).map(|_| rand::random()).collect();
                        let gone = line.push(Bytes::from(bytes.clone()), now, &pace);
                        if gone == 0 { sent.extend(bytes) }
                        prop_assert!(before.is_none() || line.next_due() == before, "the front stays");
                    }
                }
                while let Some(ItemRef::Bytes(bytes)) = line.peek().filter(|_| line.next_due() <= Some(now)) {
                    let bytes = bytes.to_vec();
                    got.extend_from_slice(&bytes);
                    line.consume(bytes.len(), now);
                }
                if kind == 0 { sent.truncate(got.len()); }
                prop_assert!(sent.starts_with(&got));
                prop_assert_eq!(sent.len() - got.len(), line.queued());
            }
            prop_assert!(lost < 1 << 20);
        }
    }
}
