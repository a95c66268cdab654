//! The client side of TLS, for connections to origins and to nodes.
//!
//! # Invariants
//! - The peer's certificate is always verified; this cannot be disabled.
//! - All connections of a [`Connector`] share a session cache, so most handshakes are resumed.

use std::fmt;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::config::HTTP11;
use crate::error::TlsError;
use crate::handshake::HandshakeError;

/// A TLS connection over `S`.
pub type ClientTlsStream<S> = tokio_rustls::client::TlsStream<S>;

/// Opens TLS connections to one peer. Clones share the session cache.
#[derive(Clone)]
pub struct Connector {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Connector {
    /// Creates a connector for a peer whose certificate has `name`: a host name or an IP address,
    /// without a port.
    ///
    /// # Errors
    /// If `name` is not a valid server name.
    pub fn new(config: ClientConfig, name: &str) -> Result<Self, TlsError> {
        let bare = name.strip_prefix('[').and_then(|inner| inner.strip_suffix(']'));
        let bare = bare.unwrap_or(name).trim_end_matches('.').to_owned();
        let name =
            ServerName::try_from(bare).map_err(|_no_name| TlsError::Name(name.to_owned()))?;
        Ok(Self { config: Arc::new(config), name })
    }

    /// Performs the TLS handshake on `stream`. The caller applies the timeout.
    ///
    /// # Errors
    /// If the peer does not speak TLS, or one side rejects the other.
    pub async fn connect<S>(&self, stream: S) -> Result<ClientTlsStream<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let connecting = TlsConnector::from(Arc::clone(&self.config));
        let connected = connecting.connect(self.name.clone(), stream).await;
        connected.map_err(|error| HandshakeError::from_io(&error))
    }

    /// Like [`Self::connect`], but offers only HTTP/1.1 in ALPN.
    ///
    /// # Errors
    /// Like [`Self::connect`].
    pub async fn connect_http1<S>(&self, stream: S) -> Result<ClientTlsStream<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let connecting = TlsConnector::from(Arc::clone(&self.config));
        let connecting = connecting.with_alpn(vec![HTTP11.to_vec()]);
        let connected = connecting.connect(self.name.clone(), stream).await;
        connected.map_err(|error| HandshakeError::from_io(&error))
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use rustls::ServerConfig;
    use rustls::server::WebPkiClientVerifier;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::authority::{Authority, IssuedCertificate, Scope};
    use crate::certificate::{Certificate, parse_chain, parse_key};
    use crate::config::for_origins;
    use crate::crypto::provider;
    use crate::roots;

    const DAY: Duration = Duration::from_hours(24);
    const HOST: &str = "shop.example";

    #[expect(clippy::disallowed_methods, reason = "rustls checks certificates by the real clock")]
    fn now() -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
    }

    fn read(made: &IssuedCertificate) -> Certificate {
        Certificate::from_pem(made.chain.as_bytes(), made.key.as_bytes()).unwrap()
    }

    /// Shows the same certificate for every name.
    fn server(shown: &IssuedCertificate) -> ServerConfig {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let (chain, key) = (parse_chain(shown.chain.as_bytes()), parse_key(shown.key.as_bytes()));
        builder.with_single_cert(chain.unwrap(), key.unwrap()).unwrap()
    }

    /// What a client that trusts `roots` gets from this server: `hello`, or the error.
    async fn greeted(
        server: ServerConfig,
        roots: &str,
        own: Option<&IssuedCertificate>,
    ) -> Result<String, String> {
        let roots = roots::from_pem(roots.as_bytes()).unwrap();
        let own = own.map(read);
        let config = for_origins(roots, own.as_ref(), false).unwrap();
        let connector = Connector::new(config, HOST).unwrap();
        let (near, far) = duplex(1 << 16);
        let serving = async {
            let mut stream = TlsAcceptor::from(Arc::new(server)).accept(far).await?;
            stream.write_all(b"hello").await?;
            stream.shutdown().await
        };
        let asking = async {
            let mut stream = connector.connect(near).await.map_err(|error| error.to_string())?;
            let mut said = String::new();
            let read = stream.read_to_string(&mut said).await;
            let refused =
                read.map_err(|error| HandshakeError::from_late_alert(&error).unwrap().to_string());
            refused.map(|_length| said)
        };
        tokio::join!(serving, asking).1
    }

    #[tokio::test]
    async fn errors_say_what_to_do() {
        let (now, ours) = (now(), Authority::new("ours", Scope::Everything, now()).unwrap());
        let theirs = Authority::new("theirs", Scope::Everything, now).unwrap();
        let good = ours.issue(&[HOST], DAY, now).unwrap();
        let rows = [
            (good.clone(), Ok("hello")),
            (theirs.issue(&[HOST], DAY, now).unwrap(), Err("add the CA certificate")),
            (ours.issue(&["a.example"], DAY, now).unwrap(), Err("a.example, not for shop.example")),
            (ours.issue(&[HOST], DAY, now - 9 * DAY).unwrap(), Err("expired on 2")),
            (ours.issue(&[HOST], DAY, now + 9 * DAY).unwrap(), Err("valid only from 2")),
        ];
        for (shown, want) in rows {
            let got = greeted(server(&shown), &ours.certificate, None).await;
            match want {
                Ok(text) => assert_eq!(got.as_deref(), Ok(text)),
                Err(part) => {
                    assert!(got.as_ref().is_err_and(|said| said.contains(part)), "{got:?}")
                }
            }
        }
        let asking = || {
            let authority = roots::from_pem(ours.certificate.as_bytes()).unwrap();
            let verifier = WebPkiClientVerifier::builder_with_provider(authority, provider());
            let builder = ServerConfig::builder_with_provider(provider());
            let builder = builder.with_safe_default_protocol_versions().unwrap();
            let chain = parse_chain(good.chain.as_bytes()).unwrap();
            let key = parse_key(good.key.as_bytes()).unwrap();
            builder
                .with_client_cert_verifier(verifier.build().unwrap())
                .with_single_cert(chain, key)
                .unwrap()
        };
        let got = greeted(asking(), &ours.certificate, None).await;
        assert!(got.as_ref().is_err_and(|said| said.contains("`identity`")), "{got:?}");
        let got = greeted(asking(), &ours.certificate, Some(&good)).await;
        assert_eq!(got.as_deref(), Ok("hello"));
    }

    #[tokio::test]
    async fn a_server_without_tls_is_recognized() {
        let ours = Authority::new("ours", Scope::Everything, now()).unwrap();
        let config =
            for_origins(roots::from_pem(ours.certificate.as_bytes()).unwrap(), None, false);
        let connector = Connector::new(config.unwrap(), HOST).unwrap();
        let (near, mut far) = duplex(1 << 16);
        far.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        let error = connector.connect(near).await.unwrap_err().to_string();
        assert!(error.contains("does not speak TLS on this port"), "{error}");
    }

    #[test]
    fn names_are_hosts_or_addresses() {
        let ours = Authority::new("ours", Scope::Everything, now()).unwrap();
        let roots = roots::from_pem(ours.certificate.as_bytes()).unwrap();
        for (name, fits) in [
            (HOST, true),
            ("a.example.", true),
            ("127.0.0.1", true),
            ("[::1]", true),
            ("a b", false),
        ] {
            let config = for_origins(Arc::clone(&roots), None, false).unwrap();
            assert_eq!(Connector::new(config, name).is_ok(), fits, "{name}");
        }
    }
}
