//! OS-specific code, for this crate and all that depend on it.
//!
//! `linux` has the fast paths. [`portable`] has the same items for macOS; the feature `portable`
//! selects it on Linux. It is always compiled, so that tests can compare both.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
pub mod portable;
#[cfg(test)]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod tests;
pub mod types;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use self::linux::*;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
pub use self::portable::*;
