//! Collects a copy of a body while it is streamed to one client.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use meridian_edge_base::sys::memory_file::CHUNK_SIZE;

use crate::store::body::{Rope, StoredBody};
use crate::store::memory::{MemoryTracker, Reservation};

/// A body being collected. Dropping it before `finish` discards the copy.
pub struct BodyCopy {
    bytes: Vec<u8>,
    max: u64,
    memory: Arc<MemoryTracker>,
    reservation: Reservation,
    on_complete: Box<dyn FnOnce(StoredBody) + Send + Sync>,
}

impl BodyCopy {
    pub fn new(
        memory: &Arc<MemoryTracker>,
        max: u64,
        on_complete: impl FnOnce(StoredBody) + Send + Sync + 'static,
    ) -> Self {
        let (memory, reservation) = (Arc::clone(memory), Reservation::new(Arc::clone(memory)));
        Self { bytes: Vec::new(), max, memory, reservation, on_complete: Box::new(on_complete) }
    }

    /// Appends `data`. Returns `false` if the body is too large, or no memory is available for it.
    pub fn add_data(&mut self, data: &[u8]) -> bool {
        let length = (self.bytes.len() + data.len()) as u64;
        let fits = length <= self.max && self.reservation.grow_to(length);
        if fits {
            self.bytes.extend_from_slice(data);
        }
        fits
    }

    pub fn finish(self) {
        let chunks = self.bytes.chunks(CHUNK_SIZE).map(Bytes::copy_from_slice).collect();
        (self.on_complete)(StoredBody::from_rope(Rope::new(chunks).track(&self.memory)));
    }
}

impl fmt::Debug for BodyCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodyCopy").field("length", &self.bytes.len()).finish_non_exhaustive()
    }
}
