//! The site changes that an edge has received and not applied yet.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use meridian_control_node::sys;
use meridian_control_wire::frame::Frame;
use meridian_edge_proxy::state::Edge;

/// Frames that wait for a swap of the sites. The first one changes a site or code.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) frames: Vec<Frame>,
    pub(super) size: usize,
    pub(super) opened_at: Option<Instant>,
    /// When the previous batch was applied.
    pub(super) last_applied_at: Option<Instant>,
    pub(super) ready_delay: Option<ReadyDelay>,
}

/// Keeps a starting edge unready. The `control.ready_after` timer restarts when this is dropped.
pub(super) struct ReadyDelay(Arc<Edge>);

impl ReadyDelay {
    /// Starts the delay. `None` if the edge is already ready. A ready edge must stay ready, or all
    /// edges would leave their load balancer together when the control plane returns.
    pub(super) fn begin(edge: &Arc<Edge>) -> Option<Self> {
        (!edge.is_attached()).then(|| {
            edge.counters.ready_delay_ms.store(u64::MAX, Ordering::Relaxed);
            Self(Arc::clone(edge))
        })
    }
}

impl Drop for ReadyDelay {
    fn drop(&mut self) {
        let elapsed = self.0.clock.mono().saturating_duration_since(self.0.started_at);
        self.0.counters.ready_delay_ms.store(sys::millis(elapsed), Ordering::Relaxed);
    }
}
