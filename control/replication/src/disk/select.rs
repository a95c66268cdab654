//! Selects the disk of a replica: a real directory, or a simulated disk.

use std::path::Path;

use meridian_config::control::Journal;

#[cfg(not(feature = "simulation"))]
use crate::disk::FsDisk;
#[cfg(feature = "simulation")]
use crate::disk::simulated::SimulatedDisk;

/// The disk for the state in `dir`.
#[cfg(not(feature = "simulation"))]
pub(crate) fn disk_for_dir(dir: &Path, journal: &Journal) -> FsDisk {
    FsDisk::new(dir.to_owned(), journal)
}

/// The simulated disk for `dir`.
#[cfg(feature = "simulation")]
pub(crate) fn disk_for_dir(dir: &Path, _journal: &Journal) -> SimulatedDisk {
    SimulatedDisk::for_dir(dir)
}
