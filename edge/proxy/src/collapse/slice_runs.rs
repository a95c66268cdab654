//! In-flight fetches of slices. A `SliceRun` ("run") is one upstream response that covers
//! consecutive slices; clients can join it at any slice.
//!
//! # Invariants
//! - A run reads a slice only when a client waits for it or a later one, or after the last client
//!   has left. So it needs memory for one slice, and cannot evict slices before its fastest client
//!   has read them.
//! - A slice is in the store before its run moves on.
//! - The slices of a run have the `Vary` of its head. Those of a personal run reach only its leader.
//! - Lock order: the table, then a run or the store.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use foldhash::fast::RandomState;
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use parking_lot::Mutex;
use tokio::select;
use tokio::sync::{Notify, oneshot};

use crate::collapse::flight::Flight;
use crate::collapse::shared_body::{SharedBody, SharedBodyReader};

/// Why a slice cannot be fetched.
#[derive(Debug, Clone)]
pub(crate) enum SliceError {
    /// The origin has no bytes that may follow the cached head, usually because the file has changed.
    Changed,
    Failed(Arc<FetchError>),
}

/// A slice that has begun to arrive.
pub(crate) type SliceResult = Result<SharedBodyReader, SliceError>;

/// A response that reads slices. Its address identifies it.
#[derive(Default)]
pub(crate) struct RunClient {
    /// Its head is final, so it cannot start again.
    pub(crate) has_begun: AtomicBool,
}

struct SliceWaiter {
    index: u64,
    is_leader: bool,
    sender: oneshot::Sender<SliceResult>,
}

pub(crate) struct SliceRun {
    /// The cached response head of the sliced file.
    pub(crate) object: CacheObject,
    pub(crate) slice_size: u64,
    /// Holds the purge stamp for all slices. Its waiters are the clients of this `SliceRun`.
    pub(crate) flight: Arc<Flight>,
    /// The client whose request went upstream.
    pub(crate) leader: Arc<RunClient>,
    state: Mutex<State>,
    requested: Notify,
}

struct State {
    /// The slices that are not complete yet.
    remaining: Range<u64>,
    /// The first remaining slice, once it has begun to arrive.
    arriving: Option<Arc<SharedBody>>,
    waiters: Vec<SliceWaiter>,
    is_leader_only: bool,
}

impl SliceRun {
    pub(crate) fn new(
        object: CacheObject,
        slice_size: u64,
        slices: Range<u64>,
        flight: &Arc<Flight>,
        leader: Arc<RunClient>,
    ) -> Arc<Self> {
        let state = Mutex::new(State {
            remaining: slices,
            arriving: None,
            waiters: Vec::new(),
            is_leader_only: false,
        });
        let flight = Arc::clone(flight);
        Arc::new(Self { object, slice_size, flight, leader, state, requested: Notify::new() })
    }

    pub(crate) fn remaining(&self) -> Range<u64> {
        self.state.lock().remaining.clone()
    }

    /// Sends all other clients to another `SliceRun`. Call it before the first slice.
    pub(crate) fn restrict_to_leader(&self) {
        let mut state = self.state.lock();
        state.is_leader_only = true;
        state.waiters.retain(|waiter| waiter.is_leader);
    }

    pub(crate) fn is_open_to(&self, client: &Arc<RunClient>) -> bool {
        Arc::ptr_eq(client, &self.leader) || !self.state.lock().is_leader_only
    }

    /// Requests slice `index`. The channel closes if this `SliceRun` cannot deliver it.
    pub(crate) fn request_slice(
        &self,
        index: u64,
        client: &Arc<RunClient>,
    ) -> oneshot::Receiver<SliceResult> {
        let (sender, receiver) = oneshot::channel();
        let is_leader = Arc::ptr_eq(client, &self.leader);
        let mut state = self.state.lock();
        if state.is_leader_only && !is_leader {
            return receiver;
        }
        match &state.arriving {
            Some(body) if index == state.remaining.start => deliver_slice(sender, body),
            _ if state.remaining.contains(&index) => {
                // Drop the waiters of disconnected clients before the vector has to grow.
                if state.waiters.len() == state.waiters.capacity() {
                    state.waiters.retain(|waiter| !waiter.sender.is_closed());
                }
                state.waiters.push(SliceWaiter { index, is_leader, sender });
                self.requested.notify_one();
            }
            _ => {}
        }
        receiver
    }

    /// Waits until a client needs a slice. `false`: the last client has left.
    pub(crate) async fn wait_for_demand(&self) -> bool {
        loop {
            if self.state.lock().waiters.iter().any(|waiter| !waiter.sender.is_closed()) {
                return true;
            }
            if !self.flight.has_waiters() {
                return false;
            }
            select! {
                () = self.requested.notified() => {}
                () = self.flight.wait_for_departure() => {}
            }
        }
    }

    /// Gives the next slice to the clients that wait for it.
    pub(crate) fn begin_slice(&self, body: &Arc<SharedBody>) {
        let mut state = self.state.lock();
        let index = state.remaining.start;
        for waiter in state.waiters.extract_if(.., |waiter| waiter.index == index) {
            deliver_slice(waiter.sender, body);
        }
        state.arriving = Some(Arc::clone(body));
    }

    pub(crate) fn finish_slice(&self) {
        let mut state = self.state.lock();
        state.arriving = None;
        state.remaining.start += 1;
    }

    /// Stops fetching before slice `end`. Clients that wait for that slice or a later one need
    /// another `SliceRun`.
    pub(crate) fn set_end(&self, end: u64) {
        let mut state = self.state.lock();
        state.remaining.end = end;
        state.waiters.retain(|waiter| waiter.index < end);
    }

    /// Ends the `SliceRun`, and sends `error`, if any, to all waiting clients.
    pub(crate) fn close(&self, error: Option<&SliceError>) {
        let mut state = self.state.lock();
        (state.remaining.end, state.arriving) = (state.remaining.start, None);
        for SliceWaiter { sender, .. } in state.waiters.drain(..) {
            if let Some(error) = error {
                drop(sender.send(Err(error.clone())));
            }
        }
    }
}

/// Sends a reader of the slice to a waiting client. A spilled slice moves at the speed of its
/// slowest reader, so it gets only one reader.
fn deliver_slice(sender: oneshot::Sender<SliceResult>, body: &Arc<SharedBody>) {
    if (!body.is_spilled() || body.reader_count() == 0)
        && let Some(reader) = body.new_reader()
    {
        drop(sender.send(Ok(reader)));
    }
}

/// All active `SliceRun`s, by the cache key of the file's head.
#[derive(Default)]
pub(crate) struct SliceRuns(Mutex<HashMap<CacheKey, Vec<Arc<SliceRun>>, RandomState>>);

impl SliceRuns {
    /// Reads or changes the `SliceRun`s of one file atomically.
    pub(crate) fn update<T>(
        &self,
        key: &CacheKey,
        update: impl FnOnce(&mut Vec<Arc<SliceRun>>) -> T,
    ) -> T {
        let mut all = self.0.lock();
        let runs = all.entry(key.clone()).or_default();
        let result = update(runs);
        if runs.is_empty() {
            all.remove(key);
        }
        result
    }
}
