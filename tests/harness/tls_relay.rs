//! TLS before any test server: a relay that accepts TLS and passes the bytes on in clear text, and the
//! authority that signs its certificate. HTTP/2 becomes HTTP/1.1 on the way.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::header::HOST;
use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use meridian_config::edge::origin_tls::OriginTls;
use meridian_control_tls::authority::{Authority, IssuedCertificate, Scope};
use meridian_control_tls::roots;
use tempfile::TempDir;
use tokio::io::{AsyncWriteExt, copy, copy_bidirectional, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{HandshakeKind, ServerConfig};

/// Why a request was not passed on.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Lifetime of certificates.
const DAY: Duration = Duration::from_secs(86_400);

/// A CA, with a directory for its files.
#[derive(Debug)]
pub struct TestAuthority {
    authority: Authority,
    home: TempDir,
}

impl TestAuthority {
    /// Creates a CA with a unique name.
    pub fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let name = home.path().display().to_string(); // one of its own
        let authority = Authority::new(&name, Scope::Everything, now()).unwrap();
        std::fs::write(home.path().join("ca.pem"), &authority.certificate).unwrap();
        Self { authority, home }
    }

    /// The origin TLS settings of an edge that trusts only this CA.
    pub fn origin_tls(&self) -> OriginTls {
        OriginTls { roots: self.home.path().join("ca.pem"), ..OriginTls::default() }
    }

    /// Writes a certificate for `name` to the files `NAME.pem` and `NAME.key`. Returns their path
    /// without the extension.
    pub fn save_identity(&self, name: &str) -> PathBuf {
        let made = self.authority.issue(&[name], DAY, now()).unwrap();
        let base = self.home.path().join(name);
        std::fs::write(base.with_extension("pem"), made.chain).unwrap();
        let key = base.with_extension("key");
        std::fs::write(&key, made.key).unwrap();
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
        base
    }

    /// A server with a certificate for `name`.
    pub fn server(&self, name: &str) -> ServerConfig {
        shown(&self.authority.issue(&[name], DAY, now()).unwrap())
    }

    /// A server whose certificate has expired.
    pub fn expired_server(&self, name: &str) -> ServerConfig {
        shown(&self.authority.issue(&[name], DAY, now() - 9 * DAY).unwrap())
    }

    /// A server that requires a client certificate from this CA.
    pub fn mtls_server(&self, name: &str) -> ServerConfig {
        let own = self.authority.issue(&[name], DAY, now()).unwrap();
        let ca = roots::from_pem(self.authority.certificate.as_bytes()).unwrap();
        let verifier =
            WebPkiClientVerifier::builder_with_provider(ca, Arc::new(default_provider()));
        build_server(&own, verifier.build().unwrap())
    }
}

impl Default for TestAuthority {
    fn default() -> Self {
        Self::new()
    }
}

/// Shows the same certificate for every name.
fn shown(made: &IssuedCertificate) -> ServerConfig {
    build_server(made, WebPkiClientVerifier::no_client_auth())
}

fn build_server(made: &IssuedCertificate, clients: Arc<dyn ClientCertVerifier>) -> ServerConfig {
    let chain = CertificateDer::pem_slice_iter(made.chain.as_bytes());
    let key = PrivateKeyDer::from_pem_slice(made.key.as_bytes()).unwrap();
    let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().unwrap().with_client_cert_verifier(clients);
    builder.with_single_cert(chain.collect::<Result<_, _>>().unwrap(), key).unwrap()
}

/// Certificates are checked by the real clock.
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

/// How the relay closes a connection that its server has closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseMode {
    /// With `close_notify`, as TLS requires.
    Clean,
    /// Closes only the TCP connection, without `close_notify`.
    Abrupt,
}

/// A TLS-terminating relay on a free local port; it stops when dropped.
#[derive(Debug)]
pub struct TlsRelay {
    address: SocketAddr,
    handshakes: Arc<[AtomicUsize; 2]>,
    _serving: JoinSet<()>,
}

impl TlsRelay {
    /// Starts a relay in front of the server at `target` (`host:port`).
    pub async fn in_front_of(target: &str, config: ServerConfig, ending: CloseMode) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let handshakes = Arc::<[AtomicUsize; 2]>::default();
        let (counts, target) = (Arc::clone(&handshakes), target.to_owned());
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            let mut open = JoinSet::new();
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                let (acceptor, target) = (acceptor.clone(), target.clone());
                open.spawn(relay(stream, acceptor, target, ending, Arc::clone(&counts)));
                while open.try_join_next().is_some() {}
            }
        });
        Self { address, handshakes, _serving: serving }
    }

    /// Its address, `host:port`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// The number of full handshakes, and that of resumed sessions.
    pub fn handshakes(&self) -> [usize; 2] {
        self.handshakes.each_ref().map(|count| count.load(Ordering::Relaxed))
    }
}

/// Offers HTTP/2 as well.
pub fn with_http2(mut server: ServerConfig) -> ServerConfig {
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    server
}

/// Passes a request on, over a connection of its own.
async fn pass(target: String, request: Request<Incoming>) -> Result<Response<Incoming>, Failure> {
    let stream = TcpStream::connect(&target).await?;
    stream.set_nodelay(true)?;
    // The limits of the edge are under test, not those of the relay.
    let handshake = http1::Builder::new().max_headers(2_048).handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await?;
    #[expect(clippy::disallowed_methods, reason = "ends with the response, which is polled")]
    tokio::spawn(connection);
    let (mut head, body) = request.into_parts();
    if let Some(authority) = head.uri.authority() {
        head.headers.insert(HOST, authority.as_str().parse()?);
    }
    head.uri = head.uri.path_and_query().map_or("/", |path| path.as_str()).parse()?;
    head.version = Version::HTTP_11;
    Ok(sender.send_request(Request::from_parts(head, body)).await?)
}

async fn relay(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    target: String,
    ending: CloseMode,
    counts: Arc<[AtomicUsize; 2]>,
) {
    stream.set_nodelay(true).unwrap();
    let Ok(mut near) = acceptor.accept(stream).await else { return };
    let [full, resumed] = &*counts;
    let is_resumed = near.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
    let count = if is_resumed { resumed } else { full };
    count.fetch_add(1, Ordering::Relaxed);
    if near.get_ref().1.alpn_protocol() == Some(b"h2") {
        let service = service_fn(move |request| pass(target.clone(), request));
        let serving = http2::Builder::new(TokioExecutor::new());
        drop(serving.serve_connection(TokioIo::new(near), service).await);
        return;
    }
    let Ok(mut far) = TcpStream::connect(&target).await else { return };
    far.set_nodelay(true).unwrap();
    // Either side may break a connection on purpose.
    if ending == CloseMode::Clean {
        drop(copy_bidirectional(&mut near, &mut far).await);
        return;
    }
    let (mut from_near, mut to_near) = split(near);
    let (mut from_far, mut to_far) = far.split();
    tokio::select! {
        _ = copy(&mut from_far, &mut to_near) => drop(to_near.flush().await),
        () = async {
            drop(copy(&mut from_near, &mut to_far).await);
            std::future::pending().await
        } => {}
    }
}
