//! A certificate authority of our own: for the nodes of a cluster, and for `localhost`.

use std::net::Ipv6Addr;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints, PKCS_ECDSA_P256_SHA256, PublicKeyData, SubjectPublicKeyInfo,
};
use time::OffsetDateTime;
use x509_parser::extensions::GeneralSubtree as Subtree;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::certificate::chain_of;
use crate::error::TlsError;
use crate::pem::{Block, find_certificates, find_key};

/// Clocks differ, by up to 14 hours if one takes local time for UTC: a certificate is valid since a day before it was
/// made.
pub const EARLIER: Duration = Duration::from_secs(86_400);
/// How long an authority counts: ten years.
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(3650 * 86_400);

/// The names for which an authority counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All names.
    Everything,
    /// `localhost`, names below it, and loopback addresses: its key deceives no client elsewhere.
    Loopback,
}

/// An authority with its key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its certificate in PEM, which others trust.
    pub certificate: String,
    /// Its private key in PEM.
    pub key: String,
}

/// A certificate with its key, in PEM.
#[derive(Clone)]
pub struct Identity {
    /// The certificate.
    pub chain: String,
    /// Its private key.
    pub key: String,
}

impl Authority {
    /// A new one with this name, valid from `now` on.
    ///
    /// # Errors
    /// If no key can be made.
    pub fn new(name: &str, scope: Scope, now: Duration) -> Result<Self, TlsError> {
        let mut params = valid(now, AUTHORITY_LIFETIME, Vec::new())?;
        params.name_constraints = match scope {
            Scope::Everything => None,
            Scope::Loopback => Some(loopback()),
        };
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)); // it makes no further authorities
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pair = new_key()?;
        let (certificate, key) = (params.self_signed(&pair)?.pem(), pair.serialize_pem());
        Ok(Self { issuer: Issuer::new(params, pair), certificate, key })
    }

    /// One that was saved.
    ///
    /// # Errors
    /// If one of the texts is damaged.
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let certificate: String =
            find_certificates(certificate)?.iter().map(Block::to_pem).collect();
        let key = find_key(key)?.to_pem();
        let issuer = Issuer::from_ca_cert_pem(&certificate, KeyPair::from_pem(&key)?)?;
        Ok(Self { issuer, certificate, key })
    }

    /// Whether its word counts for the host name `host`, in lower case (RFC 5280 §4.2.1.10).
    pub fn covers(&self, host: &str) -> bool {
        let Ok(chain) = chain_of(self.certificate.as_bytes()) else { return false };
        let Some(Ok((_, parsed))) = chain.first().map(|one| X509Certificate::from_der(one)) else {
            return false;
        };
        let constraints = match parsed.name_constraints() {
            Ok(None) => return true,
            Ok(Some(constraints)) => constraints.value,
            Err(_) => return false,
        };
        let covers = |tree: &Subtree<'_>| match tree.base {
            GeneralName::DNSName(base) => Some(is_below(host, base)),
            _ => None, // about other kinds of names
        };
        let trees = |trees: &Option<Vec<Subtree<'_>>>| -> Vec<bool> {
            trees.iter().flatten().filter_map(covers).collect()
        };
        let (permitted, excluded) =
            (trees(&constraints.permitted_subtrees), trees(&constraints.excluded_subtrees));
        (permitted.is_empty() || permitted.contains(&true)) && !excluded.contains(&true)
    }

    /// Whether another authority has signed its certificate: clients that trust only that one need both.
    pub(crate) fn is_intermediate(&self) -> bool {
        let Ok(chain) = chain_of(self.certificate.as_bytes()) else { return false };
        let Some(Ok((_, parsed))) = chain.first().map(|one| X509Certificate::from_der(one)) else {
            return false;
        };
        parsed.subject().as_raw() != parsed.issuer().as_raw()
    }

    /// A certificate for `names`, which are host names and IP addresses. It counts for servers and clients.
    ///
    /// # Errors
    /// If a name cannot be in a certificate.
    pub fn issue(
        &self,
        names: &[&str],
        lifetime: Duration,
        now: Duration,
    ) -> Result<Identity, TlsError> {
        self.issue_for_key(&new_key()?, names, lifetime, now)
    }

    /// Like [`Self::issue`], for an existing key of any type.
    ///
    /// # Errors
    /// If a name cannot be in a certificate.
    pub fn issue_for_key(
        &self,
        key: &KeyPair,
        names: &[&str],
        lifetime: Duration,
        now: Duration,
    ) -> Result<Identity, TlsError> {
        Ok(Identity { chain: self.sign(key, names, lifetime, now)?, key: key.serialize_pem() })
    }

    /// A certificate for a public key, both in PEM.
    ///
    /// # Errors
    /// If the key is damaged, or if a name cannot be in a certificate.
    pub fn issue_for_public_key(
        &self,
        key: &str,
        names: &[&str],
        lifetime: Duration,
        now: Duration,
    ) -> Result<String, TlsError> {
        self.sign(&SubjectPublicKeyInfo::from_pem(key)?, names, lifetime, now)
    }

    fn sign(
        &self,
        key: &impl PublicKeyData,
        names: &[&str],
        lifetime: Duration,
        now: Duration,
    ) -> Result<String, TlsError> {
        let names = names.iter().map(|&name| name.to_owned()).collect();
        let mut params = valid(now, lifetime, names)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("chain", &self.chain).finish_non_exhaustive()
    }
}

