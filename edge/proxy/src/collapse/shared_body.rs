//! A body that is still arriving, and that many requests can read concurrently.
//!
//! One task pushes the body; any number of readers follow, each at its own speed and on its own
//! core. At first every byte is buffered, so that more readers can join and the store gets the
//! complete body. If the body gets too large to buffer, it *spills*: no new readers can join, bytes
//! that all readers have consumed are dropped, and the fetch waits for its slowest reader.
//!
//! # Invariants
//! - A reader gets every byte exactly once and in order, then the end or the error. If a body of
//!   known length will be stored, its last chunk is held back until the end: a client that knows
//!   the length may repeat the request immediately.
//! - After spilling, a body accepts at most [`WINDOW`] plus one push beyond what it has already
//!   buffered.
//! - A waiting reader has one waker here, however often it is polled.
//! - The lock is held for a few instructions, and never across an await.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http::HeaderMap;
use meridian_edge_base::error::BodyError;
use meridian_edge_cache::store::memory::{MemoryTracker, Reservation};
use parking_lot::{Mutex, MutexGuard};
use slab::Slab;

/// Bytes that a spilled body buffers for the slowest of several readers.
pub(crate) const WINDOW: u64 = 256 * 1024;
/// Bytes that a spilled body buffers if it has only one reader, which cannot delay any other.
const SINGLE_WINDOW: u64 = 16 * 1024;

/// A body with one writer and many readers.
#[derive(Debug)]
pub(crate) struct SharedBody {
    state: Mutex<State>,
    /// Longer bodies spill (`cache.max_body`).
    max_buffered: u64,
    /// The announced length of the complete body.
    length: Option<u64>,
}

#[derive(Debug)]
struct State {
    /// Buffered chunks; the first has index `base`.
    chunks: VecDeque<Bytes>,
    base: u64,
    /// Bytes in `chunks`.
    buffered: u64,
    /// Bytes pushed in total.
    received: u64,
    /// Index of the last chunk, once it has arrived.
    last: Option<u64>,
    reservation: Reservation,
    spilled: bool,
    end: Option<Result<(), BodyError>>,
    trailers: Option<HeaderMap>,
    readers: Slab<ReaderPosition>,
    writer: Option<Waker>,
    /// Tasks that wait for the next push.
    size_waiters: Vec<Waker>,
}

#[derive(Debug, Default)]
struct ReaderPosition {
    /// Index of the reader's next chunk.
    next: u64,
    /// Set while the reader waits for that chunk.
    waker: Option<Waker>,
}

/// The result of a push.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PushResult {
    /// All bytes so far are buffered.
    Buffered,
    /// Only the bytes that readers still need are buffered.
    Spilled,
}

