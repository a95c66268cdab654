//! A private CA, for the nodes of a cluster and for `localhost`.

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

use crate::certificate::{parse_chain, parse_key};
use crate::chain_order::find_order;
use crate::error::TlsError;
use crate::pem::{Block, find_certificates, find_key};

/// Certificates are backdated by a day: clocks differ, by up to 14 hours if one takes local time
/// for UTC.
pub const BACKDATE: Duration = Duration::from_hours(24);
/// The validity of a CA: ten years.
const CA_LIFETIME: Duration = Duration::from_hours(3650 * 24);

/// The names for which a CA may issue certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All names.
    Everything,
    /// `localhost`, its subdomains and loopback addresses, so that the key cannot impersonate other
    /// hosts.
    Loopback,
}

/// A CA with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate in PEM, which others trust.
    pub certificate: String,
    /// The CA's private key in PEM.
    pub key: String,
}

/// A certificate with its key, in PEM.
#[derive(Clone)]
pub struct IssuedCertificate {
    /// The certificate.
    pub chain: String,
    /// Its private key.
    pub key: String,
}

impl Authority {
    /// Creates a CA with this name, valid from `now` on.
    ///
    /// # Errors
    /// If key generation fails.
    pub fn new(name: &str, scope: Scope, now: Duration) -> Result<Self, TlsError> {
        let mut params = build_params(now, CA_LIFETIME, Vec::new())?;
        params.name_constraints = match scope {
            Scope::Everything => None,
            Scope::Loopback => Some(loopback_constraints()),
        };
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)); // it cannot issue intermediate CAs
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pair = new_key()?;
        let certificate = params.self_signed(&pair)?.pem();
        let key = pair.serialize_pem();
        Ok(Self { issuer: Issuer::new(params, pair), certificate, key })
    }

    /// Loads a saved CA.
    ///
    /// # Errors
    /// If the certificate or the key is malformed.
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let blocks = find_certificates(certificate)?;
        let pair = parse_key_pair(key)?;
        let order = find_order(&parse_chain(certificate)?, &pair.subject_public_key_info())?;
        let certificate: String =
            order.into_iter().filter_map(|at| blocks.get(at)).map(Block::to_pem).collect();
        let issuer = Issuer::from_ca_cert_pem(&certificate, pair)?;
        Ok(Self { issuer, certificate, key: find_key(key)?.to_pem() })
    }

    /// Whether the CA's name constraints permit `host`, which is in lower case (RFC 5280
    /// §4.2.1.10).
    pub fn covers(&self, host: &str) -> bool {
        let Ok(chain) = parse_chain(self.certificate.as_bytes()) else { return false };
        let Some(Ok((_, parsed))) = chain.first().map(|der| X509Certificate::from_der(der)) else {
            return false;
        };
        let constraints = match parsed.name_constraints() {
            Ok(None) => return true,
            Ok(Some(constraints)) => constraints.value,
            Err(_) => return false,
        };
        let covers = |tree: &Subtree<'_>| match tree.base {
            GeneralName::DNSName(base) => Some(is_within_domain(host, base)),
            _ => None, // a constraint on another kind of name
        };
        let trees = |trees: &Option<Vec<Subtree<'_>>>| -> Vec<bool> {
            trees.iter().flatten().filter_map(covers).collect()
        };
        let permitted = trees(&constraints.permitted_subtrees);
        let excluded = trees(&constraints.excluded_subtrees);
        (permitted.is_empty() || permitted.contains(&true)) && !excluded.contains(&true)
    }

    /// Whether another CA has signed this one. Clients that trust only that root need both
    /// certificates.
    pub(crate) fn is_intermediate(&self) -> bool {
        let Ok(chain) = parse_chain(self.certificate.as_bytes()) else { return false };
        let Some(Ok((_, parsed))) = chain.first().map(|der| X509Certificate::from_der(der)) else {
            return false;
        };
        parsed.subject().as_raw() != parsed.issuer().as_raw()
    }

    /// Issues a certificate for `names`, which are host names and IP addresses. It is valid for
    /// server and client authentication.
    ///
    /// # Errors
    /// If a name cannot be in a certificate.
    pub fn issue(
        &self,
        names: &[&str],
        lifetime: Duration,
        now: Duration,
    ) -> Result<IssuedCertificate, TlsError> {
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
    ) -> Result<IssuedCertificate, TlsError> {
        Ok(IssuedCertificate {
            chain: self.sign(key, names, lifetime, now)?,
            key: key.serialize_pem(),
        })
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
        let mut params = build_params(now, lifetime, names)?;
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

impl std::fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IssuedCertificate").field("chain", &self.chain).finish_non_exhaustive()
    }
}

