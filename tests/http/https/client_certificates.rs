//! Sites that require client certificates.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::Method;
use meridian_config::edge::client_certificates::ClientCertificates;
use meridian_config::edge::{Edge, Site};
use meridian_config::tls::ClearText;
use meridian_control_tls::authority::{Authority, IssuedCertificate, Scope};
use meridian_control_tls::certificate::parse_chain;
use meridian_control_tls::config::{H2, HTTP11};
use meridian_control_tls::roots;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::cluster::address;
use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::http3::Http3;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::tls::{client_config, root_pem, tls_handshake};
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SignatureScheme, SupportedProtocolVersion};
use tokio::net::TcpStream;

const STAFF: &str = "staff.example";
const PUBLIC: &str = "www.example";
const DAY: Duration = Duration::from_secs(86_400);

fn read_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

fn create_ca(name: &str) -> Authority {
    Authority::new(name, Scope::Everything, read_clock()).unwrap()
}

fn issue(ca: &Authority) -> IssuedCertificate {
    ca.issue(&["client"], DAY, read_clock()).unwrap()
}

/// Adds the site `staff` with the roots `pem` next to the default site.
fn add_staff(edge: &mut Edge, pem: &str) {
    edge.site.push(Site {
        name: "staff".parse().unwrap(),
        hosts: vec![STAFF.parse().unwrap()],
        default: false,
        client_certificates: Some(ClientCertificates { roots: None, roots_pem: Some(pem.into()) }),
        ..edge.site[0].clone()
    });
}

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("secret").header("cache-control", "max-age=3600"));
    origin
}

/// One certificate covers both sites, so that a browser would use one connection for them.
async fn start_edge(
    origin: &ScriptedOrigin,
    ca: &Authority,
    change: impl FnOnce(&mut Edge),
) -> EdgeProcess {
    EdgeProcess::with_http3(&origin.address(), &[&[STAFF, PUBLIC]], |edge| {
        add_staff(edge, &ca.certificate);
        change(edge);
    })
    .await
}

/// A client's certificate. Without one, the client fails the test if it is asked.
#[derive(Debug)]
struct Shown(Option<Arc<CertifiedKey>>);

