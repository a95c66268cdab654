//! Connecting by name, with a scripted name server and a clock that only the test advances.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::{Condvar, Mutex};
use socket2::{Domain, Socket, Type};

use super::{AddressCheck, dial};
use crate::sys::dns_error::DnsError;
use crate::sys::resolver::{
    MAX_AGE, MAX_NAMES, MAX_PUBLIC_AGE, MAX_STALE, MIN_INTERVAL, REFRESH_AGE, Resolver,
};

/// Only ends a hung test.
const LIMIT: Duration = Duration::from_secs(60);

struct NameServer {
    /// `None`: queries block.
    answer: Mutex<Option<Result<Vec<SocketAddr>, ErrorKind>>>,
    answered: Condvar,
    queries: AtomicUsize,
    now: Mutex<Instant>,
}

struct Rig {
    server: Arc<NameServer>,
    resolver: Arc<Resolver>,
    host: &'static str,
    port: u16,
    /// At one port: 127.0.0.1 and .2 accept, .3 refuses, .4 drops packets.
    _sockets: Vec<Socket>,
    _backlog: Vec<std::net::TcpStream>,
}

fn v4(last: u8) -> SocketAddr {
    (Ipv4Addr::new(127, 0, 0, last), 0).into()
}

fn bind(last: u8, port: u16) -> Option<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::new(v4(last).ip(), port).into()).ok().map(|()| socket)
}

impl Rig {
    #[expect(clippy::disallowed_methods, reason = "the start of the test's own clock")]
    fn new(addresses: &[u8]) -> Self {
        let bind_all = || {
            let first = bind(1, 0)?;
            let port = first.local_addr().unwrap().as_socket().unwrap().port();
            Some((port, vec![first, bind(2, port)?, bind(3, port)?, bind(4, port)?]))
        };
        let (port, sockets) = (0..100).find_map(|_| bind_all()).unwrap();
        for (index, backlog) in [(0, 128), (1, 128), (3, 0)] {
            sockets[index].listen(backlog).unwrap();
        }
        let full = SocketAddr::new(v4(4).ip(), port);
        let fill = || std::net::TcpStream::connect_timeout(&full, Duration::from_millis(100)).ok();
        let server = Arc::new(NameServer {
            answer: Mutex::default(),
            answered: Condvar::new(),
            queries: AtomicUsize::new(0),
            now: Mutex::new(Instant::now()),
        });
        let (names, clock) = (Arc::clone(&server), Arc::clone(&server));
        let query = move |_: &str| {
            names.queries.fetch_add(1, Ordering::SeqCst);
            let mut answer = names.answer.lock();
            names.answered.wait_while(&mut answer, |answer| answer.is_none());
            answer.clone().unwrap().map_err(io::Error::from)
        };
        let resolver = Resolver::new(query, move || *clock.now.lock());
        let backlog = std::iter::from_fn(fill).collect();
        let rig = Self {
            server,
            resolver,
            host: "origin.test",
            port,
            _sockets: sockets,
            _backlog: backlog,
        };
        rig.answer(addresses);
        rig
    }

    fn script(&self, answer: Option<Result<Vec<SocketAddr>, ErrorKind>>) {
        *self.server.answer.lock() = answer;
        self.server.answered.notify_all();
    }

    fn answer(&self, addresses: &[u8]) {
        self.script(Some(Ok(addresses.iter().copied().map(v4).collect())));
    }

    fn advance(&self, by: Duration) {
        *self.server.now.lock() += by;
    }

    fn queries(&self) -> usize {
        self.server.queries.load(Ordering::SeqCst)
    }

    /// Waits until no lookup is in progress.
    async fn settle(&self) {
        while let Some(lookup) = self.resolver.refresh(self.host, Duration::MAX) {
            lookup.done.cancelled().await;
        }
    }

    /// The address that accepted, without its port.
    async fn connect(&self) -> io::Result<SocketAddr> {
        self.connect_checked(&|_| Ok(())).await
    }

