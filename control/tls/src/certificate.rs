//! Loads a certificate chain with its private key.
//!
//! # Invariants
//! - The key matches the first certificate, whatever their order in the file.
//! - A key file that other users can read is rejected.

use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_config::timestamp;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, SignatureScheme};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::chain_order::{find_intermediate, find_order};
use crate::error::TlsError;
use crate::pem::{Block, find_certificates, find_key};

/// Max size of a certificate or key file.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// Permission bits that a key file must not have.
const FORBIDDEN_MODE: u32 = 0o077;
/// The forbidden bits if `root` owns the file. Group read access is allowed then, since non-root
/// services and containers need it.
const FORBIDDEN_MODE_ROOT: u32 = 0o037;
/// Where Docker and similar engines mount a container's secrets. Only its own processes see them
/// there, but they keep the permissions and the owner that they have on the host.
const CONTAINER_SECRETS_DIR: &str = "/run/secrets";
/// One signature scheme for each type of key.
const KEY_TYPES: [SignatureScheme; 5] = [
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP521_SHA512,
    SignatureScheme::ED25519,
    SignatureScheme::RSA_PSS_SHA256,
];

/// A chain with its key.
#[derive(Debug, Clone)]
pub struct Certificate {
    pub(crate) certified: Arc<CertifiedKey>,
    /// The algorithm and curve of its key, as one of [`KEY_TYPES`]; `None` for any other.
    pub(crate) key_type: Option<SignatureScheme>,
    /// The subject alternative names: host names and wildcards in lower case, and IP addresses.
    pub names: Vec<String>,
    /// The start of its validity, as Unix time.
    pub valid_from: Duration,
    /// The end of its validity, or of its intermediate certificate if that is earlier, as Unix time.
    pub expires: Duration,
}

impl Certificate {
    /// Reads a chain and a key in PEM, with any text around them.
    ///
    /// # Errors
    /// If one of them is missing or damaged, if they do not belong together, or if no host is named.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        Self::from_der(parse_chain(chain)?, &parse_key(key)?)
    }

    fn from_der(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'_>,
    ) -> Result<Self, TlsError> {
        let certificate = Self::from_chain_and_key(chain, key)?;
        if certificate.names.is_empty() { Err(TlsError::NoNames) } else { Ok(certificate) }
    }

    /// Loads a client certificate from `base` with the extensions `.pem` and `.key`. It need not
    /// name a host.
    ///
    /// # Errors
    /// Also if other users can read the key.
    pub fn load_client(base: &Path) -> Result<Self, TlsError> {
        let [chain, key] = client_files(base);
        let chain = read_file(&chain)?;
        let key = read_secret(&key)?;
        Self::from_chain_and_key(parse_chain(&chain)?, &parse_key(&key)?)
    }

    fn from_chain_and_key(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'_>,
    ) -> Result<Self, TlsError> {
        let key = any_supported_type(key)?;
        let key_type = key.choose_scheme(&KEY_TYPES).map(|signer| signer.scheme());
        let order = find_order(&chain, key.public_key().as_deref().unwrap_or_default())?;
        let chain: Vec<_> = order.into_iter().filter_map(|at| chain.get(at).cloned()).collect();
        let CertificateInfo { names, mut not_before, mut not_after } = parse_info(&chain)?;
        if let Some(intermediate) = find_intermediate(&chain) {
            let issuer = parse_info(std::slice::from_ref(intermediate))?;
            not_before = not_before.max(issuer.not_before);
            not_after = not_after.min(issuer.not_after);
        }
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
            Err(rustls::Error::InconsistentKeys(_)) => return Err(TlsError::KeyMismatch),
            Err(other) => return Err(other.into()),
        }
        Ok(Self {
            certified: Arc::new(certified),
            key_type,
            names,
            valid_from: not_before,
            expires: not_after,
        })
    }

    /// Reads a chain and a key from files, which may be the same file.
    ///
    /// # Errors
    /// If either is unreadable or invalid, or if other users can read the key. The error names the
    /// file.
    pub fn from_files(chain: &Path, key: &Path) -> Result<Self, TlsError> {
        Self::from_file_contents(chain, &read_file(chain)?, key, &read_secret(key)?)
    }

    /// Parses the contents of a chain file and a key file. The paths are for error messages.
    pub(crate) fn from_file_contents(
        chain: &Path,
        pem: &[u8],
        key: &Path,
        secret: &[u8],
    ) -> Result<Self, TlsError> {
        let file_error = |path: &Path, source| {
            let path = path.to_owned();
            let source = Box::new(source);
            TlsError::File { path, source }
        };
        let certificates = parse_chain(pem).map_err(|error| file_error(chain, error))?;
        let private = parse_key(secret).map_err(|error| file_error(key, error))?;
        Self::from_der(certificates, &private).map_err(|error| match error {
            TlsError::KeyMismatch | TlsError::Tls(_) => file_error(key, error),
            error => file_error(chain, error),
        })
    }

    /// Checks the validity period at the Unix time `now`.
    ///
    /// # Errors
    /// If the certificate or its intermediate has expired, or is not valid yet.
    pub fn check_validity(&self, now: Duration) -> Result<(), TlsError> {
        if now >= self.expires {
            let date = timestamp::format_date(self.expires);
            let is_issuer = self.expires < parse_info(self.chain())?.not_after;
            Err(if is_issuer { TlsError::IssuerExpired(date) } else { TlsError::Expired(date) })
        } else if now < self.valid_from {
            Err(TlsError::NotYetValid(timestamp::format_date(self.valid_from)))
        } else {
            Ok(())
        }
    }

    /// Whether it has `host` among its names, exactly or by a wildcard.
    pub(crate) fn covers(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        self.names.iter().any(|name| match name.strip_prefix("*.") {
            Some(domain) => {
                host.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain))
            }
            None => name.eq_ignore_ascii_case(host),
        })
    }

    /// The chain in DER, leaf first.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.certified.cert
    }
}

