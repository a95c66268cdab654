//! Issues certificates on demand for `localhost` and its subdomains, and for the hosts of sites
//! that use the local CA. Clients do not accept `*.localhost`, so each name needs its own.
//!
//! # Invariants
//! - No other name gets a certificate, nor one that the CA's name constraints exclude.
//! - At most [`MAX_CERTIFICATES`] certificates are cached. Beyond that, the cache is cleared.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::host_pattern::list_parents;
use meridian_config::timestamp;
use parking_lot::Mutex;

use crate::authority::Authority;
use crate::certificate::{Certificate, parse_chain, parse_info, read_file, read_secret};
use crate::error::TlsError;

/// The file with the CA certificate, in the CA's directory.
pub const CA_CERT_FILE: &str = "ca.pem";
/// The file with the CA's private key.
pub const CA_KEY_FILE: &str = "ca.key";

/// Max cached certificates, each for one name.
const MAX_CERTIFICATES: usize = 1_000;
const DAY: Duration = Duration::from_hours(24);
/// The validity of an issued certificate. Clients reject more than 397 days.
const LIFETIME: Duration = Duration::from_secs(30 * DAY.as_secs());
/// A certificate with less time left is replaced.
const RENEW_BEFORE: Duration = Duration::from_secs(7 * DAY.as_secs());

const LOCALHOST: &str = "localhost";

/// A CA that issues certificates on demand.
pub struct LocalCa {
    authority: Authority,
    clock: fn() -> Duration,
    /// The validity period of the CA's own certificate, as Unix time.
    pub(crate) validity: Range<Duration>,
    /// Each with the time of its renewal. Its expiry may be that of the CA, which no renewal extends.
    issued: Mutex<HashMap<Option<String>, (Certificate, Duration)>>,
    /// The hosts of sites that use this CA.
    hosts: ArcSwap<BTreeSet<String>>,
    /// The hosts that the CA's name constraints exclude.
    rejected: Mutex<BTreeSet<String>>,
}

impl LocalCa {
    /// Loads the CA from `dir`. `clock` returns the Unix time.
    ///
    /// # Errors
    /// If a file is missing or malformed, or if other users can read the key.
    pub fn read(dir: &Path, clock: fn() -> Duration) -> Result<Self, TlsError> {
        let certificate = read_file(&dir.join(CA_CERT_FILE))?;
        let key = read_secret(&dir.join(CA_KEY_FILE))?;
        let authority = Authority::from_pem(&certificate, &key)
            .map_err(|error| TlsError::File { path: dir.to_owned(), source: Box::new(error) })?;
        let info = parse_info(&parse_chain(authority.certificate.as_bytes())?)?;
        let validity = info.not_before..info.not_after;
        let issued = Mutex::default();
        let hosts = ArcSwap::default();
        let rejected = Mutex::default();
        Ok(Self { authority, clock, validity, issued, hosts, rejected })
    }

    /// Checks the CA's own certificate at the Unix time `now`.
    ///
    /// # Errors
    /// If it has expired.
    pub fn check_expiry(&self, now: Duration) -> Result<(), TlsError> {
        if now < self.validity.end {
            return Ok(());
        }
        Err(TlsError::IssuerExpired(timestamp::format_date(self.validity.end)))
    }

    /// Sets the hosts of sites that use this CA. Returns the hosts that its name constraints
    /// exclude, unless the previous call already rejected them.
    pub(crate) fn set_hosts(&self, requested: BTreeSet<String>) -> Vec<String> {
        let (hosts, others): (BTreeSet<_>, BTreeSet<_>) =
            requested.into_iter().partition(|host| self.authority.covers(host));
        self.hosts.store(Arc::new(hosts));
        let mut rejected = self.rejected.lock();
        let new = others.difference(&rejected).cloned().collect();
        *rejected = others;
        new
    }

    /// The certificate for `host`, if its site uses this CA.
    pub(crate) fn site_certificate(&self, host: &str) -> Option<Certificate> {
        if !self.has_host(host) {
            return None;
        }
        self.certificate(Some(host))
    }

    /// Whether `host` belongs to a site that uses this CA.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        let hosts = self.hosts.load();
        !hosts.is_empty() && is_listed(&hosts, &normalize_host(host))
    }

    /// The certificate for `host`, which is `None` for a client without SNI.
    pub fn certificate(&self, host: Option<&str>) -> Option<Certificate> {
        let host = host.map(normalize_host);
        let is_allowed = |host: &str| is_localhost(host) || is_listed(&self.hosts.load(), host);
        if !host.as_deref().is_none_or(is_allowed) {
            return None;
        }
        let now = (self.clock)();
        let mut issued = self.issued.lock();
        if let Some((cached, _)) = issued.get(&host).filter(|(_, renew_at)| now < *renew_at) {
            return Some(cached.clone());
        }
        let certificate = self.issue(host.as_deref(), now).ok()?;
        if issued.len() >= MAX_CERTIFICATES {
            issued.clear();
        }
        issued.insert(host, (certificate.clone(), now + LIFETIME.saturating_sub(RENEW_BEFORE)));
        Some(certificate)
    }

    fn issue(&self, host: Option<&str>, now: Duration) -> Result<Certificate, TlsError> {
        // Only clients without SNI need the addresses. BoringSSL, which gRPC uses, rejects any
        // certificate with an address if the CA has a name constraint on addresses.
        let names = if host.is_some() { host.as_slice() } else { &[LOCALHOST, "127.0.0.1", "::1"] };
        let mut issued = self.authority.issue(names, LIFETIME, now)?;
        if self.authority.is_intermediate() {
            issued.chain.push_str(&self.authority.certificate);
        }
        Certificate::from_pem(issued.chain.as_bytes(), issued.key.as_bytes())
    }
}