    async fn connect_checked(&self, check: AddressCheck<'_>) -> io::Result<SocketAddr> {
        let address = format!("{}:{}", self.host, self.port);
        let stream =
            tokio::time::timeout(LIMIT, dial(&self.resolver, &address, LIMIT, check)).await;
        Ok(SocketAddr::new(stream.unwrap()?.peer_addr()?.ip(), 0))
    }
}

#[tokio::test]
async fn checks_each_address_that_a_name_resolves_to() {
    let rig = Rig::new(&[1, 2]);
    let address = format!("origin:{}", rig.port);
    let only_second = |address: SocketAddr| {
        if address.ip() == v4(2).ip() { Ok(()) } else { Err(ErrorKind::PermissionDenied.into()) }
    };
    let stream = dial(&rig.resolver, &address, LIMIT, &only_second).await.unwrap();
    assert_eq!(stream.peer_addr().unwrap().ip(), v4(2).ip());
    // The name now points elsewhere.
    rig.answer(&[1]);
    rig.advance(MAX_AGE);
    let error = dial(&rig.resolver, &address, LIMIT, &only_second).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
}

#[tokio::test]
async fn connections_share_one_lookup() {
    let rig = Rig::new(&[1]);
    for _ in 0..2 {
        let all = futures_util::future::join_all((0..10).map(|_| rig.connect())).await;
        assert!(all.iter().all(Result::is_ok));
    }
    assert_eq!(rig.queries(), 1);
}

#[tokio::test]
async fn a_silent_name_server_fails_no_connection() {
    let rig = Rig::new(&[1]);
    rig.connect().await.unwrap();
    rig.script(None);
    for age in [REFRESH_AGE, MAX_AGE, MAX_AGE] {
        rig.advance(age);
        assert_eq!(rig.connect().await.unwrap(), v4(1));
    }
    rig.answer(&[2, 3]);
    rig.settle().await;
    assert_eq!((rig.connect().await.unwrap(), rig.queries()), (v4(2), 2));
}

#[tokio::test]
async fn keeps_the_last_addresses_for_a_bounded_time() {
    let rig = Rig::new(&[1]);
    rig.connect().await.unwrap();
    rig.script(Some(Err(ErrorKind::TimedOut)));
    for _ in 0..2 {
        rig.advance(MAX_STALE / 3);
        rig.connect().await.unwrap();
        rig.settle().await;
    }
    rig.advance(MAX_STALE / 3);
    for _ in 0..2 {
        assert!(DnsError::is_cause_of(&rig.connect().await.unwrap_err()));
    }
    assert_eq!(rig.queries(), 4, "failures are cached too");
    rig.answer(&[2]);
    rig.advance(MIN_INTERVAL);
    assert_eq!(rig.connect().await.unwrap(), v4(2));
}

#[tokio::test]
async fn the_next_connection_follows_a_swap() {
    let rig = Rig { host: "app", ..Rig::new(&[1]) };
    assert_eq!(rig.connect().await.unwrap(), v4(1));
    assert_eq!(rig.resolver.find_move("app"), None);
    rig.answer(&[2]);
    rig.advance(MAX_AGE);
    assert_eq!(rig.connect().await.unwrap(), v4(2));
    assert_eq!(rig.resolver.find_move("app"), Some(rig.resolver.now()));
}

#[tokio::test]
async fn a_stopped_container_has_no_address() {
    let rows = [
        ("app", Some(Err(ErrorKind::NotFound))),
        ("app", Some(Err(ErrorKind::TimedOut))),
        ("app", None),
        ("app.internal", Some(Err(ErrorKind::NotFound))),
    ];
    for (host, answer) in rows {
        let rig = Rig { host, ..Rig::new(&[1]) };
        rig.connect().await.unwrap();
        let limit = if answer.is_none() { Duration::from_millis(10) } else { LIMIT };
        rig.script(answer.clone());
        rig.advance(MAX_AGE);
        if answer.is_some() {
            rig.resolver.refresh(host, MAX_AGE).unwrap().done.cancelled().await;
        }
        let address = format!("{host}:{}", rig.port);
        let error = dial(&rig.resolver, &address, limit, &|_| Ok(())).await.unwrap_err();
        assert!(DnsError::is_cause_of(&error), "{host}, {answer:?}: {error}");
    }
}

