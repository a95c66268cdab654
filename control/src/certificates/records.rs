//! The registers below `tls/`, and the sites that want a certificate.
//!
//! | register | value |
//! | --- | --- |
//! | `tls/account` | [`Account`]: the key of the account at the CA |
//! | `tls/order/SITE` | [`Order`]: the open order, failures, and when certificates were issued |
//! | `tls/cert/SITE`, `tls/proof/TOKEN`, `tls/tickets` | for edges and front doors: see `site_tls` of `control/tls` |
//!
//! # Invariants
//! - Every value is sealed under its key. A value that does not open is an error, never an absent one:
//!   otherwise a wrong seal would order every certificate again.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use meridian_config::control::acme::{Challenge, SHORT_LIVED};
use meridian_config::hex;
use meridian_config::host_pattern::HostPattern;
use meridian_config::site_secrets::is_encrypted;
use meridian_control_tls::error::SealError;
use meridian_control_tls::seal::Seals;
use meridian_control_tls::site_tls::{CERTIFICATE, Private, SiteCertificate, is_for_edges};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::certificates::validation::{is_covered_by, strip_wildcard};
use crate::replication::command::Revision;

/// Seconds since 1970.
pub(crate) type Seconds = u64;

/// Key of the account's register.
pub(crate) const ACCOUNT: &str = "tls/account";
/// Prefix of the registers with orders.
pub(crate) const ORDER: &str = "tls/order/";

/// Whether the control plane keeps secrets in the register `key`, now or later.
pub(crate) fn is_own(key: &str) -> bool {
    key == ACCOUNT || key.starts_with(ORDER) || is_for_edges(key)
}

/// The directory of the CA that replicas use, if they have an account there.
pub(crate) fn directory_in_use(seals: &Seals, tls: &Registers) -> Option<String> {
    let (key, revision) = tls.iter().find(|(key, _)| key == ACCOUNT)?;
    Some(opened::<Account>(seals, key, revision).ok()?.directory)
}

/// Names in one certificate. CAs allow no more.
const MAX_NAMES: usize = 100;
/// Profiles of Let's Encrypt that allow only [`MAX_NAMES_IF_SMALL`].
const SMALL_PROFILES: [&str; 2] = [SHORT_LIVED, "tlsserver"];
const MAX_NAMES_IF_SMALL: usize = 25;

/// The account at the CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Account {
    /// The CA that it belongs to.
    pub(crate) directory: String,
    pub(crate) key: Private,
}

/// What replicas have done for the certificate of a site.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    /// The names of the open or last order.
    pub(crate) names: Vec<String>,
    /// Whether the site selected DNS-01 for the open or failed order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_dns: bool,
    pub(crate) open: Option<Open>,
    /// Failures in a row.
    pub(crate) failures: u32,
    /// No step before this time.
    pub(crate) not_before: Seconds,
    /// The last failure, until a certificate was issued.
    pub(crate) failure: Option<Failure>,
    /// Certificates of the last week.
    pub(crate) issued: Vec<Issued>,
    pub(crate) window: Option<Window>,
    /// When to ask the CA for the window of the present certificate.
    pub(crate) ask_window: Seconds,
    /// Since when the site needs no certificate.
    pub(crate) unwanted_since: Option<Seconds>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rejected: Option<Rejected>,
}

/// Hosts that a CA refuses to issue certificates for. Orders omit them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rejected {
    pub(crate) names: Vec<String>,
    /// The directory of that CA.
    pub(crate) directory: String,
    /// The time and reason of the last rejection.
    pub(crate) at: Seconds,
    pub(crate) why: String,
}

/// An order that is not finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Open {
    /// The private key of the certificate, known to a majority before the CA hears of it.
    pub(crate) key: Private,
    /// The order at the CA, if it has it.
    pub(crate) url: Option<String>,
    /// The directory of that CA, if it is known.
    #[serde(default)]
    pub(crate) directory: Option<String>,
}

/// Why there is no certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) at: Seconds,
    /// For operators.
    pub(crate) why: String,
}

/// A certificate that counts for the limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Issued {
    /// The fingerprint of its names.
    pub(crate) names: String,
    pub(crate) at: Seconds,
}

/// When the CA wants a certificate to be renewed (RFC 9773 §4.2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    /// The certificate that it is for. For another one it means nothing.
    pub(crate) of: String,
    pub(crate) start: Seconds,
    pub(crate) end: Seconds,
    /// The moment within it that was chosen.
    pub(crate) at: Seconds,
}

