//! Certificates for sites, ordered from a CA (`[acme]`), and the secrets of session tickets.
//!
//! - [`plan`] the next step for a site · [`records`] the registers that it is decided from
//! - [`renewal`] takes the steps, at the leader · [`ticket_secrets`] the same for tickets
//! - [`ca`] questions and answers of the CA · [`transport`] connections to it
//! - [`validation`] the challenge type of a host, and its DNS records
//! - [`failure`] what follows a failed step · [`throttle`] `Retry-After` · [`binding`] external account binding
//! - [`board`] what all of this needs of a replica · [`views`] what operators see
//! - [`single_edge`] the same for an edge without a control plane · [`file_board`] its registers
//!
//! Absent on purpose: orders because of requests. Only names of sites are ordered, so strangers cannot use
//! up the limits of the CA.

pub(crate) mod binding;
pub(crate) mod board;
mod ca;
mod failure;
mod file_board;
#[cfg(test)]
mod mock_ca;
mod plan;
pub(crate) mod records;
mod renewal;
pub(crate) mod single_edge;
#[cfg(test)]
mod tests;
mod throttle;
mod ticket_secrets;
mod transport;
mod validation;
pub(crate) mod views;

use std::sync::Arc;

use meridian_config::control::acme::Acme;
use meridian_control_tls::seal::Seals;
use tokio_util::sync::CancellationToken;

use crate::certificates::ca::Ca;
use crate::certificates::renewal::Renewer;
use crate::context::Context;
use crate::error::RunError;

/// Orders and renews certificates while this replica leads, until the stop.
///
/// # Errors
/// If there are no authorities for the connection to the CA, or the HMAC key cannot be read.
pub(crate) fn tend(
    context: &Arc<Context>,
    acme: &Acme,
    seals: &Arc<Seals>,
    stop: CancellationToken,
) -> Result<impl Future<Output = ()> + Send + use<>, RunError> {
    let name = context.config.name.to_string();
    let renewer = Renewer::new(Arc::clone(context), Arc::clone(seals), Ca::read(acme)?, name);
    Ok(async move {
        // Cancel safe: registers say how far each order is.
        tokio::select! {
            () = renewer.run() => {}
            () = stop.cancelled() => {}
        }
    })
}
