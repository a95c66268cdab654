//! The registers below `tls/`, and the sites that need a certificate.
//!
//! | register | value |
//! | --- | --- |
//! | `tls/account` | [`Account`]: the key of the account at the CA |
//! | `tls/order/SITE` | [`Order`]: the open order, failures, and when certificates were issued |
//! | `tls/cert/SITE`, `tls/proof/TOKEN`, `tls/tickets` | for edges and front doors: see `site_tls` of `control/tls` |
//!
//! # Invariants
//! - Every value is encrypted, and bound to the key of its register. A value that cannot be
//!   decrypted is an error, never treated as absent: otherwise a wrong encryption key would order
//!   every certificate again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use meridian_config::control::acme::{Challenge, SHORT_LIVED};
use meridian_config::hex;
use meridian_config::host_pattern::HostPattern;
use meridian_config::site_secrets::is_encrypted;
use meridian_control_replication::command::Revision;
use meridian_control_tls::authority::new_key;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::error::{EncryptionError, TlsError};
use meridian_control_tls::site_tls::{CERT_PREFIX, PrivateKeyPem, SiteCertificate, is_for_edges};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::certificates::validation::{is_covered_by, strip_wildcard};

/// Seconds since 1970.
pub(crate) type Seconds = u64;

/// Key of the account's register.
pub(crate) const ACCOUNT: &str = "tls/account";
/// Prefix of the registers with orders.
pub(crate) const ORDER: &str = "tls/order/";

/// Whether the register `key` is reserved for secrets of the control plane.
pub(crate) fn is_reserved_key(key: &str) -> bool {
    key == ACCOUNT || key.starts_with(ORDER) || is_for_edges(key)
}

/// Whether a backup has the register `key`. Challenges are short-lived, and ticket secrets would
/// decrypt recorded sessions.
pub(crate) fn is_backed_up(key: &str) -> bool {
    key == ACCOUNT || key.starts_with(ORDER) || key.starts_with(CERT_PREFIX)
}

/// The ACME directory URL of the stored account, if there is one.
pub(crate) fn directory_in_use(keyring: &Keyring, tls: &Registers) -> Option<String> {
    let (key, revision) = tls.iter().find(|(key, _)| key == ACCOUNT)?;
    Some(decrypt_record::<Account>(keyring, key, revision).ok()?.directory)
}

/// Max names per certificate that CAs allow.
const MAX_NAMES: usize = 100;
/// Profiles of Let's Encrypt that allow only [`MAX_NAMES_IF_SMALL`].
const SMALL_PROFILES: [&str; 2] = [SHORT_LIVED, "tlsserver"];
const MAX_NAMES_IF_SMALL: usize = 25;

/// The account at the CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Account {
    /// The directory URL of the account's CA.
    pub(crate) directory: String,
    pub(crate) key: PrivateKeyPem,
}

/// The ACME state of a site.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    /// The names of the open or last order.
    pub(crate) names: Vec<String>,
    /// Whether the site selected DNS-01 for the open or failed order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_dns: bool,
    pub(crate) open: Option<OpenOrder>,
    /// Consecutive failures.
    pub(crate) failures: u32,
    /// The end of the backoff: no step runs before this time.
    pub(crate) not_before: Seconds,
    /// The last failure. Cleared when a certificate is issued.
    pub(crate) failure: Option<OrderFailure>,
    /// The certificates issued in the last week.
    pub(crate) issued: Vec<Issuance>,
    pub(crate) window: Option<RenewalWindow>,
    /// When to fetch the renewal window of the current certificate.
    pub(crate) ask_window: Seconds,
    /// When the site stopped needing a certificate.
    pub(crate) unwanted_since: Option<Seconds>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rejected: Option<RejectedHosts>,
}

/// Hosts that a CA refuses to issue certificates for. Orders omit them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RejectedHosts {
    pub(crate) names: Vec<String>,
    /// The directory URL of the CA that rejected them.
    pub(crate) directory: String,
    /// The time and reason of the last rejection.
    pub(crate) at: Seconds,
    pub(crate) why: String,
}

