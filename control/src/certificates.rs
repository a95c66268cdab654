//! Certificates for sites, ordered from a CA (`[acme]`), and the secrets of session tickets.
//!
//! - [`plan`] decides the next step for a site · [`records`] the registers that it decides from
//! - [`renewal`] runs the steps, on the leader · [`ticket_secrets`] rotates the ticket secrets
//! - [`forced_order`] the order that `meridian certificate renew` starts
//! - [`ca`] the ACME client · [`transport`] connections to the CA
//! - [`validation`] the challenge type of a host, and its DNS records
//! - [`failure`] handles a failed step · [`throttle`] `Retry-After` · [`binding`] external account
//!   binding
//! - [`store`] the interface to the replica · [`status`] the certificate status for operators
//! - [`single_edge`] ACME for an edge without a control plane · [`file_store`] its registers
//!
//! On-demand certificates are deliberately not supported. Only the hosts of configured sites are
//! ordered, so third parties cannot exhaust the CA's rate limits.

pub(crate) mod binding;
mod ca;
mod failure;
mod file_store;
pub(crate) mod forced_order;
#[cfg(test)]
mod mock_ca;
mod plan;
pub(crate) mod records;
mod renewal;
pub(crate) mod single_edge;
pub(crate) mod status;
pub(crate) mod store;
#[cfg(test)]
mod tests;
mod throttle;
mod ticket_secrets;
mod transport;
mod validation;

use std::sync::Arc;

use meridian_config::control::acme::Acme;
use meridian_control_replication::error::RunError;
use meridian_control_tls::encryption::Keyring;
use tokio_util::sync::CancellationToken;

use crate::certificates::ca::Ca;
use crate::certificates::renewal::Renewer;
use crate::context::Context;

/// Orders and renews certificates while this replica is the leader, until `stop`.
///
/// # Errors
/// If there are no root certificates for the connection to the CA, or the HMAC key cannot be read.
pub(crate) fn start_renewer(
    context: &Arc<Context>,
    acme: &Acme,
    keyring: &Arc<Keyring>,
    stop: CancellationToken,
) -> Result<impl Future<Output = ()> + Send + use<>, RunError> {
    let name = context.config.name.to_string();
    let renewer = Renewer::new(Arc::clone(context), Arc::clone(keyring), Ca::load(acme)?, name);
    Ok(async move {
        // Cancel safe: the progress of each order is stored in registers.
        tokio::select! {
            () = renewer.run() => {}
            () = stop.cancelled() => {}
        }
    })
}