impl SharedBody {
    /// Memory for an announced `length` is reserved up front. Otherwise many large bodies would
    /// each get part of the memory, and none would be cached.
    pub(crate) fn new(
        memory: &Arc<MemoryTracker>,
        max_buffered: u64,
        length: Option<u64>,
    ) -> Arc<Self> {
        let mut reservation = Reservation::new(Arc::clone(memory));
        let spilled =
            length.is_some_and(|length| length > max_buffered || !reservation.grow_to(length));
        let state = State {
            chunks: VecDeque::new(),
            base: 0,
            buffered: 0,
            received: 0,
            last: None,
            reservation,
            spilled,
            end: None,
            trailers: None,
            readers: Slab::new(),
            writer: None,
            size_waiters: Vec::new(),
        };
        Arc::new(Self { state: Mutex::new(state), max_buffered, length })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Adds `chunk` and wakes the readers.
    pub(crate) fn push(&self, chunk: Bytes) -> PushResult {
        let mut state = self.lock();
        let n = chunk.len() as u64;
        state.received += n;
        if !state.spilled {
            let received = state.received;
            state.spilled = received > self.max_buffered || !state.reservation.grow_to(received);
        }
        state.buffered += n;
        state.chunks.push_back(chunk);
        if self.length == Some(state.received) && state.last.is_none() {
            state.last = Some(state.base + state.chunks.len() as u64 - 1);
        }
        let result = if state.spilled { PushResult::Spilled } else { PushResult::Buffered };
        if state.spilled {
            state.drop_consumed();
        }
        let is_held_back = state.last.is_some_and(|last| state.is_held_back(last));
        // Readers waiting for a held-back chunk would be woken for nothing.
        if !is_held_back || !state.size_waiters.is_empty() {
            wake_readers(state);
        }
        result
    }

    /// Sets the trailers. Call it before the end of the body.
    pub(crate) fn set_trailers(&self, trailers: HeaderMap) {
        self.lock().trailers = Some(trailers);
    }

    /// Ends the body, successfully or not.
    pub(crate) fn end(&self, result: Result<(), BodyError>) {
        let mut state = self.lock();
        state.end.get_or_insert(result);
        wake_readers(state);
    }

    /// Waits until a spilled body can accept more data. `false` if there are no more readers.
    ///
    /// Cancel safe.
    pub(crate) async fn wait_for_capacity(&self) -> bool {
        poll_fn(|context| self.poll_capacity(context)).await
    }

    fn poll_capacity(&self, context: &mut Context<'_>) -> Poll<bool> {
        let mut state = self.lock();
        if state.readers.is_empty() {
            return Poll::Ready(false);
        }
        state.drop_consumed();
        if state.buffered < if state.readers.len() > 1 { WINDOW } else { SINGLE_WINDOW } {
            return Poll::Ready(true);
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }

    /// Waits until `min` bytes or the complete body have arrived; `false` if the body was cut off
    /// before that. Cancel safe.
    pub(crate) async fn wait_for_bytes(&self, min: u64) -> bool {
        poll_fn(|context| {
            let mut state = self.lock();
            let has_arrived = state.received >= min || state.last.is_some();
            if has_arrived || state.end.is_some() {
                return Poll::Ready(has_arrived || state.end == Some(Ok(())));
            }
            if !state.size_waiters.iter().any(|waker| waker.will_wake(context.waker())) {
                state.size_waiters.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    /// Waits until the body is cached, or has broken off.
    pub(crate) async fn wait_for_end(&self) {
        poll_fn(|context| {
            let mut state = self.lock();
            if state.end.is_some() {
                return Poll::Ready(());
            }
            if !state.size_waiters.iter().any(|waker| waker.will_wake(context.waker())) {
                state.size_waiters.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    pub(crate) fn is_spilled(&self) -> bool {
        self.lock().spilled
    }

    pub(crate) fn reader_count(&self) -> usize {
        self.lock().readers.len()
    }

    /// Ends the body if it has no readers, else returns `false`. No request can join it afterwards:
    /// a later one starts a new fetch.
    pub(crate) fn abandon(&self) -> bool {
        let mut state = self.lock();
        if state.readers.is_empty() {
            state.end.get_or_insert(Err(BodyError::Abandoned));
        }
        state.readers.is_empty()
    }

    /// Replaces the buffered chunks with `stored`, the same bytes in the store's memory, unless the
    /// body has spilled. The store accounts for them from then on.
    pub(crate) fn switch_to_stored(&self, stored: &[Bytes]) {
        let mut state = self.lock();
        if state.spilled {
            return;
        }
        let mut stored = stored.iter();
        let mut current = Bytes::new();
        for chunk in &mut state.chunks {
            let mut needed = chunk.len();
            while needed > current.len() {
                needed -= current.len();
                let Some(next) = stored.next() else { return };
                current = next.clone();
            }
            let rest = current.split_off(needed);
            if current.len() == chunk.len() {
                *chunk = current; // otherwise it spans two stored chunks and keeps its own memory
            }
            current = rest;
        }
        state.reservation.transfer_to_cache();
    }

    /// All chunks, unless the body has spilled.
    pub(crate) fn all_chunks(&self) -> Option<Vec<Bytes>> {
        let state = self.lock();
        (!state.spilled).then(|| state.chunks.iter().cloned().collect())
    }

    /// Bytes received so far.
    pub(crate) fn received(&self) -> u64 {
        self.lock().received
    }

    /// A new reader that starts at the first byte. `None` if that byte was dropped, or the fetch
    /// was abandoned for lack of readers.
    pub(crate) fn new_reader(self: &Arc<Self>) -> Option<SharedBodyReader> {
        let mut state = self.lock();
        let is_abandoned = state.end == Some(Err(BodyError::Abandoned));
        let is_claimed = state.spilled && !state.readers.is_empty() && state.received > 0;
        if state.base > 0 || is_abandoned || is_claimed {
            return None;
        }
        let slot = state.readers.insert(ReaderPosition::default());
        drop(state);
        Some(SharedBodyReader { body: Arc::clone(self), slot, next: 0 })
    }
}

impl State {
    /// Whether this chunk is held back until the end. A spilled body is not stored, so nothing is
    /// held back.
    fn is_held_back(&self, index: u64) -> bool {
        !self.spilled && self.end.is_none() && self.last.is_some_and(|last| index >= last)
    }

    /// Drops chunks that every reader has consumed, and releases their memory.
    fn drop_consumed(&mut self) {
        if !self.spilled {
            return;
        }
        let slowest = self.readers.iter().map(|(_, position)| position.next).min();
        let Some(slowest) = slowest else { return };
        while self.base < slowest {
            let Some(chunk) = self.chunks.pop_front() else { break };
            self.base += 1;
            self.buffered -= chunk.len() as u64;
        }
        self.reservation.shrink_to(self.buffered);
    }
}

/// Ends the body when its task is dropped, so that readers do not wait forever.
pub(crate) struct EndGuard<'a>(pub(crate) &'a SharedBody);

impl Drop for EndGuard<'_> {
    fn drop(&mut self) {
        self.0.end(Err(BodyError::Incomplete)); // no effect if the body has already ended
    }
}

/// Wakes all readers, after releasing the lock.
fn wake_readers(mut state: MutexGuard<'_, State>) {
    let readers = state.readers.iter_mut().map(|(_, position)| position);
    let mut waiting: Vec<Waker> = readers.filter_map(|position| position.waker.take()).collect();
    waiting.append(&mut state.size_waiters);
    drop(state);
    for waker in waiting {
        waker.wake();
    }
}

/// A reader of a [`SharedBody`]. Dropping it does not affect other readers.
#[derive(Debug)]
pub(crate) struct SharedBodyReader {
    body: Arc<SharedBody>,
    slot: usize,
    next: u64,
}

impl SharedBodyReader {
    /// The next chunk, the end (`None`), or the error.
    pub(crate) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, BodyError>>> {
        let mut state = self.body.lock();
        let index = usize::try_from(self.next.saturating_sub(state.base)).unwrap_or(usize::MAX);
        let is_readable = !state.is_held_back(self.next);
        if let Some(chunk) = state.chunks.get(index).filter(|_| is_readable).cloned() {
            self.next += 1;
            if let Some(position) = state.readers.get_mut(self.slot) {
                *position = ReaderPosition { next: self.next, waker: None };
            }
            let writer = if state.spilled { state.writer.take() } else { None };
            drop(state);
            if let Some(writer) = writer {
                writer.wake();
            }
            return Poll::Ready(Some(Ok(chunk)));
        }
        match state.end {
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(error)) => Poll::Ready(Some(Err(error))),
            None => {
                if let Some(position) = state.readers.get_mut(self.slot) {
                    position.waker = Some(context.waker().clone());
                }
                Poll::Pending
            }
        }
    }
}

impl SharedBodyReader {
    /// The trailers, once the end of the body was read.
    pub(crate) fn trailers(&self) -> Option<HeaderMap> {
        self.body.lock().trailers.clone()
    }
}

impl Drop for SharedBodyReader {
    fn drop(&mut self) {
        let mut state = self.body.lock();
        state.readers.try_remove(self.slot);
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn flow(in_flight: u64, max_kept: u64) -> (Arc<MemoryTracker>, Arc<SharedBody>) {
        let bound = MemoryTracker::new(in_flight);
        (Arc::clone(&bound), SharedBody::new(&bound, max_kept, None))
    }

    fn next(reader: &mut SharedBodyReader) -> Poll<Option<Result<Bytes, BodyError>>> {
        reader.poll_next(&mut Context::from_waker(Waker::noop()))
    }

    fn chunk(text: &'static str) -> Poll<Option<Result<Bytes, BodyError>>> {
        Poll::Ready(Some(Ok(Bytes::from_static(text.as_bytes()))))
    }

    #[test]
    fn late_readers_get_every_byte() {
        let (_bound, flow) = flow(100, 100);
        let mut early = flow.new_reader().unwrap();
        assert_eq!(flow.push(Bytes::from_static(b"one")), PushResult::Buffered);
        assert_eq!(next(&mut early), chunk("one"));
        assert!(next(&mut early).is_pending());
        let mut late = flow.new_reader().unwrap();
        flow.push(Bytes::from_static(b"two"));
        flow.end(Ok(()));
        for text in ["one", "two"] {
            assert_eq!(next(&mut late), chunk(text));
        }
        assert_eq!(next(&mut late), Poll::Ready(None));
        assert_eq!(next(&mut early), chunk("two"));
        assert_eq!(next(&mut early), Poll::Ready(None));
    }

    #[test]
    fn last_piece_of_a_stored_body_comes_with_its_end() {
        for (length, max_kept, comes_at_once) in
            [(Some(6), 6, false), (Some(6), 5, true), (None, 6, true)]
        {
            let flow = SharedBody::new(&MemoryTracker::new(u64::MAX), max_kept, length);
            let mut reader = flow.new_reader().unwrap();
            flow.push(Bytes::from_static(b"one"));
            assert!(next(&mut reader).is_ready());
            flow.push(Bytes::from_static(b"two"));
            if !comes_at_once {
                assert!(next(&mut reader).is_pending());
            }
            flow.push(Bytes::new());
            if !comes_at_once {
                assert!(next(&mut reader).is_pending());
                flow.end(Ok(()));
            }
            assert_eq!(next(&mut reader), chunk("two"));
        }
    }

    #[test]
    fn all_readers_get_the_error() {
        let (_bound, flow) = flow(100, 100);
        let mut reader = flow.new_reader().unwrap();
        flow.push(Bytes::from_static(b"half"));
        flow.end(Err(BodyError::Incomplete));
        flow.end(Ok(())); // the first end counts
        assert_eq!(next(&mut reader), chunk("half"));
        assert_eq!(next(&mut reader), Poll::Ready(Some(Err(BodyError::Incomplete))));
    }

    #[test]
    fn large_bodies_spill_and_accept_no_new_readers() {
        // Kept at the limit, spilled one byte past it; the same for the limit of all bodies in
        // flight.
        for (in_flight, max_kept) in [(100, 6), (6, 100)] {
            let (bound, flow) = flow(in_flight, max_kept);
            let mut reader = flow.new_reader().unwrap();
            assert_eq!(flow.push(Bytes::from_static(b"onetwo")), PushResult::Buffered);
            assert_eq!(bound.in_flight(), 6);
            assert_eq!(flow.push(Bytes::from_static(b"3")), PushResult::Spilled);
            assert!(flow.all_chunks().is_none());
            assert!(flow.new_reader().is_none(), "nobody joins a spilled flow");
            assert_eq!(next(&mut reader), chunk("onetwo"));
            assert_eq!(next(&mut reader), chunk("3"));
            assert_eq!(flow.push(Bytes::from_static(b"4")), PushResult::Spilled);
            assert_eq!(bound.in_flight(), 1, "what everybody has is given back");
            drop((reader, flow));
            assert_eq!(bound.in_flight(), 0);
        }
    }

    #[test]
    fn a_spilled_flow_waits_for_its_slowest_reader() {
        let (_bound, flow) = flow(u64::MAX, 0);
        let mut context = Context::from_waker(Waker::noop());
        let mut slow = flow.new_reader().unwrap();
        let big = Bytes::from(vec![0; usize::try_from(WINDOW).unwrap()]);
        assert_eq!(flow.push(big), PushResult::Spilled);
        assert!(flow.poll_capacity(&mut context).is_pending());
        assert!(next(&mut slow).is_ready());
        assert_eq!(flow.poll_capacity(&mut context), Poll::Ready(true));
        flow.push(Bytes::from(vec![0; usize::try_from(WINDOW).unwrap()]));
        assert!(flow.poll_capacity(&mut context).is_pending());
        drop(slow);
        assert_eq!(flow.poll_capacity(&mut context), Poll::Ready(false), "nobody reads any more");
    }

    #[test]
    fn only_bodies_without_readers_are_abandoned() {
        let (_bound, flow) = flow(100, 100);
        let mut reader = flow.new_reader().unwrap();
        assert!(!flow.abandon(), "somebody reads it");
        flow.push(Bytes::from_static(b"one"));
        assert_eq!(next(&mut reader), chunk("one"));
        drop(reader);
        assert!(flow.abandon());
        assert!(flow.new_reader().is_none(), "who comes now would get half of it");
    }

    #[test]
    fn readers_keep_a_single_waker() {
        struct Counting(AtomicU64);
        impl std::task::Wake for Counting {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let (_bound, flow) = flow(100, 100);
        let mut reader = flow.new_reader().unwrap();
        let counting = Arc::new(Counting(AtomicU64::new(0)));
        let waker = Waker::from(Arc::clone(&counting));
        for _ in 0..1000 {
            assert!(reader.poll_next(&mut Context::from_waker(&waker)).is_pending());
        }
        assert_eq!(Arc::strong_count(&counting), 3, "here, in `waker`, and once in the flow");
        flow.push(Bytes::from_static(b"one"));
        assert_eq!(counting.0.load(Ordering::Relaxed), 1);
        assert_eq!(next(&mut reader), chunk("one"));
    }

    #[test]
    fn stored_bodies_leave_the_in_flight_limit() {
        let parts: [&'static [u8]; 6] = [b"ab", b"cde", b"", b"f", b"ghijk", b"l"];
        for pieces in [&[12][..], &[4, 4, 4], &[2, 4, 5, 1], &[1; 12]] {
            let (bound, flow) = flow(100, 100);
            let mut early = flow.new_reader().unwrap();
            let mut late = flow.new_reader().unwrap();
            for part in parts {
                flow.push(Bytes::from_static(part));
            }
            assert_eq!(next(&mut early), chunk("ab"));
            let mut whole = Bytes::from(parts.concat());
            let stored: Vec<Bytes> = pieces.iter().map(|len| whole.split_to(*len)).collect();
            assert_eq!(bound.in_flight(), 12);
            flow.switch_to_stored(&stored);
            flow.end(Ok(()));
            assert_eq!(bound.in_flight(), 0);
            for (reader, from) in [(&mut early, 1), (&mut late, 0)] {
                for part in &parts[from..] {
                    assert_eq!(next(reader), Poll::Ready(Some(Ok(Bytes::from_static(part)))));
                }
                assert_eq!(next(reader), Poll::Ready(None));
            }
            drop((early, late, flow));
            assert_eq!(bound.in_flight(), 0, "given back once");
        }
    }

    proptest::proptest! {
        #[test]
        fn readers_get_the_body_in_any_order_of_events(
            chunks in proptest::collection::vec(0_u8..20, 1..20),
            steps in proptest::collection::vec(0_usize..4, 0..80),
            max_kept in 0_u64..200,
        ) {
            let (bound, flow) = flow(150, max_kept);
            let mut readers: Vec<(SharedBodyReader, Vec<u8>)> = Vec::new();
            let mut pushed: Vec<u8> = Vec::new();
            let mut rest = chunks.iter().enumerate();
            for step in steps {
                match step {
                    0 => if let Some((n, len)) = rest.next() {
                        let chunk = vec![u8::try_from(n).unwrap(); usize::from(*len)];
                        pushed.extend(&chunk);
                        flow.push(chunk.into());
                    },
                    1 => readers.extend(flow.new_reader().map(|reader| (reader, Vec::new()))),
                    _ => for (reader, seen) in &mut readers {
                        if let Poll::Ready(Some(Ok(chunk))) = next(reader) {
                            seen.extend(chunk);
                        }
                    },
                }
            }
            flow.end(Ok(()));
            for (reader, seen) in &mut readers {
                while let Poll::Ready(Some(Ok(chunk))) = next(reader) {
                    seen.extend(chunk);
                }
                proptest::prop_assert_eq!(&*seen, &pushed);
            }
            drop((readers, flow));
            proptest::prop_assert_eq!(bound.in_flight(), 0);
        }
    }
}
