//! An edge with the system's resolver, and a name server that fails, is slow or varies its answers.
//!
//! Each test runs again in namespaces of its own, where it has port 53 and a public address.

use std::io;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use meridian_tests::edge::EdgeProcess;
use meridian_tests::variant::keep_origins_direct;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};
use socket2::SockRef;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;

const IS_INSIDE: &str = "MERIDIAN_TEST_IN_NAMESPACE";
const PUBLIC: [Ipv4Addr; 2] = [Ipv4Addr::new(203, 0, 113, 1), Ipv4Addr::new(203, 0, 113, 2)];
/// Longer than connections to a container share an answer.
const SLOW: Duration = Duration::from_millis(200);
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

/// Whether this process is in the namespaces. Otherwise it runs `test` there.
fn enter_namespaces(test: &str) -> bool {
    if std::env::var_os(IS_INSIDE).is_some() {
        return true;
    }
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("resolv.conf"), "nameserver 127.0.0.1\nsearch .\n").unwrap();
    std::fs::write(home.path().join("nsswitch.conf"), "hosts: files dns\n").unwrap();
    let script = "ip link set lo up && ip address add 203.0.113.0/24 dev lo && \
        mount --bind $0/resolv.conf /etc/resolv.conf && \
        mount --bind $0/nsswitch.conf /etc/nsswitch.conf && exec \"$@\"";
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "--net", "sh", "-c", script]).arg(home.path());
        command
    };
    if !unshare().arg("true").status().is_ok_and(|status| status.success()) {
        println!("skipped: unshare and ip cannot create a network namespace");
        return false;
    }
    let test = format!("name_servers::{test}");
    let mut again = unshare();
    again.arg(std::env::current_exe().unwrap()).args(["--exact", &test]).env(IS_INSIDE, "yes");
    let output = again.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains(" 1 passed"), "{text}");
    false
}

/// The one name of the name server. It has no IPv6 address.
#[derive(Default)]
struct Zone {
    /// Each answer has the next one.
    addresses: Vec<Ipv4Addr>,
    /// The response code for IPv4.
    code: u8,
    delay: Duration,
    /// Those for IPv4.
    queries: usize,
}

impl Zone {
    /// The response to `query` (RFC 1035 §4.1), and its delay.
    fn answer(&mut self, query: &[u8]) -> (Vec<u8>, Duration) {
        let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
        let is_ipv4 = query[end - 3] == 1;
        let code = if is_ipv4 || self.code == NXDOMAIN { self.code } else { 0 };
        let count = u8::from(is_ipv4 && code == 0);
        let header = [0x81, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0];
        let mut response = [&query[..2], &header, &query[12..end]].concat();
        if !is_ipv4 {
            return (response, Duration::ZERO);
        }
        self.queries += 1;
        if count > 0 {
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0x0e, 0x10, 0, 4]); // with a TTL of an hour
            response.extend(self.addresses[self.queries % self.addresses.len()].octets());
        }
        (response, self.delay)
    }
}

async fn serve_names(socket: UdpSocket, zone: Arc<Mutex<Zone>>) {
    let mut query = [0; 512];
    loop {
        let (length, client) = socket.recv_from(&mut query).await.unwrap();
        let (response, delay) = zone.lock().unwrap().answer(&query[..length]);
        pause(delay).await;
        socket.send_to(&response, client).await.unwrap();
    }
}

/// Answers one request, with the address at which it has arrived.
async fn answer_request(mut stream: TcpStream) -> io::Result<()> {
    let body = stream.local_addr()?.ip().to_string();
    let mut lines = BufReader::new(&mut stream).lines();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let head = "HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nConnection: close";
    let response = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await
}

/// With `is_far`, connecting takes a second: a full backlog drops the first packet.
async fn serve_origin(listener: TcpListener, is_far: bool) {
    let mut connections = JoinSet::new();
    loop {
        if is_far {
            SockRef::from(&listener).listen(0).unwrap();
            connections.spawn(async { TcpStream::connect("127.0.0.1:8000").await.map(drop) });
            pause(SLOW).await;
        }
        for _ in 0..2 {
            connections.spawn(answer_request(listener.accept().await.unwrap().0));
        }
    }
}

struct Rig {
    edge: EdgeProcess,
    zone: Arc<Mutex<Zone>>,
    _servers: JoinSet<()>,
}

impl Rig {
    async fn start(addresses: &[Ipv4Addr], delay: Duration, is_far: bool) -> Self {
        let zone = Zone { addresses: addresses.to_vec(), delay, ..Zone::default() };
        let zone = Arc::new(Mutex::new(zone));
        let mut servers = JoinSet::new();
        let socket = UdpSocket::bind("127.0.0.1:53").await.unwrap();
        servers.spawn(serve_names(socket, Arc::clone(&zone)));
        servers.spawn(serve_origin(TcpListener::bind("0.0.0.0:8000").await.unwrap(), is_far));
        keep_origins_direct();
        let edge = EdgeProcess::in_front_of("origin.test:8000", |_| {}).await;
        Self { edge, zone, _servers: servers }
    }

    fn count_queries(&self) -> usize {
        self.zone.lock().unwrap().queries
    }

    /// The address at which a request reaches the origin.
    async fn find_origin(&self) -> Ipv4Addr {
        let reply = self.edge.get("/").await;
        assert_eq!(reply.status, 200, "{reply:?}");
        reply.text().parse().unwrap()
    }
}

#[tokio::test]
async fn only_nxdomain_removes_a_name() {
    if !enter_namespaces("only_nxdomain_removes_a_name") {
        return;
    }
    let mut rig = Rig::start(&[Ipv4Addr::LOCALHOST], Duration::ZERO, false).await;
    rig.find_origin().await;
    rig.zone.lock().unwrap().code = SERVFAIL;
    eventually("a lookup has failed", WAIT_TIMEOUT, async || {
        rig.find_origin().await;
        rig.edge.process().stderr().contains("using the last addresses").then_some(())
    })
    .await;
    rig.find_origin().await;

    rig.zone.lock().unwrap().code = NXDOMAIN;
    eventually("the name is gone", WAIT_TIMEOUT, async || {
        let reply = rig.edge.get("/").await;
        reply.header("proxy-status")?.contains("dns_error").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_public_name_is_looked_up_in_the_background() {
    if !enter_namespaces("a_public_name_is_looked_up_in_the_background") {
        return;
    }
    let started = Instant::now();
    let rig = Rig::start(&PUBLIC[..1], SLOW, false).await;
    assert_eq!(rig.find_origin().await, PUBLIC[0]);
    let first = rig.count_queries();
    for _ in 0..5 {
        pause(SLOW).await;
        assert_eq!(rig.find_origin().await, PUBLIC[0]);
    }
    let later = u64::try_from(rig.count_queries() - first).unwrap();
    assert!(later <= 1 + started.elapsed().as_secs() / 5, "{later} more lookups");

    rig.zone.lock().unwrap().addresses = vec![PUBLIC[1]];
    eventually("the edge follows the name", WAIT_TIMEOUT, async || {
        (rig.find_origin().await == PUBLIC[1]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_name_may_return_another_of_its_addresses_each_time() {
    if !enter_namespaces("a_name_may_return_another_of_its_addresses_each_time") {
        return;
    }
    let addresses = [2, 3, 4].map(|last| Ipv4Addr::new(127, 0, 0, last));
    let rig = Rig::start(&addresses, Duration::ZERO, true).await;
    for _ in 0..4 {
        assert!(addresses.contains(&rig.find_origin().await));
    }
}