/// An order that is not finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenOrder {
    /// The private key of the certificate. A majority stores it before the order is sent to the CA.
    pub(crate) key: PrivateKeyPem,
    /// The URL of the order, once the CA has created it.
    pub(crate) url: Option<String>,
    /// The directory URL of the order's CA, if known.
    #[serde(default)]
    pub(crate) directory: Option<String>,
}

/// A failed attempt to get a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OrderFailure {
    pub(crate) at: Seconds,
    /// The reason, for operators.
    pub(crate) why: String,
}

/// An issued certificate, which counts towards the rate limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Issuance {
    /// The fingerprint of its names.
    pub(crate) names: String,
    pub(crate) at: Seconds,
}

/// When the CA wants a certificate to be renewed (RFC 9773 §4.2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RenewalWindow {
    /// The ID of the certificate that the window applies to.
    pub(crate) of: String,
    pub(crate) start: Seconds,
    pub(crate) end: Seconds,
    /// The renewal time that was chosen within the window.
    pub(crate) at: Seconds,
}

/// The certificate settings of one site, with its stored order and certificate.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct SiteState {
    /// The site exists but orders nothing, so nodes keep its certificate as a fallback.
    pub(crate) is_fallback: bool,
    /// The sorted names to order a certificate for. Empty: the site needs none.
    pub(crate) names: Vec<String>,
    /// The site's challenge type. `None`: use `acme.challenge`.
    pub(crate) challenge: Option<Challenge>,
    /// The hosts for which no certificate can be ordered.
    pub(crate) excluded: Vec<String>,
    /// The excluded hosts that the CA has rejected.
    pub(crate) rejected: Vec<String>,
    /// The directory URL of the current CA.
    pub(crate) directory: String,
    pub(crate) order: Order,
    /// The revision of the order.
    pub(crate) order_revision: Option<u64>,
    pub(crate) certificate: Option<SiteCertificate>,
    /// The revision of the certificate.
    pub(crate) cert_revision: Option<u64>,
}

impl SiteState {
    pub(crate) fn selects_dns(&self) -> bool {
        self.challenge == Some(Challenge::Dns01)
    }

    /// Whether the last order was for the same settings, so that its backoff still applies.
    pub(crate) fn matches_last_order(&self) -> bool {
        self.order.names == self.names && self.order.is_dns == self.selects_dns()
    }

    /// Whether an order is open, and has not failed so far.
    pub(crate) fn is_ordering(&self) -> bool {
        self.order.open.is_some() && self.order.failure.is_none()
    }

    /// A new order for the current names, with a new key.
    pub(crate) fn open_order(&self) -> Result<Order, TlsError> {
        let key = PrivateKeyPem(new_key()?.serialize_pem());
        Ok(Order {
            names: self.names.clone(),
            is_dns: self.selects_dns(),
            open: Some(OpenOrder { key, url: None, directory: Some(self.directory.clone()) }),
            failures: if self.matches_last_order() { self.order.failures } else { 0 },
            not_before: 0,
            ..self.order.clone()
        })
    }

    /// The certificate, if the current CA issued it. A certificate from another CA must be
    /// replaced.
    pub(crate) fn current_certificate(&self) -> Option<&SiteCertificate> {
        self.certificate.as_ref().filter(|record| self.is_current_ca(record.directory.as_ref()))
    }

    /// The open order, if it is at the current CA. An order at another CA must be replaced.
    pub(crate) fn current_order(&self) -> Option<&OpenOrder> {
        self.order.open.as_ref().filter(|open| self.is_current_ca(open.directory.as_ref()))
    }

