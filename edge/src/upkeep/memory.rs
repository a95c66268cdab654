//! Keeps the edge within `memory.limit`: measures what it uses, and applies `meridian_edge_cache::store::memory::budget`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_node::memory::{INTERVAL, MemoryMeter, SLOW_EVERY};
use meridian_control_node::sys::align_period;
use meridian_control_node::sys::platform::HeapReader;
use meridian_control_wire::edge_status::{MemoryPressure, MemoryStatus};
use meridian_edge_base::error::RunError;
use meridian_edge_cache::store::memory::budget::{
    ConfiguredLimits, EffectiveLimits, MemoryBudget, MemoryUsage,
};
use meridian_edge_http::flow::WINDOW_BUDGET;
use meridian_edge_http::server::slots::ConnectionSlots;
use meridian_edge_proxy::state::Edge;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// The interval while no request runs. An edge wakes that often anyway, for the control plane.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

const CONNECTIONS_FULL: &str =
    "new connections wait: raise accept.max_connections, or the open file limit";

#[derive(Debug)]
pub(crate) struct MemoryMonitor {
    meter: MemoryMeter,
    in_flight: u64,
    functions: u64,
    budget: MemoryBudget,
}

impl MemoryMonitor {
    pub(crate) fn new(config: &EdgeConfig) -> Self {
        Self {
            meter: MemoryMeter::new(&config.memory),
            in_flight: config.cache.in_flight.get(),
            functions: 0,
            budget: MemoryBudget::default(),
        }
    }

    pub(crate) const fn limit(&self) -> u64 {
        self.meter.limit()
    }

    /// Applies the budget before the first request, and warns if `cache.capacity` does not fit into it.
    pub(crate) fn start(&mut self, edge: &Edge) {
        if cfg!(feature = "simulation") {
            return;
        }
        let capacity = self.apply_budget(edge).capacity;
        let limit = self.limit();
        let source = self.meter.source();
        if capacity < edge.settings().cache.capacity.get() {
            warn!(capacity, limit, source, "cache.capacity is lowered to fit the memory limit");
        }
    }

    /// Runs until `stop`. `connections` has a permit for each client connection.
    ///
    /// # Errors
    /// Never.
    pub(crate) async fn run(
        mut self,
        edge: Arc<Edge>,
        connections: Arc<ConnectionSlots>,
        stop: CancellationToken,
    ) -> Result<(), RunError> {
        if cfg!(feature = "simulation") {
            stop.cancelled().await; // real memory usage would make simulations nondeterministic
        }
        let mut round = 0;
        let mut interval = INTERVAL;
        while stop.run_until_cancelled(sleep(align_period(interval))).await.is_some() {
            round = (round + 1) % SLOW_EVERY;
            self.meter.refresh();
            if round == 0 {
                let heaps = edge.functions.workers.pids().into_iter().filter_map(HeapReader::open);
                self.functions = heaps.filter_map(|heap| heap.read()).sum();
            }
            let pressure = self.apply_budget(&edge).pressure;
            if connections.withhold_if(pressure == MemoryPressure::Critical) {
                edge.log_limit("memory.limit", None, "new connections wait until others close");
            }
            let message = connections.is_full().then(|| CONNECTIONS_FULL.to_owned());
            edge.counters.problems.set("connections_full", "", message);
            // Responses that are passed through for lack of memory must not block their origin.
            let now = edge.clock.mono();
            let lacks_memory = pressure != MemoryPressure::Normal;
            for upstream in &edge.list_upstreams() {
                upstream.bulkhead.offload_slow_if_queued(now);
                upstream.bulkhead.lacks_memory.store(lacks_memory, Ordering::Relaxed);
            }
            let is_idle = !lacks_memory && edge.loads.iter().all(|load| load.request_count() == 0);
            interval = if is_idle { IDLE_INTERVAL } else { INTERVAL };
        }
        Ok(())
    }

    fn apply_budget(&mut self, edge: &Edge) -> EffectiveLimits {
        let memory = &edge.memory;
        let counts = edge.store.stats();
        let evicted = memory.evicted();
        let arriving = memory.in_flight().saturating_sub(evicted);
        let cache = counts.bytes + counts.pinned.1;
        let request_bodies = edge.body_memory.used();
        let compression = edge.compressor.memory_used();
        let counted = cache + arriving + evicted + request_bodies + compression;
        let heap = self.meter.read_heap();
        let process = heap.map_or(counted, |heap| heap + memory.file_bytes());
        let total = process + self.functions + self.meter.sockets();
        let capacity = edge.settings().cache.capacity.get();
        let configured =
            ConfiguredLimits { limit: self.limit(), capacity, in_flight: self.in_flight };
        let usage = MemoryUsage { total, cache: counts.bytes, arriving, evicted };
        let limits = self.budget.compute_limits(configured, usage);
        memory.set_limits(limits.in_flight, limits.share, self.limit() / 4);
        edge.store.set_capacity(limits.capacity);
        edge.compressor.set_memory_limit(limits.compression);
        let is_critical = limits.pressure == MemoryPressure::Critical;
        WINDOW_BUDGET.set_limit(if is_critical { 0 } else { self.limit() / 8 });
        let mut status = memory.status.lock();
        if status.limit_source != self.meter.source() {
            self.meter.source().clone_into(&mut status.limit_source);
        }
        *status = MemoryStatus {
            limit_bytes: self.limit(),
            limit_source: std::mem::take(&mut status.limit_source),
            used_bytes: total,
            pressure: limits.pressure,
            cache_capacity_bytes: limits.capacity,
            cache_bytes: cache,
            arriving_bytes: arriving,
            evicted_bytes: evicted,
            request_body_bytes: request_bodies,
            compression_bytes: compression,
            function_bytes: self.functions,
            socket_bytes: self.meter.sockets(),
            other_bytes: process.saturating_sub(counted),
        };
        limits
    }
}
