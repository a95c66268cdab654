//! What operators see of certificates: in the status of a replica and in its metrics. Any replica with the
//! seal tells it.

use std::time::Duration;

use meridian_config::control::consistency::DataClass;
use meridian_control_tls::site_tls::PREFIX;
use meridian_control_wire::replica_status::CertificateStatus;
use meridian_control_wire::seed::Moment;

use crate::certificates::plan::renewal;
use crate::certificates::records::{Seconds, Site, Unreadable, directory_in_use, read};
use crate::certificates::validation::Validation;
use crate::context::Context;

/// The certificates of all sites that have or want one from the CA.
pub(crate) fn certificates(context: &Context) -> Vec<CertificateStatus> {
    let (Some(seals), Some(acme)) = (&context.seals, &context.config.acme) else {
        return Vec::new();
    };
    let store = context.store(DataClass::Config);
    let (sites, tls) = (store.registers("site/"), store.registers(PREFIX));
    let directory = directory_in_use(seals, &tls).unwrap_or_else(|| acme.directory.clone());
    let sites = read(seals, &directory, &acme.profile, &sites, &tls);
    let validation = Validation { challenge: acme.challenge, dns: acme.dns.as_ref() };
    sites.into_iter().map(|(name, site)| view(name, site, validation)).filter(is_wanted).collect()
}

/// Sites that were removed are no news.
fn is_wanted(view: &CertificateStatus) -> bool {
    view.failure.is_some() || !view.names.is_empty() || !view.left_out.is_empty()
}

pub(super) fn view(
    site: String,
    known: Result<Site, Unreadable>,
    validation: Validation<'_>,
) -> CertificateStatus {
    let at = |seconds: Seconds| Moment::at(Duration::from_secs(seconds));
    let found = match known {
        Ok(found) => found,
        Err(error) => {
            let failure = Some(error.to_string());
            return CertificateStatus { site, failure, ..CertificateStatus::default() };
        }
    };
    let failure = found.order.failure.as_ref().filter(|_| !found.names.is_empty());
    let renews = match failure {
        Some(_) => Some(found.order.not_before),
        None => Some(renewal(&found)).filter(|at| *at > 0), // 0: now
    };
    let rejected = found.order.rejected.as_ref().filter(|_| !found.rejected.is_empty());
    CertificateStatus {
        site,
        rejection: rejected.map(|rejected| rejected.why.clone()),
        expires: found.certificate.as_ref().map(|certificate| at(certificate.expires)),
        next: renews.map(at),
        failure: failure.map(|failure| failure.why.clone()),
        cnames: validation.with_challenge(found.challenge).list_cnames(&found.names),
        names: found.names,
        left_out: found.left_out,
    }
}
