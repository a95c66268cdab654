//! Selects the certificate for a client, by its server name (SNI) and the key types that it
//! supports.
//!
//! # Invariants
//! - The table is replaced atomically: a handshake sees the old one or the new one.
//! - A valid certificate is preferred to any that has expired or is not valid yet.
//! - A name without a certificate fails the handshake; no other site's certificate is sent for it.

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
use rustls::{CipherSuite, NamedGroup, SignatureAlgorithm, SignatureScheme};

use crate::certificate::Certificate;
use crate::challenges::{ACME_TLS, AlpnChallenges};
use crate::local_ca::LocalCa;

/// A certificate is reported as expiring at most this long before its expiry.
const MAX_EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);
/// A certificate loses its priority this long before it expires, because the time is only updated
/// every few seconds.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// Whether clients accept a certificate at some time, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Validity {
    Expired,
    NotYetValid,
    AboutToExpire,
    Valid,
}

impl Validity {
    fn at(certificate: &Certificate, now: Duration) -> Self {
        if certificate.expires <= now {
            Self::Expired
        } else if certificate.valid_from > now {
            Self::NotYetValid
        } else if certificate.expires <= now + EXPIRY_MARGIN {
            Self::AboutToExpire
        } else {
            Self::Valid
        }
    }
}

/// Certificates by name, shared by TCP and QUIC.
#[derive(Debug, Default)]
pub struct CertResolver {
    table: ArcSwap<SniTable>,
    sources: Mutex<CertSources>,
    /// For sites that use the local CA, and for subdomains of `localhost` without a certificate.
    local: Option<LocalCa>,
    /// TLS-ALPN-01 challenges.
    challenges: OnceLock<Arc<AlpnChallenges>>,
}

/// All certificates, by source.
#[derive(Debug, Default)]
struct CertSources {
    certificates: BTreeMap<&'static str, Vec<Certificate>>,
    fallbacks: Vec<Certificate>,
    /// The Unix time of the last expiry check.
    now: Duration,
}

/// Certificates by SNI name. Each list has the best certificate of each key type, in order of
/// preference.
#[derive(Debug, Default)]
struct SniTable {
    by_name: HashMap<String, Vec<Certificate>>,
    /// For names that `by_name` does not cover, not even with a wildcard.
    fallbacks: HashMap<String, Vec<Certificate>>,
    /// For clients without SNI, such as those that connect to an IP address.
    without_sni: Vec<Certificate>,
}

/// The key types whose signatures a client can verify.
struct KeySupport<'a> {
    schemes: &'a [SignatureScheme],
    /// The curves that a certificate may have; `None`: `schemes` alone decides.
    curves: Option<&'a [NamedGroup]>,
}

impl<'a> KeySupport<'a> {
    fn from_hello(hello: &'a ClientHello<'_>) -> Self {
        // Before TLS 1.3, an ECDSA scheme names no curve: the supported groups do (RFC 8422 §5.1).
        let is_tls13 = |suite: &CipherSuite| u16::from(*suite) >> 8 == 0x13;
        let has_tls13 = hello.cipher_suites().iter().any(is_tls13);
        let curves = if has_tls13 { None } else { hello.named_groups() };
        Self { schemes: hello.signature_schemes(), curves }
    }

    fn accepts(&self, certificate: &Certificate) -> bool {
        let curve = match certificate.key_type {
            Some(SignatureScheme::ECDSA_NISTP256_SHA256) => Some(NamedGroup::secp256r1),
            Some(SignatureScheme::ECDSA_NISTP384_SHA384) => Some(NamedGroup::secp384r1),
            Some(SignatureScheme::ECDSA_NISTP521_SHA512) => Some(NamedGroup::secp521r1),
            _ => None,
        };
        curve.zip(self.curves).is_none_or(|(curve, curves)| curves.contains(&curve))
            && certificate.certified.key.choose_scheme(self.schemes).is_some()
    }
}

impl CertResolver {
    /// A resolver without certificates, except for those that `local` issues.
    pub fn new(local: Option<LocalCa>) -> Self {
        Self { local, ..Self::default() }
    }

    /// Enables TLS-ALPN-01 challenges.
    pub fn set_challenges(&self, challenges: &Arc<AlpnChallenges>) {
        let _set_once = self.challenges.set(Arc::clone(challenges));
    }

    /// Replaces the certificates. For a name in several of them, RSA comes last, because its
    /// signatures cost the most. Otherwise the one that expires last is preferred.
    pub fn replace(&self, certificates: impl IntoIterator<Item = Certificate>) {
        self.replace_from("", certificates);
    }