#[tokio::test]
async fn a_slow_connection_to_a_lost_address_is_not_used() {
    let rig = Rig { host: "app", ..Rig::new(&[1]) };
    let move_name = |_| {
        rig.answer(&[2]);
        rig.advance(MAX_AGE);
        Ok(())
    };
    assert_eq!(rig.connect_checked(&move_name).await.unwrap(), v4(2));
}

#[tokio::test]
async fn slow_connections_work_if_each_answer_has_another_address() {
    let mut rig = Rig { host: "app.service.consul", ..Rig::new(&[]) };
    let server = Arc::clone(&rig.server);
    let clock = Arc::clone(&rig.server);
    let query = move |_: &str| {
        let is_odd = server.queries.fetch_add(1, Ordering::SeqCst) % 2 == 1;
        Ok(vec![v4(1 + u8::from(is_odd))])
    };
    rig.resolver = Resolver::new(query, move || *clock.now.lock());
    let connect_slowly = |_| {
        rig.advance(MAX_AGE);
        Ok(())
    };
    rig.connect_checked(&connect_slowly).await.unwrap();
    rig.settle().await;
    let moved_at = rig.resolver.find_move(rig.host);
    for _ in 0..10 {
        rig.connect_checked(&connect_slowly).await.unwrap();
    }
    assert_eq!(rig.resolver.find_move(rig.host), moved_at);
}

#[tokio::test]
async fn only_a_recent_public_answer_is_used_without_waiting() {
    let public = SocketAddr::from(([192, 0, 2, 1], 0));
    let rows = [
        ("origin.test", public, REFRESH_AGE, false),
        ("origin.test", public, MAX_PUBLIC_AGE, true),
        ("origin.test", v4(1), MAX_AGE, true),
        ("app", public, MAX_AGE, true),
        ("app.shop.svc.cluster.local.", public, MAX_AGE, true),
    ];
    for row @ (host, address, age, must_wait) in rows {
        let rig = Rig { host, ..Rig::new(&[]) };
        rig.script(Some(Ok(vec![address])));
        rig.resolver.resolve(host, LIMIT).await.unwrap();
        rig.script(None);
        rig.advance(age);
        let at_once = rig.resolver.resolve(host, LIMIT).now_or_never();
        assert_eq!(at_once.is_none(), must_wait, "{row:?}");
        rig.answer(&[2]);
        rig.settle().await;
        assert_eq!(rig.resolver.order_addresses(host), [v4(2)], "{row:?}");
    }
}

#[tokio::test]
async fn a_lost_query_is_sent_again() {
    let rig = Rig::new(&[]);
    let (server, clock) = (Arc::clone(&rig.server), Arc::clone(&rig.server));
    let (_never, lost) = std::sync::mpsc::channel::<()>();
    let lost = Mutex::new(lost);
    let query = move |_: &str| {
        if server.queries.fetch_add(1, Ordering::SeqCst) == 0 {
            *server.now.lock() += MIN_INTERVAL;
            lost.lock().recv().ok();
        }
        Ok(vec![v4(2)])
    };
    let resolver = Resolver::new(query, move || *clock.now.lock());
    assert_eq!(resolver.resolve("app", LIMIT).await.unwrap(), [v4(2)]);
    assert_eq!(rig.queries(), 2);
}

