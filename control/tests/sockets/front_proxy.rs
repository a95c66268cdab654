//! The address that browsers stay on: what passes through the front door, and what it does when edges die.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use meridian_config::control::Front;
use meridian_config::network::ProxyProtocol;
use meridian_config::tls::{Tls, TlsVersion};
use meridian_config::units::HumanDuration;
use meridian_control_node::stream::Stream;
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, Scope};
use meridian_control_tls::config::for_origins;
use meridian_control_tls::local_ca::{CA_CERT_FILE, CA_KEY_FILE};
use meridian_control_tls::roots;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{
    DEADLINE, Door, FakeEdge, Replica, any_port, aside, ask, count, eventually, metric, raw,
    registration,
};

const SECRET: &str = "0123456789abcdef";

/// An edge that shows the head of each request as its answer, or gives back what it gets.
struct Edge {
    name: &'static str,
    /// Ends each connection once it has read a head.
    breaks: Arc<AtomicBool>,
    heads: Arc<Mutex<Vec<String>>>,
    _beats: FakeEdge,
    _serving: AbortOnDropHandle<()>,
}

impl Edge {
    async fn start(control: SocketAddr, name: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut registration = registration(name, "fra");
        registration["url"] = format!("http://{}", listener.local_addr().unwrap()).into();
        registration["https"] = format!("https://{name}.test:1").into();
        let beats = FakeEdge::start_as(control, &registration).await;
        let (breaks, heads) = (Arc::<AtomicBool>::default(), Arc::<Mutex<Vec<String>>>::default());
        let parts = (Arc::clone(&breaks), Arc::clone(&heads));
        let serving = aside(async move {
            let mut open = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let (breaks, heads) = (Arc::clone(&parts.0), Arc::clone(&parts.1));
                open.spawn(async move { serve(stream, name, &breaks, &heads).await });
            }
        });
        Self { name, breaks, heads, _beats: beats, _serving: serving }
    }

    fn asked(&self) -> usize {
        self.heads.lock().unwrap().len()
    }
}

async fn serve(mut stream: TcpStream, name: &str, breaks: &AtomicBool, heads: &Mutex<Vec<String>>) {
    while let Some(head) = head(&mut stream).await {
        heads.lock().unwrap().push(head.clone());
        if breaks.load(Ordering::Relaxed) {
            return;
        }
        let said =
            format!("HTTP/1.1 200 OK\r\nX-Edge: {name}\r\nContent-Length: {}\r\n", head.len());
        let answer = match head.split(' ').nth(1).unwrap() {
            "/stream" => "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_owned(),
            "/chat" => "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n\
                        Upgrade: websocket\r\n\r\n"
                .to_owned(),
            "/same" => "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n".to_owned(),
            _ if head.starts_with("HEAD ") => format!("{said}\r\n"),
            _ => format!("{said}Connection: x-hop\r\nX-Hop: 1\r\n\r\n{head}"),
        };
        stream.write_all(answer.as_bytes()).await.unwrap();
        if answer.contains("chunked") || answer.starts_with("HTTP/1.1 101 ") {
            let (mut from, mut to) = stream.split();
            drop(copy(&mut from, &mut to).await);
            return;
        }
    }
}

async fn head(stream: &mut TcpStream) -> Option<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.ok()?);
    }
    Some(String::from_utf8(head).unwrap())
}

/// A front door with an address for browsers, and two edges of one region.
struct Stage {
    door: Door,
    site: SocketAddr,
    replica: Replica,
    edges: [Edge; 2],
    /// What makes the certificates of the front door.
    authority: Authority,
    _folder: TempDir,
}

impl Stage {
    async fn set() -> Self {
        Self::behind(&[]).await
    }

    /// The same with trusted proxies.
    async fn behind(proxies: &[&str]) -> Self {
        Self::with_config(proxies, |_| {}).await
    }

