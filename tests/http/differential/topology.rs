//! The shapes of the deployments that are compared with a single edge.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Topology {
    /// Two edges, and two shields, share a region cache.
    pub(super) edges: usize,
    pub(super) shields: usize,
    pub(super) has_front_door: bool,
    pub(super) has_disks: bool,
    /// Site changes come from the control plane, and not from reloads.
    pub(super) puts_sites: bool,
}

pub(super) const SINGLE: Topology =
    Topology { edges: 1, shields: 0, has_front_door: false, has_disks: false, puts_sites: false };

pub(super) const TOPOLOGIES: [Topology; 7] = [
    SINGLE,
    Topology { shields: 1, ..SINGLE },
    Topology { edges: 2, puts_sites: true, ..SINGLE },
    Topology { edges: 2, shields: 1, ..SINGLE },
    Topology { shields: 2, puts_sites: true, ..SINGLE },
    Topology { has_front_door: true, has_disks: true, ..SINGLE },
    Topology { edges: 2, shields: 2, has_front_door: true, has_disks: true, ..SINGLE },
];

/// The max number of sites that share a set of processes.
pub(super) const BATCH_SIZE: usize = 288;

impl Topology {
    pub(super) fn for_case(number: usize) -> Self {
        TOPOLOGIES[number % TOPOLOGIES.len()]
    }

    pub(super) fn has_parents(self) -> bool {
        self.edges + self.shields > 1
    }
}
