//! Several key types for one name, at edges and front doors, and PEM files as people save them.

use std::fs;
use std::sync::Arc;

use meridian_config::tls::CertificateFiles;
use meridian_control_tls::certificate::parse_chain;
use meridian_control_tls::config::{H3, HTTP10};
use meridian_control_tls::roots;
use meridian_tests::client::{Client, get};
use meridian_tests::cluster::address;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::http3::{Http3, endpoint};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::tls::{client_config, root_pem, save_certificate, save_rsa, tls_handshake};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use quinn::crypto::rustls::QuicClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::https::clients::{LOCAL, open};

/// A client that offers only the signature schemes whose names start with `prefix`.
fn offer_schemes(prefix: &str, version: &'static SupportedProtocolVersion) -> ClientConfig {
    let mut provider = CryptoProvider::clone(client_config(&[]).crypto_provider());
    let mut schemes = provider.signature_verification_algorithms.mapping.to_vec();
    schemes.retain(|(scheme, _)| format!("{scheme:?}").starts_with(prefix));
    provider.signature_verification_algorithms.mapping = schemes.leak();
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_protocol_versions(&[version]).unwrap();
    builder
        .with_root_certificates(roots::from_pem(root_pem().as_bytes()).unwrap())
        .with_no_client_auth()
}

/// The server at `url` has an ECDSA certificate and the chain `rsa` for `localhost`.
async fn assert_selects_by_scheme(url: &str, rsa: &[CertificateDer<'static>]) {
    for (prefix, is_rsa) in [("RSA", true), ("ECDSA", false), ("", false)] {
        for version in [&TLS12, &TLS13] {
            let stream = TcpStream::connect(address(url)).await.unwrap();
            let stream = tls_handshake(stream, "localhost", offer_schemes(prefix, version)).await;
            let stream = stream.unwrap();
            let chain = stream.get_ref().1.peer_certificates().unwrap();
            assert_eq!(chain == rsa, is_rsa, "{prefix} {version:?}");
        }
        let mut tls = offer_schemes(prefix, &TLS13);
        tls.alpn_protocols = vec![H3.to_vec()];
        let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let client = endpoint();
        let connecting = client.connect_with(config, address(url).parse().unwrap(), "localhost");
        let identity = connecting.unwrap().await.unwrap().peer_identity().unwrap();
        let chain = identity.downcast::<Vec<CertificateDer<'static>>>().unwrap();
        assert_eq!(chain.as_slice() == rsa, is_rsa, "{prefix} over QUIC");
    }
}

#[tokio::test]
async fn edges_select_the_certificate_by_signature_scheme() {
    let (origin, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let (chain, key) = save_rsa(home.path(), "rsa", LOCAL);
    let rsa = parse_chain(&fs::read(&chain).unwrap()).unwrap();
    let edge = EdgeProcess::with_http3(&origin.address(), &[LOCAL], |edge| {
        edge.certificate.insert(0, CertificateFiles { chain, key });
    })
    .await;
    assert_selects_by_scheme(edge.https(), &rsa).await;
}

#[tokio::test]
async fn front_doors_select_the_certificate_by_signature_scheme() {
    let home = tempfile::tempdir().unwrap();
    let (chain, _key) = save_rsa(home.path(), "rsa", LOCAL);
    save_certificate(home.path(), "ecdsa", LOCAL);
    let ports = [reserve_port(), reserve_port(), reserve_port(), reserve_port()];
    let [listen, admin, tls, replica] = ports.each_ref().map(bound_address);
    let config = format!(
        "name = 'front-1'\nlisten = '{listen}'\nadmin = '{admin}'\nreplicas = ['control-1']\n\
         [peers]\ncontrol-1 = '{replica}'\n[tls]\nlisten = '{tls}'\nhttp3 = true\n\
         [[certificate]]\nchain = 'rsa.pem'\nkey = 'rsa.key'\n\
         [[certificate]]\nchain = 'ecdsa.pem'\nkey = 'ecdsa.key'\n"
    );
    let file = home.path().join("front.toml");
    fs::write(&file, config).unwrap();
    let mut front = Process::start(home.path(), &["front", "--config", file.to_str().unwrap()]);
    eventually("the front door runs", WAIT_TIMEOUT, async || {
        assert!(front.is_running(), "the front door has ended:\n{}", front.stderr());
        Client::try_get(&format!("http://{admin}/healthz")).await.ok()
    })
    .await;
    let rsa = parse_chain(&fs::read(&chain).unwrap()).unwrap();
    assert_selects_by_scheme(&format!("https://{tls}"), &rsa).await;
}

#[tokio::test]
async fn covered_hosts_get_no_421() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let certificates: [&[&str]; 3] =
        [&["a.example", "*.a.example"], &["img.a.example"], &["b.example"]];
    let edge = EdgeProcess::with_http3(&origin.address(), &certificates, |_| {}).await;
    let rows = [
        ("a.example", "img.a.example", 200),
        ("www.a.example", "img.a.example", 200),
        ("img.a.example", "www.a.example", 421),
        ("a.example", "b.example", 421),
    ];
    for (opened, host, status) in rows {
        let stream = open(&edge, opened, client_config(&[])).await;
        let mut client = Client::http1_over("https", host, stream).await.unwrap();
        assert_eq!(client.send(get("/a")).await.unwrap().status, status, "{opened}, {host}");
        let mut client = Http3::connect(edge.https(), opened).await.unwrap();
        client.requests.authority = host.to_owned();
        assert_eq!(client.send(get("/a")).await.unwrap().status, status, "{opened}, {host}");
    }
}

#[tokio::test]
async fn serves_a_chain_from_windows_joined_without_a_newline() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        let CertificateFiles { chain, key } = &edge.certificate[0];
        let leaf = fs::read_to_string(chain).unwrap();
        let joined = format!("\u{feff}{}{}", leaf.trim_end(), root_pem()).replace('\n', "\r\n");
        fs::write(chain, joined).unwrap();
        let text = format!("\u{feff}{}", fs::read_to_string(key).unwrap());
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(key, utf16).unwrap();
    })
    .await;
    let stream = open(&edge, "localhost", client_config(&[])).await;
    assert_eq!(stream.get_ref().1.peer_certificates().unwrap().len(), 2);
}

#[tokio::test]
async fn clients_may_offer_only_http10() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("page"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |_| {}).await;
    let mut stream = open(&edge, "localhost", client_config(&[HTTP10])).await;
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(HTTP10));
    stream.write_all(b"GET /a HTTP/1.0\r\nHost: localhost\r\n\r\n").await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.contains(" 200 OK\r\n") && response.ends_with("page"), "{response}");
}
