//! Client certificates of a site (mTLS).
//!
//! The handshake only proves that the client has the key of its certificate. Whether the site trusts that certificate
//! is decided for each request, so that changed roots and expiry apply to open connections, and a refused client gets
//! a reason instead of a TLS alert.
//!
//! # Invariants
//! - Such sessions never resume: a ticket would repeat the choice of no certificate, or of an expired one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::certificate::parse_info;
use crate::crypto::provider;
use crate::error::TlsError;
use crate::roots;

/// Max bytes of CA names in a handshake. The protocol allows 64 KiB, and some clients less.
const MAX_HINTS: usize = 16 << 10;

/// The CAs whose certificates a site accepts.
#[derive(Debug)]
pub struct ClientRoots(Arc<dyn ClientCertVerifier>);

impl ClientRoots {
    /// Reads the CAs in a PEM text.
    ///
    /// # Errors
    /// If it has none, or a damaged one.
    pub fn from_pem(pem: &str) -> Result<Self, TlsError> {
        let roots = roots::from_pem(pem.as_bytes())?;
        let size: usize = roots.subjects().iter().map(|name| name.as_ref().len()).sum();
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
        let builder = if size > MAX_HINTS { builder.clear_root_hint_subjects() } else { builder };
        Ok(Self(builder.build()?))
    }

    /// The verifier for handshakes, which accepts any certificate or none.
    pub(crate) fn handshake_verifier(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::new(SignatureOnlyVerifier(Arc::clone(&self.0)))
    }

    fn verify_chain(
        &self,
        chain: &[CertificateDer<'_>],
        now: Duration,
    ) -> Result<(), ClientCertError> {
        let (leaf, intermediates) = chain.split_first().ok_or(ClientCertError::Missing)?;
        let verified =
            self.0.verify_client_cert(leaf, intermediates, UnixTime::since_unix_epoch(now));
        verified.map(drop).map_err(|error| match error {
            Error::InvalidCertificate(why) => match why {
                CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                    ClientCertError::Expired
                }
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                    ClientCertError::NotValidYet
                }
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    ClientCertError::UntrustedCa
                }
                _ => ClientCertError::Unusable,
            },
            _ => ClientCertError::Unusable,
        })
    }
}

/// Why a client certificate is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClientCertError {
    /// The client sent no certificate.
    #[error("this site requires a client certificate")]
    Missing,
    /// The chain does not lead to a trusted root.
    #[error("the client certificate is not from a CA that this site trusts")]
    UntrustedCa,
    /// The leaf or an intermediate certificate has expired.
    #[error("the client certificate has expired")]
    Expired,
    /// The leaf or an intermediate certificate is not valid yet.
    #[error("the client certificate is not valid yet")]
    NotValidYet,
    /// Any other defect.
    #[error(
        "the client certificate cannot be used: it must allow client authentication, and must not \
         be a CA"
    )]
    Unusable,
}

/// The certificate chain that a client sent when a site requested one.
#[derive(Debug)]
pub struct ClientChain {
    /// The name of the site that requested the certificate.
    pub site: String,
    chain: Vec<CertificateDer<'static>>,
    last: Mutex<Option<Verdict>>,
}

#[derive(Debug)]
struct Verdict {
    roots: Arc<ClientRoots>,
    /// The Unix time until which `result` stays valid: when a certificate of the chain next becomes
    /// valid or expires.
    until: Duration,
    result: Result<(), ClientCertError>,
}

impl ClientChain {
    /// `chain` is empty if the client sent no certificate.
    pub fn new(site: String, chain: Vec<CertificateDer<'static>>) -> Self {
        Self { site, chain, last: Mutex::default() }
    }

    /// Verifies the chain at the Unix time `now`. Signatures are verified again only if the result
    /// may have changed.
    ///
    /// # Errors
    /// If the client certificate is rejected.
    pub fn check(&self, roots: &Arc<ClientRoots>, now: Duration) -> Result<(), ClientCertError> {
        let mut last = self.last.lock();
        let is_current = |last: &&Verdict| Arc::ptr_eq(&last.roots, roots) && now < last.until;
        if let Some(last) = last.as_ref().filter(is_current) {
            return last.result;
        }
        let result = roots.verify_chain(&self.chain, now);
        let second = Duration::from_secs(1); // a certificate is valid throughout its last second
        let changes = self.chain.chunks(1).flat_map(|certificate| match parse_info(certificate) {
            Ok(info) => [info.not_before, info.not_after.saturating_add(second)],
            Err(_unreadable) => [now.saturating_add(second); 2],
        });
        let until = changes.filter(|at| *at > now).min().unwrap_or(Duration::MAX);
        *last = Some(Verdict { roots: Arc::clone(roots), until, result });
        result
    }
}

/// Verifies the signature of the handshake, and leaves the chain to [`ClientChain::check`].
#[derive(Debug)]
struct SignatureOnlyVerifier(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for SignatureOnlyVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Authority, BACKDATE, Scope};
    use crate::certificate::parse_chain;

    #[test]
    fn a_verdict_ends_with_the_validity_and_with_the_roots() {
        let (now, day) = (Duration::from_secs(1_800_000_000), Duration::from_hours(24));
        let [own, other] = [(); 2].map(|()| Authority::new("CA", Scope::Everything, now).unwrap());
        let read = |ca: &Authority| Arc::new(ClientRoots::from_pem(&ca.certificate).unwrap());
        let (roots, second) = (read(&own), Duration::from_secs(1));
        let issued = own.issue(&["client"], day, now).unwrap();
        let chain = ClientChain::new("s".to_owned(), parse_chain(issued.chain.as_bytes()).unwrap());
        assert_eq!(chain.check(&roots, now - BACKDATE - second), Err(ClientCertError::NotValidYet));
        assert_eq!(chain.check(&roots, now), Ok(()));
        assert_eq!(chain.check(&read(&other), now), Err(ClientCertError::UntrustedCa));
        assert_eq!(chain.check(&roots, now + day), Ok(()));
        assert_eq!(chain.check(&roots, now + day + second), Err(ClientCertError::Expired));
    }
}