/// Whether `host` is `base` or a name below it.
fn is_below(host: &str, base: &str) -> bool {
    let base = base.trim_start_matches('.').to_ascii_lowercase();
    let above = host.strip_suffix(&base);
    above.is_some_and(|above| base.is_empty() || above.is_empty() || above.ends_with('.'))
}

/// What the certificate of an authority says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stated {
    /// Its name.
    pub name: String,
    /// Until when it counts, since 1970.
    pub expires: Duration,
}

impl Stated {
    /// Reads it from the certificate in a PEM text.
    ///
    /// # Errors
    /// If there is none, or a damaged one.
    pub fn by(pem: &[u8]) -> Result<Self, TlsError> {
        let chain = chain_of(pem)?;
        let damaged = |reason: String| TlsError::Certificate { number: 1, reason };
        let first = chain.first().ok_or(TlsError::NoCertificate)?;
        let (_, parsed) =
            X509Certificate::from_der(first).map_err(|error| damaged(error.to_string()))?;
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let expires = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
        Ok(Self {
            name: name.ok_or_else(|| damaged("it has no name".to_owned()))?.to_owned(),
            expires: Duration::from_secs(expires),
        })
    }
}

/// A private key of P-256: it signs fastest. `KeyPair::generate` makes one of P-384.
///
/// # Errors
/// If the system has no random numbers.
pub fn new_key() -> Result<KeyPair, TlsError> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// The public key of a private key, both in PEM.
///
/// # Errors
/// If the key is damaged.
pub fn public_key_of(key: &str) -> Result<String, TlsError> {
    Ok(KeyPair::from_pem(key)?.public_key_pem())
}

/// A request for a certificate with `names` and the private key `key`, which is PEM (RFC 2986). In DER.
///
/// # Errors
/// If the key is damaged, or if a name cannot be in a certificate.
pub fn signing_request(names: &[String], key: &str) -> Result<Vec<u8>, TlsError> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&KeyPair::from_pem(key)?)?.der().to_vec())
}

fn valid(
    now: Duration,
    lifetime: Duration,
    names: Vec<String>,
) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.not_before = OffsetDateTime::UNIX_EPOCH + now.saturating_sub(EARLIER);
    params.not_after = OffsetDateTime::UNIX_EPOCH + now + lifetime;
    Ok(params)
}

fn loopback() -> NameConstraints {
    NameConstraints {
        permitted_subtrees: vec![
            GeneralSubtree::DnsName("localhost".to_owned()),
            GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([127, 0, 0, 0], 8)),
            GeneralSubtree::IpAddress(CidrSubnet::from_v6_prefix(
                Ipv6Addr::LOCALHOST.octets(),
                128,
            )),
        ],
        excluded_subtrees: Vec::new(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::pem::tests::list_variants;

    /// An authority that `root` has signed.
    pub(crate) fn below(root: &Authority, now: Duration) -> Authority {
        let mut params = valid(now, AUTHORITY_LIFETIME, Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, "below");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let key = new_key().unwrap();
        let certificate = params.signed_by(&key, &root.issuer).unwrap().pem();
        Authority::from_pem(certificate.as_bytes(), key.serialize_pem().as_bytes()).unwrap()
    }

    #[test]
    fn reads_files_as_people_save_them() {
        let now = Duration::from_secs(1_800_000_000);
        let saved = Authority::new("ours", Scope::Everything, now).unwrap();
        for (name, file) in list_variants(&format!("{}{}", saved.key, saved.certificate)) {
            let read = Authority::from_pem(&file, &file).unwrap();
            assert_eq!((&read.certificate, &read.key), (&saved.certificate, &saved.key), "{name}");
        }
    }

    #[test]
    fn tells_its_name_and_its_end() {
        let now = Duration::from_secs(1_800_000_000);
        let authority = Authority::new("ours 7", Scope::Loopback, now).unwrap();
        let stated = Stated::by(authority.certificate.as_bytes()).unwrap();
        assert_eq!(stated, Stated { name: "ours 7".to_owned(), expires: now + AUTHORITY_LIFETIME });
        assert!(Stated::by(b"").is_err());
    }

    #[test]
    fn counts_for_the_names_of_its_scope() {
        let now = Duration::from_secs(1_800_000_000);
        for (scope, host, covers) in [
            (Scope::Loopback, "localhost", true),
            (Scope::Loopback, "shop.localhost", true),
            (Scope::Loopback, "notlocalhost", false),
            (Scope::Loopback, "shop.example", false),
            (Scope::Everything, "shop.example", true),
        ] {
            let authority = Authority::new("ours", scope, now).unwrap();
            assert_eq!(authority.covers(host), covers, "{host}");
        }
    }
}
