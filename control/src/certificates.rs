//! Certificates for sites, ordered from a CA (`[acme]`), and the secrets of session tickets.
//!
//! - [`plan`] the next step for a site · [`records`] the registers that it is decided from
//! - [`renewal`] takes the steps, at the leader · [`ticket_secrets`] the same for tickets
//! - [`ca`] questions and answers of the CA · [`transport`] connections to it
//! - [`failure`] what follows a failed step · [`throttle`] `Retry-After` · [`binding`] external account binding
//! - [`board`] what all of this needs of a replica · [`views`] what operators see
//!
//! Absent on purpose: orders because of requests. Only names of sites are ordered, so strangers cannot use
//! up the limits of the CA.

pub(crate) mod binding;
pub(crate) mod board;
mod ca;
mod failure;
#[cfg(test)]
mod mock_ca;
mod plan;
pub(crate) mod records;
mod renewal;
#[cfg(test)]
mod tests;
mod throttle;
mod ticket_secrets;
mod transport;
pub(crate) mod views;

use std::sync::Arc;

use arc_swap::ArcSwap;
use instant_acme::{ChallengeType, HttpClient};
use meridian_config::control::acme::{Acme, Challenge};
use meridian_control_front::error::NodeError;
use meridian_control_tls::seal::Seals;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::certificates::binding::{Binding, read_hmac_key};
use crate::certificates::ca::Ca;
use crate::certificates::renewal::Renewer;
use crate::certificates::transport::Transport;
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
    let transport = Transport::new(acme.roots.as_deref())
        .map_err(|error| RunError::Authorities { why: error.to_string() })?;
    let binding = acme.external_account.as_ref().map(|account| {
        let (key, file) = ("acme.external_account.hmac_key_file", account.hmac_key_file.clone());
        let read = read_hmac_key(&file).map_err(|why| NodeError::Secret { key, file, why });
        read.map(|key| Binding { key_id: account.key_id.clone(), key })
    });
    let ca = Ca {
        binding: binding.transpose()?,
        directory: acme.directory.clone(),
        contact: acme.contact_url(),
        profile: acme.profile.clone(),
        challenge: match acme.challenge {
            Challenge::Http01 => ChallengeType::Http01,
            Challenge::TlsAlpn01 => ChallengeType::TlsAlpn01,
        },
        connect: Arc::new(move || -> Box<dyn HttpClient> { Box::new(transport.clone()) }),
    };
    let renewer = Arc::new(Renewer {
        board: Arc::clone(context),
        seals: Arc::clone(seals),
        directory: ArcSwap::from_pointee(acme.directory.clone()),
        ca,
        name: context.config.name.to_string(),
        client: Mutex::default(),
    });
    Ok(async move {
        // Cancel safe: registers say how far each order is.
        tokio::select! {
            () = renewer.run() => {}
            () = stop.cancelled() => {}
        }
    })
}
