//! Clients that move between addresses, at several cores.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::thread;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use meridian_config::tls::{CertificateFiles, Tls};
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, Scope};
use meridian_control_tls::client_tls::ClientTls;
use meridian_control_tls::config::{H3, for_origins};
use meridian_control_tls::roots;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, TransportConfig};
use tokio::runtime::Builder;

use super::*;
use crate::client_body::ClientBody;
use crate::server::service::HttpService;
use crate::server::service_listener::{ListenerConfig, build_listener};

const CORES: u8 = 4;
/// Time for an answer, which a lost connection does not give.
const PATIENCE: Duration = Duration::from_secs(120);
/// `GET https://a.example/` with the entries of the static table.
const REQUEST: &[u8] = b"\x01\x10\0\0\xd1\xd7\xc1\x50\x09a.example";

#[derive(Clone)]
struct Hello;

fn hello() -> Response<Full<Bytes>> {
    Response::new(Full::new(Bytes::from_static(b"hello")))
}

impl HttpService for Hello {
    type Body = Full<Bytes>;

    async fn call(self, _: Request<ClientBody>, _: Arc<Connection>) -> Response<Full<Bytes>> {
        hello()
    }
}

/// Asks twenty times, each time from another port, and returns how many requests were answered before the connection
/// was lost.
async fn answered(server: SocketAddr, client: ClientConfig) -> usize {
    let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let endpoint = Endpoint::client(local).unwrap();
    let quic = endpoint.connect_with(client, server, "a.example").unwrap().await.unwrap();
    let mut control = quic.open_uni().await.unwrap();
    control.write_all(&[0, 4, 0]).await.unwrap();
    for number in 0..20 {
        endpoint.rebind(UdpSocket::bind(local).unwrap()).unwrap();
        let asked = async {
            let (mut to, mut from) = quic.open_bi().await.ok()?;
            to.write_all(REQUEST).await.ok()?;
            to.finish().ok()?;
            from.read_to_end(1_000).await.ok()
        };
        match timeout(PATIENCE, asked).await {
            Ok(Some(answer)) if answer.ends_with(b"hello") => {}
            _ => return number,
        }
    }
    20
}

/// The same at a new node whose cores hand datagrams over by these ways.
async fn answered_with(misrouted: &Arc<MisroutedQueues>) -> usize {
    let (folder, now) = (tempfile::tempdir().unwrap(), sys::wall());
    let authority = Authority::new("test", Scope::Everything, now).unwrap();
    let identity = authority.issue(&["a.example"], Duration::from_hours(24), now).unwrap();
    let file = folder.path().join("both.pem");
    fs::write(&file, identity.chain + &identity.key).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let tls = serde_json::json!({"listen": "127.0.0.1:3", "http3": true});
    let tls: Tls = serde_json::from_value(tls).unwrap();
    let pair = CertificateFiles { chain: file.clone(), key: file };
    let shown = ClientTls::read(&tls, &[pair], None, now, sys::wall).unwrap();
    let http3 = Http3Shared::new(&tls, &shown, 3).unwrap().unwrap();
    let (stop, mut address) = (CancellationToken::new(), (Ipv4Addr::LOCALHOST, 0).into());
    for core in 0..CORES {
        let socket = sys::shared_datagram_socket(address).unwrap();
        address = socket.local_addr().unwrap();
        let (http3, misrouted, stop) = (Arc::clone(&http3), Arc::clone(misrouted), stop.clone());
        drop(thread::spawn(move || {
            let limits = Limits {
                send_timeout: Duration::from_secs(60),
                head_timeout: Duration::from_secs(60),
                drain_timeout: PATIENCE,
                ..Limits::default()
            };
            let listener =
                build_listener(ListenerConfig { connections: 9, tls: None, limits }, Hello);
            let one = Server { listener, http3, core, misrouted, node: "e".to_owned() };
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(one.run(socket, stop)).unwrap();
        }));
    }
    let roots = roots::from_pem(authority.certificate.as_bytes()).unwrap();
    let mut client = for_origins(roots, None, false).unwrap();
    client.alpn_protocols = vec![H3.to_vec()];
    let client = QuicClientConfig::try_from(client).unwrap();
    // A server that could not validate the new address in time goes back to the old one, until the next packet comes.
    let (mut client, mut transport) =
        (ClientConfig::new(Arc::new(client)), TransportConfig::default());
    transport.keep_alive_interval(Some(Duration::from_millis(500)));
    client.transport_config(Arc::new(transport));
    let answered = answered(address, client).await;
    stop.cancel();
    answered
}

#[tokio::test]
async fn a_client_that_moves_keeps_its_connection() {
    assert_eq!(answered_with(&MisroutedQueues::new(CORES.into())).await, 20);
}

#[tokio::test]
async fn without_ways_between_cores_a_move_loses_the_connection() {
    assert!(answered_with(&MisroutedQueues::new(0)).await < 20);
}

#[test]
fn pings_come_within_the_idle_timeouts_of_both_ends() {
    for (send_timeout, interval) in [(3, "1s"), (30, "10s"), (300, "10s")] {
        let limits =
            Limits { send_timeout: Duration::from_secs(send_timeout), ..Limits::default() };
        let transport = transport_config(&limits);
        let shown = format!("{transport:?}"); // it has no getters
        assert!(shown.contains(&format!("keep_alive_interval: Some({interval})")), "{shown}");
    }
}
