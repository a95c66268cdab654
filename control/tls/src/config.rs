//! Configurations of rustls for each kind of connection.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

use crate::certificate::Certificate;
use crate::challenges::ACME_TLS;
use crate::client_roots::ClientRoots;
use crate::crypto::provider;
use crate::error::TlsError;
use crate::names::Names;
use crate::tickets::Tickets;
use crate::verify::Verifier;

/// ALPN of HTTP/2.
pub const H2: &[u8] = b"h2";
/// ALPN of HTTP/3.
pub const H3: &[u8] = b"h3";
/// ALPN of HTTP/1.1.
pub const HTTP11: &[u8] = b"http/1.1";
/// ALPN of HTTP/1.0. A server that lacks it fails the handshake of a client that offers nothing else.
pub const HTTP10: &[u8] = b"http/1.0";

static BOTH: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];
static NEWEST: &[&SupportedProtocolVersion] = &[&TLS13];

/// The oldest version of TLS that is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Least {
    /// TLS 1.2 and 1.3.
    Tls12,
    /// Only TLS 1.3.
    Tls13,
}

impl Least {
    fn versions(self) -> &'static [&'static SupportedProtocolVersion] {
        match self {
            Self::Tls12 => BOTH,
            Self::Tls13 => NEWEST,
        }
    }
}

/// For clients of any kind, who get the certificate of the name that they ask for.
///
/// # Errors
/// If rustls does not support the versions.
pub fn for_clients(
    names: Arc<Names>,
    tickets: Arc<Tickets>,
    least: Least,
) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(least.versions())?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(names);
    config.alpn_protocols = vec![H2.to_vec(), HTTP11.to_vec(), HTTP10.to_vec(), ACME_TLS.to_vec()];
    config.ticketer = tickets;
    // Tickets resume sessions everywhere. A table of them would be a lock that all cores share.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// For the clients of a site that requires a certificate from `roots`. Sessions do not resume.
pub(crate) fn for_clients_of(
    roots: &ClientRoots,
    usual: &ServerConfig,
    least: Least,
) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(usual.crypto_provider()));
    let builder = builder.with_protocol_versions(least.versions())?;
    let builder = builder.with_client_cert_verifier(roots.request_certificate());
    let mut config = builder.with_cert_resolver(Arc::clone(&usual.cert_resolver));
    config.alpn_protocols.clone_from(&usual.alpn_protocols);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// For connections to an origin. One of `roots` must have signed its certificate, or be its certificate.
///
/// # Errors
/// If no certificate can be checked with `roots`.
pub fn for_origins(
    roots: Arc<RootCertStore>,
    own: Option<&Certificate>,
    http2: bool,
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(Least::Tls12.versions())?;
    let verifier = Arc::new(Verifier::new(roots)?);
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match own {
        None => builder.with_no_client_auth(),
        Some(own) => builder.with_client_cert_resolver(Arc::new(Own::of(own))),
    };
    config.alpn_protocols =
        if http2 { vec![H2.to_vec(), HTTP11.to_vec()] } else { vec![HTTP11.to_vec()] };
    Ok(config)
}

/// For connections that other nodes open: they must show a certificate of `authority`.
///
/// # Errors
/// If the authority cannot be used.
pub fn for_nodes(
    own: &Certificate,
    authority: Arc<RootCertStore>,
) -> Result<ServerConfig, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(authority, provider()).build()?;
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(Least::Tls13.versions())?;
    Ok(builder.with_client_cert_verifier(verifier).with_cert_resolver(Arc::new(Own::of(own))))
}

/// For connections that nodes and programs open. A certificate of another authority than `authority` ends the
/// handshake. Programs with a token have none and get in as well: the service decides what they may do.
///
/// Sessions do not resume: each handshake checks the certificates again, and nodes stay connected.
///
/// # Errors
/// If the authority cannot be used.
pub fn for_nodes_and_programs(
    own: &Certificate,
    authority: Arc<RootCertStore>,
) -> Result<ServerConfig, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(authority, provider());
    let verifier = verifier.allow_unauthenticated().build()?;
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(Least::Tls13.versions())?;
    let builder = builder.with_client_cert_verifier(verifier);
    let mut config = builder.with_cert_resolver(Arc::new(Own::of(own)));
    config.alpn_protocols = vec![H2.to_vec(), HTTP11.to_vec(), HTTP10.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// For connections to other nodes.
///
/// # Errors
/// If rustls does not support the version.
pub fn to_nodes(
    own: &Certificate,
    authority: Arc<RootCertStore>,
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(Least::Tls13.versions())?;
    let builder = builder.with_root_certificates(authority);
    let mut config = builder.with_client_cert_resolver(Arc::new(Own::of(own)));
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// One certificate for every connection.
#[derive(Debug)]
struct Own(Arc<rustls::sign::CertifiedKey>);

impl Own {
    fn of(certificate: &Certificate) -> Self {
        Self(Arc::clone(&certificate.certified))
    }
}

impl rustls::server::ResolvesServerCert for Own {
    fn resolve(
        &self,
        _: rustls::server::ClientHello<'_>,
    ) -> Option<Arc<rustls::sign::CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

impl rustls::client::ResolvesClientCert for Own {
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