    async fn with_config(proxies: &[&str], change: fn(&mut Front)) -> Self {
        let replica = Replica::start().await;
        let first = Edge::start(replica.address, "fra-1").await;
        let edges = [first, Edge::start(replica.address, "fra-2").await];
        let folder = tempfile::tempdir().unwrap();
        let secret = folder.path().join("secret");
        std::fs::write(&secret, SECRET).unwrap();
        let authority = Authority::new("test", Scope::Loopback, sys::wall()).unwrap();
        std::fs::write(folder.path().join(CA_CERT_FILE), &authority.certificate).unwrap();
        let key = folder.path().join(CA_KEY_FILE);
        std::fs::write(&key, &authority.key).unwrap();
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
        let tls = Tls {
            listen: any_port(),
            public_port: None,
            min_version: TlsVersion::Tls12,
            http3: false,
            handshake_timeout: HumanDuration::secs(10),
            max_handshakes: count(256),
            local_authority: Some(folder.path().to_owned()),
        };
        let door = Door::start(&[("control-1", replica.address)], |config| {
            config.site = Some("127.0.0.1:0".parse().unwrap());
            config.secret_file = Some(secret);
            config.tls = Some(tls);
            let proxies: Vec<_> = proxies.iter().map(|text| text.parse().unwrap()).collect();
            config.trusted_proxies = proxies.into();
            change(config);
        })
        .await;
        eventually("both edges are known", async || {
            let ready = ask(door.admin, "GET", "/readyz?edges=2").send().await;
            (ready.status == 200).then_some(())
        })
        .await;
        Self { site: door.site.unwrap(), door, replica, edges, authority, _folder: folder }
    }

    /// The answer to a request over TLS, to the server of this name.
    async fn ask_over_tls(
        &self,
        address: SocketAddr,
        host: &'static str,
        fields: &str,
    ) -> std::io::Result<String> {
        let roots = roots::from_pem(self.authority.certificate.as_bytes()).unwrap();
        let settings = Arc::new(for_origins(roots, None, false).unwrap());
        let stream = Stream::from(TcpStream::connect(address).await?);
        let mut stream = stream.connect_tls(settings, host.try_into().unwrap()).await?;
        let request =
            format!("GET /a HTTP/1.1\r\nHost: {host}\r\n{fields}Connection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        timeout(DEADLINE, stream.read_to_string(&mut answer)).await.expect("no answer")?;
        Ok(answer.to_ascii_lowercase())
    }

    async fn end(self) {
        self.door.stop().await;
        self.replica.stop().await;
    }
}

/// Reads until `end` has come.
async fn read_to(stream: &mut TcpStream, end: &str) {
    let mut read = Vec::new();
    let reading = async {
        while !read.ends_with(end.as_bytes()) {
            read.push(stream.read_u8().await.expect("more bytes"));
        }
    };
    let in_time = timeout(DEADLINE, reading).await.is_ok();
    assert!(in_time, "{end:?} does not come after {:?}", String::from_utf8_lossy(&read));
}

#[tokio::test]
async fn tells_edges_the_client_and_its_host() {
    let stage = Stage::set().await;
    let answer = ask(stage.site, "GET", "/a%20b?c=%22d%22&meridian-from=fra&e")
        .header("host", "shop.example:81")
        .header("x-forwarded-for", "198.51.100.1")
        .header("x-forwarded-proto", "https")
        .header("forwarded", "for=198.51.100.1")
        .header("meridian-secret", "guessed-guessed-guessed")
        .header("meridian-site", "default")
        .header("cookie", "a=b")
        .send()
        .await;
    let text = answer.text().to_ascii_lowercase();
    assert!(text.starts_with("get /a%20b?c=%22d%22&e http/1.1\r\n"), "{text}");
    let mut fields: Vec<&str> = text.lines().skip(1).filter(|line| !line.is_empty()).collect();
    fields.sort_unstable();
    let port = format!("meridian-https-port: {}", stage.door.https.unwrap().port());
    let want = [
        "cookie: a=b",
        "host: shop.example:81",
        port.as_str(),
        "meridian-secret: 0123456789abcdef",
        "meridian-untrusted-proxy: yes",
        "via: 1.1 front-1",
        "x-forwarded-for: 127.0.0.1",
        "x-forwarded-host: shop.example:81",
        "x-forwarded-proto: http",
    ];
    assert_eq!(fields, want);
    assert_eq!((answer.header("x-hop"), answer.header("connection")), ("", ""));
    assert_eq!(ask(stage.site, "GET", "/").send_h2().await.status, 200);
    stage.end().await;
}

#[tokio::test]
async fn only_trusted_proxies_name_their_client_before_the_request() {
    let request = "PROXY TCP4 192.0.2.7 127.0.0.1 4711 80\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n";
    for (proxies, is_trusted) in [(&["127.0.0.0/8"][..], true), (&["10.0.0.0/8"], false)] {
        let stage = Stage::behind(proxies).await;
        let mut client = TcpStream::connect(stage.site).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        if is_trusted {
            read_to(&mut client, "x-forwarded-for: 192.0.2.7\r\n").await;
        } else {
            read_to(&mut client, "HTTP/1.1 400 Bad Request\r\n").await;
        }
        // A proxy without such a header is a client as any other.
        assert_eq!(ask(stage.site, "GET", "/").send().await.status, 200);
        stage.end().await;
    }
}

#[tokio::test]
async fn streams_uploads_and_answers() {
    let stage = Stage::set().await;
    let mut client = TcpStream::connect(stage.site).await.unwrap();
    let head = "POST /stream HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    for part in ["3\r\none\r\n", "3\r\ntwo\r\n", "0\r\n\r\n"] {
        client.write_all(part.as_bytes()).await.unwrap();
        read_to(&mut client, part).await;
    }
    stage.end().await;
}

