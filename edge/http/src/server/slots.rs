//! Connection permits, and the limits that tighten as they or the memory run out.

use std::sync::Arc;

use meridian_control_node::sys::{self, TcpStream, platform};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Connections that are accepted under any pressure: a limit that is too low must not take the node
/// down.
pub const MIN_CONNECTIONS: usize = 256;
/// Bounds on the unsent bytes that the kernel buffers for a connection. A blocked write continues
/// when half of them are sent. With Linux's megabytes, a slow client would look stalled until then.
/// That holds for a fast client too: a player slows down once its buffer is full.
const MIN_UNSENT: u32 = 32 << 10;
const MAX_UNSENT: u32 = 128 << 10;
/// Where the limit applies to the whole send buffer, it also limits the rate, so only memory lowers it.
const MAX_SEND_BUFFER: u32 = 4 << 20;

#[derive(Debug)]
pub struct ConnectionSlots {
    pub permits: Arc<Semaphore>,
    max: usize,
    /// Idle connections are closed to make room for new ones.
    closes_idle: bool,
    memory_limit: u64,
    /// Permits that are held back for lack of memory.
    withheld: Mutex<Option<OwnedSemaphorePermit>>,
}

impl ConnectionSlots {
    /// `max` permits. `closes_idle`: when none is left, idle connections are closed to make room.
    pub fn new(max: usize, closes_idle: bool, memory_limit: u64) -> Arc<Self> {
        let max = max.min(Semaphore::MAX_PERMITS);
        let permits = Arc::new(Semaphore::new(max));
        Arc::new(Self { permits, max, closes_idle, memory_limit, withheld: Mutex::default() })
    }

    /// Whether an idle connection should be closed, so that a new client can get its permit.
    pub(super) fn needs_room(&self) -> bool {
        self.closes_idle && self.permits.available_permits() == 0
    }

    /// Whether the max number of connections is open.
    pub fn is_full(&self) -> bool {
        self.permits.available_permits() == 0 && self.withheld.lock().is_none()
    }

    fn count_taken(&self) -> usize {
        self.max.saturating_sub(self.permits.available_permits())
    }

    /// Limits the unsent bytes that the kernel buffers for a new connection. A cgroup charges them
    /// to the node, and slow clients fill them, so all connections share a part of the memory limit.
    pub fn limit_unsent(&self, stream: &TcpStream) {
        let share = self.memory_limit / 32 / self.count_taken().max(1) as u64;
        let max = if platform::HAS_UNSENT_LIMIT { MAX_UNSENT } else { MAX_SEND_BUFFER };
        let limit = u32::try_from(share).unwrap_or(max).clamp(MIN_UNSENT, max);
        if limit < MAX_SEND_BUFFER
            && let Err(error) = sys::limit_unsent(stream, limit)
        {
            tracing::debug!(%error, "could not limit the kernel's send buffer");
        }
    }

    /// While `lacks_memory`, keeps the number of connections from growing beyond its current value
    /// or [`MIN_CONNECTIONS`]. Returns whether that starts now.
    pub fn withhold_if(&self, lacks_memory: bool) -> bool {
        let mut withheld = self.withheld.lock();
        if !lacks_memory {
            *withheld = None;
            return false;
        }
        if withheld.is_some() {
            return false;
        }
        let allowed = MIN_CONNECTIONS.saturating_sub(self.count_taken());
        let surplus = self.permits.available_permits().saturating_sub(allowed);
        let surplus = u32::try_from(surplus).unwrap_or(u32::MAX);
        *withheld = Arc::clone(&self.permits).try_acquire_many_owned(surplus).ok();
        withheld.is_some()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpSocket;

    use super::*;

    /// How much a client must read until a blocked write continues.
    async fn measure_step(slots: Option<&ConnectionSlots>) -> usize {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(16 << 10).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(1).unwrap();
        let writer = sys::connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
        let mut reader = listener.accept().await.unwrap().0;
        if let Some(slots) = slots {
            slots.limit_unsent(&writer);
        }
        let mut chunk = [0; 4096];
        let mut max = 0;
        for _ in 0..8 {
            let mut step = 0;
            while writer.try_write(&chunk).is_err() {
                tokio::select! {
                    biased;
                    _ = writer.writable() => {}
                    read = reader.read(&mut chunk) => step += read.unwrap(),
                }
                tokio::task::yield_now().await;
            }
            max = max.max(step);
            while writer.try_write(&chunk).is_ok() {}
        }
        max
    }

    #[tokio::test]
    async fn a_slow_reader_unblocks_writes_early() {
        if !platform::HAS_UNSENT_LIMIT {
            return;
        }
        let limited = measure_step(Some(&ConnectionSlots::new(10, false, u64::MAX))).await;
        let unlimited = measure_step(None).await;
        assert!(limited < 192 << 10 && limited < unlimited, "{limited} and {unlimited} bytes");
    }
}