/// The files of [`Certificate::load_client`]: the chain and the key.
pub fn client_files(base: &Path) -> [PathBuf; 2] {
    [".pem", ".key"].map(|extension| {
        let mut path = base.as_os_str().to_owned();
        path.push(extension);
        PathBuf::from(path)
    })
}

/// The certificates in a PEM text.
///
/// # Errors
/// If there is none, or a damaged one.
pub fn parse_chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    find_certificates(pem)?.iter().map(Block::decode).collect()
}

/// The private key in a PEM text.
pub(crate) fn parse_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    find_key(pem)?.decode()
}

/// Reads a file that need not be private.
///
/// # Errors
/// If it cannot be read, or is too large.
pub fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    let to_error = |source| TlsError::Read { path: path.to_owned(), source };
    let mut text = Vec::new();
    let mut file = File::open(path).map_err(to_error)?.take(MAX_FILE_SIZE + 1);
    file.read_to_end(&mut text).map_err(to_error)?;
    if file.limit() == 0 {
        return Err(to_error(io::Error::other("the file is larger than 1 MiB")));
    }
    Ok(text)
}

/// Reads a file with a secret.
///
/// # Errors
/// If it cannot be read, or if other users can read it.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, TlsError> {
    let to_error = |source| TlsError::Read { path: path.to_owned(), source };
    let metadata = fs::metadata(path).map_err(to_error)?;
    if is_exposed(path, metadata.uid(), metadata.mode()) {
        return Err(TlsError::Exposed { path: path.to_owned() });
    }
    read_file(path)
}

/// Whether other accounts can read a file with this owner and mode.
fn is_exposed(path: &Path, owner: u32, mode: u32) -> bool {
    let forbidden = if owner == 0 { FORBIDDEN_MODE_ROOT } else { FORBIDDEN_MODE };
    mode & forbidden != 0 && !path.starts_with(CONTAINER_SECRETS_DIR)
}

/// The names and the validity period of a certificate.
#[derive(Debug)]
pub struct CertificateInfo {
    /// As in [`Certificate::names`].
    pub names: Vec<String>,
    /// The start of its validity, as Unix time.
    pub not_before: Duration,
    /// The end of its validity, as Unix time.
    pub not_after: Duration,
}