#[tokio::test]
async fn ends_bodiless_answers_with_the_head() {
    let stage = Stage::set().await;
    let close = "Host: a\r\nConnection: close\r\n\r\n";
    for (ask, status) in [("HEAD /a", "200"), ("GET /same", "304"), ("HEAD /same", "304")] {
        let got = raw(stage.site, format!("{ask} HTTP/1.1\r\n{close}").as_bytes()).await;
        assert_eq!(got.split(' ').nth(1), Some(status), "{ask}: {got}");
        assert!(got.ends_with("\r\n\r\n"), "{ask}: {got}");
        assert!(got.contains("content-length: ") || status == "304", "{ask}: {got}");
    }
    stage.end().await;
}

#[tokio::test]
async fn tunnels_websockets_until_it_stops() {
    let stage = Stage::set().await;
    let mut client = TcpStream::connect(stage.site).await.unwrap();
    let head = "GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    let answer = head_of(&mut client).await;
    assert!(answer.starts_with("http/1.1 101 "), "{answer}");
    assert!(answer.contains("upgrade: websocket") && answer.contains("connection: upgrade"));
    for word in ["one", "two"] {
        client.write_all(word.as_bytes()).await.unwrap();
        read_to(&mut client, word).await;
    }
    stage.end().await;
    assert!(matches!(client.read(&mut [0]).await, Ok(0) | Err(_)));
}

async fn head_of(client: &mut TcpStream) -> String {
    timeout(DEADLINE, head(client)).await.unwrap().unwrap().to_ascii_lowercase()
}