/// Everything about the certificate of one site.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Site {
    /// The names that a certificate is wanted for, in order. Empty: none is wanted.
    pub(crate) names: Vec<String>,
    /// `None`: `acme.challenge`.
    pub(crate) challenge: Option<Challenge>,
    /// Its hosts that no certificate can be ordered for.
    pub(crate) left_out: Vec<String>,
    /// Those of them that the CA has rejected.
    pub(crate) rejected: Vec<String>,
    /// The directory of the CA that is asked for it now.
    pub(crate) directory: String,
    pub(crate) order: Order,
    /// The revision of the order.
    pub(crate) ordered_at: Option<u64>,
    pub(crate) certificate: Option<SiteCertificate>,
    /// The revision of the certificate.
    pub(crate) certified_at: Option<u64>,
}

impl Site {
    pub(crate) fn selects_dns(&self) -> bool {
        self.challenge == Some(Challenge::Dns01)
    }

    /// Whether the last order was for the same settings, so that its backoff still applies.
    pub(crate) fn is_as_ordered(&self) -> bool {
        self.order.names == self.names && self.order.is_dns == self.selects_dns()
    }

    /// The certificate, unless another CA issued it: it is replaced then.
    pub(crate) fn certificate_of_ca(&self) -> Option<&SiteCertificate> {
        self.certificate.as_ref().filter(|one| self.is_of_ca(one.directory.as_ref()))
    }

    /// The open order, unless it is at another CA: a new one takes its place then.
    pub(crate) fn order_at_ca(&self) -> Option<&Open> {
        self.order.open.as_ref().filter(|open| self.is_of_ca(open.directory.as_ref()))
    }

    /// Leaves out the names that the CA has rejected, and those above the limit of `profile`.
    fn select_names(&mut self, profile: &str) {
        let rejected = self.order.rejected.as_ref().filter(|one| one.directory == self.directory);
        if let Some(rejected) = rejected {
            self.rejected =
                self.names.extract_if(.., |name| rejected.names.contains(name)).collect();
            self.left_out.extend(self.rejected.iter().cloned());
        }
        // Let's Encrypt refuses an order with a name that one of its wildcards covers.
        let wildcards: Vec<_> =
            self.names.iter().filter(|name| name.starts_with('*')).cloned().collect();
        self.names.retain(|name| !wildcards.iter().any(|wildcard| is_covered_by(name, wildcard)));
        let max = if SMALL_PROFILES.contains(&profile) { MAX_NAMES_IF_SMALL } else { MAX_NAMES };
        if self.names.len() > max {
            // A new host must not displace one that has HTTPS.
            if let Some(certificate) = &self.certificate {
                self.names.sort_by_cached_key(|name| {
                    !certificate.names.iter().any(|old| old == name || is_covered_by(old, name))
                });
            }
            self.left_out.extend(self.names.split_off(max));
            self.names.sort();
        }
    }

    fn is_of_ca(&self, directory: Option<&String>) -> bool {
        directory.is_none_or(|directory| *directory == self.directory)
    }
}

/// Registers by key.
pub(crate) type Registers = Vec<(String, Arc<Revision>)>;

/// Distinguishes sets of names.
pub(crate) fn fingerprint(names: &[String]) -> String {
    let digest = Sha256::digest(names.join(",").as_bytes());
    hex::encode(digest.iter().take(8))
}

/// Why a register cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(transparent)]
    Sealed(#[from] SealError),
    #[error("{key} has an unknown format: a newer Meridian wrote it")]
    Unknown { key: String },
    /// It is from a time without `[acme]`: now the API refuses such values.
    #[error(
        "the configuration key {key} is reserved for ACME, but has a value that no replica wrote: \
         save the value under another name, and remove this key (DELETE /v1/config/{key})"
    )]
    OfOperator { key: String },
}

/// The value of a register.
pub(crate) fn opened<T: DeserializeOwned>(
    seals: &Seals,
    key: &str,
    revision: &Revision,
) -> Result<T, Unreadable> {
    let text = revision.value.as_ref().and_then(Value::as_str);
    let Some(sealed) = text.filter(|text| is_encrypted(text)) else {
        return Err(Unreadable::OfOperator { key: key.to_owned() });
    };
    let plain = seals.open(key, sealed)?;
    let unknown = |_may_show_it| Unreadable::Unknown { key: key.to_owned() };
    serde_json::from_slice(&plain).map_err(unknown)
}

/// A sealed value for the register `key`.
pub(crate) fn sealed(seals: &Seals, key: &str, value: &impl Serialize) -> Result<Value, SealError> {
    let plain = serde_json::to_vec(value).expect("cannot fail: keys are strings");
    Ok(Value::String(seals.seal(key, &plain)?))
}

fn parse_hosts(site: &Value) -> Vec<HostPattern> {
    let hosts = site.get("hosts").and_then(Value::as_array).into_iter().flatten();
    hosts.filter_map(|host| host.as_str()?.parse().ok()).collect()
}

fn select_challenge(site: &Value) -> Option<Challenge> {
    let written = site.get("challenge").and_then(|value| Challenge::deserialize(value).ok());
    Challenge::select(written, &parse_hosts(site))
}