/// Reads the first certificate of a chain, without its key.
///
/// # Errors
/// If there is none, or a damaged one.
pub fn parse_info(chain: &[CertificateDer<'_>]) -> Result<CertificateInfo, TlsError> {
    let invalid = |reason: String| TlsError::Certificate { number: 1, reason };
    let first = chain.first().ok_or(TlsError::NoCertificate)?;
    let (_, parsed) =
        X509Certificate::from_der(first).map_err(|error| invalid(error.to_string()))?;
    let alternative =
        parsed.subject_alternative_name().map_err(|error| invalid(error.to_string()))?;
    let names = alternative
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(format_name)
        .collect();
    let to_duration = |time: i64| Duration::from_secs(u64::try_from(time).unwrap_or(0));
    let validity = parsed.validity();
    let from = validity.not_before.timestamp();
    let to = validity.not_after.timestamp();
    Ok(CertificateInfo { names, not_before: to_duration(from), not_after: to_duration(to) })
}

fn format_name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(address) => format_address(address),
        _ => None,
    }
}

fn format_address(address: &[u8]) -> Option<String> {
    let v4 = <[u8; 4]>::try_from(address).map(|octets| Ipv4Addr::from(octets).to_string());
    v4.or_else(|_| <[u8; 16]>::try_from(address).map(|octets| Ipv6Addr::from(octets).to_string()))
        .ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::authority::tests::below;
    use crate::authority::{Authority, Scope, new_key};
    use crate::pem::tests::list_variants;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_hours(24);

    fn identity(names: &[&str]) -> crate::authority::IssuedCertificate {
        let authority = Authority::new("test", Scope::Everything, NOW).unwrap();
        authority.issue(names, DAY, NOW).unwrap()
    }

    #[test]
    fn tells_names_and_validity() {
        let made = identity(&["Shop.example", "*.shop.example", "127.0.0.1", "::1"]);
        let read = Certificate::from_pem(made.chain.as_bytes(), made.key.as_bytes()).unwrap();
        assert_eq!(read.names, ["shop.example", "*.shop.example", "127.0.0.1", "::1"]);
        assert_eq!(read.expires, NOW + DAY);
        assert!(read.valid_from < NOW);
    }

    #[test]
    fn reads_files_as_people_save_them() {
        let made = identity(&["shop.example"]);
        let joined = [made.chain.trim_end(), made.chain.trim_end(), made.key.as_str()].concat();
        for (name, file) in list_variants(&joined) {
            assert_eq!(Certificate::from_pem(&file, &file).unwrap().chain().len(), 2, "{name}");
        }
    }

    #[test]
    fn sorts_a_chain_in_any_order() {
        let root = Authority::new("root", Scope::Everything, NOW).unwrap();
        let root_key = rcgen::KeyPair::from_pem(&root.key).unwrap();
        let issuer = rcgen::Issuer::from_ca_cert_pem(&root.certificate, root_key).unwrap();
        let key = new_key().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "intermediate");
        let middle = params.signed_by(&key, &issuer).unwrap().pem();
        let reversed = format!("{}{middle}", root.certificate);
        let authority =
            Authority::from_pem(reversed.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
        assert!(authority.is_intermediate());
        let leaf = authority.issue(&["shop.example"], DAY, NOW).unwrap();
        let parts = [leaf.chain.as_str(), &middle, &root.certificate];
        let want = parse_chain(parts.concat().as_bytes()).unwrap();
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let file = order.map(|index| parts[index]).concat();
            let read = Certificate::from_pem(file.as_bytes(), leaf.key.as_bytes()).unwrap();
            assert_eq!(read.chain(), want, "{order:?}");
            assert_eq!(read.names, ["shop.example"]);
        }
        let with_ca_key = Certificate::from_pem(parts.concat().as_bytes(), root.key.as_bytes());
        assert!(matches!(with_ca_key, Err(TlsError::KeyMismatch)));
    }

    #[test]
    fn does_not_truncate_large_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(MAX_FILE_SIZE).unwrap();
        read_file(file.path()).unwrap();
        file.as_file().set_len(MAX_FILE_SIZE + 1).unwrap();
        assert!(read_file(file.path()).unwrap_err().to_string().contains("larger than 1 MiB"));
    }

    #[test]
    fn names_what_is_wrong() {
        let (one, other) = (identity(&["a.example"]), identity(&["a.example"]));
        let said = |chain: &str, key: &str| {
            Certificate::from_pem(chain.as_bytes(), key.as_bytes()).unwrap_err().to_string()
        };
        assert!(said(&one.chain, &other.key).contains("another certificate"));
        assert!(said(&one.key, &one.key).contains("no certificate"));
        assert!(said(&one.chain, &one.chain).contains("no private key"));
        let lines: Vec<&str> = other.chain.lines().collect();
        let shortened = [&lines[..3], &lines[4..]].concat().join("\n");
        assert!(said(&(one.chain.clone() + &shortened), &one.key).contains("is not readable"));
        let locked = one.key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        assert!(said(&one.chain, &locked).contains("password"));
    }

    #[test]
    fn is_valid_for_its_time() {
        let made = identity(&["a.example"]);
        let read = Certificate::from_pem(made.chain.as_bytes(), made.key.as_bytes()).unwrap();
        let said = |now| read.check_validity(now).map_err(|error| error.to_string());
        assert_eq!(said(NOW), Ok(()));
        assert_eq!(said(NOW + DAY), Err("the certificate expired on 2027-01-16".to_owned()));
        assert!(said(NOW - DAY * 2).unwrap_err().contains("not valid before 2027-01-14"));
    }

    #[test]
    fn expires_with_its_intermediate_but_not_with_a_cross_signed_root() {
        let root = Authority::new("root", Scope::Everything, NOW).unwrap();
        let (expired, valid) = (below(&root, NOW - DAY * 3_651), below(&root, NOW));
        let former = rcgen::Issuer::new(rcgen::CertificateParams::default(), new_key().unwrap());
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "root");
        params.not_after = rcgen::date_time_ymd(2021, 9, 30);
        let root_key = rcgen::KeyPair::from_pem(&root.key).unwrap();
        let cross_signed = params.signed_by(&root_key, &former).unwrap().pem();
        let load = |issuer: &Authority, other: &str| {
            let leaf = issuer.issue(&["a.example"], DAY, NOW).unwrap();
            let chain = [leaf.chain.as_str(), other, issuer.certificate.as_str()].concat();
            Certificate::from_pem(chain.as_bytes(), leaf.key.as_bytes()).unwrap()
        };
        let broken = load(&expired, "");
        assert_eq!(broken.expires, NOW - DAY);
        assert!(matches!(broken.check_validity(NOW), Err(TlsError::IssuerExpired(_))));
        for unused in [&cross_signed, &expired.certificate] {
            assert_eq!(load(&valid, unused).expires, NOW + DAY);
        }
    }

    #[test]
    fn secrets_of_a_container_are_its_own() {
        let rows = [
            ("/run/secrets/edge.key", false),
            ("/run/secrets-2/edge.key", true),
            ("run/secrets/edge.key", true),
            ("/etc/meridian/edge.key", true),
        ];
        for (path, exposed) in rows {
            assert_eq!(is_exposed(Path::new(path), 1_000, 0o444), exposed, "{path}");
        }
    }

    #[test]
    fn refuses_keys_that_others_can_read() {
        let dir = tempfile::tempdir().unwrap();
        let (chain, key) = (dir.path().join("a.pem"), dir.path().join("a.key"));
        let made = identity(&["a.example"]);
        fs::write(&chain, made.chain).unwrap();
        fs::write(&key, made.key).unwrap();
        let by_root = fs::metadata(&key).unwrap().uid() == 0;
        let rows = [
            (0o644, false),
            (0o604, false),
            (0o660, false),
            (0o640, by_root),
            (0o600, true),
            (0o400, true),
        ];
        for (mode, counts) in rows {
            fs::set_permissions(&key, fs::Permissions::from_mode(mode)).unwrap();
            let read = Certificate::from_files(&chain, &key);
            assert_eq!(read.is_ok(), counts, "{mode:o}: {read:?}");
        }
    }
}
