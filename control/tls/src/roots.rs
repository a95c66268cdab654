//! The trusted CAs for outgoing connections.

use std::env;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use tracing::warn;

use crate::certificate::{parse_chain, read_file};
use crate::error::TlsError;

/// The system's CAs, or Mozilla's if the system has none, as in minimal images. They are read only
/// once, because they are hundreds of files.
///
/// # Errors
/// If there is no CA at all.
pub fn system_roots() -> Result<Arc<RootCertStore>, TlsError> {
    static SYSTEM: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    if let Some(roots) = SYSTEM.get() {
        return Ok(Arc::clone(roots));
    }
    let mut roots = RootCertStore::empty();
    let (_, ignored) = roots.add_parsable_certificates(load_system_certificates());
    if ignored > 0 {
        warn!(ignored, "invalid CAs of the system ignored");
    }
    if roots.is_empty() {
        roots.add_parsable_certificates(webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().cloned());
    }
    if roots.is_empty() {
        return Err(TlsError::NoRoots);
    }
    Ok(Arc::clone(SYSTEM.get_or_init(|| Arc::new(roots))))
}

fn load_system_certificates() -> Vec<CertificateDer<'static>> {
    let found = rustls_native_certs::load_native_certs();
    if let Some(problem) = found.errors.first() {
        // Do not log the error's cause, which may quote the file.
        warn!(problem = problem.context, "CAs of the system may be missing");
    }
    let mut all = found.certs;
    // The library reads this file too, but skips blocks after a byte order mark or a missing newline.
    let Some(file) = env::var_os("SSL_CERT_FILE").filter(|file| !file.is_empty()) else {
        return all;
    };
    match read_file(Path::new(&file)).and_then(|pem| parse_chain(&pem)) {
        Ok(mut more) => {
            more.retain(|certificate| !all.contains(certificate));
            all.append(&mut more);
        }
        Err(problem) => warn!(%problem, "CAs in SSL_CERT_FILE may be missing"),
    }
    all
}

/// Trusts only the CAs in a PEM file.
///
/// # Errors
/// If the file has none, or a malformed one.
pub fn from_file(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    from_pem(&read_file(path)?)
}

/// Trusts only the CAs in a PEM text.
///
/// # Errors
/// If the text has none, or a malformed one.
pub fn from_pem(pem: &[u8]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_chain(pem)? {
        roots.add(certificate)?;
    }
    Ok(Arc::new(roots))
}
