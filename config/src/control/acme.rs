//! `[acme]`: certificates for sites, ordered from a CA (RFC 8555).

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, check_timeout};
use crate::control::consistency::{Consistency, Engine};
use crate::control::steering::check_domain;
use crate::host_pattern::HostPattern;
use crate::role::resolve;
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// The CA profile for six-day certificates, the only profile that covers IP addresses.
pub const SHORT_LIVED: &str = "shortlived";

/// The error message for DNS-01 on a control plane without a DNS zone.
pub const NEEDS_DNS_ZONE: &str =
    "needs acme.dns.zone at the control replicas: the zone that front doors serve with [dns]";

/// Automatic certificates from Let's Encrypt or another ACME CA, for sites with
/// `certificate = "acme"`. It requires `consistency.config = "cp"`. Without this table no
/// certificate is ordered.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Acme {
    /// The URL of the CA's directory. By ordering there you agree to its terms of service.
    /// Example: `"https://acme-v02.api.letsencrypt.org/directory"`
    pub directory: String,
    /// An email address for the CA.
    /// Example: `"ops@shop.example"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact: Option<String>,
    /// The CA's certificate profile. If empty, the CA uses its default. Let's Encrypt's
    /// `"shortlived"` is valid for six days, and is the only one for IP addresses. It and
    /// `"tlsserver"` allow 25 hosts per certificate, other profiles 100.
    #[serde(default)]
    pub profile: String,
    /// How the CA validates a name, unless its site has a `challenge` or a wildcard host. IP
    /// addresses are always validated over HTTP.
    #[serde(default)]
    pub challenge: Challenge,
    /// The file with the key that encrypts private keys and site secrets wherever they are stored
    /// or sent: one line of at least 32 visible characters (`openssl rand -hex 32`), readable only
    /// by its owner. All replicas and edges need the same one. Further lines hold earlier or later
    /// keys, which only decrypt.
    /// Example: `"encryption-key"`
    pub encryption_key_file: PathBuf,
    /// A PEM file with the CAs to trust for the directory's own certificate, for a private CA.
    /// Default: the CAs of the system.
    /// Example: `"roots.pem"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roots: Option<PathBuf>,
    /// See [`ExternalAccount`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_account: Option<ExternalAccount>,
    /// See [`AcmeDns`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<AcmeDns>,
}

/// The DNS-01 challenge, for wildcard hosts and for hosts that do not point at the CDN yet. Front
/// doors with `[dns]` and `encryption_key_file` serve its TXT records. Each host needs one CNAME
/// record, which `meridian status` prints.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct AcmeDns {
    /// The `dns.zone` of the front doors.
    /// Example: `"cdn.example"`
    pub zone: String,
    /// The time for front doors to fetch a TXT record before the CA queries it. It must be longer
    /// than their `poll`.
    /// Range: 10ms to 5m.
    #[serde(default = "default_propagation_delay")]
    pub propagation_delay: HumanDuration,
}

fn default_propagation_delay() -> HumanDuration {
    HumanDuration::secs(5) // enough for a front door to move to another replica
}

/// External account binding (EAB), for CAs that issue only to their customers, such as Google Trust
/// Services. It is used once, to register the account.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct ExternalAccount {
    /// The key ID from the CA.
    /// Example: `"kid-1"`
    pub key_id: String,
    /// The file with the HMAC key from the CA: one line of base64url.
    /// Example: `"eab-key"`
    pub hmac_key_file: PathBuf,
}

/// How a CA validates a name. IP addresses are always validated over HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
pub enum Challenge {
    /// By a request to port 80 (RFC 8555 §8.3).
    #[default]
    #[serde(rename = "http-01")]
    Http01,
    /// By a TLS handshake on port 443 (RFC 8737).
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn01,
    /// By a TXT record (RFC 8555 §8.4). It requires a control plane with `[acme.dns]`.
    #[serde(rename = "dns-01")]
    Dns01,
}

impl Challenge {
    /// The challenge for a site, from its `challenge` key and its hosts. `None`: use the one in
    /// `[acme]`.
    pub fn select(configured: Option<Self>, hosts: &[HostPattern]) -> Option<Self> {
        configured.or_else(|| hosts.iter().any(HostPattern::is_wildcard).then_some(Self::Dns01))
    }
}

impl Acme {
    /// The contact as a `mailto:` URL.
    pub fn contact_url(&self) -> Option<String> {
        let contact = self.contact.as_deref()?.trim();
        Some(format!("mailto:{}", contact.strip_prefix("mailto:").unwrap_or(contact)))
    }

    pub(super) fn check(
        &self,
        consistency: Consistency,
        root: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        let at = root.key("acme");
        self.check_ca(&at, errors);
        check_path(&at.key("encryption_key_file"), &self.encryption_key_file, errors);
        if let Some(dns) = &self.dns {
            let at = at.key("dns");
            let max = HumanDuration::secs(300);
            check_domain(&at.key("zone"), &dns.zone, errors);
            check_timeout(&at.key("propagation_delay"), dns.propagation_delay, max, errors);
        } else if self.challenge == Challenge::Dns01 {
            let violation = at.key("challenge").invalid(&self.challenge, NEEDS_DNS_ZONE);
            errors.push(violation.with(&at.key("dns")));
        }
        if consistency.config != Engine::Cp {
            let rule = "must be \"cp\" with [acme]: replicas without consensus would each order \
                        certificates, and exhaust the rate limits of the CA";
            let violation = root.key("consistency").key("config");
            errors.push(violation.invalid(&consistency.config, rule).with(&at));
        }
    }

    /// Checks the CA settings, which an edge's `[acme]` has too.
    pub(crate) fn check_ca(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let key = |name: &str| at.key(name);
        let is_visible = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        let host = self.directory.strip_prefix("https://").and_then(|rest| rest.split('/').next());
        if !is_visible(&self.directory)
            || host.is_none_or(|host| host.is_empty() || host.contains('@'))
        {
            let rule = "must be a URL that begins with https://, such as \
                        \"https://acme-v02.api.letsencrypt.org/directory\"";
            errors.push(key("directory").invalid(&self.directory, rule));
        }
        let is_email = |contact: &str| {
            is_visible(contact.trim())
                && !contact.contains(',')
                && contact.trim().split_once('@').is_some_and(|(name, host)| {
                    !name.is_empty() && !host.is_empty() && !host.contains('@')
                })
        };
        if let Some(contact) = self.contact.as_deref().filter(|contact| !is_email(contact)) {
            let rule = "must be one e-mail address, such as \"ops@shop.example\"";
            errors.push(key("contact").invalid(&contact, rule));
        }
        if !is_visible(&self.profile) || self.profile.len() > 64 {
            let rule = "must be the name of a profile of the CA, such as \"shortlived\", or empty";
            errors.push(key("profile").invalid(&self.profile, rule));
        }
        if let Some(roots) = &self.roots {
            check_path(&key("roots"), roots, errors);
        }
        if let Some(ExternalAccount { key_id, hmac_key_file }) = &self.external_account {
            let at = key("external_account");
            if key_id.is_empty() || !is_visible(key_id) {
                let rule = "must be the key ID from the CA, without spaces";
                errors.push(at.key("key_id").invalid(key_id, rule));
            }
            check_path(&at.key("hmac_key_file"), hmac_key_file, errors);
        }
    }

    pub(super) fn resolve(&mut self, dir: &Path) {
        resolve(&mut self.encryption_key_file, dir);
        if let Some(roots) = &mut self.roots {
            resolve(roots, dir);
        }
        if let Some(account) = &mut self.external_account {
            resolve(&mut account.hmac_key_file, dir);
        }
    }
}
