//! The ways in which a connection can fail before the response, for each transport and protocol. A
//! request that the origin has not taken is sent again, and a POST that it may have taken is not.

use std::net::Shutdown;
use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::tls_relay::TestAuthority;
use meridian_tests::variant::{keep_clients_on_http, keep_origins_direct};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};

use crate::origin_failures::faulty_origin::{
    ENHANCE_YOUR_CALM, Fault, FaultyOrigin, HTTP_1_1_REQUIRED, INTERNAL_ERROR, Link, REFUSED_STREAM,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    Refused,
    ClosedInHandshake,
    IdentityRejected,
    ClosedWhileIdle,
    /// The first write to an idle connection fails.
    BrokenPipe,
    OnNew(Fault),
    OnReused(Fault),
    Always(Fault),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Get,
    Post(usize),
    ChunkedPost(usize),
}

/// The client's status, and how often the origin and its backup have taken the request.
type Outcome = (u16, usize, usize);
const RESENT: Outcome = (204, 1, 0);
const FAILED_OVER: Outcome = (200, 0, 1);
const REPEATED: Outcome = (204, 2, 0);
const RETRIED: Outcome = (200, 1, 1);
const NOT_REPEATED: Outcome = (502, 1, 0);

const HTTP1: &[Link] = &[Link::Tcp, Link::Tls, Link::Unix];
const HTTP2: &[Link] = &[Link::TcpHttp2, Link::TlsHttp2, Link::UnixHttp2];
const GO_AWAY: Fault = Fault::GoAway(30_000);

