//! Certificates for `localhost` and names below it, made when a client asks for them: clients accept no
//! `*.localhost`, so that each name needs its own. The same for hosts of sites that want theirs from here.
//!
//! # Invariants
//! - No other name gets one, and none that the authority does not count for.
//! - At most [`MAX_CERTIFICATES`] certificates are remembered. Past that, all are made anew.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::host_pattern::list_parents;
use parking_lot::Mutex;

use crate::authority::Authority;
use crate::certificate::{Certificate, read, read_secret};
use crate::error::TlsError;

/// The file with the certificate of the authority, in its folder.
pub const CERTIFICATE: &str = "ca.pem";
/// The file with its private key.
pub const KEY: &str = "ca.key";

/// Certificates that are remembered, each for one name.
const MAX_CERTIFICATES: usize = 1_000;
const DAY: Duration = Duration::from_secs(86_400);
/// How long each counts. Clients refuse more than 397 days.
const LIFETIME: Duration = Duration::from_secs(30 * DAY.as_secs());
/// A certificate with less time left is replaced.
const RENEWED: Duration = Duration::from_secs(7 * DAY.as_secs());

const LOCALHOST: &str = "localhost";

/// An authority that makes certificates on demand.
pub struct Local {
    authority: Authority,
    clock: fn() -> Duration,
    made: Mutex<HashMap<String, Certificate>>,
    /// Hosts of sites.
    hosts: ArcSwap<BTreeSet<String>>,
    /// Those that the authority does not count for.
    refused: Mutex<BTreeSet<String>>,
}

impl Local {
    /// Reads the authority in `folder`. `clock` tells the time since 1970.
    ///
    /// # Errors
    /// If a file is missing or damaged, or if other accounts can read the key.
    pub fn read(folder: &Path, clock: fn() -> Duration) -> Result<Self, TlsError> {
        let (certificate, key) =
            (read(&folder.join(CERTIFICATE))?, read_secret(&folder.join(KEY))?);
        let authority = Authority::from_pem(&certificate, &key)
            .map_err(|error| TlsError::File { path: folder.to_owned(), source: Box::new(error) })?;
        let (made, hosts, refused) = (Mutex::default(), ArcSwap::default(), Mutex::default());
        Ok(Self { authority, clock, made, hosts, refused })
    }

    /// Also makes certificates for `wanted`, the hosts of sites. Returns those that the authority does not count for,
    /// each once.
    pub(crate) fn make_for(&self, wanted: BTreeSet<String>) -> Vec<String> {
        let (hosts, others): (BTreeSet<_>, BTreeSet<_>) =
            wanted.into_iter().partition(|host| self.authority.covers(host));
        self.hosts.store(Arc::new(hosts));
        let mut refused = self.refused.lock();
        let new = others.difference(&refused).cloned().collect();
        *refused = others;
        new
    }

    /// The certificate for a client that asks for `host`, if its site wants it from here.
    pub(crate) fn of_site(&self, host: &str) -> Option<Certificate> {
        let hosts = self.hosts.load();
        if hosts.is_empty() || !is_listed(&hosts, &bare(host)) {
            return None;
        }
        self.certificate(Some(host))
    }

    /// The certificate for a client that asks for `host`. `None` as host: it asks for an address.
    pub fn certificate(&self, host: Option<&str>) -> Option<Certificate> {
        let host = bare(host.unwrap_or(LOCALHOST));
        if !is_local(&host) && !is_listed(&self.hosts.load(), &host) {
            return None;
        }
        let now = (self.clock)();
        let mut made = self.made.lock();
        if let Some(known) = made.get(&host).filter(|known| known.expires > now + RENEWED) {
            return Some(known.clone());
        }
        let certificate = self.issue(&host, now).ok()?;
        if made.len() >= MAX_CERTIFICATES {
            made.clear();
        }
        made.insert(host, certificate.clone());
        Some(certificate)
    }

    fn issue(&self, host: &str, now: Duration) -> Result<Certificate, TlsError> {
        let names = if host == LOCALHOST { &[LOCALHOST, "127.0.0.1", "::1"][..] } else { &[host] };
        let mut made = self.authority.issue(names, LIFETIME, now)?;
        if self.authority.is_intermediate() {
            made.chain.push_str(&self.authority.certificate);
        }
        Certificate::from_pem(made.chain.as_bytes(), made.key.as_bytes())
    }
}

impl fmt::Debug for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Local").field("authority", &self.authority).finish_non_exhaustive()
    }
}

/// A host as it is in certificates.
fn bare(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// Whether a name means this machine without a question to anyone (RFC 6761 §6.3).
fn is_local(host: &str) -> bool {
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

    static DAYS: AtomicU64 = AtomicU64::new(20_000);

    fn clock() -> Duration {
        DAY * u32::try_from(DAYS.load(Ordering::Relaxed)).unwrap()
    }

    #[test]
    fn each_name_below_localhost_gets_a_certificate_while_that_counts() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::new("test", Scope::Loopback, clock()).unwrap();
        let key = folder.path().join(KEY);
        fs::write(folder.path().join(CERTIFICATE), &authority.certificate).unwrap();
        fs::write(&key, &authority.key).unwrap();
        fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(Local::read(folder.path(), clock).unwrap_err().to_string().contains("chmod 600"));
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();

        let local = Local::read(folder.path(), clock).unwrap();
        let names = |host| local.certificate(host).map(|certificate| certificate.names);
        let all = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
        let rows = [
            (None, Some(all.clone())),
            (Some("LocalHost."), Some(all)),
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
            let key = folder.path().join(KEY);
            fs::write(folder.path().join(CERTIFICATE), &authority.certificate).unwrap();
            fs::write(&key, &authority.key).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
            let local = Local::read(folder.path(), || DAY * 20_000).unwrap();
            assert_eq!(local.certificate(None).unwrap().chain().len(), length);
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
            let key = folder.path().join(KEY);
            fs::write(folder.path().join(CERTIFICATE), &authority.certificate).unwrap();
            fs::write(&key, &authority.key).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
            let local = Local::read(folder.path(), || DAY * 20_000).unwrap();
            assert_eq!(local.make_for(hosts(&["a.localhost", "shop.example"])), refused);
            assert!(
                local.make_for(hosts(&["a.localhost", "shop.example"])).is_empty(),
                "told once"
            );
            let gets = |host: &str| local.of_site(host).is_some();
            assert!(gets("A.localhost.") && !gets("b.localhost") && !gets("other.example"));
            assert_eq!(gets("shop.example"), refused.is_empty());
            local.make_for(hosts(&[]));
            assert!(!gets("a.localhost") && local.certificate(Some("shop.example")).is_none());
        }
    }
}