    /// Replaces the certificates of one source, such as files. For a name in several sources, the
    /// source whose name sorts last wins, unless its certificate is not valid.
    pub fn replace_from(
        &self,
        source: &'static str,
        certificates: impl IntoIterator<Item = Certificate>,
    ) {
        let mut sources = self.lock_sources();
        sources.certificates.insert(source, certificates.into_iter().collect());
        self.table.store(Arc::new(sources.build_table()));
    }

    /// Like [`Self::replace_from`], and in the same step replaces the fallbacks: certificates that
    /// are used only for names without any other.
    pub fn replace_with_fallbacks(
        &self,
        source: &'static str,
        certificates: Vec<Certificate>,
        mut fallbacks: Vec<Certificate>,
    ) {
        fallbacks.sort_by_key(|certificate| Reverse(certificate.expires));
        let mut sources = self.lock_sources();
        sources.certificates.insert(source, certificates);
        sources.fallbacks = fallbacks;
        self.table.store(Arc::new(sources.build_table()));
    }

    /// The names that have only a fallback, and its expiry as Unix time.
    pub fn list_fallbacks(&self) -> BTreeMap<String, Duration> {
        let table = self.table.load();
        let has_other = |name: &str| {
            find_by_host(&table.by_name, name).is_some()
                || self.local.as_ref().is_some_and(|local| local.has_host(name))
        };
        let used = table.fallbacks.iter().filter(|(name, _)| !has_other(name));
        used.filter_map(|(name, listed)| Some((name.clone(), listed.first()?.expires))).collect()
    }

    /// Makes the local CA issue the certificates of `hosts`, overriding other sources. Returns the
    /// hosts that its name constraints exclude, each only the first time.
    pub fn set_local_hosts(&self, hosts: BTreeSet<String>) -> Vec<String> {
        self.local.as_ref().map_or_else(Vec::new, |local| local.set_hosts(hosts))
    }

    /// Sets the current Unix time. Certificates that are not valid then lose their priority.
    pub fn update_time(&self, now: Duration) {
        let mut sources = self.lock_sources();
        let before = mem::replace(&mut sources.now, now);
        let changes = |entry: &Certificate| Validity::at(entry, before) != Validity::at(entry, now);
        if sources.certificates.values().flatten().any(changes) {
            self.table.store(Arc::new(sources.build_table()));
        }
    }

    fn lock_sources(&self) -> MutexGuard<'_, CertSources> {
        self.sources.lock()
    }

    /// The preferred certificate of `host`: its own, or that of its wildcard.
    pub fn find(&self, host: &str) -> Option<Certificate> {
        self.table.load().lookup(host).first().cloned()
    }

    /// Whether a client with this SNI, or without any, gets a certificate.
    pub fn has_certificate(&self, name: Option<&str>) -> bool {
        self.select(name, |_| true).is_some()
    }

    /// The best certificate for `name` that passes `is_usable`. If none does, returns the best one
    /// anyway: the handshake then fails on its signature, and is not counted as an unknown name.
    fn select(
        &self,
        name: Option<&str>,
        is_usable: impl Fn(&Certificate) -> bool,
    ) -> Option<Arc<CertifiedKey>> {
        let table = self.table.load();
        let listed = table.candidates(name);
        let local = self.local.as_ref().and_then(|local| {
            if listed.is_empty() { local.certificate(name) } else { local.site_certificate(name?) }
        });
        let all = || local.iter().chain(listed);
        let selected = all().find(|&certificate| is_usable(certificate)).or_else(|| all().next());
        selected.map(|certificate| Arc::clone(&certificate.certified))
    }

    /// All names, each with the earliest expiry of its certificates as Unix time.
    pub fn expiries(&self) -> BTreeMap<String, Duration> {
        let table = self.table.load();
        let expiries = table.by_name.iter().filter_map(|(name, listed)| {
            Some((name.clone(), listed.iter().map(|certificate| certificate.expires).min()?))
        });
        expiries.collect()
    }

    /// The names whose certificate should have been renewed by `now`, and when it expires; both since 1970.
    /// The local CA is listed under its configuration key.
    pub fn list_expiring(&self, now: Duration) -> BTreeMap<String, Duration> {
        // Renewal is usually due with a third of the lifetime left.
        let is_expiring = |valid_from: Duration, expires: Duration| {
            let lifetime = expires.saturating_sub(valid_from);
            expires.saturating_sub(now) <= MAX_EXPIRY_WARNING.min(lifetime / 6)
        };
        let table = self.table.load();
        let expiring = table.by_name.iter().filter_map(|(name, listed)| {
            let due = listed.iter().filter(|entry| is_expiring(entry.valid_from, entry.expires));
            let expires = due.map(|entry| entry.expires).min()?;
            Some((name.clone(), expires))
        });
        let local =
            self.local.as_ref().filter(|ca| is_expiring(ca.validity.start, ca.validity.end));
        expiring
            .chain(local.map(|ca| ("tls.local_authority".to_owned(), ca.validity.end)))
            .collect()
    }

    /// Whether a connection that was opened for the name `sni` may carry requests for `host`.
    /// Browsers send them if the certificate has both names (RFC 9113 §9.1.1). Neither QUIC nor a resumed
    /// session reports which key type was selected, so the certificate of any type is enough.
    pub fn covers(&self, sni: Option<&str>, host: &str) -> bool {
        if sni.is_some_and(|sni| sni.eq_ignore_ascii_case(host)) {
            return true;
        }
        let table = self.table.load();
        let listed = table.candidates(sni);
        listed.is_empty()
            || listed.iter().any(|certificate| certificate.covers(host))
            // A host without a certificate cannot get a connection of its own, so it is accepted.
            || table.lookup(host).is_empty()
    }

    /// Whether there is neither a certificate nor a local CA.
    pub fn is_empty(&self) -> bool {
        self.table.load().without_sni.is_empty() && self.local.is_none()
    }
}

