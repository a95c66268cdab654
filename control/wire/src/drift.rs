//! How fast or slow a node's clock may run.
//!
//! Leases rely on it: an edge must stop using its lease before the control plane considers it
//! expired. Both therefore use the same assumption about clock drift.

/// A clock gains or loses less than one part in this many: 0.02 %.
pub const DRIFT_DIVISOR: u32 = 5_000;
