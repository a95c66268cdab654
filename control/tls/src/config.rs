//! Configurations of rustls for each kind of connection.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

use crate::cert_resolver::CertResolver;
use crate::certificate::Certificate;
use crate::challenges::ACME_TLS;
use crate::client_roots::ClientRoots;
use crate::crypto::provider;
use crate::error::TlsError;
use crate::tickets::Ticketer;
use crate::verify::OriginVerifier;

/// ALPN of HTTP/2.
pub const H2: &[u8] = b"h2";
/// ALPN of HTTP/3.
pub const H3: &[u8] = b"h3";
/// ALPN of HTTP/1.1.
pub const HTTP11: &[u8] = b"http/1.1";
/// ALPN of HTTP/1.0. A server that lacks it fails the handshake of a client that offers nothing else.
pub const HTTP10: &[u8] = b"http/1.0";

static TLS12_AND_13: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];
static TLS13_ONLY: &[&SupportedProtocolVersion] = &[&TLS13];

/// The oldest version of TLS that is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinTlsVersion {
    /// TLS 1.2 and 1.3.
    Tls12,
    /// Only TLS 1.3.
    Tls13,
}

impl MinTlsVersion {
    fn versions(self) -> &'static [&'static SupportedProtocolVersion] {
        match self {
            Self::Tls12 => TLS12_AND_13,
            Self::Tls13 => TLS13_ONLY,
        }
    }
}

/// The server configuration for clients. The certificate is selected by SNI.
///
/// # Errors
/// If rustls does not support the versions.
pub fn for_clients(
    names: Arc<CertResolver>,
    tickets: Arc<Ticketer>,
    min_version: MinTlsVersion,
) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(min_version.versions())?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(names);
    config.alpn_protocols = vec![H2.to_vec(), HTTP11.to_vec(), HTTP10.to_vec(), ACME_TLS.to_vec()];
    config.ticketer = tickets;
    // Tickets resume sessions everywhere. A session cache would be a lock that all cores share.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// The server configuration for a site that requires a client certificate from `roots`. Sessions do
/// not resume.
pub(crate) fn for_mtls_clients(
    roots: &ClientRoots,
    base: &ServerConfig,
    min_version: MinTlsVersion,
) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(base.crypto_provider()));
    let builder = builder.with_protocol_versions(min_version.versions())?;
    let builder = builder.with_client_cert_verifier(roots.handshake_verifier());
    let mut config = builder.with_cert_resolver(Arc::clone(&base.cert_resolver));
    config.alpn_protocols.clone_from(&base.alpn_protocols);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The client configuration for connections to an origin. The origin's certificate must be signed
/// by one of `roots`, or be one of them.
///
/// # Errors
/// If no verifier can be built from `roots`.
pub fn for_origins(
    roots: Arc<RootCertStore>,
    identity: Option<&Certificate>,
    http2: bool,
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(MinTlsVersion::Tls12.versions())?;
    let verifier = Arc::new(OriginVerifier::new(roots)?);
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertResolver::new(identity)))
        }
    };
    config.alpn_protocols =
        if http2 { vec![H2.to_vec(), HTTP11.to_vec()] } else { vec![HTTP11.to_vec()] };
    Ok(config)
}

/// The server configuration for nodes and API clients. A certificate that `ca` did not issue fails
/// the handshake. Clients with a token need no certificate: the service authorizes them.
///
/// Sessions do not resume: each handshake checks the certificates again, and nodes stay connected.
///
/// # Errors
/// If the CA cannot be used.
pub fn api_server_config(
    identity: &Certificate,
    ca: Arc<RootCertStore>,
) -> Result<ServerConfig, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(ca, provider());
    let verifier = verifier.allow_unauthenticated().build()?;
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(MinTlsVersion::Tls13.versions())?;
    let builder = builder.with_client_cert_verifier(verifier);
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertResolver::new(identity)));
    config.alpn_protocols = vec![H2.to_vec(), HTTP11.to_vec(), HTTP10.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The client configuration for connections to other nodes.
///
/// # Errors
/// If rustls does not support the version.
pub fn node_client_config(
    identity: &Certificate,
    ca: Arc<RootCertStore>,
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(MinTlsVersion::Tls13.versions())?;
    let builder = builder.with_root_certificates(ca);
    let mut config = builder.with_client_cert_resolver(Arc::new(SingleCertResolver::new(identity)));
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// One certificate for every connection.
#[derive(Debug)]
struct SingleCertResolver(Arc<rustls::sign::CertifiedKey>);

impl SingleCertResolver {
    fn new(certificate: &Certificate) -> Self {
        Self(Arc::clone(&certificate.certified))
    }
}

impl rustls::server::ResolvesServerCert for SingleCertResolver {
    fn resolve(
        &self,
        _: rustls::server::ClientHello<'_>,
    ) -> Option<Arc<rustls::sign::CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

impl rustls::client::ResolvesClientCert for SingleCertResolver {
    fn resolve(
        &self,
        _hints: &[&[u8]],
        _schemes: &[rustls::SignatureScheme],
    ) -> Option<Arc<rustls::sign::CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