impl CertSources {
    fn build_table(&self) -> SniTable {
        let mut all: Vec<(&'static str, &Certificate)> = Vec::new();
        for (source, certificates) in &self.certificates {
            all.extend(certificates.iter().map(|certificate| (*source, certificate)));
        }
        let first = all.first().map(|&(_, certificate)| certificate).or(self.fallbacks.first());
        all.sort_by_key(|&(source, certificate)| {
            let is_rsa = certificate.certified.key.algorithm() == SignatureAlgorithm::RSA;
            Reverse((source, !is_rsa, certificate.expires))
        });
        let mut exact: HashMap<&str, Vec<&Certificate>> = HashMap::new();
        for (_, certificate) in all {
            for name in &certificate.names {
                exact.entry(name.as_str()).or_default().push(certificate);
            }
        }
        let list = |name: &str| {
            let wildcard = to_wildcard(name).and_then(|wildcard| exact.get(wildcard.as_str()));
            self.select_per_key_type(exact.get(name).into_iter().chain(wildcard).flatten().copied())
        };
        let by_name = exact.keys().map(|&name| (name.to_owned(), list(name))).collect();
        let first_name = first.and_then(|certificate| certificate.names.first());
        let alternatives = first_name.map(|name| list(name.as_str())).unwrap_or_default();
        let without_sni = self.select_per_key_type(first.into_iter().chain(&alternatives));
        let mut fallbacks: HashMap<String, Vec<Certificate>> = HashMap::new();
        for certificate in &self.fallbacks {
            for name in &certificate.names {
                fallbacks.entry(name.clone()).or_default().push(certificate.clone());
            }
        }
        SniTable { by_name, fallbacks, without_sni }
    }

    /// Moves the valid certificates to the front, and retains the first of each key type: a later one
    /// would never be selected.
    fn select_per_key_type<'c>(
        &self,
        all: impl Iterator<Item = &'c Certificate>,
    ) -> Vec<Certificate> {
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|certificate| Reverse(Validity::at(certificate, self.now)));
        let mut selected: Vec<Certificate> = Vec::new();
        for certificate in all {
            if selected.iter().all(|earlier| earlier.key_type != certificate.key_type) {
                selected.push(certificate.clone());
            }
        }
        selected
    }
}

fn to_wildcard(host: &str) -> Option<String> {
    Some(format!("*.{}", host.split_once('.')?.1))
}

fn find_by_host<'t>(
    by_name: &'t HashMap<String, Vec<Certificate>>,
    host: &str,
) -> Option<&'t [Certificate]> {
    by_name.get(host).or_else(|| by_name.get(&to_wildcard(host)?)).map(Vec::as_slice)
}

impl SniTable {
    /// The certificates for a client with this SNI, or without any.
    fn candidates(&self, name: Option<&str>) -> &[Certificate] {
        match name {
            Some(name) => self.lookup(name),
            None => &self.without_sni,
        }
    }

