//! A certificate chain with its private key, as people save them.
//!
//! # Invariants
//! - The key belongs to the certificate.
//! - A key that other accounts can read is refused, if it comes from a file.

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

use crate::error::TlsError;
use crate::pem::{Block, find_certificates, find_key};

/// Largest file with certificates or a key.
const MAX_FILE: u64 = 1 << 20;
/// What groups and others must not be able to do with a key.
const OTHERS: u32 = 0o077;
/// The same where `root` owns it: then the group may read, as with services and containers without root.
const OTHERS_THAN_GROUP: u32 = 0o037;
/// Where engines like Docker put the secrets of a container. Only its own processes see them there, with the permissions
/// that they have outside, where another account owns them.
const OF_CONTAINER: &str = "/run/secrets";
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
    /// Host names in lower case, `*.` and a name, and IP addresses.
    pub names: Vec<String>,
    /// Since when it is valid, since 1970.
    pub valid_from: Duration,
    /// Until when it is valid, since 1970.
    pub expires: Duration,
}

impl Certificate {
    /// Reads a chain and a key in PEM, with any text around them.
    ///
    /// # Errors
    /// If one of them is missing or damaged, if they do not belong together, or if no host is named.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        Self::of(chain_of(chain)?, &key_of(key)?)
    }

    fn of(chain: Vec<CertificateDer<'static>>, key: &PrivateKeyDer<'_>) -> Result<Self, TlsError> {
        let read = Self::pair(chain, key)?;
        if read.names.is_empty() { Err(TlsError::NoNames) } else { Ok(read) }
    }

    /// Reads what this process shows to servers: `base` with the endings `.pem` and `.key`. It need not name
    /// a host.
    ///
    /// # Errors
    /// Also if other accounts can read the key.
    pub fn of_client(base: &Path) -> Result<Self, TlsError> {
        let [chain, key] = client_files(base);
        let (chain, key) = (read(&chain)?, read_secret(&key)?);
        Self::pair(chain_of(&chain)?, &key_of(&key)?)
    }

    fn pair(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'_>,
    ) -> Result<Self, TlsError> {
        let key = any_supported_type(key)?;
        let key_type = key.choose_scheme(&KEY_TYPES).map(|signer| signer.scheme());
        let About { names, from, to } = describe(&chain)?;
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
            Err(rustls::Error::InconsistentKeys(_)) => return Err(TlsError::OtherKey),
            Err(other) => return Err(other.into()),
        }
        Ok(Self { certified: Arc::new(certified), key_type, names, valid_from: from, expires: to })
    }

    /// Reads both from files. They may be the same file.
    ///
    /// # Errors
    /// Also if other accounts can read the key. The error names the file.
    pub fn from_files(chain: &Path, key: &Path) -> Result<Self, TlsError> {
        Self::from_read(chain, &read(chain)?, key, &read_secret(key)?)
    }

    /// The same for what was read from these files.
    pub(crate) fn from_read(
        chain: &Path,
        pem: &[u8],
        key: &Path,
        secret: &[u8],
    ) -> Result<Self, TlsError> {
        let blame = |path: &Path, source| {
            let (path, source) = (path.to_owned(), Box::new(source));
            TlsError::File { path, source }
        };
        let certificates = chain_of(pem).map_err(|error| blame(chain, error))?;
        let private = key_of(secret).map_err(|error| blame(key, error))?;
        Self::of(certificates, &private).map_err(|error| match error {
            TlsError::OtherKey | TlsError::Tls(_) => blame(key, error),
            error => blame(chain, error),
        })
    }

    /// Whether clients accept it at the time `now`, since 1970.
    ///
    /// # Errors
    /// If its time is over, or has not come.
    pub fn valid_at(&self, now: Duration) -> Result<(), TlsError> {
        if now >= self.expires {
            Err(TlsError::Expired(timestamp::format_date(self.expires)))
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

    /// The chain in DER, the certificate of the host first.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.certified.cert
    }
}

/// The files of [`Certificate::of_client`]: the chain and the key.
pub fn client_files(base: &Path) -> [PathBuf; 2] {
    [".pem", ".key"].map(|ending| {
        let mut path = base.as_os_str().to_owned();
        path.push(ending);
        PathBuf::from(path)
    })
}

