//! Finds the memory limit of this process, and measures what it uses.

use std::time::Duration;

use meridian_config::edge::memory::Memory;
use rustix::process::{Resource, getrlimit};

use crate::sys::platform::{Cgroups, HeapReader, read_machine_memory};

/// Time between two calls of [`MemoryMeter::refresh`].
pub const INTERVAL: Duration = Duration::from_millis(100);
/// What changes rarely is read only once per this many intervals, because that opens files.
pub const SLOW_EVERY: u32 = 10;

/// The bytes that a command can allocate: the lowest limit of the machine, its cgroup and `ulimit -v`.
pub fn find_process_limit() -> u64 {
    let address_space = getrlimit(Resource::As).current.unwrap_or(u64::MAX);
    MemoryMeter::new(&Memory::default()).limit().min(address_space)
}

#[derive(Debug)]
pub struct MemoryMeter {
    /// The lower of `memory.limit` and the machine's memory, with the name of its source.
    fixed_limit: (u64, &'static str),
    /// Like `fixed_limit`, but including the cgroup's limit, which may change.
    limit: (u64, &'static str),
    cgroups: Cgroups,
    heap: Option<HeapReader>,
    /// `None`: no cgroup charges socket buffers to a limit.
    sockets: Option<u64>,
    round: u32,
}

impl MemoryMeter {
    pub fn new(config: &Memory) -> Self {
        let machine = (read_machine_memory().unwrap_or(u64::MAX), "machine");
        let configured = config.limit.map(|limit| (limit.get(), "memory.limit"));
        let fixed_limit = configured.map_or(machine, |configured| configured.min(machine));
        let mut meter = Self {
            fixed_limit,
            limit: fixed_limit,
            cgroups: Cgroups::for_process(),
            heap: HeapReader::open(std::process::id()),
            sockets: None,
            round: 0,
        };
        meter.read_cgroups();
        meter
    }

    pub const fn limit(&self) -> u64 {
        self.limit.0
    }

    /// Where the limit comes from: `memory.limit`, `cgroup` or `machine`.
    pub const fn source(&self) -> &'static str {
        self.limit.1
    }

    /// Bytes in socket buffers that are charged to the limit.
    pub fn sockets(&self) -> u64 {
        self.sockets.unwrap_or(0)
    }

    /// The resident size of heap and stacks, if this system reports it.
    pub fn read_heap(&self) -> Option<u64> {
        self.heap.as_ref().and_then(HeapReader::read)
    }

    /// Updates the limit and the size of socket buffers.
    pub fn refresh(&mut self) {
        self.round = (self.round + 1) % SLOW_EVERY;
        if self.round == 0 {
            self.read_cgroups();
        } else if self.sockets.is_some() {
            // They can grow by more than the headroom within a second.
            self.sockets = self.cgroups.socket_memory().or(self.sockets);
        }
    }

    fn read_cgroups(&mut self) {
        let cgroup_limit = self.cgroups.limit().map(|limit| (limit, "cgroup"));
        self.limit = cgroup_limit.map_or(self.fixed_limit, |limit| limit.min(self.fixed_limit));
        // Without a limit, the cgroup may cover an entire login session, so its socket memory is
        // not this node's.
        self.sockets = cgroup_limit.and_then(|_| self.cgroups.socket_memory());
    }
}