    fn lookup(&self, host: &str) -> &[Certificate] {
        let mut host = Cow::Borrowed(host.strip_suffix('.').unwrap_or(host));
        if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            host.to_mut().make_ascii_lowercase();
        }
        find_by_host(&self.by_name, &host)
            .or_else(|| find_by_host(&self.fallbacks, &host))
            .unwrap_or_default()
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_challenge =
            hello.alpn().is_some_and(|mut offered| offered.any(|entry| entry == ACME_TLS));
        if is_challenge {
            return self.challenges.get()?.certificate(hello.server_name()?);
        }
        let support = KeySupport::from_hello(&hello);
        self.select(hello.server_name(), |certificate| support.accepts(certificate))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{KeyPair, PKCS_ECDSA_P384_SHA384, PKCS_RSA_SHA256};

    use super::*;
    use crate::authority::{Authority, Scope, new_key};

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_hours(24);
    const P256: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;
    const P384: SignatureScheme = SignatureScheme::ECDSA_NISTP384_SHA384;
    const RSA: SignatureScheme = SignatureScheme::RSA_PKCS1_SHA256;

    fn certificate(names: &[&str], days: u32) -> Certificate {
        certify(&new_key().unwrap(), names, days)
    }

    fn certify(key: &KeyPair, names: &[&str], days: u32) -> Certificate {
        let authority = Authority::new("test", Scope::Everything, NOW).unwrap();
        let made = authority.issue_for_key(key, names, DAY * days, NOW).unwrap();
        Certificate::from_pem(made.chain.as_bytes(), made.key.as_bytes()).unwrap()
    }