#[tokio::test]
async fn open_connections_notice_only_the_loss_of_a_private_address() {
    let public = |last| vec![SocketAddr::from(([192, 0, 2, last], 0))];
    let rows = [
        (vec![v4(1)], Ok(vec![v4(2)]), true),
        (vec![v4(1)], Err(ErrorKind::NotFound), true),
        (vec![v4(1)], Ok(vec![v4(2), v4(1)]), false),
        (vec![v4(1)], Err(ErrorKind::TimedOut), false),
        (public(1), Ok(public(2)), false),
    ];
    for (row, (before, after, want)) in rows.into_iter().enumerate() {
        let rig = Rig { host: "app", ..Rig::new(&[]) };
        rig.script(Some(Ok(before)));
        rig.resolver.resolve("app", LIMIT).await.unwrap();
        rig.script(Some(after));
        rig.advance(REFRESH_AGE);
        rig.resolver.find_move("app");
        rig.settle().await;
        assert_eq!(rig.resolver.find_move("app").is_some(), want, "row {row}");
    }
}

#[tokio::test]
async fn a_slow_first_lookup_is_a_dns_error_and_continues() {
    let rig = Rig::new(&[]);
    rig.script(None);
    let address = format!("origin.test:{}", rig.port);
    let error =
        dial(&rig.resolver, &address, Duration::from_millis(10), &|_| Ok(())).await.unwrap_err();
    assert_eq!(error.to_string(), "DNS lookup of origin.test failed: no answer within 9.0ms");
    rig.answer(&[1]);
    assert_eq!((rig.connect().await.unwrap(), rig.queries()), (v4(1), 1));
}

#[tokio::test]
async fn finds_a_new_address_when_the_old_one_drops_packets() {
    let rig = Rig::new(&[4]);
    let move_name = |address: SocketAddr| {
        if address.ip() == v4(4).ip() {
            rig.answer(&[2]);
            rig.advance(MIN_INTERVAL);
        }
        Ok(())
    };
    assert_eq!(rig.connect_checked(&move_name).await.unwrap(), v4(2));
}

#[tokio::test]
async fn a_refusal_starts_a_lookup_but_does_not_depend_on_it() {
    let rig = Rig::new(&[3]);
    rig.connect().await.unwrap_err();
    rig.connect().await.unwrap_err();
    assert_eq!(rig.queries(), 1);
    rig.script(None);
    rig.advance(MIN_INTERVAL);
    assert_eq!(rig.connect().await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    rig.answer(&[2, 3]);
    rig.settle().await;
    assert_eq!((rig.connect().await.unwrap(), rig.queries()), (v4(2), 2));
}

#[tokio::test]
async fn tries_the_next_address_while_one_hangs() {
    for addresses in [&[3, 1][..], &[4, 1], &[4, 3, 4, 1], &[3, 3, 3, 3, 3, 3, 3, 3, 1]] {
        assert_eq!(Rig::new(addresses).connect().await.unwrap(), v4(1), "{addresses:?}");
    }
}

#[tokio::test]
async fn alternates_families_and_rotates_addresses() {
    let rig = Rig::new(&[]);
    let v6 = |last| SocketAddr::from((Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last), 0));
    rig.script(Some(Ok((1..=20).map(v6).chain([v4(1), v4(2)]).collect())));
    let first = rig.resolver.resolve("origin", LIMIT).await.unwrap();
    assert_eq!(first[..6], [v6(1), v4(1), v6(2), v4(2), v6(3), v6(4)]);
    let second = rig.resolver.resolve("origin", LIMIT).await.unwrap();
    assert_eq!(second[..4], [v6(2), v4(2), v6(3), v4(1)]);
}

#[tokio::test]
async fn evicts_the_least_recently_used_names() {
    let rig = Rig::new(&[1]);
    let names: Vec<_> = (0..3 * MAX_NAMES).map(|n| format!("name-{n}")).collect();
    for name in &names {
        for name in [name.as_str(), "origin"] {
            rig.advance(Duration::from_micros(1));
            rig.resolver.resolve(name, LIMIT).await.unwrap();
        }
    }
    assert_eq!(rig.queries(), names.len() + 1);
    let cached = names.iter().filter(|name| !rig.resolver.order_addresses(name).is_empty());
    assert!(cached.count() < MAX_NAMES);
}
