//! Keeps the edge within `memory.limit`: measures what it uses, and applies `meridian_edge_cache::store::memory::budget`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_node::sys::platform::{Cgroups, HeapReader, read_machine_memory};
use meridian_control_wire::edge_status::{MemoryPressure, MemoryStatus};
use meridian_edge_base::error::RunError;
use meridian_edge_cache::store::memory::budget::{
    ConfiguredLimits, EffectiveLimits, MemoryBudget, MemoryUsage,
};
use meridian_edge_http::flow::WINDOW_BUDGET;
use meridian_edge_proxy::state::Edge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

const INTERVAL: Duration = Duration::from_millis(100);
/// Cgroups and function workers are read only once per this many intervals, because that opens
/// files.
const SLOW_EVERY: u32 = 10;
/// Connections that are accepted under any pressure: a limit that is too low must not take the edge down.
const MIN_CONNECTIONS: usize = 256;
const CONNECTIONS_FULL: &str =
    "new connections wait: raise accept.max_connections, or the open file limit";

#[derive(Debug)]
pub(crate) struct MemoryMonitor {
    /// The lower of `memory.limit` and the machine's memory, with the name of its source.
    fixed_limit: (u64, &'static str),
    /// Like `fixed_limit`, but including the cgroup's limit, which may change.
    limit: (u64, &'static str),
    in_flight: u64,
    cgroups: Cgroups,
    heap: Option<HeapReader>,
    functions: u64,
    sockets: u64,
    budget: MemoryBudget,
    /// Permits for connections that are held back under critical pressure.
    withheld: Option<OwnedSemaphorePermit>,
}

impl MemoryMonitor {
    pub(crate) fn new(config: &EdgeConfig) -> Self {
        let machine = (read_machine_memory().unwrap_or(u64::MAX), "machine");
        let configured = config.memory.limit.map(|limit| (limit.get(), "memory.limit"));
        let fixed_limit = configured.map_or(machine, |configured| configured.min(machine));
        let mut monitor = Self {
            fixed_limit,
            limit: fixed_limit,
            in_flight: config.cache.in_flight.get(),
            cgroups: Cgroups::for_process(),
            heap: HeapReader::open(std::process::id()),
            functions: 0,
            sockets: 0,
            budget: MemoryBudget::default(),
            withheld: None,
        };
        monitor.read_cgroups();
        monitor
    }

    pub(crate) const fn limit(&self) -> u64 {
        self.limit.0
    }

    /// Applies the budget before the first request, and warns if `cache.capacity` does not fit into it.
    pub(crate) fn start(&mut self, edge: &Edge) {
        if cfg!(feature = "simulation") {
            return;
        }
        let capacity = self.apply_budget(edge).capacity;
        let (limit, source) = self.limit;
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
        connections: Arc<Semaphore>,
        stop: CancellationToken,
    ) -> Result<(), RunError> {
        if cfg!(feature = "simulation") {
            stop.cancelled().await; // real memory usage would make simulations nondeterministic
        }
        let mut round = 0;
        let mut pressure = MemoryPressure::Normal;
        while stop.run_until_cancelled(sleep(INTERVAL)).await.is_some() {
            round = (round + 1) % SLOW_EVERY;
            // Socket buffers can grow by more than the headroom within a second.
            if round == 0 || pressure != MemoryPressure::Normal {
                self.read_cgroups();
            }
            if round == 0 {
                let heaps = edge.functions.workers.pids().into_iter().filter_map(HeapReader::open);
                self.functions = heaps.filter_map(|heap| heap.read()).sum();
            }
            pressure = self.apply_budget(&edge).pressure;
            self.limit_connections(&edge, &connections, pressure);
            let is_full = connections.available_permits() == 0 && self.withheld.is_none();
            let message = is_full.then(|| CONNECTIONS_FULL.to_owned());
            edge.counters.problems.set("connections_full", "", message);
            // Responses that are passed through for lack of memory must not block their origin.
            let now = edge.clock.mono();
            let lacks_memory = pressure != MemoryPressure::Normal;
            for upstream in &edge.list_upstreams() {
                upstream.bulkhead.offload_slow_if_queued(now);
                upstream.bulkhead.lacks_memory.store(lacks_memory, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    fn read_cgroups(&mut self) {
        let cgroup_limit = self.cgroups.limit().map(|limit| (limit, "cgroup"));
        self.limit = cgroup_limit.map_or(self.fixed_limit, |limit| limit.min(self.fixed_limit));
        // Without a limit, the cgroup may cover an entire login session, so its socket memory is
        // not this edge's.
        self.sockets = cgroup_limit.and_then(|_| self.cgroups.socket_memory()).unwrap_or(0);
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
        let heap = self.heap.as_ref().and_then(HeapReader::read);
        let process = heap.map_or(counted, |heap| heap + memory.file_bytes());
        let total = process + self.functions + self.sockets;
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
        if status.limit_source != self.limit.1 {
            self.limit.1.clone_into(&mut status.limit_source);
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
            socket_bytes: self.sockets,
            other_bytes: process.saturating_sub(counted),
        };
        limits
    }

    /// Withholds connection permits under critical pressure, so that the number of connections does
    /// not grow beyond its current value or `MIN_CONNECTIONS`.
    fn limit_connections(
        &mut self,
        edge: &Edge,
        permits: &Arc<Semaphore>,
        pressure: MemoryPressure,
    ) {
        if pressure != MemoryPressure::Critical {
            self.withheld = None;
        } else if self.withheld.is_none() {
            let open = usize::try_from(edge.counters.connections.load(Ordering::Relaxed));
            let allowed = MIN_CONNECTIONS.saturating_sub(open.unwrap_or(0));
            let surplus = permits.available_permits().saturating_sub(allowed);
            let surplus = u32::try_from(surplus).unwrap_or(u32::MAX);
            self.withheld = Arc::clone(permits).try_acquire_many_owned(surplus).ok();
            edge.log_limit("memory.limit", None, "new connections wait until others close");
        }
    }
}
