//! Which certificate a client gets: that of the name that it asks for (SNI).
//!
//! # Invariants
//! - The table is replaced as a whole: a handshake sees the old one or the new one.
//! - A name without a certificate ends the handshake; no other site's certificate is shown for it.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::certificate::Certificate;
use crate::challenges::{ACME_TLS, Challenges};
use crate::local::Local;

/// Certificates by name, shared by TCP and QUIC.
#[derive(Debug, Default)]
pub struct Names {
    table: ArcSwap<Table>,
    sources: Mutex<Sources>,
    /// For sites that want their certificates from there, and for names below `localhost` that have none here.
    local: Option<Local>,
    /// For CAs that check a name.
    challenges: OnceLock<Arc<Challenges>>,
}

/// All certificates that were handed over.
#[derive(Debug, Default)]
struct Sources {
    certificates: BTreeMap<&'static str, Vec<Certificate>>,
    /// The time of the last look, since 1970.
    now: Duration,
}

#[derive(Debug, Default)]
struct Table {
    by_name: HashMap<String, Certificate>,
    /// For clients that name no host, as with an IP address.
    first: Option<Certificate>,
}

impl Names {
    /// Without certificates, except for those that `local` makes.
    pub fn new(local: Option<Local>) -> Self {
        Self { local, ..Self::default() }
    }

    /// Shows CAs the proofs that they ask for within the handshake.
    pub fn answer_cas(&self, challenges: &Arc<Challenges>) {
        let _set_once = self.challenges.set(Arc::clone(challenges));
    }

    /// Shows `certificates` from now on. For a name in several of them, the one that expires last counts.
    pub fn replace(&self, certificates: impl IntoIterator<Item = Certificate>) {
        self.replace_from("", certificates);
    }

    /// The same for the certificates of one source, such as files. Those of other sources stay. For a name in
    /// several sources, the last one in the order of their names counts, unless its certificate has expired.
    pub fn replace_from(
        &self,
        source: &'static str,
        certificates: impl IntoIterator<Item = Certificate>,
    ) {
        let mut sources = self.sources();
        sources.certificates.insert(source, certificates.into_iter().collect());
        self.table.store(Arc::new(sources.table()));
    }

    /// Has the local authority make the certificates of `hosts`, whatever other sources have for them. Returns those
    /// that it does not count for, each once.
    pub fn make_for(&self, hosts: BTreeSet<String>) -> Vec<String> {
        self.local.as_ref().map_or_else(Vec::new, |local| local.make_for(hosts))
    }

    /// It is `now`, since 1970. Certificates that have expired make room for those of other sources.
    pub fn look(&self, now: Duration) {
        let mut sources = self.sources();
        let before = mem::replace(&mut sources.now, now);
        let changes = |one: &Certificate| (one.expires > before) != (one.expires > now);
        if sources.certificates.values().flatten().any(changes) {
            self.table.store(Arc::new(sources.table()));
        }
    }

    fn sources(&self) -> MutexGuard<'_, Sources> {
        self.sources.lock()
    }

    /// The certificate of `host`: its own, or that of its wildcard.
    pub fn of(&self, host: &str) -> Option<Certificate> {
        self.table.load().of(host).cloned()
    }

    /// Whether a client gets a certificate that asks for this name, or for none.
    pub fn shows(&self, name: Option<&str>) -> bool {
        self.shown(name).is_some()
    }

    fn shown(&self, name: Option<&str>) -> Option<Certificate> {
        let of_site = name.and_then(|name| self.local.as_ref()?.of_site(name));
        let known = of_site.or_else(|| self.table.load().shown(name).cloned());
        known.or_else(|| self.local.as_ref()?.certificate(name))
    }

    /// All names, and when the certificate that clients get for each expires, since 1970.
    pub fn expiries(&self) -> BTreeMap<String, Duration> {
        let table = self.table.load();
        table.by_name.iter().map(|(name, shown)| (name.clone(), shown.expires)).collect()
    }

    /// Whether a connection that was opened for the name `opened` may carry requests for `host`.
    /// Browsers send them if the certificate has both names (RFC 9113 §9.1.1).
    pub fn covers(&self, opened: Option<&str>, host: &str) -> bool {
        if opened.is_some_and(|opened| opened.eq_ignore_ascii_case(host)) {
            return true;
        }
        let table = self.table.load();
        // A host without a certificate cannot be asked for elsewhere: it is not turned away.
        match (table.shown(opened), table.of(host)) {
            (Some(shown), Some(own)) => {
                Arc::ptr_eq(&shown.certified, &own.certified) || shown.chain() == own.chain()
            }
            _ => true,
        }
    }

    /// Whether there is any certificate.
    pub fn is_empty(&self) -> bool {
        self.table.load().first.is_none() && self.local.is_none()
    }
}

