//! The callback through which requests send purges to the control plane, whose client depends on
//! this module.

use std::pin::Pin;

use http::HeaderValue;
use meridian_control_wire::purge::{PurgeReceipt, PurgeSpec};

/// Sends a purge with the `Authorization` of its sender, or else with the edge's token.
pub type PurgeRelay = Box<dyn Fn(&PurgeSpec, Option<HeaderValue>) -> RelayFuture + Send + Sync>;

/// Resolves to the receipt of the control plane, once the edges have applied the purge or the wait
/// for them has timed out.
pub type RelayFuture = Pin<Box<dyn Future<Output = Result<PurgeReceipt, RelayError>> + Send>>;

/// Why a purge was not accepted.
pub enum RelayError {
    /// The control plane does not let this token purge.
    Denied(String),
    /// The sender may try again.
    Unavailable(String),
}
