//! Connections that ask for the certificate of one name or another.

use meridian_tests::client::{Client, Reply, get};
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::tls::{client_config, tls_handshake};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// Names of a certificate for clients that connect to the address.
pub(crate) const LOCAL: &[&str] = &["127.0.0.1", "localhost"];

/// A connection that asks for the certificate of `name`.
pub(crate) async fn open(
    edge: &EdgeProcess,
    name: &str,
    settings: ClientConfig,
) -> TlsStream<TcpStream> {
    let stream = TcpStream::connect(address(edge.https())).await.unwrap();
    tls_handshake(stream, name, settings).await.unwrap()
}

/// Asks for `path` of `host` over a connection that was opened for it.
pub(crate) async fn ask(edge: &EdgeProcess, host: &str, path: &str) -> Reply {
    let stream = open(edge, host, client_config(&[])).await;
    let mut client = Client::http1_over("https", host, stream).await.unwrap();
    client.send(get(path)).await.unwrap()
}
