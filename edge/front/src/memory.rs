//! Keeps a front door within `memory.limit`.
//!
//! Unlike an edge, it has no cache that could make room, and a wave of downloads fills its buffers
//! between two measurements. So each body reserves its buffers in advance. The measurement covers
//! the rest, such as connections and uploads.
//!
//! # Invariants
//! - Large downloads are refused first, which leaves room for pages.
//! - A response that has started is never cut for lack of memory.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use meridian_config::edge::memory::Memory;
use meridian_control_node::capacity::set_memory_limit;
use meridian_control_node::memory::{INTERVAL, MemoryMeter};
use meridian_control_node::sys::align_period;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::edge_status::MemoryPressure;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::flow::WINDOW_BUDGET;
use meridian_edge_http::server::slots::ConnectionSlots;
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

// Thresholds, in sixteenths of the limit.
const CROWDED_RESERVED: u64 = 1;
const HIGH_RESERVED: u64 = 11;
const MAX_RESERVED: u64 = 12;
const HIGH_USED: u64 = 13;
const CRITICAL_USED: u64 = 14;

#[derive(Debug)]
pub(crate) struct FrontMemory {
    meter: Mutex<MemoryMeter>,
    limit: AtomicU64,
    /// The latest measurement.
    used: AtomicU64,
    /// The buffers of all response bodies, if they were full.
    reserved: AtomicU64,
    /// The permits of each client listener.
    slots: Mutex<Vec<Arc<ConnectionSlots>>>,
}

impl FrontMemory {
    pub(crate) fn new(config: &Memory) -> Arc<Self> {
        let meter = MemoryMeter::new(config);
        set_memory_limit(meter.limit());
        Arc::new(Self {
            limit: AtomicU64::new(meter.limit()),
            meter: Mutex::new(meter),
            used: AtomicU64::new(0),
            reserved: AtomicU64::new(0),
            slots: Mutex::default(),
        })
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    pub(crate) fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    pub(crate) fn reserved(&self) -> u64 {
        self.reserved.load(Relaxed)
    }

    fn exceeds(&self, bytes: u64, sixteenths: u64) -> bool {
        bytes > self.limit() / 16 * sixteenths
    }

    /// `High`: large downloads are refused. `Critical`: other requests too, and new connections wait.
    pub(crate) fn pressure(&self) -> MemoryPressure {
        if self.exceeds(self.used(), CRITICAL_USED) {
            MemoryPressure::Critical
        } else if self.exceeds(self.used(), HIGH_USED)
            || self.exceeds(self.reserved(), HIGH_RESERVED)
        {
            MemoryPressure::High
        } else {
            MemoryPressure::Normal
        }
    }

    /// Whether bodies should use small buffers.
    pub(crate) fn is_crowded(&self) -> bool {
        self.exceeds(self.reserved(), CROWDED_RESERVED)
    }

    /// Whether there is no room for the buffers of another body, however small.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.exceeds(self.reserved(), MAX_RESERVED)
    }

    /// Creates the permits of a client listener.
    pub(crate) fn create_slots(&self, max: usize) -> Arc<ConnectionSlots> {
        // Several listeners share the memory for unsent bytes.
        let slots = ConnectionSlots::new(max, true, self.limit() / 4);
        self.slots.lock().push(Arc::clone(&slots));
        slots
    }

    pub(crate) fn has_full_listener(&self) -> bool {
        self.slots.lock().iter().any(|slots| slots.is_full())
    }

    /// The message for `meridian status`, if memory is short.
    pub(crate) fn describe_problem(&self) -> Option<String> {
        let effect = match self.pressure() {
            MemoryPressure::Normal => return None,
            MemoryPressure::High => "further large downloads get 503",
            MemoryPressure::Critical => "new connections wait",
        };
        let limit = self.limit() >> 20;
        let source = self.meter.lock().source();
        Some(format!("memory is short, so {effect}; the limit is {limit} MiB ({source})"))
    }

    /// Measures until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        if cfg!(feature = "simulation") {
            stop.cancelled().await; // real memory usage would make simulations nondeterministic
        }
        while stop.run_until_cancelled(sleep(align_period(INTERVAL))).await.is_some() {
            self.apply();
        }
    }

    fn apply(&self) {
        let mut meter = self.meter.lock();
        meter.refresh();
        self.limit.store(meter.limit(), Relaxed);
        self.used.store(meter.read_heap().unwrap_or(0) + meter.sockets(), Relaxed);
        drop(meter);
        let is_critical = self.pressure() == MemoryPressure::Critical;
        WINDOW_BUDGET.set_limit(if is_critical { 0 } else { self.limit() / 16 });
        for slots in &*self.slots.lock() {
            slots.withhold_if(is_critical);
        }
    }
}

pub(crate) fn no_memory_error() -> ApiError {
    ApiError::new(
        ErrorCode::Overloaded,
        "the front door is short of memory: memory.limit is reached",
    )
}

/// Memory for the buffers of one body, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    pub(crate) memory: Arc<FrontMemory>,
    bytes: u64,
}

impl Reservation {
    pub(crate) const fn new(memory: Arc<FrontMemory>) -> Self {
        Self { memory, bytes: 0 }
    }

    pub(crate) fn resize(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes != before {
            self.memory.reserved.fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}
