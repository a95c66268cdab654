//! Which authorities count for a connection that this process opens.

use std::env;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use tracing::warn;

use crate::certificate::{chain_of, read};
use crate::error::TlsError;

/// The authorities of the system; those that Mozilla trusts where the system has none, as in small images.
/// They are read once: hundreds of files.
///
/// # Errors
/// If there is no authority at all.
pub fn system() -> Result<Arc<RootCertStore>, TlsError> {
    static SYSTEM: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    if let Some(roots) = SYSTEM.get() {
        return Ok(Arc::clone(roots));
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(load_system_certificates());
    if roots.is_empty() {
        roots.add_parsable_certificates(webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().cloned());
    }
    if roots.is_empty() {
        return Err(TlsError::NoRoots);
    }
    Ok(Arc::clone(SYSTEM.get_or_init(|| Arc::new(roots))))
}

fn load_system_certificates() -> Vec<CertificateDer<'static>> {
    let mut all = rustls_native_certs::load_native_certs().certs;
    // The library reads this file too, but skips blocks after a byte order mark or a missing newline.
    let Some(file) = env::var_os("SSL_CERT_FILE").filter(|file| !file.is_empty()) else {
        return all;
    };
    match read(Path::new(&file)).and_then(|pem| chain_of(&pem)) {
        Ok(mut more) => {
            more.retain(|certificate| !all.contains(certificate));
            all.append(&mut more);
        }
        Err(problem) => warn!(%problem, "CAs in SSL_CERT_FILE may be missing"),
    }
    all
}

/// Only the authorities in a PEM file.
///
/// # Errors
/// If the file has none, or a damaged one.
pub fn file(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    only(&read(path)?)
}

/// Only the authorities in a PEM text.
///
/// # Errors
/// If the text has none, or a damaged one.
pub fn only(pem: &[u8]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in chain_of(pem)? {
        roots.add(certificate)?;
    }
    Ok(Arc::new(roots))
}
