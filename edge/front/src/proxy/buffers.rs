//! The buffers that a response body fills if its client is slower than its edge: keeps them small
//! when there are many, and reserves their memory.

use std::sync::Arc;

use meridian_control_wire::edge_status::MemoryPressure;

use crate::memory::{FrontMemory, Reservation};
use crate::proxy::edge_pool::EdgeConnection;

/// A longer body is a large download.
const MAX_SMALL_BODY: u64 = 1 << 20;
/// A longer body can make the kernel enlarge its receive buffer. The size is checked again after
/// this many bytes.
const GROWTH_STEP: u64 = 256 << 10;
/// The buffer of each layer towards the client: HTTP, TLS and the kernel.
const LAYER_SIZE: u64 = 64 << 10;

/// Whether there is room for the buffers of another body of this length.
pub(super) fn has_room(memory: &FrontMemory, length: Option<u64>) -> bool {
    if length.is_some_and(|length| length > MAX_SMALL_BODY) {
        return memory.pressure() == MemoryPressure::Normal;
    }
    !memory.is_exhausted()
}

#[derive(Debug)]
pub(crate) struct BodyBuffers {
    reservation: Reservation,
    length: Option<u64>,
    client_size: u64,
    edge_size: u64,
    received: u64,
    /// The value of `received` at which `edge_size` is read again.
    next_check: u64,
}

impl BodyBuffers {
    /// `is_tls` describes the client's connection.
    pub(super) fn new(
        memory: &Arc<FrontMemory>,
        conn: &mut EdgeConnection,
        is_tls: bool,
    ) -> Box<Self> {
        let layers = if is_tls { 3 } else { 2 };
        let mut buffers = Box::new(Self {
            reservation: Reservation::new(Arc::clone(memory)),
            length: conn.size_hint().exact(),
            client_size: layers * LAYER_SIZE,
            edge_size: 0,
            received: 0,
            next_check: 0,
        });
        buffers.record_data(conn, 0);
        buffers
    }

    /// Records that `bytes` were read from `conn`, and now wait for the client.
    pub(super) fn record_data(&mut self, conn: &mut EdgeConnection, bytes: usize) {
        self.received += bytes as u64;
        if self.reservation.memory.is_crowded() {
            conn.shrink_buffers(false);
            // Most bodies without a length are pages, whose connections should be reused.
            if self.length.map_or(self.received > LAYER_SIZE, |length| length > GROWTH_STEP) {
                conn.lock_buffer();
            }
        }
        if self.received >= self.next_check {
            self.next_check = self.received + GROWTH_STEP;
            self.edge_size = conn.buffer_size();
        }
        let size = self.client_size + self.edge_size;
        self.reservation.resize(size.min(self.length.unwrap_or(u64::MAX)));
    }

    /// Records that the client waits for the edge. A stream may do so for hours, with empty buffers.
    pub(super) fn record_wait(&mut self) {
        if self.length.is_none() {
            self.reservation.resize(0);
        }
    }
}