    /// Removes from `names` the hosts that the CA has rejected, and any beyond the limit of
    /// `profile`.
    fn select_names(&mut self, profile: &str) {
        let rejected =
            self.order.rejected.as_ref().filter(|record| record.directory == self.directory);
        if let Some(rejected) = rejected {
            self.rejected =
                self.names.extract_if(.., |name| rejected.names.contains(name)).collect();
            self.excluded.extend(self.rejected.iter().cloned());
        }
        // Let's Encrypt rejects an order with a name that one of its wildcards covers.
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
            self.excluded.extend(self.names.split_off(max));
            self.names.sort();
        }
    }

    fn is_current_ca(&self, directory: Option<&String>) -> bool {
        directory.is_none_or(|directory| *directory == self.directory)
    }
}

/// Registers by key.
pub(crate) type Registers = Vec<(String, Arc<Revision>)>;

/// A short hash that identifies a set of names.
pub(crate) fn hash_names(names: &[String]) -> String {
    let digest = Sha256::digest(names.join(",").as_bytes());
    hex::encode(digest.iter().take(8))
}

/// Why a register cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error(transparent)]
    Decrypt(#[from] EncryptionError),
    #[error("{key} has an unknown format: a newer Meridian wrote it")]
    UnknownFormat { key: String },
    /// The value was written before `[acme]` was configured; the API now rejects such writes.
    #[error(
        "the configuration key {key} is reserved for ACME, but has a value that no replica wrote: \
         save the value under another name, and remove this key (DELETE /v1/config/{key})"
    )]
    OperatorValue { key: String },
}

/// Decrypts and parses the value of a register.
pub(crate) fn decrypt_record<T: DeserializeOwned>(
    keyring: &Keyring,
    key: &str,
    revision: &Revision,
) -> Result<T, RecordError> {
    let text = revision.value.as_ref().and_then(Value::as_str);
    let Some(ciphertext) = text.filter(|text| is_encrypted(text)) else {
        return Err(RecordError::OperatorValue { key: key.to_owned() });
    };
    let plaintext = keyring.decrypt(key, ciphertext)?;
    let unknown = |_may_leak_secret| RecordError::UnknownFormat { key: key.to_owned() };
    serde_json::from_slice(&plaintext).map_err(unknown)
}

/// Serializes and encrypts a value for the register `key`.
pub(crate) fn encrypt_record(
    keyring: &Keyring,
    key: &str,
    value: &impl Serialize,
) -> Result<Value, EncryptionError> {
    let plaintext = serde_json::to_vec(value).expect("cannot fail: keys are strings");
    Ok(Value::String(keyring.encrypt(key, &plaintext)?))
}

fn parse_hosts(site: &Value) -> Vec<HostPattern> {
    let hosts = site.get("hosts").and_then(Value::as_array).into_iter().flatten();
    hosts.filter_map(|host| host.as_str()?.parse().ok()).collect()
}

fn select_challenge(site: &Value) -> Option<Challenge> {
    let configured = site.get("challenge").and_then(|value| Challenge::deserialize(value).ok());
    Challenge::select(configured, &parse_hosts(site))
}

/// Splits the hosts of a site into the names that a CA can validate, and the rest. A single invalid
/// name makes the CA reject the entire order.
fn partition_hosts(site: &Value, profile: &str) -> (Vec<String>, Vec<String>) {
    if site.get("certificate").and_then(Value::as_str) != Some("acme") {
        return (Vec::new(), Vec::new());
    }
    let hosts = parse_hosts(site).into_iter();
    let mut hosts: Vec<String> = hosts.map(|host| normalize_host(host.as_str())).collect();
    hosts.sort();
    hosts.dedup();
    let is_dns = select_challenge(site) == Some(Challenge::Dns01);
    hosts.into_iter().partition(|host| match strip_wildcard(host) {
        name if name == host => can_validate(name, profile),
        parent => is_dns && parse_ip(parent).is_none() && can_validate(parent, profile),
    })
}

/// Builds the register value of a site that needs a certificate for `hosts`.
pub(crate) fn describe_site(hosts: &[String], challenge: Challenge) -> Value {
    json!({"certificate": "acme", "hosts": hosts, "challenge": challenge})
}