/// Whether `host` is `base` or a subdomain of it.
fn is_within_domain(host: &str, base: &str) -> bool {
    let base = base.trim_start_matches('.').to_ascii_lowercase();
    let prefix = host.strip_suffix(&base);
    prefix.is_some_and(|prefix| base.is_empty() || prefix.is_empty() || prefix.ends_with('.'))
}

/// The name and expiry of a CA certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaInfo {
    /// The CA's common name.
    pub name: String,
    /// When it expires, as Unix time.
    pub expires: Duration,
}

impl CaInfo {
    /// Parses the first certificate in a PEM text.
    ///
    /// # Errors
    /// If there is none, or it is malformed.
    pub fn from_pem(pem: &[u8]) -> Result<Self, TlsError> {
        let chain = parse_chain(pem)?;
        let invalid = |reason: String| TlsError::Certificate { number: 1, reason };
        let first = chain.first().ok_or(TlsError::NoCertificate)?;
        let (_, parsed) =
            X509Certificate::from_der(first).map_err(|error| invalid(error.to_string()))?;
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let expires = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
        Ok(Self {
            name: name.ok_or_else(|| invalid("it has no name".to_owned()))?.to_owned(),
            expires: Duration::from_secs(expires),
        })
    }
}

/// Generates a P-256 private key, which signs fastest. `KeyPair::generate` would use P-384.
///
/// # Errors
/// If the system's random number generator fails.
pub fn new_key() -> Result<KeyPair, TlsError> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// The public key of a private key, both in PEM.
///
/// # Errors
/// If the key is damaged.
pub fn derive_public_key(key: &str) -> Result<String, TlsError> {
    Ok(parse_key_pair(key.as_bytes())?.public_key_pem())
}

/// Not `KeyPair::from_pem`, whose errors quote lines of the key.
fn parse_key_pair(pem: &[u8]) -> Result<KeyPair, TlsError> {
    Ok(KeyPair::try_from(&parse_key(pem)?)?)
}

/// Creates a certificate signing request (RFC 2986) in DER, for `names` and the PEM private key
/// `key`.
///
/// # Errors
/// If the key is malformed, or if a name cannot be in a certificate.
pub fn create_csr(names: &[String], key: &str) -> Result<Vec<u8>, TlsError> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&parse_key_pair(key.as_bytes())?)?.der().to_vec())
}

fn build_params(
    now: Duration,
    lifetime: Duration,
    names: Vec<String>,
) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.not_before = OffsetDateTime::UNIX_EPOCH + now.saturating_sub(BACKDATE);
    params.not_after = OffsetDateTime::UNIX_EPOCH + now + lifetime;
    Ok(params)
}

fn loopback_constraints() -> NameConstraints {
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
        let mut params = build_params(now, CA_LIFETIME, Vec::new()).unwrap();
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
        let stated = CaInfo::from_pem(authority.certificate.as_bytes()).unwrap();
        assert_eq!(stated, CaInfo { name: "ours 7".to_owned(), expires: now + CA_LIFETIME });
        assert!(CaInfo::from_pem(b"").is_err());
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