/// The certificates in a PEM text.
///
/// # Errors
/// If there is none, or a damaged one.
pub fn chain_of(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    find_certificates(pem)?.iter().map(Block::decode).collect()
}

/// The names in the first certificate of a chain, as in [`Certificate::names`].
///
/// # Errors
/// If there is none, or a damaged one.
pub fn names_of(chain: &[CertificateDer<'_>]) -> Result<Vec<String>, TlsError> {
    Ok(describe(chain)?.names)
}

/// The private key in a PEM text.
pub(crate) fn key_of(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    find_key(pem)?.decode()
}

/// A file that anyone may read.
///
/// # Errors
/// If it cannot be read, or is too large.
pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let failed = |source| TlsError::Read { path: path.to_owned(), source };
    let mut text = Vec::new();
    let mut file = File::open(path).map_err(failed)?.take(MAX_FILE + 1);
    file.read_to_end(&mut text).map_err(failed)?;
    if file.limit() == 0 {
        return Err(failed(io::Error::other("the file is larger than 1 MiB")));
    }
    Ok(text)
}

/// A file with a secret.
///
/// # Errors
/// If it cannot be read, or if other accounts can read it.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, TlsError> {
    let failed = |source| TlsError::Read { path: path.to_owned(), source };
    let about = fs::metadata(path).map_err(failed)?;
    if is_exposed(path, about.uid(), about.mode()) {
        return Err(TlsError::Exposed { path: path.to_owned() });
    }
    read(path)
}

/// Whether other accounts can read a file with this owner and mode.
fn is_exposed(path: &Path, owner: u32, mode: u32) -> bool {
    let others = if owner == 0 { OTHERS_THAN_GROUP } else { OTHERS };
    mode & others != 0 && !path.starts_with(OF_CONTAINER)
}

/// What a certificate says.
#[derive(Debug)]
pub struct About {
    /// As in [`Certificate::names`].
    pub names: Vec<String>,
    /// Since when it is valid, since 1970.
    pub from: Duration,
    /// Until when it is valid, since 1970.
    pub to: Duration,
}

/// Reads the first certificate of a chain, without its key.
///
/// # Errors
/// If there is none, or a damaged one.
pub fn describe(chain: &[CertificateDer<'_>]) -> Result<About, TlsError> {
    let damaged = |reason: String| TlsError::Certificate { number: 1, reason };
    let first = chain.first().ok_or(TlsError::NoCertificate)?;
    let (_, parsed) =
        X509Certificate::from_der(first).map_err(|error| damaged(error.to_string()))?;
    let alternative =
        parsed.subject_alternative_name().map_err(|error| damaged(error.to_string()))?;
    let names = alternative
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(name_of)
        .collect();
    let since = |time: i64| Duration::from_secs(u64::try_from(time).unwrap_or(0));
    let validity = parsed.validity();
    let (from, to) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    Ok(About { names, from: since(from), to: since(to) })
}

fn name_of(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(address) => address_of(address),
        _ => None,
    }
}

fn address_of(address: &[u8]) -> Option<String> {
    let v4 = <[u8; 4]>::try_from(address).map(|octets| Ipv4Addr::from(octets).to_string());
    v4.or_else(|_| <[u8; 16]>::try_from(address).map(|octets| Ipv6Addr::from(octets).to_string()))
        .ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::authority::{Authority, Scope};
    use crate::pem::tests::list_variants;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_secs(86_400);

    fn identity(names: &[&str]) -> crate::authority::Identity {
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
    fn does_not_truncate_large_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(MAX_FILE).unwrap();
        read(file.path()).unwrap();
        file.as_file().set_len(MAX_FILE + 1).unwrap();
        assert!(read(file.path()).unwrap_err().to_string().contains("larger than 1 MiB"));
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
        let locked = one.key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        assert!(said(&one.chain, &locked).contains("password"));
    }

    #[test]
    fn is_valid_for_its_time() {
        let made = identity(&["a.example"]);
        let read = Certificate::from_pem(made.chain.as_bytes(), made.key.as_bytes()).unwrap();
        let said = |now| read.valid_at(now).map_err(|error| error.to_string());
        assert_eq!(said(NOW), Ok(()));
        assert_eq!(said(NOW + DAY), Err("the certificate expired on 2027-01-16".to_owned()));
        assert!(said(NOW - DAY * 2).unwrap_err().contains("not valid before 2027-01-14"));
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
