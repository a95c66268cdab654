//! Synchronisation primitives of [`crate::purge::epochs`].
//!
//! The test `interleavings` replaces this file with those of a model checker, and compiles the same
//! source with them.

pub(crate) use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use parking_lot::{Mutex, RwLock};
