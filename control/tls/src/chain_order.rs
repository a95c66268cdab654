//! Sorts a certificate chain for TLS. Some CAs deliver theirs with the root first.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::error::TlsError;

/// The indexes of `chain`, starting with the certificate of `public_key`, each followed by its issuer.
/// Unrelated certificates come last. If no leaf has the key, the order stays.
pub(crate) fn find_order(
    chain: &[CertificateDer<'_>],
    public_key: &[u8],
) -> Result<Vec<usize>, TlsError> {
    let mut rest = Vec::new();
    for (index, der) in chain.iter().enumerate() {
        // Otherwise only clients would notice an intermediate certificate that has lost a line.
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| {
            TlsError::Certificate { number: index + 1, reason: error.to_string() }
        })?;
        rest.push((index, parsed));
    }
    let mut next = rest.iter().position(|(index, own)| {
        own.public_key().raw == public_key
            && !rest.iter().any(|(at, other)| at != index && is_issuer(own, other))
    });
    let mut order = Vec::new();
    while let Some(position) = next {
        let (index, last) = rest.remove(position);
        order.push(index);
        next = rest.iter().position(|(_, other)| is_issuer(other, &last));
    }
    order.extend(rest.iter().map(|(index, _)| index));
    Ok(order)
}

/// The intermediate certificate that has issued the first one; of several, the last to expire.
/// Clients may not need those above it: they replace a cross-signed root with their own copy.
pub(crate) fn find_intermediate<'c>(
    chain: &'c [CertificateDer<'static>],
) -> Option<&'c CertificateDer<'static>> {
    let mut parsed =
        chain.iter().filter_map(|der| Some((der, X509Certificate::from_der(der).ok()?.1)));
    let (_, leaf) = parsed.next()?;
    let issuers = parsed.filter(|(_, other)| is_issuer(other, &leaf) && !is_issuer(other, other));
    issuers.max_by_key(|(_, issuer)| issuer.validity().not_after.timestamp()).map(|(der, _)| der)
}

fn is_issuer(issuer: &X509Certificate<'_>, of: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == of.issuer().as_raw()
}