/// The hosts of a site for which no certificate can be ordered.
pub(crate) fn list_ineligible(site: &Value, profile: &str) -> Vec<String> {
    partition_hosts(site, profile).1
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

fn normalize_host(host: &str) -> String {
    parse_ip(host).map_or_else(|| host.to_owned(), |address| address.to_string())
}

fn can_validate(host: &str, profile: &str) -> bool {
    if parse_ip(host).is_some() {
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

/// The state of each site that needs, has or had a certificate, or the error from reading its
/// registers. `sites` are the registers below `site/`, `tls` those below `tls/`.
pub(crate) fn read_sites(
    keyring: &Keyring,
    directory: &str,
    profile: &str,
    sites: &Registers,
    tls: &Registers,
) -> BTreeMap<String, Result<SiteState, RecordError>> {
    let mut all: BTreeMap<String, Result<SiteState, RecordError>> = BTreeMap::new();
    let mut without_names = BTreeSet::new();
    for (key, revision) in sites {
        let (Some(name), Some(value)) = (key.strip_prefix("site/"), &revision.value) else {
            continue;
        };
        let (names, excluded) = partition_hosts(value, profile);
        if !names.is_empty() || !excluded.is_empty() {
            let directory = directory.to_owned();
            let challenge = select_challenge(value);
            let site = SiteState { names, challenge, excluded, directory, ..SiteState::default() };
            all.insert(name.to_owned(), Ok(site));
        } else {
            without_names.insert(name);
        }
    }
    for (key, revision) in tls {
        let take_site = |name: &str, all: &mut BTreeMap<_, _>| {
            let site = all.entry(name.to_owned()).or_insert_with(|| Ok(SiteState::default()));
            std::mem::replace(site, Ok(SiteState::default()))
        };
        let (name, site) = if let Some(name) = key.strip_prefix(ORDER) {
            let site = take_site(name, &mut all).and_then(|site| {
                let order = decrypt_record(keyring, key, revision)?;
                let order_revision = Some(revision.seq);
                Ok(SiteState { order, order_revision, ..site })
            });
            (name, site)
        } else if let Some(name) = key.strip_prefix(CERT_PREFIX) {
            let site = take_site(name, &mut all).and_then(|site| {
                let certificate = Some(decrypt_record(keyring, key, revision)?);
                let seq = Some(revision.seq);
                let is_fallback = without_names.contains(name);
                Ok(SiteState { is_fallback, certificate, cert_revision: seq, ..site })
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

    use super::{SiteState, partition_hosts};

    #[test]
    fn orders_only_names_that_can_be_proven() {
        let site = json!({"certificate": "acme", "hosts": ["Shop.example.", "shop.example", "127.0.0.1",
            "[2001:db8::1]", "localhost", "a.localhost", "intranet", "a_b.example", "1.2.3", "-a.example",
            "xn--bcher-kva.example"]});
        let (names, left_out) = partition_hosts(&site, "");
        assert_eq!(names, ["shop.example", "xn--bcher-kva.example"]);
        assert_eq!(left_out.len(), 8, "{left_out:?}");
        let (names, _) = partition_hosts(&site, "shortlived");
        assert_eq!(names, ["127.0.0.1", "2001:db8::1", "shop.example", "xn--bcher-kva.example"]);
        let many: Vec<_> = (0..120).map(|n| format!("{n:03}.example")).collect();
        for (profile, max) in [("", 100), ("shortlived", 25), ("tlsserver", 25)] {
            let mut site = SiteState { names: many.clone(), ..SiteState::default() };
            site.select_names(profile);
            assert_eq!((&site.names[..], &site.excluded[..]), many.split_at(max));
        }
        for other in [json!({"hosts": ["a.example"]}), json!({"certificate": "files"}), json!(null)]
        {
            assert_eq!(partition_hosts(&other, ""), (vec![], vec![]));
        }
    }
}