#[tokio::test]
async fn repeats_only_safe_requests_at_the_next_edge() {
    let stage = Stage::set().await;
    let of = |name: &str| stage.edges.iter().position(|edge| edge.name == name).unwrap();
    let get = async || ask(stage.site, "GET", "/a").send().await;
    let first = of(get().await.header("x-edge"));
    let (dying, other) = (&stage.edges[first], &stage.edges[1 - first]);
    dying.breaks.store(true, Ordering::Relaxed);
    let answer = get().await;
    assert_eq!((answer.status, answer.header("x-edge")), (200, other.name));

    let asked = other.asked();
    for (method, body) in [("POST", ""), ("POST", "order"), ("PUT", "whole"), ("DELETE", "")] {
        let answer = ask(stage.site, method, "/a").body(body).send().await;
        assert_eq!((answer.status, answer.code().as_str()), (502, "upstream_unreachable"));
    }
    assert_eq!(other.asked(), asked, "nothing of it was repeated");

    other.breaks.store(true, Ordering::Relaxed);
    assert_eq!(get().await.code(), "upstream_unreachable");
    let count = async |name: &str| metric(stage.door.admin, name).await;
    assert_eq!(count(r#"front_site_requests_total{outcome="failed"}"#).await, 5.0);
    assert_eq!(count("front_site_retries_total").await, 2.0);
    stage.end().await;
}

#[tokio::test]
async fn sends_unseen_requests_to_the_next_edge() {
    let Stage { door, site, replica, edges, _folder, .. } = Stage::set().await;
    let [first, second] = edges;
    let answer = ask(site, "POST", "/a").send().await;
    let (gone, left) =
        if answer.header("x-edge") == first.name { (first, second) } else { (second, first) };
    let Edge { _serving, _beats, .. } = gone; // it beats on: the control plane knows nothing
    drop(_serving);
    for _ in 0..20 {
        let answer = ask(site, "POST", "/a").body("order").send().await;
        assert_eq!((answer.status, answer.header("x-edge")), (200, left.name));
    }
    door.stop().await;
    replica.stop().await;
}

#[tokio::test]
async fn clients_that_come_by_https_go_on_by_https() {
    let stage = Stage::set().await;
    let (door, https) = (stage.door.address, stage.door.https.unwrap());
    for address in [https, stage.site] {
        let answer = stage.ask_over_tls(address, "shop.localhost", "").await.unwrap();
        for want in ["http/1.1 200 ok", "x-forwarded-proto: https", "host: shop.localhost"] {
            assert!(answer.contains(want), "no {want} in {answer}");
        }
        assert!(!answer.contains("meridian-https-port"), "{answer}");
    }
    let site = format!("location: https://localhost:{}/a\r\n", https.port());
    let rows = [
        ("", ["location: https://fra-1.test:1/a\r\n", "location: https://fra-2.test:1/a\r\n"]),
        ("Sec-Fetch-Mode: navigate\r\n", [site.as_str(); 2]),
    ];
    for (fields, want) in rows {
        let answer = stage.ask_over_tls(door, "localhost", fields).await.unwrap();
        assert!(want.iter().any(|want| answer.contains(want)), "{want:?}: {answer}");
    }
    assert!(stage.ask_over_tls(https, "shop.example", "").await.is_err(), "has no certificate");
    stage.end().await;
}

#[tokio::test]
async fn proxies_purges_only_if_edges_learn_the_client() {
    let check = async |change: fn(&mut Front), want: u16| {
        let stage = Stage::with_config(&["127.0.0.0/8"], change).await;
        assert_eq!(ask(stage.door.address, "PURGE", "/a").send().await.status, want);
        assert_eq!(ask(stage.door.address, "GET", "/a").send().await.status, 307);
        stage.end().await;
    };
    check(|_| {}, 200).await;
    check(|config| config.secret_file = None, 307).await;
    check(|config| config.proxy_protocol = ProxyProtocol::Required, 307).await;
}

#[tokio::test]
async fn redirects_browsers_to_the_site() {
    let stage = Stage::set().await;
    let port = stage.site.port();
    let rows = [
        // mode, host, more of the target, where from
        ("navigate", "localhost:80", "", format!("http://localhost:{port}/a")),
        ("navigate", "127.0.0.1", "", format!("http://127.0.0.1:{port}/a")),
        ("navigate", "shop.test", "", format!("http://shop.test:{port}/a")),
        ("navigate", "localhost", "?meridian-from=fra", "http://localhost:".to_owned()),
        ("cors", "localhost", "", "http://localhost:".to_owned()),
        ("cors", "127.0.0.1", "", "http://127.0.0.1:".to_owned()),
        ("cors", "shop.test", "", "http://127.0.0.1:".to_owned()),
    ];
    for (mode, host, more, want) in rows {
        let asked = ask(stage.door.address, "GET", &format!("/a{more}")).header("host", host);
        let asked = asked.header("sec-fetch-mode", mode).header("origin", "http://a.test");
        let answer = asked.send().await;
        let location = answer.header("location");
        assert!(
            location.starts_with(&want) && location.ends_with("/a"),
            "{mode} {host}: {location}"
        );
        let is_site = location.contains(&format!(":{port}/"));
        assert_eq!(is_site, mode == "navigate" && more.is_empty(), "{mode} {host}: {location}");
        if !is_site {
            assert_eq!(answer.header("access-control-allow-origin"), "http://a.test");
            assert_eq!(answer.header("access-control-allow-credentials"), "true");
        }
    }
    stage.end().await;
}