/// A failure, where it can happen, and the outcomes of a GET and a POST.
type Row = (Failure, &'static [Link], Outcome, Outcome);

const TABLE: &[Row] = &[
    (Failure::Refused, &Link::ALL, FAILED_OVER, FAILED_OVER),
    (Failure::ClosedInHandshake, &[Link::Tls], FAILED_OVER, FAILED_OVER),
    (Failure::ClosedInHandshake, HTTP2, FAILED_OVER, FAILED_OVER),
    (Failure::IdentityRejected, &[Link::Tls, Link::TlsHttp2], FAILED_OVER, FAILED_OVER),
    (Failure::ClosedWhileIdle, &Link::ALL, RESENT, RESENT),
    (Failure::BrokenPipe, &[Link::Unix], RESENT, RESENT),
    (Failure::OnNew(GO_AWAY), HTTP2, RESENT, RESENT),
    (Failure::OnReused(GO_AWAY), HTTP2, RESENT, RESENT),
    (Failure::Always(GO_AWAY), HTTP2, FAILED_OVER, FAILED_OVER),
    (Failure::OnReused(Fault::Reset(REFUSED_STREAM)), HTTP2, RESENT, RESENT),
    (Failure::Always(Fault::Reset(REFUSED_STREAM)), HTTP2, FAILED_OVER, FAILED_OVER),
    (Failure::OnReused(Fault::Reset(HTTP_1_1_REQUIRED)), HTTP2, RESENT, RESENT),
    (Failure::Always(Fault::RequireHttp1), HTTP2, RESENT, RESENT),
    // From here on, the edge cannot know whether the origin has taken the request.
    (Failure::OnReused(Fault::Timeout), HTTP1, RESENT, (408, 0, 0)),
    (Failure::OnNew(Fault::Close), &Link::ALL, RETRIED, NOT_REPEATED),
    (Failure::OnReused(Fault::Close), &Link::ALL, REPEATED, NOT_REPEATED),
    (Failure::OnReused(Fault::GoAwayAndClose(0)), HTTP2, REPEATED, NOT_REPEATED),
    (Failure::OnReused(Fault::GoAwayAndClose(INTERNAL_ERROR)), HTTP2, REPEATED, NOT_REPEATED),
    (Failure::OnReused(Fault::Reset(INTERNAL_ERROR)), HTTP2, RETRIED, NOT_REPEATED),
    (Failure::OnReused(Fault::Reset(ENHANCE_YOUR_CALM)), HTTP2, REPEATED, NOT_REPEATED),
    (Failure::OnNew(Fault::GoAwayAndClose(ENHANCE_YOUR_CALM)), HTTP2, REPEATED, NOT_REPEATED),
];

/// One request, with a site and an origin of its own.
struct Case {
    name: String,
    origin: FaultyOrigin,
    failure: Failure,
    request: Request,
    want: Outcome,
}

impl Case {
    async fn prepare(&mut self, edge: &EdgeProcess) {
        if self.failure != Failure::Refused {
            self.origin.start();
        }
        if matches!(
            self.failure,
            Failure::ClosedWhileIdle | Failure::BrokenPipe | Failure::OnReused(_)
        ) {
            assert_eq!(edge.get_with("/", &[("host", &self.name)]).await.status, 204);
            self.origin.state().taken.clear();
        }
        match self.failure {
            Failure::Refused | Failure::IdentityRejected => {}
            Failure::ClosedInHandshake => self.origin.state().closes_at_once = true,
            Failure::ClosedWhileIdle => self.origin.shut_connections(Shutdown::Both),
            Failure::BrokenPipe => self.origin.shut_connections(Shutdown::Read),
            Failure::OnNew(fault) | Failure::OnReused(fault) => {
                self.origin.state().faults.push(fault)
            }
            Failure::Always(fault) => self.origin.state().faults = vec![fault; 100],
        }
    }

    async fn run(&self, edge: &EdgeProcess, backup: &ScriptedOrigin) -> Outcome {
        let mut headers = vec![("host", self.name.as_str())];
        let (method, length) = match self.request {
            Request::Get => (Method::GET, 0),
            Request::Post(length) => (Method::POST, length),
            Request::ChunkedPost(length) => {
                headers.push(("transfer-encoding", "chunked"));
                (Method::POST, length)
            }
        };
        let mut body = (0..251).collect::<Vec<u8>>().repeat(length / 251 + 1);
        body.truncate(length);
        let path = format!("/{}", self.name);
        let url = format!("{}{path}", edge.url());
        let closing = async {
            if self.failure == Failure::BrokenPipe {
                pause(Duration::from_millis(500)).await; // an origin that is slow to close
                drop(self.origin.state().sockets[0].shutdown(Shutdown::Both));
            }
        };
        let (reply, ()) =
            tokio::join!(Client::try_request(method, &url, &headers, body.clone().into()), closing);
        let at_origin = self.origin.state().taken.clone();
        let at_backup = backup.requests(&path);
        let is_intact = at_origin.iter().all(|taken| *taken == body)
            && at_backup.iter().all(|taken| taken.body == body);
        assert!(is_intact, "{:?} {:?}", self.failure, self.request);
        (reply.map_or(0, |reply| reply.status.as_u16()), at_origin.len(), at_backup.len())
    }
}

/// Describes the cases whose outcome differs from `table`.
async fn list_differences(
    link: Link,
    table: &[Row],
    requests: &[Request],
    body_memory: ByteSize,
) -> Vec<String> {
    keep_clients_on_http();
    keep_origins_direct();
    let authority = TestAuthority::new();
    let backup = ScriptedOrigin::start().await;
    backup.script_default(ok("backup"));
    let mut cases = Vec::new();
    for &(failure, _, get, post) in table.iter().filter(|row| row.1.contains(&link)) {
        for &request in requests {
            let origin = FaultyOrigin::new(link, &authority, failure == Failure::IdentityRejected);
            let want = if request == Request::Get { get } else { post };
            cases.push(Case {
                name: format!("case-{}", cases.len()),
                origin,
                failure,
                request,
                want,
            });
        }
    }
    let edge = EdgeProcess::start(&backup, |edge| {
        edge.accept.body_memory = body_memory;
        for Case { name, origin, .. } in &cases {
            edge.origin.push(origin.to_upstream(name));
            let site =
                format!("name = '{name}'\nhosts = ['{name}']\norigins = ['{name}', 'origin-1']");
            edge.site.push(toml::from_str(&site).unwrap());
        }
    })
    .await;
    for case in &mut cases {
        case.prepare(&edge).await;
    }
    let outcomes = join_all(cases.iter().map(|case| case.run(&edge, &backup))).await;
    eventually("no body is kept", WAIT_TIMEOUT, async || {
        (edge.metric("edge_request_bodies_bytes").await == 0.0).then_some(())
    })
    .await;
    let wrong = cases.iter().zip(outcomes).filter(|(case, got)| case.want != *got);
    wrong
        .map(|(case, got)| format!("{link:?} {:?} {:?}: {got:?}", case.failure, case.request))
        .collect()
}

#[tokio::test]
async fn resends_a_post_only_if_the_origin_has_not_taken_it() {
    let requests =
        [Request::Get, Request::Post(100), Request::Post(100_000), Request::ChunkedPost(100_000)];
    let mut wrong = Vec::new();
    for link in Link::ALL {
        wrong.extend(list_differences(link, TABLE, &requests, ByteSize::mib(64)).await);
    }
    assert!(wrong.is_empty(), "{} cases: {wrong:#?}", wrong.len());
}

#[tokio::test]
async fn resends_an_upload_only_if_its_start_was_kept() {
    let lost = (502, 0, 0);
    let rows = [
        (3 << 20, 1 << 20, ByteSize::mib(64), RESENT),
        (3 << 20, usize::MAX, ByteSize::mib(64), lost),
        (100_000, usize::MAX, ByteSize::kib(150), lost),
    ];
    for (length, sent, memory, want) in rows {
        let table = [(Failure::OnReused(Fault::GoAway(sent)), HTTP2, want, want)];
        let wrong =
            list_differences(Link::TcpHttp2, &table, &[Request::Post(length)], memory).await;
        assert_eq!(wrong, [""; 0]);
    }
}

#[cfg(target_os = "linux")] // other systems refuse the connection
#[tokio::test]
async fn waits_for_room_in_the_backlog_of_a_unix_socket() {
    keep_origins_direct();
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("socket");
    let socket = tokio::net::UnixSocket::new_stream().unwrap();
    socket.bind(&path).unwrap();
    let _listener = socket.listen(0).unwrap();
    let _queued = tokio::net::UnixStream::connect(&path).await.unwrap();
    let edge = EdgeProcess::in_front_of("127.0.0.1:1", |edge| {
        edge.peers.clear();
        edge.origin[0].url = Some(format!("unix:{}", path.display()).parse().unwrap());
        edge.origin[0].connect_timeout = Duration::from_millis(100).into();
    })
    .await;
    assert_eq!(edge.get("/").await.problem_code(), "upstream_connection_timeout");
}
