//! Clients that connect over TLS, make one request and leave.
//!
//! `handshakes ADDRESS PATH CERTIFICATE SECONDS full|resumed` asks the server at `ADDRESS`, whose certificate
//! signs itself, and prints a line of JSON. Each client offers the same to every server: TLS 1.3, one cipher,
//! one curve. With `resumed` all its connections but the first go on with the session of the one before: a
//! server that wants a full handshake instead fails the run.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_tls::roots;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};
use rustls::pki_types::ServerName;
use rustls::version::TLS13;
use rustls::{ClientConfig, HandshakeKind, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

/// Clients at once.
const CLIENTS: usize = 16;
/// The end of every answer.
const BODY: [u8; 1024] = [b'x'; 1024];

pub(crate) async fn run(arguments: &[String]) -> io::Result<()> {
    let [address, path, certificate, seconds, kind] = arguments else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let roots = roots::from_pem(&std::fs::read(certificate)?).map_err(io::Error::other)?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n");
    let time = Duration::from_secs(seconds.parse().map_err(io::Error::other)?);
    let began = Instant::now();
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let connector = TlsConnector::from(Arc::new(settings(&roots, kind == "resumed")?));
        let (address, request, resumes) = (address.clone(), request.clone(), kind == "resumed");
        clients.spawn(async move {
            let mut requests = 0_u64;
            while began.elapsed() < time {
                let kind = ask(&connector, &address, request.as_bytes()).await?;
                if (kind == HandshakeKind::Resumed) != (resumes && requests > 0) {
                    return Err(io::Error::other(format!("handshake {requests} was {kind:?}")));
                }
                requests += 1;
            }
            Ok(requests)
        });
    }
    let mut requests = 0;
    while let Some(client) = clients.join_next().await {
        requests += client??;
    }
    let seconds = began.elapsed().as_secs_f64();
    writeln!(io::stdout(), r#"{{"requests": {requests}, "seconds": {seconds:.3}}}"#)
}

/// What one client offers.
fn settings(roots: &Arc<RootCertStore>, resumes: bool) -> io::Result<ClientConfig> {
    let provider = CryptoProvider {
        cipher_suites: vec![cipher_suite::TLS13_AES_128_GCM_SHA256],
        kx_groups: vec![kx_group::X25519],
        ..default_provider()
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_protocol_versions(&[&TLS13]).map_err(io::Error::other)?;
    let mut config = builder.with_root_certificates(Arc::clone(roots)).with_no_client_auth();
    if !resumes {
        config.resumption = Resumption::disabled();
    }
    Ok(config)
}

/// One connection with one request.
async fn ask(connector: &TlsConnector, address: &str, request: &[u8]) -> io::Result<HandshakeKind> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut stream = connector.connect(name, stream).await?;
    stream.write_all(request).await?;
    stream.flush().await?;
    let mut answer = Vec::with_capacity(4096);
    while !answer.ends_with(&BODY) {
        if stream.read_buf(&mut answer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    if !answer.starts_with(b"HTTP/1.1 200") {
        return Err(io::Error::other("the answer is no 200"));
    }
    let kind = stream.get_ref().1.handshake_kind();
    stream.shutdown().await?;
    kind.ok_or_else(|| io::Error::other("the handshake has not ended"))
}
