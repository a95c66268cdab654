//! What distance and size add to a call: measured round trips, and the time of a large body.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use http_body::Body;
use http_body_util::BodyExt;
use meridian_control_node::sys;
use tokio::time::timeout_at;

/// A body may take [`BLOCK_TIME`] for each whole block. That is an eighth of a link with 250 kB/s,
/// which several messages may share.
const BLOCK_SIZE: usize = 8 << 10;
const BLOCK_TIME: Duration = Duration::from_millis(250);

/// However fast a body began, it may not pause for longer beyond its deadline.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// A peer with a longer round trip is in another region.
pub const NEARBY: Duration = Duration::from_millis(20);

/// A longer round trip is not due to distance.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);
const MIN_SAMPLES: usize = 8;
const MAX_SAMPLES: usize = 16;

/// How long `size` bytes may take on a narrow link. Zero for a small body.
pub fn estimate_transfer(size: usize) -> Duration {
    BLOCK_TIME.saturating_mul(u32::try_from(size / BLOCK_SIZE).unwrap_or(u32::MAX))
}

/// The length that `body` has announced, or 0.
pub fn read_length(body: &impl Body) -> usize {
    body.size_hint().exact().map_or(0, |length| usize::try_from(length).unwrap_or(usize::MAX))
}

/// Why a body is not complete.
#[derive(Debug, PartialEq, Eq)]
pub enum BodyError<E> {
    TimedOut,
    TooLarge,
    Broken(E),
}

/// Reads a body of at most `limit` bytes. What has arrived extends `deadline`, unless the body has
/// no length: it may be an endless stream.
///
/// # Errors
/// If the body is late, too large or broken.
pub async fn collect_body<B: Body<Data = Bytes>>(
    body: B,
    limit: usize,
    deadline: Instant,
) -> Result<Bytes, BodyError<B::Error>> {
    let length = read_length(&body);
    let mut body = pin!(body);
    let mut bytes = BytesMut::new();
    loop {
        let earned = deadline + estimate_transfer(bytes.len().min(length));
        let until = earned.min(sys::now() + MAX_PAUSE).max(deadline);
        let frame = timeout_at(until.into(), body.frame()).await;
        let Some(frame) = frame.map_err(|_elapsed| BodyError::TimedOut)? else {
            return Ok(bytes.freeze());
        };
        let data = frame.map_err(BodyError::Broken)?.into_data().unwrap_or_default();
        if bytes.len().saturating_add(data.len()) > limit {
            return Err(BodyError::TooLarge);
        }
        bytes.extend_from_slice(&data);
    }
}

/// The times of the last small calls to one peer.
#[derive(Debug, Default)]
pub struct RoundTrips(VecDeque<Duration>);

impl RoundTrips {
    pub fn record(&mut self, time: Duration) {
        if self.0.len() == MAX_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(time.min(MAX_ROUND_TRIP));
    }

    /// The shortest time, because load only adds to it. `None` until there are enough.
    pub fn estimate(&self) -> Option<Duration> {
        self.0.iter().copied().min().filter(|_| self.0.len() >= MIN_SAMPLES)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, ready};

    use http_body::{Frame, SizeHint};
    use tokio::time::{Sleep, sleep_until};

    use super::*;

    /// A block after each pause, on the simulated clock of a test.
    struct PacedBody {
        pauses: VecDeque<Duration>,
        timer: Option<Pin<Box<Sleep>>>,
        has_length: bool,
    }

    impl Body for PacedBody {
        type Data = Bytes;
        type Error = ();

        fn poll_frame(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, ()>>> {
            let Some(&pause) = self.pauses.front() else { return Poll::Ready(None) };
            let start_timer = || Box::pin(sleep_until((sys::now() + pause).into()));
            ready!(self.timer.get_or_insert_with(start_timer).as_mut().poll(cx));
            self.timer = None;
            self.pauses.pop_front();
            Poll::Ready(Some(Ok(Frame::data(vec![0; BLOCK_SIZE].into()))))
        }

        fn size_hint(&self) -> SizeHint {
            let length = (self.pauses.len() * BLOCK_SIZE) as u64;
            if self.has_length { SizeHint::with_exact(length) } else { SizeHint::new() }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_is_late_only_if_it_crawls_pauses_or_may_be_endless() {
        let stalled = [[0; 99].as_slice(), &[6_000]].concat();
        let rows = [
            (vec![200; 100], true, Ok(100 * BLOCK_SIZE)),
            (vec![300; 100], true, Err(BodyError::TimedOut)),
            (vec![200; 100], false, Err(BodyError::TimedOut)),
            (stalled, true, Err(BodyError::TimedOut)),
            (vec![0; 101], true, Err(BodyError::TooLarge)),
        ];
        for (pauses, has_length, want) in rows {
            let pauses = pauses.into_iter().map(Duration::from_millis).collect();
            let body = PacedBody { pauses, timer: None, has_length };
            let read = collect_body(body, 100 * BLOCK_SIZE, sys::now() + Duration::from_secs(1));
            assert_eq!(read.await.map(|bytes| bytes.len()), want);
        }
    }

    #[test]
    fn a_round_trip_ignores_slow_calls_and_follows_a_change() {
        let mut round_trips = RoundTrips::default();
        let mut record = |times: &[u64]| {
            times.iter().for_each(|ms| round_trips.record(Duration::from_millis(*ms)));
            round_trips.estimate().map(|time| time.as_millis())
        };
        assert_eq!(record(&[900, 1]), None);
        assert_eq!(record(&[160; 6]), Some(1));
        assert_eq!(record(&[160; 10]), Some(160));
        assert_eq!(record(&[60_000; 16]), Some(500));
    }
}
