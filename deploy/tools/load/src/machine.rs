//! Describes the machine that ran a measurement, because results differ between machines.

use std::env::consts::{ARCH, OS};
use std::fmt;
use std::num::NonZeroUsize;
use std::thread::available_parallelism;

use meridian_control_node::sys::platform;
use serde::{Deserialize, Serialize};

/// A machine and the version of this program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Name or architecture of its processors.
    pub processor: String,
    /// Number of processors available to this program.
    pub processors: usize,
    /// Memory in bytes, if known.
    pub memory: Option<u64>,
    /// The operating system with its version.
    pub system: String,
    /// The version of this program.
    pub meridian: String,
}

impl Machine {
    /// Describes this machine.
    pub fn detect() -> Self {
        let release = platform::read_kernel_release().unwrap_or_default();
        Self {
            processor: platform::read_cpu_model().unwrap_or_else(|| ARCH.into()),
            processors: available_parallelism().map_or(1, NonZeroUsize::get),
            memory: platform::read_machine_memory(),
            system: format!("{OS} {release}").trim().to_owned(),
            meridian: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { processor, processors, memory, system, meridian } = self;
        write!(f, "{processors} x {processor}")?;
        if let Some(memory) = memory {
            write!(f, ", {} GiB", (memory + (1 << 29)) >> 30)?;
        }
        write!(f, ", {system}, meridian {meridian}")
    }
}