impl fmt::Debug for LocalCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalCa").field("authority", &self.authority).finish_non_exhaustive()
    }
}

/// Lower case and without a trailing dot, as in certificates.
fn normalize_host(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// Whether a name resolves to loopback without DNS (RFC 6761 §6.3).
fn is_localhost(host: &str) -> bool {
    host == LOCALHOST || host.ends_with(".localhost")
}

/// Whether `hosts` has `host`, or a wildcard for it.
fn is_listed(hosts: &BTreeSet<String>, host: &str) -> bool {
    hosts.contains(host) || list_parents(host).any(|parent| hosts.contains(&format!("*{parent}")))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::authority::Scope;
    use crate::authority::tests::below;
    use crate::cert_resolver::CertResolver;

    static DAYS: AtomicU64 = AtomicU64::new(20_000);

    fn clock() -> Duration {
        DAY * u32::try_from(DAYS.load(Ordering::Relaxed)).unwrap()
    }

    #[test]
    fn each_name_below_localhost_gets_a_certificate_while_that_counts() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::new("test", Scope::Loopback, clock()).unwrap();
        let key = folder.path().join(CA_KEY_FILE);
        fs::write(folder.path().join(CA_CERT_FILE), &authority.certificate).unwrap();
        fs::write(&key, &authority.key).unwrap();
        fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(LocalCa::read(folder.path(), clock).unwrap_err().to_string().contains("chmod 600"));
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();

        let local = LocalCa::read(folder.path(), clock).unwrap();
        let names = |host| local.certificate(host).map(|certificate| certificate.names);
        let all = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
        let rows = [
            (None, Some(all)),
            (Some("LocalHost."), Some(vec!["localhost".to_owned()])),
            (Some("shop.localhost"), Some(vec!["shop.localhost".to_owned()])),
            (Some("a.shop.localhost"), Some(vec!["a.shop.localhost".to_owned()])),
            (Some("notlocalhost"), None),
            (Some("localhost.example"), None),
            (Some("shop.example"), None),
        ];
        for (host, want) in rows {
            assert_eq!(names(host), want, "{host:?}");
        }
        let shown = || local.certificate(None).unwrap();
        let first = shown();
        assert_eq!(shown().chain(), first.chain());
        DAYS.fetch_add(25, Ordering::Relaxed);
        assert!(shown().expires > first.expires, "renewed before its end");
    }

    #[test]
    fn an_authority_below_another_one_is_part_of_the_chain() {
        let now = DAY * 20_000;
        let root = Authority::new("root", Scope::Everything, now).unwrap();
        for (authority, length) in [(below(&root, now), 2), (root, 1)] {
            let folder = tempfile::tempdir().unwrap();
            let key = folder.path().join(CA_KEY_FILE);
            fs::write(folder.path().join(CA_CERT_FILE), &authority.certificate).unwrap();
            fs::write(&key, &authority.key).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
            let local = LocalCa::read(folder.path(), || DAY * 20_000).unwrap();
            assert_eq!(local.certificate(None).unwrap().chain().len(), length);
        }
    }

    #[test]
    fn an_expired_authority_is_reported() {
        let (created, expires, now) = (DAY * 16_000, DAY * 19_650, DAY * 20_000);
        let root = Authority::new("root", Scope::Everything, created).unwrap();
        for authority in [below(&root, created), root] {
            let folder = tempfile::tempdir().unwrap();
            let key = folder.path().join(CA_KEY_FILE);
            fs::write(folder.path().join(CA_CERT_FILE), &authority.certificate).unwrap();
            fs::write(&key, &authority.key).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
            let local = LocalCa::read(folder.path(), || DAY * 20_000).unwrap();
            assert!(local.check_expiry(created).is_ok() && local.check_expiry(now).is_err());
            let first = local.certificate(None).unwrap();
            assert_eq!(local.certificate(None).unwrap().chain(), first.chain(), "issued once");
            let names = CertResolver::new(Some(local));
            assert!(names.list_expiring(created).is_empty());
            assert_eq!(names.list_expiring(now)["tls.local_authority"], expires);
        }
    }

    #[test]
    fn sites_get_certificates_for_the_names_that_it_counts_for() {
        let now = DAY * 20_000;
        let hosts = |hosts: &[&str]| hosts.iter().map(|&host| host.to_owned()).collect();
        for (scope, refused) in [(Scope::Loopback, &["shop.example"][..]), (Scope::Everything, &[])]
        {
            let folder = tempfile::tempdir().unwrap();
            let authority = Authority::new("test", scope, now).unwrap();
            let key = folder.path().join(CA_KEY_FILE);
            fs::write(folder.path().join(CA_CERT_FILE), &authority.certificate).unwrap();
            fs::write(&key, &authority.key).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
            let local = LocalCa::read(folder.path(), || DAY * 20_000).unwrap();
            assert_eq!(local.set_hosts(hosts(&["a.localhost", "shop.example"])), refused);
            assert!(
                local.set_hosts(hosts(&["a.localhost", "shop.example"])).is_empty(),
                "told once"
            );
            let gets = |host: &str| local.site_certificate(host).is_some();
            assert!(gets("A.localhost.") && !gets("b.localhost") && !gets("other.example"));
            assert_eq!(gets("shop.example"), refused.is_empty());
            local.set_hosts(hosts(&[]));
            assert!(!gets("a.localhost") && local.certificate(Some("shop.example")).is_none());
        }
    }
}
