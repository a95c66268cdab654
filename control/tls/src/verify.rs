//! Verifies origin certificates: each must be signed by a CA in `roots`, or be one of those roots.
//!
//! The second case is for self-signed certificates. `openssl req -x509` marks them as CAs, and
//! webpki accepts no CA as a server certificate, even if it is a root.
//!
//! # Invariants
//! - A root that a server presents must name the host and be valid now, like any other certificate.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::certificate::parse_info;
use crate::crypto::provider;
use crate::error::TlsError;

#[derive(Debug)]
pub(crate) struct OriginVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    roots: Arc<RootCertStore>,
}

impl OriginVerifier {
    pub(crate) fn new(roots: Arc<RootCertStore>) -> Result<Self, TlsError> {
        let webpki = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider());
        Ok(Self { webpki: webpki.build()?, roots })
    }

    /// Whether the certificate has the name and the key of a root. The handshake proves that the server has
    /// that key.
    fn is_root(&self, certificate: &CertificateDer<'_>) -> bool {
        let mut store = RootCertStore::empty();
        let is_parsed = store.add(certificate.clone()).is_ok();
        is_parsed && store.roots.iter().all(|anchor| self.roots.roots.contains(anchor))
    }
}

/// Whether the certificate is valid at this time.
fn check_time(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let info = parse_info(std::slice::from_ref(certificate))
        .map_err(|_malformed| CertificateError::BadEncoding)?;
    let unix = |time: Duration| UnixTime::since_unix_epoch(time);
    let time = Duration::from_secs(now.as_secs());
    if time > info.not_after {
        return Err(CertificateError::ExpiredContext {
            time: now,
            not_after: unix(info.not_after),
        }
        .into());
    }
    if time < info.not_before {
        let not_before = unix(info.not_before);
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    Ok(())
}

impl ServerCertVerifier for OriginVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // webpki reports a CA certificate that is used as a leaf as `CertificateError::Other`.
        match self.webpki.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.is_root(end_entity) =>
            {
                check_time(end_entity, now)?;
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa};
    use time::OffsetDateTime;

    use super::*;
    use crate::authority::new_key;
    use crate::roots;

    const NOW: u64 = 1_800_000_000;

    /// As `openssl req -x509` makes it.
    fn self_signed(name: &str) -> rcgen::Certificate {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let at = |days: i64| {
            let seconds = i64::try_from(NOW).unwrap() + days * 86_400;
            OffsetDateTime::from_unix_timestamp(seconds).unwrap()
        };
        (params.not_before, params.not_after) = (at(-1), at(1));
        params.self_signed(&new_key().unwrap()).unwrap()
    }

    #[test]
    fn a_server_may_show_a_root() {
        let (own, other) = (self_signed("dev.example"), self_signed("dev.example"));
        let verifier = OriginVerifier::new(roots::from_pem(own.pem().as_bytes()).unwrap()).unwrap();
        let verify = |shown: &rcgen::Certificate, name: &'static str, days: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW + days * 86_400));
            let name = ServerName::try_from(name).unwrap();
            verifier.verify_server_cert(shown.der(), &[], &name, &[], now)
        };
        assert!(verify(&own, "dev.example", 0).is_ok());
        assert!(verify(&own, "other.example", 0).is_err(), "another name");
        assert!(verify(&own, "dev.example", 2).is_err(), "expired");
        assert!(verify(&other, "dev.example", 0).is_err(), "another key");
    }
}