impl ResolvesClientCert for Shown {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        assert!(self.0.is_some(), "a browser would prompt its user");
        self.0.clone()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn configure_client(
    version: &'static SupportedProtocolVersion,
    protocol: &[u8],
    identity: Option<&IssuedCertificate>,
) -> Arc<ClientConfig> {
    let builder =
        ClientConfig::builder_with_provider(Arc::clone(client_config(&[]).crypto_provider()));
    let builder = builder.with_protocol_versions(&[version]).unwrap();
    let builder = builder.with_root_certificates(roots::from_pem(root_pem().as_bytes()).unwrap());
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    if let Some(IssuedCertificate { chain, key }) = identity {
        let key = any_supported_type(&PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap());
        let shown = CertifiedKey::new(parse_chain(chain.as_bytes()).unwrap(), key.unwrap());
        config.client_auth_cert_resolver = Arc::new(Shown(Some(Arc::new(shown))));
    }
    Arc::new(config)
}

/// A connection with the SNI `name`, for requests to `host`. `None`: the handshake failed.
async fn connect(
    edge: &EdgeProcess,
    name: &str,
    host: &str,
    config: &Arc<ClientConfig>,
) -> Option<Client> {
    let stream = TcpStream::connect(address(edge.https())).await.unwrap();
    let stream = tls_handshake(stream, name, Arc::clone(config)).await.ok()?;
    if config.alpn_protocols == [H2] {
        Client::http2_over("https", host, stream).await.ok()
    } else {
        Client::http1_over("https", host, stream).await.ok()
    }
}

async fn request_staff(edge: &EdgeProcess, config: &Arc<ClientConfig>) -> Reply {
    connect(edge, STAFF, STAFF, config).await.unwrap().get_path("/a").await
}

#[track_caller]
fn assert_refused(reply: &Reply, status: u16, why: &str) {
    assert!(reply.status == status && reply.text().contains(why), "{why}: {reply:?}");
}

async fn reload(edge: &EdgeProcess, change: impl FnOnce(&mut Edge)) -> Reply {
    let file = edge.home().join("edge.toml");
    let mut config: Edge = toml::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
    change(&mut config);
    fs::write(file, toml::to_string(&config).unwrap()).unwrap();
    Client::request(Method::POST, &format!("{}/v1/reload", edge.admin()), &[], "".into()).await
}

#[tokio::test]
async fn only_a_valid_certificate_gets_a_miss_or_a_hit() {
    let (origin, ca) = (start_origin().await, create_ca("staff"));
    let edge = start_edge(&origin, &ca, |_| {}).await;
    let (valid, other) = (issue(&ca), issue(&create_ca("other")));
    let expired = ca.issue(&["client"], DAY, read_clock() - DAY * 2).unwrap();
    let without_key = IssuedCertificate { key: other.key.clone(), ..valid.clone() };
    for (version, protocol) in [(&TLS13, HTTP11), (&TLS13, H2), (&TLS12, HTTP11), (&TLS12, H2)] {
        let rows = [
            (None, "requires a client certificate"),
            (Some(&other), "not from a CA that this site trusts"),
            (Some(&expired), "has expired"),
        ];
        for (identity, why) in rows {
            let config = configure_client(version, protocol, identity);
            assert_refused(&request_staff(&edge, &config).await, 403, why);
        }
        let config = configure_client(version, protocol, Some(&without_key));
        if let Some(mut client) = connect(&edge, STAFF, STAFF, &config).await {
            client.send(get("/a")).await.unwrap_err(); // TLS 1.3 fails after the client's handshake
        }
        let reply = request_staff(&edge, &configure_client(version, protocol, Some(&valid))).await;
        assert_eq!((reply.text(), reply.header("alt-svc")), ("secret", None));
    }
    assert_eq!(origin.count("/a"), 1, "the later rounds ran against a cached response");
}

#[tokio::test]
async fn other_connections_are_not_asked_and_do_not_reach_the_site() {
    let (origin, ca) = (start_origin().await, create_ca("staff"));
    let edge = start_edge(&origin, &ca, |_| {}).await;
    for protocol in [HTTP11, H2] {
        let mut config = client_config(&[protocol]);
        config.client_auth_cert_resolver = Arc::new(Shown(None));
        let config = Arc::new(config);
        let reply = connect(&edge, PUBLIC, PUBLIC, &config).await.unwrap().get_path("/a").await;
        assert!(reply.status == 200 && reply.header("alt-svc").is_some(), "{reply:?}");
        let reply = connect(&edge, PUBLIC, STAFF, &config).await.unwrap().get_path("/a").await;
        assert_refused(&reply, 421, "client certificate");
    }
    let reply = Http3::connect(edge.https(), STAFF).await.unwrap().send(get("/a")).await.unwrap();
    assert_refused(&reply, 421, "client certificate");
    let url = format!("{}/a", edge.url());
    assert_refused(&Client::get_with(&url, &[("host", STAFF)]).await, 403, "use HTTPS");
    reload(&edge, |edge| edge.site[1].https = ClearText::Redirect).await;
    assert_eq!(Client::get_with(&url, &[("host", STAFF)]).await.status, 308);
    // The certificate of a proxy says nothing about its clients.
    let proxies = vec!["127.0.0.1".parse().unwrap()];
    reload(&edge, |edge| edge.accept.trusted_proxies = proxies.into()).await;
    let config = configure_client(&TLS13, HTTP11, Some(&issue(&ca)));
    assert_refused(&request_staff(&edge, &config).await, 403, "proxy");
    assert_eq!(origin.count("/a"), 1, "only for the public site");
}

#[tokio::test]
async fn changes_apply_to_open_connections_and_earlier_sessions() {
    let (origin, old, new) = (start_origin().await, create_ca("old"), create_ca("new"));
    let edge = start_edge(&origin, &old, |edge| edge.site[1].client_certificates = None).await;
    let set_roots = |pem: &str| {
        let table = ClientCertificates { roots: None, roots_pem: Some(pem.to_owned()) };
        reload(&edge, |edge| edge.site[1].client_certificates = Some(table))
    };
    // One configuration, so that each connection offers the session of an earlier one.
    let config = configure_client(&TLS13, H2, Some(&issue(&old)));
    let mut never_asked = connect(&edge, STAFF, STAFF, &config).await.unwrap();
    assert_eq!(never_asked.get_path("/a").await.status, 200);
    assert_eq!(set_roots(&old.certificate).await.status, 200);
    assert_refused(&never_asked.get_path("/a").await, 421, "client certificate");
    let mut open = connect(&edge, STAFF, STAFF, &config).await.unwrap();
    assert_eq!(open.get_path("/a").await.status, 200);

    assert_eq!(set_roots(&new.certificate).await.status, 200);
    assert_refused(&open.get_path("/a").await, 403, "not from a CA");
    assert_refused(&request_staff(&edge, &config).await, 403, "not from a CA");
    let damaged = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";
    assert_refused(&set_roots(damaged).await, 422, "client_certificates");
    assert_refused(&open.get_path("/a").await, 403, "not from a CA");
    assert_eq!(set_roots(&format!("{}{}", new.certificate, old.certificate)).await.status, 200);
    assert_eq!(open.get_path("/a").await.status, 200);
}

#[tokio::test]
async fn a_shield_serves_its_children_and_checks_its_own_clients() {
    let (origin, ca, home) =
        (start_origin().await, create_ca("staff"), tempfile::tempdir().unwrap());
    let secret = home.path().join("secret");
    fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
    let shield = EdgeProcess::with_protocol(ClientProtocol::ClearText, &origin.address(), |edge| {
        add_staff(edge, &ca.certificate);
        edge.name = "iad-1".parse().unwrap();
        edge.shield = Some(toml::from_str(&format!("secret_file = {secret:?}")).unwrap());
    })
    .await;
    let child = start_edge(&origin, &ca, |edge| {
        let table = format!("nodes = ['iad-1']\nsecret_file = {secret:?}");
        edge.shield = Some(toml::from_str(&table).unwrap());
        let at = shield.url().trim_start_matches("http://");
        edge.peers.insert("iad-1".parse().unwrap(), at.parse().unwrap());
        edge.origin.push(toml::from_str("name = 'iad-1'").unwrap());
    })
    .await;
    let reply = request_staff(&child, &configure_client(&TLS13, H2, Some(&issue(&ca)))).await;
    assert!(reply.text() == "secret" && reply.cache_status().contains("iad-1"), "{reply:?}");
    let headers = [("host", STAFF), ("meridian-site", "staff")];
    let reply = Client::get_with(&format!("{}/a", shield.url()), &headers).await;
    assert_refused(&reply, 403, "client certificate");
}

#[tokio::test]
async fn only_the_function_of_the_site_itself_reaches_it() {
    let (origin, ca, home) =
        (start_origin().await, create_ca("staff"), tempfile::tempdir().unwrap());
    let file = home.path().join("f.js");
    let code = format!("export default {{ fetch: () => fetch('https://{STAFF}/a') }};");
    fs::write(&file, code).unwrap();
    let edge = start_edge(&origin, &ca, |edge| {
        for site in &mut edge.site {
            site.function = Some(toml::from_str(&format!("file = {file:?}")).unwrap());
        }
    })
    .await;
    let config = configure_client(&TLS13, H2, Some(&issue(&ca)));
    assert_eq!(request_staff(&edge, &config).await.text(), "secret");
    let reply = connect(&edge, STAFF, PUBLIC, &config).await.unwrap().get_path("/a").await;
    assert_refused(&reply, 403, "function of another site");
}