impl Sources {
    fn table(&self) -> Table {
        let mut all: Vec<(&'static str, &Certificate)> = Vec::new();
        for (source, certificates) in &self.certificates {
            all.extend(certificates.iter().map(|certificate| (*source, certificate)));
        }
        let first = all.first().map(|&(_, certificate)| certificate.clone());
        all.sort_by_key(|&(source, certificate)| {
            Reverse((certificate.expires > self.now, source, certificate.expires))
        });
        let mut by_name = HashMap::new();
        for (_, certificate) in all {
            for name in &certificate.names {
                by_name.entry(name.clone()).or_insert_with(|| certificate.clone());
            }
        }
        Table { by_name, first }
    }
}

impl Table {
    /// What a client gets that asks for this name, or for none.
    fn shown(&self, name: Option<&str>) -> Option<&Certificate> {
        match name {
            Some(name) => self.of(name),
            None => self.first.as_ref(),
        }
    }

    fn of(&self, host: &str) -> Option<&Certificate> {
        let mut host = Cow::Borrowed(host.strip_suffix('.').unwrap_or(host));
        if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            host.to_mut().make_ascii_lowercase();
        }
        let wildcard = || self.by_name.get(&format!("*.{}", host.split_once('.')?.1));
        self.by_name.get(&*host).or_else(wildcard)
    }
}

impl ResolvesServerCert for Names {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let asks = hello.alpn().is_some_and(|mut offered| offered.any(|one| one == ACME_TLS));
        if asks {
            return self.challenges.get()?.certificate(hello.server_name()?);
        }
        Some(self.shown(hello.server_name())?.certified)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::authority::{Authority, Scope};

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn certificate(names: &[&str], days: u64) -> Certificate {
        let authority = Authority::new("test", Scope::Everything, NOW).unwrap();
        let made = authority.issue(names, Duration::from_secs(days * 86_400), NOW).unwrap();
        Certificate::from_pem(made.chain.as_bytes(), made.key.as_bytes()).unwrap()
    }

    #[test]
    fn finds_names_and_wildcards() {
        let names = Names::default();
        assert!(names.is_empty());
        names.replace([
            certificate(&["shop.example", "*.shop.example"], 9),
            certificate(&["b.example"], 9),
        ]);
        for (host, found) in [
            ("shop.example", true),
            ("SHOP.example.", true),
            ("img.shop.example", true),
            ("a.img.shop.example", false),
            ("example", false),
            ("", false),
        ] {
            assert_eq!(names.of(host).is_some(), found, "{host}");
        }
    }

    #[test]
    fn prefers_the_certificate_that_expires_last() {
        let (old, new) = (certificate(&["a.example"], 1), certificate(&["a.example"], 90));
        for order in [[old.clone(), new.clone()], [new.clone(), old]] {
            let names = Names::default();
            names.replace(order);
            assert_eq!(names.of("a.example").unwrap().expires, new.expires);
        }
    }

    #[test]
    fn sources_do_not_replace_each_other() {
        let names = Names::default();
        names.replace_from("files", [certificate(&["a.example"], 9)]);
        names.replace_from("orders", [certificate(&["b.example"], 9)]);
        names.replace_from("orders", [certificate(&["c.example"], 9)]);
        assert_eq!(names.expiries().into_keys().collect::<Vec<_>>(), ["a.example", "c.example"]);
        assert!(names.shows(Some("a.example")) && names.shows(None));
        assert!(!names.shows(Some("b.example")));
    }

    #[test]
    fn prefers_the_last_source_until_its_certificate_expires() {
        let names = Names::default();
        let (file, ordered) = (certificate(&["a.example"], 365), certificate(&["a.example"], 90));
        names.replace_from("ordered", [ordered.clone()]);
        names.replace_from("files", [file.clone()]);
        for (day, shown) in [(0, &ordered), (89, &ordered), (91, &file), (0, &ordered)] {
            names.look(NOW + Duration::from_secs(day * 86_400));
            assert_eq!(names.of("a.example").unwrap().expires, shown.expires, "day {day}");
        }
    }

    #[test]
    fn a_connection_carries_only_hosts_of_its_certificate() {
        let names = Names::default();
        names
            .replace([certificate(&["a.example", "b.example"], 9), certificate(&["c.example"], 9)]);
        assert!(names.covers(Some("a.example"), "b.example"));
        assert!(!names.covers(Some("a.example"), "c.example"));
        assert!(!names.covers(None, "c.example"));
        assert!(names.covers(Some("a.example"), "unknown.example"));
    }
}
