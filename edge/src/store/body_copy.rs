//! Collects a body that passes by on its way to one client.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::store::body::{Rope, StoredBody};
use crate::store::memory::{Memory, Reservation};
use crate::sys::memory_file::PIECE;

/// Dropping it discards an incomplete body.
pub(crate) struct BodyCopy {
    bytes: Vec<u8>,
    max: u64,
    memory: Arc<Memory>,
    reservation: Reservation,
    done: Box<dyn FnOnce(StoredBody) + Send + Sync>,
}

impl BodyCopy {
    pub(crate) fn new(
        memory: &Arc<Memory>,
        max: u64,
        done: impl FnOnce(StoredBody) + Send + Sync + 'static,
    ) -> Self {
        let (memory, reservation) = (Arc::clone(memory), Reservation::new(Arc::clone(memory)));
        Self { bytes: Vec::new(), max, memory, reservation, done: Box::new(done) }
    }

    /// `false`: the body is too large, or there is no memory for it now.
    pub(crate) fn add_data(&mut self, data: &[u8]) -> bool {
        let length = (self.bytes.len() + data.len()) as u64;
        let fits = length <= self.max && self.reservation.grow_to(length);
        if fits {
            self.bytes.extend_from_slice(data);
        }
        fits
    }

    pub(crate) fn finish(self) {
        let pieces = self.bytes.chunks(PIECE).map(Bytes::copy_from_slice).collect();
        (self.done)(StoredBody::whole(Rope::of(pieces).tracked(&self.memory)));
    }
}

impl fmt::Debug for BodyCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodyCopy").field("length", &self.bytes.len()).finish_non_exhaustive()
    }
}