    #[test]
    fn finds_names_and_wildcards() {
        let names = CertResolver::default();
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
            assert_eq!(names.find(host).is_some(), found, "{host}");
        }
    }

    #[test]
    fn lists_certificates_whose_renewal_is_overdue() {
        for (lifetime, day, want) in
            [(6, 4, false), (6, 5, true), (90, 75, false), (90, 77, true), (90, 99, true)]
        {
            let names = CertResolver::default();
            names.replace([certificate(&["a.example"], lifetime)]);
            let expiring = names.list_expiring(NOW + DAY * day);
            assert_eq!(expiring.contains_key("a.example"), want, "day {day} of {lifetime}");
        }
    }

    #[test]
    fn prefers_the_certificate_that_expires_last() {
        let (old, new) = (certificate(&["a.example"], 1), certificate(&["a.example"], 90));
        for order in [[old.clone(), new.clone()], [new.clone(), old]] {
            let names = CertResolver::default();
            names.replace(order);
            assert_eq!(names.find("a.example").unwrap().expires, new.expires);
        }
    }

    #[test]
    fn a_fallback_serves_only_names_without_another_certificate() {
        let names = CertResolver::default();
        let fallback = certificate(&["a.example", "www.a.example", "b.example"], 90);
        let file = certificate(&["*.a.example", "b.example"], 9);
        names.replace_with_fallbacks("ordered", Vec::new(), vec![fallback.clone()]);
        names.replace_from("files", [file.clone()]);
        for (host, shown) in
            [("a.example", &fallback), ("www.a.example", &file), ("b.example", &file)]
        {
            assert_eq!(names.find(host).unwrap().expires, shown.expires, "{host}");
        }
        assert_eq!(Vec::from_iter(names.list_fallbacks().into_keys()), ["a.example"]);
        names.replace_with_fallbacks("ordered", Vec::new(), Vec::new());
        assert!(!names.has_certificate(Some("a.example")));
    }

    #[test]
    fn sources_do_not_replace_each_other() {
        let names = CertResolver::default();
        names.replace_from("files", [certificate(&["a.example"], 9)]);
        names.replace_from("orders", [certificate(&["b.example"], 9)]);
        names.replace_from("orders", [certificate(&["c.example"], 9)]);
        assert_eq!(names.expiries().into_keys().collect::<Vec<_>>(), ["a.example", "c.example"]);
        assert!(names.has_certificate(Some("a.example")) && names.has_certificate(None));
        assert!(!names.has_certificate(Some("b.example")));
    }

    #[test]
    fn prefers_the_last_source_until_its_certificate_expires() {
        let names = CertResolver::default();
        let (file, ordered) = (certificate(&["a.example"], 365), certificate(&["a.example"], 90));
        names.replace_from("ordered", [ordered.clone()]);
        names.replace_from("files", [file.clone()]);
        for (day, shown) in [(0, &ordered), (89, &ordered), (91, &file), (0, &ordered)] {
            names.update_time(NOW + Duration::from_secs(day * 86_400));
            assert_eq!(names.find("a.example").unwrap().expires, shown.expires, "day {day}");
        }
    }

    #[test]
    fn a_valid_certificate_wins_as_time_passes() {
        let valid = |name, from: u32, until: u32| Certificate {
            valid_from: NOW + DAY * from,
            expires: NOW + DAY * until,
            ..certificate(&[name], 1)
        };
        let present = valid("www.a.example", 0, 10);
        let wildcard = valid("*.a.example", 0, 30);
        let future = valid("www.a.example", 20, 90);
        let names = CertResolver::default();
        names.replace_from("files", [present.clone(), wildcard.clone()]);
        names.replace_from("ordered", [future.clone()]);
        let rows = [
            (DAY, &present),
            (DAY * 10 - EXPIRY_MARGIN, &wildcard),
            (DAY * 11, &wildcard),
            (DAY * 20, &future),
            (DAY * 99, &future),
            (DAY, &present),
        ];
        let support = KeySupport { schemes: &[P256], curves: None };
        for (elapsed, want) in rows {
            names.update_time(NOW + elapsed);
            assert_selected(&names, Some("www.a.example"), &support, want);
        }
        names.update_time(NOW + DAY * 11);
        assert_selected(&names, None, &support, &wildcard);
    }

    #[test]
    fn a_connection_carries_only_hosts_of_its_certificate() {
        let names = CertResolver::default();
        names
            .replace([certificate(&["a.example", "b.example"], 9), certificate(&["c.example"], 9)]);
        assert!(names.covers(Some("a.example"), "b.example"));
        assert!(!names.covers(Some("a.example"), "c.example"));
        assert!(!names.covers(None, "c.example"));
        assert!(names.covers(Some("a.example"), "unknown.example"));
    }

    #[test]
    fn a_connection_carries_covered_hosts_that_have_a_certificate_of_their_own() {
        let names = CertResolver::default();
        names.replace([
            certificate(&["a.example", "b.example", "*.a.example"], 9),
            certificate(&["b.example"], 90),
            certificate(&["img.a.example"], 90),
            certificate(&["x.img.a.example"], 90),
        ]);
        let rows = [
            (Some("a.example"), "B.example.", true),
            (Some("a.example"), "img.a.example", true),
            (None, "img.a.example", true),
            (Some("a.example"), "x.img.a.example", false),
            (Some("b.example"), "a.example", false),
            (Some("img.a.example"), "www.a.example", false),
        ];
        for (opened, host, want) in rows {
            assert_eq!(names.covers(opened, host), want, "{opened:?}, {host}");
        }
    }

    fn assert_selected(
        names: &CertResolver,
        name: Option<&str>,
        support: &KeySupport<'_>,
        want: &Certificate,
    ) {
        let selected = names.select(name, |certificate| support.accepts(certificate)).unwrap();
        assert!(Arc::ptr_eq(&selected, &want.certified), "{name:?}, {:?}", support.schemes);
    }

    #[test]
    fn selects_by_signature_scheme() {
        let key = KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap();
        let rsa = certify(&key, &["a.example", "*.a.example"], 90);
        let ecdsa = certificate(&["a.example", "www.a.example"], 9);
        let names = CertResolver::default();
        names.replace([rsa.clone(), ecdsa.clone()]);
        let rows: [(_, &[SignatureScheme], _); 7] = [
            (Some("a.example"), &[RSA, P256], &ecdsa),
            (Some("a.example"), &[RSA], &rsa),
            (Some("a.example"), &[P384], &ecdsa), // none is usable
            (Some("www.a.example"), &[RSA, P256], &ecdsa),
            (Some("www.a.example"), &[RSA], &rsa),
            (None, &[RSA, P256], &rsa),
            (None, &[P256], &ecdsa),
        ];
        for (name, schemes, want) in rows {
            assert_selected(&names, name, &KeySupport { schemes, curves: None }, want);
        }
        assert_eq!(names.expiries()["a.example"], ecdsa.expires);
        names.update_time(NOW + DAY * 10);
        let support = KeySupport { schemes: &[RSA, P256], curves: None };
        assert_selected(&names, Some("a.example"), &support, &rsa);
    }

    #[test]
    fn selects_by_curve_before_tls13() {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap();
        let (p384, p256) = (certify(&key, &["a.example"], 90), certificate(&["a.example"], 9));
        let names = CertResolver::default();
        names.replace([p256.clone(), p384.clone()]);
        for (curves, want) in [(None, &p384), (Some(&[NamedGroup::secp256r1][..]), &p256)] {
            let support = KeySupport { schemes: &[P256, P384], curves };
            assert_selected(&names, Some("a.example"), &support, want);
        }
    }
}
