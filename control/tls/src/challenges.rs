//! TLS-ALPN-01 challenges (RFC 8737): the CA is served a certificate that contains only the
//! challenge response. Other clients never get that certificate.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{CertificateParams, CustomExtension, DistinguishedName};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;

use crate::authority::new_key;
use crate::error::TlsError;
use crate::site_tls::AcmeChallenge;

/// The ALPN protocol of TLS-ALPN-01.
pub const ACME_TLS: &[u8] = b"acme-tls/1";

/// The digests of the key authorizations, by host.
#[derive(Debug, Default)]
pub struct AlpnChallenges(ArcSwap<HashMap<String, Vec<u8>>>);

impl AlpnChallenges {
    /// Replaces the challenges. Those of other types than TLS-ALPN-01 are ignored.
    pub(crate) fn replace<'p>(&self, proofs: impl Iterator<Item = &'p AcmeChallenge>) {
        let digests = proofs.filter_map(|proof| {
            let expected = digest(&SHA256, proof.answer.as_bytes());
            Some((proof.host.clone()?, expected.as_ref().to_vec()))
        });
        self.0.store(Arc::new(digests.collect()));
    }

    /// The challenge certificate for `host`.
    pub(crate) fn certificate(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let host = host.to_ascii_lowercase();
        build_certificate(&host, self.0.load().get(&host)?).ok()
    }
}

fn build_certificate(host: &str, expected: &[u8]) -> Result<Arc<CertifiedKey>, TlsError> {
    let mut params = CertificateParams::new(vec![host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(expected)];
    let key = new_key()?;
    let certificate = params.self_signed(&key)?.der().clone();
    let key = any_supported_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
    // The key matches the certificate. rustls could not check that: it rejects the ACME extension.
    Ok(Arc::new(CertifiedKey::new(vec![certificate], key)))
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::{FromDer, X509Certificate};

    use super::*;
    use crate::certificate::parse_info;

    #[test]
    fn a_ca_sees_what_it_expects_and_only_for_its_host() {
        let proof = |host: Option<&str>| {
            let (site, answer) = ("shop".to_owned(), "token.thumbprint".to_owned());
            AcmeChallenge { site, answer, host: host.map(str::to_owned), txt_name: None }
        };
        let challenges = AlpnChallenges::default();
        challenges.replace([proof(None), proof(Some("shop.example"))].iter());
        let shown = challenges.certificate("Shop.example").unwrap();
        assert_eq!(parse_info(&shown.cert).unwrap().names, ["shop.example"]);
        let (_, parsed) = X509Certificate::from_der(&shown.cert[0]).unwrap();
        let mut critical = parsed.extensions().iter().filter(|one| one.critical);
        let said = critical.find(|one| one.oid.to_id_string() == "1.3.6.1.5.5.7.1.31").unwrap();
        let expected = digest(&SHA256, b"token.thumbprint");
        assert_eq!(said.value, [&[4, 32], expected.as_ref()].concat());
        assert!(challenges.certificate("www.shop.example").is_none());
        challenges.replace([].iter());
        assert!(challenges.certificate("shop.example").is_none());
    }
}
