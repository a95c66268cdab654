//! Relays one connection in both directions, according to the state of its link.
//!
//! # Invariants
//! - The state is checked before each chunk, so a change applies to everything that arrives after
//!   it.
//! - On an unmodified link, data passes through a single buffer, without queues, timers or
//!   allocations.
//! - The [`MemoryBudget`] limits the memory of all connections together; each may have one chunk
//!   beyond it, so that none waits forever.

use std::io;
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use socket2::SockRef;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until, timeout};

use crate::delay_queue::{CHUNK_SIZE, DelayQueue, End, ItemRef};
use crate::link::{Link, LinkState, Traffic};
use crate::shape::{Direction, PerDirection};

/// A local node that takes longer to accept is treated as down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Memory limit for all connections of a cluster.
const MAX_MEMORY: usize = 64 << 20;

/// Memory used by all connections.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget(AtomicUsize);

impl MemoryBudget {
    fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= MAX_MEMORY
    }
}

/// Error: the connection must be reset at both ends.
#[derive(Debug)]
struct Aborted;

/// Relays the accepted connection `client` until it ends; `state` is the link's state when it was
/// accepted. Returns `client` if the target has refused it: dropping it then sends the reset.
pub(crate) async fn relay(
    link: Arc<Link>,
    mut client: TcpStream,
    state: LinkState,
    number: u64,
    budget: Arc<MemoryBudget>,
) -> Option<TcpStream> {
    let mut is_refused = false;
    link.open.fetch_add(1, Ordering::Relaxed);
    let mut states = link.subscribe();
    let outcome = {
        let mut resets = link.subscribe();
        let mut aborted = pin!(resets.wait_for(|now| now.resets != state.resets));
        let server: io::Result<_> = tokio::select! { // cancelling gives up the connection attempt
            biased;
            _ = &mut aborted => Err(io::ErrorKind::ConnectionAborted.into()),
            server = dial(&link, &mut states) => server,
        };
        match server {
            Err(error) => {
                is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
                Err(Aborted)
            }
            Ok(mut server) => {
                let result = tokio::select! { // undelivered data is lost with the connection
                    biased;
                    _ = &mut aborted => Err(Aborted),
                    result = copy_bidirectional(&link, [&mut client, &mut server], state, number, &budget) => result,
                };
                if result.is_err() {
                    abort(&server);
                }
                result
            }
        }
    };
    if outcome.is_err() {
        link.reset.fetch_add(1, Ordering::Relaxed);
        abort(&client);
    }
    link.open.fetch_sub(1, Ordering::Relaxed);
    is_refused.then_some(client)
}

/// Connects to the target after one round-trip delay, which simulates the TCP handshake.
async fn dial(link: &Link, states: &mut watch::Receiver<LinkState>) -> io::Result<TcpStream> {
    let started_at = Instant::now();
    loop {
        let round_trip = states.borrow_and_update().round_trip();
        if round_trip.is_zero() {
            break;
        }
        tokio::select! { // cancel safe
            changed = states.changed() => changed.map_err(io::Error::other)?,
            () = sleep_until(started_at + round_trip) => break,
        }
    }
    timeout(CONNECT_TIMEOUT, TcpStream::connect(link.dial.as_str())).await?
}

/// Relays both directions until both have ended.
async fn copy_bidirectional(
    link: &Link,
    [client, server]: [&mut TcpStream; 2],
    state: LinkState,
    number: u64,
    budget: &MemoryBudget,
) -> Result<(), Aborted> {
    for stream in [&*client, &*server] {
        // If the connection has ended, the next read reports it.
        drop(stream.set_nodelay(true));
    }
    let (client_rx, client_tx) = client.split();
    let (server_rx, server_tx) = server.split();
    let seed = link.seed.wrapping_add(number << 1);
    let mut states = link.subscribe();
    states.mark_changed(); // the state may have changed since the connection was accepted
    let forwarder = |direction: Direction, from, to| Forwarder {
        traffic: link.traffic.get(direction),
        direction,
        from,
        to,
        states: states.clone(),
        queue: DelayQueue::new(
            *state.shapes.get(direction),
            seed | u64::from(direction == Direction::Reverse),
        ),
        half_closes: *state.half_closes.get(direction),
        is_reading: true,
        is_discarding: false,
        is_broken: false,
        buffer: vec![0; CHUNK_SIZE],
        budget,
        queued: 0,
    };
    let both = PerDirection {
        forward: forwarder(Direction::Forward, client_rx, server_tx),
        reverse: forwarder(Direction::Reverse, server_rx, client_tx),
    };
    match tokio::try_join!(both.forward.run(), both.reverse.run())? {
        (End::Close, End::Close) => Ok(()),
        (End::Reset, _) | (_, End::Reset) => Err(Aborted),
    }
}

