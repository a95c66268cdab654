//! DNS answers with the nearest healthy edges, over UDP and TCP.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU32;

use meridian_config::control::steering::Dns;
use meridian_config::units::HumanDuration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::harness::{Door, FakeEdge, Replica, any_port, ask, eventually, prefix, registration};

/// The DNS error without a usable edge (SERVFAIL).
const FAILURE: u8 = 2;

/// A query for the IPv4 addresses of `name`, for a client in the /24 network `net`, by a resolver
/// that requests signatures.
fn query(name: &str, net: [u8; 3]) -> Vec<u8> {
    let mut query = vec![0, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    for label in name.split('.') {
        query.push(label.len().try_into().unwrap());
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    query.extend([0, 0, 41, 4, 208, 0, 0, 0x80, 0, 0, 11]);
    query.extend([0, 8, 0, 7, 0, 1, 24, 0]);
    query.extend(net);
    query
}

/// The addresses in the response to `query`, or its error code.
fn led(query: &[u8], answer: &[u8]) -> Result<Vec<String>, u8> {
    let opt = 22;
    let records = &answer[query.len() - opt..answer.len() - opt];
    let address = |record: &[u8]| match record {
        [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 20, 0, 4, a, b, c, d] => format!("{a}.{b}.{c}.{d}"),
        other => panic!("{other:?}"),
    };
    match answer[3] & 0xf {
        0 => Ok(records.chunks(16).map(address).collect()),
        code => Err(code),
    }
}

async fn by_datagram(server: SocketAddr, query: &[u8]) -> Result<Vec<String>, u8> {
    let socket = UdpSocket::bind(any_port()).await.unwrap();
    socket.connect(server).await.unwrap();
    socket.send(query).await.unwrap();
    let mut buffer = vec![0; 4_096];
    let length = socket.recv(&mut buffer).await.unwrap();
    led(query, &buffer[..length])
}

async fn by_stream(server: SocketAddr, queries: [&[u8]; 2]) -> Vec<Result<Vec<String>, u8>> {
    let mut stream = TcpStream::connect(server).await.unwrap();
    let mut answers = Vec::new();
    for query in queries {
        stream.write_u16(query.len().try_into().unwrap()).await.unwrap();
        stream.write_all(query).await.unwrap();
        let mut answer = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut answer).await.unwrap();
        answers.push(led(query, &answer));
    }
    answers
}

async fn edge(replica: &Replica, name: &str, region: &str, address: &str) -> FakeEdge {
    let mut reported = registration(name, region);
    reported["url"] = format!("http://{address}").into();
    FakeEdge::start_as(replica.address, &reported).await
}

#[tokio::test]
async fn resolves_to_the_nearest_healthy_edges() {
    let replica = Replica::start().await;
    // Addresses of a documentation network, where connections neither succeed nor fail.
    let _fra = edge(&replica, "fra-1", "fra", "192.0.2.1").await;
    let _nrt = edge(&replica, "nrt-1", "nrt", "192.0.2.2").await;
    let door = Door::start(&[("control-1", replica.address)], |config| {
        config.prefix = vec![prefix("198.51.100.0/24", "fra"), prefix("203.0.113.0/24", "nrt")];
        config.dns = Some(Dns {
            listen: any_port(),
            zone: "cdn.example".to_owned(),
            server: "ns1.example".to_owned(),
            other_servers: Vec::new(),
            ttl: HumanDuration::secs(20),
            answers: NonZeroU32::MIN,
        });
    })
    .await;
    let server = door.names.unwrap();
    door.until_sends("fra", "http://192.0.2.1").await;
    door.until_sends("nrt", "http://192.0.2.2").await;

    let frankfurt = query("cdn.example", [198, 51, 100]);
    let tokyo = query("a.cdn.example", [203, 0, 113]);
    let leads_to = |address: &str| Ok(vec![address.to_owned()]);
    assert_eq!(by_datagram(server, &frankfurt).await, leads_to("192.0.2.1"));
    let both = by_stream(server, [&tokyo, &frankfurt]).await;
    assert_eq!(both, [leads_to("192.0.2.2"), leads_to("192.0.2.1")]);

    replica.intend("nrt", "drained").await;
    eventually("Tokyo is led to Frankfurt", async || {
        (by_datagram(server, &tokyo).await == leads_to("192.0.2.1")).then_some(())
    })
    .await;
    replica.intend("fra", "drained").await;
    eventually("nobody takes clients", async || {
        (by_datagram(server, &tokyo).await == Err(FAILURE)).then_some(())
    })
    .await;
    door.stop().await;
    replica.stop().await;
}

#[tokio::test]
async fn spreads_clients_over_all_edges_of_a_region() {
    let replica = Replica::start().await;
    let mut edges = Vec::new();
    for number in 1..=4 {
        let listener = TcpListener::bind(format!("127.0.0.{number}:0")).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        edges.push((listener, edge(&replica, &format!("fra-{number}"), "fra", &address).await));
    }
    let door = Door::start(&[("control-1", replica.address)], |config| {
        config.dns = Some(Dns {
            listen: any_port(),
            zone: "cdn.example".to_owned(),
            server: "ns1.example".to_owned(),
            other_servers: Vec::new(),
            ttl: HumanDuration::secs(20),
            answers: NonZeroU32::new(2).unwrap(),
        });
    })
    .await;
    eventually("all edges are known", async || {
        (ask(door.admin, "GET", "/readyz?edges=4").send().await.status == 200).then_some(())
    })
    .await;
    // Most clients use the first address. An edge is left out by chance once in 10^24 runs.
    let (query, mut firsts) = (query("cdn.example", [198, 51, 100]), BTreeSet::new());
    for _ in 0..200 {
        firsts.insert(by_datagram(door.names.unwrap(), &query).await.unwrap().remove(0));
    }
    assert_eq!(firsts.len(), 4, "{firsts:?}");
    door.stop().await;
    replica.stop().await;
}