/// The names of a site that a CA can validate, and its other hosts. The CA refuses the whole order
/// because of a single wrong name.
fn names_of(site: &Value, profile: &str) -> (Vec<String>, Vec<String>) {
    if site.get("certificate").and_then(Value::as_str) != Some("acme") {
        return (Vec::new(), Vec::new());
    }
    let hosts = parse_hosts(site).into_iter();
    let mut hosts: Vec<String> = hosts.map(|host| as_in_certificates(host.as_str())).collect();
    hosts.sort();
    hosts.dedup();
    let is_dns = select_challenge(site) == Some(Challenge::Dns01);
    hosts.into_iter().partition(|host| match strip_wildcard(host) {
        name if name == host => is_provable(name, profile),
        parent => is_dns && address(parent).is_none() && is_provable(parent, profile),
    })
}

/// The register of a site that wants a certificate for `hosts`.
pub(crate) fn describe_site(hosts: &[String], challenge: Challenge) -> Value {
    json!({"certificate": "acme", "hosts": hosts, "challenge": challenge})
}

/// The hosts of a site that are never ordered.
pub(crate) fn list_unprovable(site: &Value, profile: &str) -> Vec<String> {
    names_of(site, profile).1
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

fn as_in_certificates(host: &str) -> String {
    address(host).map_or_else(|| host.to_owned(), |address| address.to_string())
}

fn is_provable(host: &str, profile: &str) -> bool {
    if address(host).is_some() {
        return profile == SHORT_LIVED;
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let last = host.rsplit('.').next().unwrap_or_default();
    host.contains('.')
        && host.split('.').all(is_label)
        && !["localhost", "local", "internal"].contains(&last)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
}

/// All sites that want a certificate, have one, or had one: the value of their registers, or why they
/// cannot be used. `sites` are the registers below `site/`, `tls` those below `tls/`.
pub(crate) fn read(
    seals: &Seals,
    directory: &str,
    profile: &str,
    sites: &Registers,
    tls: &Registers,
) -> BTreeMap<String, Result<Site, Unreadable>> {
    let mut all: BTreeMap<String, Result<Site, Unreadable>> = BTreeMap::new();
    for (key, revision) in sites {
        let (Some(name), Some(value)) = (key.strip_prefix("site/"), &revision.value) else {
            continue;
        };
        let (names, left_out) = names_of(value, profile);
        if !names.is_empty() || !left_out.is_empty() {
            let (directory, challenge) = (directory.to_owned(), select_challenge(value));
            let site = Site { names, challenge, left_out, directory, ..Site::default() };
            all.insert(name.to_owned(), Ok(site));
        }
    }
    for (key, revision) in tls {
        let known = |name: &str, all: &mut BTreeMap<_, _>| {
            let site = all.entry(name.to_owned()).or_insert_with(|| Ok(Site::default()));
            std::mem::replace(site, Ok(Site::default()))
        };
        let (name, site) = if let Some(name) = key.strip_prefix(ORDER) {
            let site = known(name, &mut all).and_then(|site| {
                let (order, ordered_at) = (opened(seals, key, revision)?, Some(revision.seq));
                Ok(Site { order, ordered_at, ..site })
            });
            (name, site)
        } else if let Some(name) = key.strip_prefix(CERTIFICATE) {
            let site = known(name, &mut all).and_then(|site| {
                let (certificate, at) = (Some(opened(seals, key, revision)?), Some(revision.seq));
                Ok(Site { certificate, certified_at: at, ..site })
            });
            (name, site)
        } else {
            continue;
        };
        all.insert(name.to_owned(), site);
    }
    for site in all.values_mut().flatten() {
        site.select_names(profile);
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Site, names_of};

    #[test]
    fn orders_only_names_that_can_be_proven() {
        let site = json!({"certificate": "acme", "hosts": ["Shop.example.", "shop.example", "127.0.0.1",
            "[2001:db8::1]", "localhost", "a.localhost", "intranet", "a_b.example", "1.2.3", "-a.example",
            "xn--bcher-kva.example"]});
        let (names, left_out) = names_of(&site, "");
        assert_eq!(names, ["shop.example", "xn--bcher-kva.example"]);
        assert_eq!(left_out.len(), 8, "{left_out:?}");
        let (names, _) = names_of(&site, "shortlived");
        assert_eq!(names, ["127.0.0.1", "2001:db8::1", "shop.example", "xn--bcher-kva.example"]);
        let many: Vec<_> = (0..120).map(|n| format!("{n:03}.example")).collect();
        for (profile, max) in [("", 100), ("shortlived", 25), ("tlsserver", 25)] {
            let mut site = Site { names: many.clone(), ..Site::default() };
            site.select_names(profile);
            assert_eq!((&site.names[..], &site.left_out[..]), many.split_at(max));
        }
        for other in [json!({"hosts": ["a.example"]}), json!({"certificate": "files"}), json!(null)]
        {
            assert_eq!(names_of(&other, ""), (vec![], vec![]));
        }
    }
}
