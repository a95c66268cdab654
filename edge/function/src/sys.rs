//! OS-specific code. The feature `portable` selects the code for macOS on Linux.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) use self::linux::*;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
pub(crate) use self::portable::*;

/// Whether the kernel confines workers. Without that, a script that exploits a bug in the engine can act as the
/// edge's user.
pub const HAS_SANDBOX: bool = cfg!(all(target_os = "linux", not(feature = "portable")));

/// Why an edge refuses functions without [`HAS_SANDBOX`].
pub const NO_SANDBOX: &str = "this system has no sandbox for functions; set \
                              functions.allow_unsandboxed = true if you trust the code of all sites";
