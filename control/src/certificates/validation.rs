//! How a CA validates the hosts of a site: the challenge type, and the DNS records for DNS-01. Pure.
//!
//! `_acme-challenge.HOST` is a CNAME for `HOST._acme.ZONE`, which front doors serve. The target names the host and not
//! the site: a host and its wildcard share one CNAME, and may belong to different sites.

use std::collections::BTreeSet;
use std::net::IpAddr;

use instant_acme::ChallengeType;
use meridian_config::control::acme::{AcmeDns, Challenge, NEEDS_DNS_ZONE};
use meridian_control_wire::replica_status::Cname;

/// Max characters of a DNS name.
const MAX_NAME_LEN: usize = 253;

/// The validation settings of one site.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Validation<'a> {
    pub(crate) challenge: Challenge,
    pub(crate) dns: Option<&'a AcmeDns>,
}

impl Validation<'_> {
    /// Overrides the challenge type with the site's own, if it has one.
    pub(crate) fn with_challenge(self, site_challenge: Option<Challenge>) -> Self {
        Self { challenge: site_challenge.unwrap_or(self.challenge), ..self }
    }

    pub(crate) fn select_type(self, host: &str) -> ChallengeType {
        match self.challenge {
            // An IP address has no name for SNI or a TXT record.
            _ if host.parse::<IpAddr>().is_ok() => ChallengeType::Http01,
            Challenge::Http01 => ChallengeType::Http01,
            Challenge::TlsAlpn01 => ChallengeType::TlsAlpn01,
            Challenge::Dns01 => ChallengeType::Dns01,
        }
    }

    /// Returns an error if an order for `hosts` cannot succeed. Omitting the wildcards instead
    /// would make them lose HTTPS at the next renewal.
    pub(crate) fn check_hosts(self, hosts: &[String]) -> Result<(), String> {
        if self.challenge == Challenge::Dns01 && self.dns.is_none() {
            return Err(format!("dns-01 {NEEDS_DNS_ZONE}"));
        }
        let mut names = hosts.iter().filter_map(|host| self.find_txt_name(host));
        names.find(|name| name.len() > MAX_NAME_LEN).map_or(Ok(()), |name| {
            Err(format!(
                "a host and acme.dns.zone exceed {MAX_NAME_LEN} characters together: {name}"
            ))
        })
    }

    /// The DNS name at which front doors serve the TXT record of `host`. `None`: the host is not
    /// validated by DNS.
    pub(crate) fn find_txt_name(self, host: &str) -> Option<String> {
        let zone = &self.dns.filter(|_| self.select_type(host) == ChallengeType::Dns01)?.zone;
        let queried = format_queried_name(host);
        let is_in_zone = queried.ends_with(&format!(".{zone}"));
        Some(if is_in_zone { queried } else { format!("{}._acme.{zone}", strip_wildcard(host)) })
    }

    /// The records that the operator must create. Hosts within the zone need none.
    pub(crate) fn list_cnames(self, hosts: &[String]) -> Vec<Cname> {
        let cnames: BTreeSet<_> = hosts.iter().filter_map(|host| self.find_cname(host)).collect();
        cnames.into_iter().collect()
    }

    fn find_cname(self, host: &str) -> Option<Cname> {
        let name = format_queried_name(host);
        let target = self.find_txt_name(host)?;
        (name != target).then_some(Cname { name, target })
    }

    /// Advice for the operator if the CA did not find the TXT record of `host`.
    pub(crate) fn format_advice(self, host: &str) -> Option<String> {
        let zone = &self.dns.filter(|_| self.select_type(host) == ChallengeType::Dns01)?.zone;
        let cname =
            self.find_cname(host).map(|cname| format!("the record \"{cname}\" exists, and "));
        Some(format!(
            "check that {}{zone} is delegated to front doors with this dns.zone and an encryption_key_file",
            cname.unwrap_or_default()
        ))
    }
}

/// The name that the CA queries (RFC 8555 §8.4).
fn format_queried_name(host: &str) -> String {
    format!("_acme-challenge.{}", strip_wildcard(host))
}

pub(crate) fn strip_wildcard(host: &str) -> &str {
    host.strip_prefix("*.").unwrap_or(host)
}

/// Whether `wildcard` is a wildcard name that covers the different name `host` in a certificate.
pub(crate) fn is_covered_by(host: &str, wildcard: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    host != wildcard && wildcard.strip_prefix("*.").is_some_and(|name| Some(name) == parent)
}
