//! The certificate status for operators, in the status and metrics of a replica. Any replica with
//! the encryption key reports it.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_config::control::consistency::DataClass;
use meridian_control_tls::site_tls::TLS_PREFIX;
use meridian_control_wire::replica_status::CertificateStatus;
use meridian_control_wire::seed::Timestamp;

use crate::certificates::plan::renewal_time;
use crate::certificates::records::{RecordError, Seconds, SiteState, directory_in_use, read_sites};
use crate::certificates::validation::Validation;
use crate::context::Context;

/// The state of all sites that have or need a certificate from the CA.
pub(crate) fn load_sites(context: &Context) -> BTreeMap<String, Result<SiteState, RecordError>> {
    let (Some(keyring), Some(acme)) = (&context.keyring, &context.config.acme) else {
        return BTreeMap::new();
    };
    let store = context.store(DataClass::Config);
    let sites = store.registers("site/");
    let tls = store.registers(TLS_PREFIX);
    let directory = directory_in_use(keyring, &tls).unwrap_or_else(|| acme.directory.clone());
    read_sites(keyring, &directory, &acme.profile, &sites, &tls)
}

/// The certificate status of these sites.
pub(crate) fn list_certificates(context: &Context) -> Vec<CertificateStatus> {
    let Some(acme) = &context.config.acme else { return Vec::new() };
    let validation = Validation { challenge: acme.challenge, dns: acme.dns.as_ref() };
    load_sites(context)
        .into_iter()
        .map(|(name, site)| build_status(name, site, validation))
        .filter(is_wanted)
        .collect()
}

/// Whether to report this status. `false` for removed sites.
fn is_wanted(view: &CertificateStatus) -> bool {
    view.failure.is_some() || !view.names.is_empty() || !view.left_out.is_empty()
}

pub(super) fn build_status(
    site: String,
    loaded: Result<SiteState, RecordError>,
    validation: Validation<'_>,
) -> CertificateStatus {
    let at = |seconds: Seconds| Timestamp::from_unix(Duration::from_secs(seconds));
    let state = match loaded {
        Ok(state) => state,
        Err(error) => {
            let failure = Some(error.to_string());
            return CertificateStatus { site, failure, ..CertificateStatus::default() };
        }
    };
    let failure = state.order.failure.as_ref().filter(|_| !state.names.is_empty());
    let renews = match failure {
        Some(_) => Some(state.order.not_before),
        None => Some(renewal_time(&state)).filter(|at| *at > 0), // 0: now
    };
    let rejected = state.order.rejected.as_ref().filter(|_| !state.rejected.is_empty());
    let issued = state.order.issued.last().map(|issuance| issuance.at);
    let last_order = failure.map(|failure| failure.at).or(issued).map(at);
    let ordering = state.is_ordering();
    CertificateStatus {
        site,
        rejection: rejected.map(|rejected| rejected.why.clone()),
        expires: state.certificate.as_ref().map(|certificate| at(certificate.expires)),
        next: renews.map(at),
        failure: failure.map(|failure| failure.why.clone()),
        cnames: validation.with_challenge(state.challenge).list_cnames(&state.names),
        last_order,
        ordering,
        names: state.names,
        left_out: state.excluded,
    }
}