/// Forwards one direction of a connection.
struct Forwarder<'c> {
    traffic: &'c Traffic,
    direction: Direction,
    from: ReadHalf<'c>,
    to: WriteHalf<'c>,
    states: watch::Receiver<LinkState>,
    queue: DelayQueue,
    /// Number of half-closes that this connection has seen.
    half_closes: u64,
    /// The sender has not ended the stream.
    is_reading: bool,
    /// The receiver is gone: data is read and dropped.
    is_discarding: bool,
    /// A write has failed, and the sender is to notice.
    is_broken: bool,
    buffer: Vec<u8>,
    budget: &'c MemoryBudget,
    /// The queued bytes that are currently included in the shared counters.
    queued: usize,
}

impl Drop for Forwarder<'_> {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.queued, Ordering::Relaxed);
        self.traffic.queued.fetch_sub(self.queued, Ordering::Relaxed);
    }
}

impl Forwarder<'_> {
    /// Relays until the sender has ended and everything is delivered, or until a write fails. The
    /// reset then waits for the other direction, which may have an early response to an upload.
    async fn run(mut self) -> Result<End, Aborted> {
        loop {
            self.apply_state()?;
            self.update_queued();
            if self.is_broken {
                return Ok(End::Reset);
            }
            if self.queue.is_empty() && !self.is_reading {
                return Ok(End::Close);
            }
            let is_unshaped =
                self.queue.shape().is_unshaped() && self.queue.is_empty() && !self.is_discarding;
            if is_unshaped { self.copy_direct().await? } else { self.copy_shaped().await? }
        }
    }

    /// Applies a changed state.
    fn apply_state(&mut self) -> Result<(), Aborted> {
        if self.states.has_changed().map_err(|_link_is_gone| Aborted)? {
            let state = *self.states.borrow_and_update();
            let shape = state.shapes.get(self.direction);
            let half_closes = *state.half_closes.get(self.direction);
            let now = Instant::now();
            if shape != self.queue.shape() {
                let lost = self.queue.set_shape(*shape, now);
                self.count_lost(lost);
            }
            if half_closes != self.half_closes {
                self.half_closes = half_closes;
                self.queue.push_end(End::Close, now);
            }
        }
        Ok(())
    }

    /// Copies directly between sockets, until the state changes or the sender ends.
    async fn copy_direct(&mut self) -> Result<(), Aborted> {
        loop {
            consume_budget().await; // two busy sockets never wait, so yield explicitly
            if self.states.has_changed().map_err(|_link_is_gone| Aborted)? {
                return Ok(());
            }
            let count = match self.from.try_read(&mut self.buffer) {
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    tokio::select! { // cancel safe
                        biased;
                        _ = self.states.changed() => return self.mark_state_changed(),
                        ready = self.from.readable() => match ready {
                            Ok(()) => continue,
                            Err(_broken) => return self.on_end(End::Reset),
                        },
                    }
                }
                Err(_broken) => return self.on_end(End::Reset),
            };
            if count == 0 {
                return self.on_end(End::Close);
            }
            if self.write_through(count).await?.is_some() {
                return Ok(());
            }
        }
    }

    /// Writes the first `count` bytes of the buffer. Returns `Some` if interrupted by a write error
    /// or a state change; a state change queues the rest.
    async fn write_through(&mut self, count: usize) -> Result<Option<()>, Aborted> {
        let mut written = 0;
        while let Some(rest @ [_, ..]) = self.buffer.get(written..count) {
            match self.to.try_write(rest) {
                Ok(count) => {
                    written += count;
                    self.count_delivered(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    tokio::select! { // cancel safe
                        biased;
                        _ = self.states.changed() => {
                            let rest = Bytes::copy_from_slice(rest);
                            self.states.mark_changed();
                            self.queue.push(rest, Instant::now(), &self.traffic.limiter);
                            return Ok(Some(()));
                        }
                        // The next write reports an error.
                        _ = self.to.writable() => {}
                    }
                }
                Err(_broken) => {
                    self.on_write_error();
                    return Ok(Some(()));
                }
            }
        }
        Ok(None)
    }

    /// One step on a shaped link: writes data that is due, reads if the queue has capacity, or
    /// waits.
    async fn copy_shaped(&mut self) -> Result<(), Aborted> {
        let now = Instant::now();
        let due = self.queue.next_due();
        let is_due = due.is_some_and(|due| due <= now);
        if is_due && let Some(ItemRef::End(end)) = self.queue.peek() {
            self.queue.consume(0, now);
            return self.deliver_end(end).await;
        }
        let capacity = match (self.is_discarding, self.queue.is_empty() || !self.budget.is_full()) {
            (true, _) => CHUNK_SIZE,
            (false, true) => self.queue.capacity(),
            (false, false) => 0,
        };
        let bytes = match self.queue.peek().filter(|_| is_due) {
            Some(ItemRef::Bytes(bytes)) => bytes,
            Some(ItemRef::End(_)) | None => &[],
        };
        let buffer = self.buffer.get_mut(..capacity).unwrap_or_default();
        tokio::select! { // cancel safe: each has completed or done nothing
            biased;
            _ = self.states.changed() => self.mark_state_changed(),
            written = self.to.write(bytes), if !bytes.is_empty() => {
                match written {
                    Ok(count) => {
                        self.queue.consume(count, now);
                        self.count_delivered(count);
                    }
                    Err(_broken) => self.on_write_error(),
                }
                Ok(())
            }
            () = sleep_until(due.unwrap_or(now)), if due.is_some() && !is_due => Ok(()),
            read = read(&mut self.from, buffer), if self.is_reading && capacity > 0 => match read {
                Ok(0) => self.on_end(End::Close),
                Ok(count) => { self.on_data(count); Ok(()) }
                Err(_broken) => self.on_end(End::Reset),
            },
        }
    }

    /// Marks the state as changed again, so that the next iteration applies it.
    fn mark_state_changed(&mut self) -> Result<(), Aborted> {
        self.states.mark_changed();
        Ok(())
    }

    fn on_data(&mut self, count: usize) {
        if self.is_discarding {
            self.count_lost(count);
            return;
        }
        let bytes = Bytes::copy_from_slice(self.buffer.get(..count).unwrap_or_default());
        let lost = self.queue.push(bytes, Instant::now(), &self.traffic.limiter);
        self.count_lost(lost);
    }

    fn on_end(&mut self, end: End) -> Result<(), Aborted> {
        self.is_reading = false;
        if !self.is_discarding {
            self.queue.push_end(end, Instant::now());
        }
        Ok(())
    }

    async fn deliver_end(&mut self, end: End) -> Result<(), Aborted> {
        match end {
            End::Reset => Err(Aborted),
            End::Close => {
                self.is_discarding = true;
                // The other end may be gone already.
                drop(self.to.shutdown().await);
                Ok(())
            }
        }
    }

    /// Handles a failed write: ends this direction, unless the link is cut and the sender must not
    /// notice.
    fn on_write_error(&mut self) {
        if !self.states.borrow().is_cut() {
            self.is_broken = true;
            return;
        }
        self.is_discarding = true;
        let cut = crate::shape::Shape { cut: true, ..*self.queue.shape() };
        let lost = self.queue.set_shape(cut, Instant::now());
        self.count_lost(lost);
    }

    fn count_lost(&self, count: usize) {
        self.traffic.lost.fetch_add(u64::try_from(count).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn count_delivered(&self, count: usize) {
        self.traffic.bytes.fetch_add(u64::try_from(count).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Updates the count of queued bytes.
    fn update_queued(&mut self) {
        let queued = self.queue.queued();
        for total in [&self.budget.0, &self.traffic.queued] {
            if queued > self.queued {
                total.fetch_add(queued - self.queued, Ordering::Relaxed);
            } else {
                total.fetch_sub(self.queued - queued, Ordering::Relaxed);
            }
        }
        self.queued = queued;
    }
}

async fn read(from: &mut ReadHalf<'_>, buffer: &mut [u8]) -> io::Result<usize> {
    tokio::io::AsyncReadExt::read(from, buffer).await
}

/// Makes the stream close with a reset.
pub(crate) fn abort(stream: &impl AsFd) {
    // Fails only if the peer has already reset the connection.
    drop(SockRef::from(stream).set_linger(Some(Duration::ZERO)));
}
