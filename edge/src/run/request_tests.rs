//! The fast path and the path through hyper must run the same phases: each request of one table
//! goes through both, and status, headers, body, counters and log line must be equal.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use http::Response;
use http_body_util::BodyExt as _;
use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::load::parse;
use meridian_edge_base::sys::clock::Clock;
use meridian_edge_cache::purge::control_lag::{ControlLag, SyncPoint};
use meridian_edge_http::clock::{SystemClock, TimeSource};
use meridian_edge_http::http1::limits::HeadLimits;
use meridian_edge_http::plain_request::parse_request;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::direct_write::{DirectWrite, UnsentBody as _};
use meridian_edge_http::server::handler::{FastPathResult, Handler as _, ResponseBody as _};
use meridian_edge_proxy::access_rules::decision::ACCESS_CHECKS;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::downstream::unsent::Unsent;
use meridian_edge_proxy::request::handler::ClientHandler;
use meridian_edge_proxy::state::{Core, Edge};
use meridian_edge_proxy::traffic::counters::LagAction;
use meridian_edge_proxy::traffic::outcome::Outcome;
use meridian_edge_proxy::traffic::response_counters::{DurationHistogram, STATUS_CLASSES};
use meridian_edge_semantics::time::Now;
use tempfile::NamedTempFile;

use crate::control_plane::site_updates::SiteRegistry;
use crate::run::build_edge;

const SECRET: &str = "0123456789abcdef";

const CONFIG: &str = r#"
name = "a"
region = "fra"
listen = "127.0.0.1:0"
admin = "127.0.0.1:0"
access_log = { to = "LOG_FILE", format = "{outcome} {client} {method} {path} {status} {bytes}" }
[accept]
target_size = "1KiB"
[control]
replicas = ["r"]
token_file = "unused"
[shield]
secret_file = "FOLDER/secret"
[peers]
o = "ORIGIN"
r = "ORIGIN"
[[origin]]
name = "o"
[[site]]
name = "s"
hosts = ["s.example"]
origins = ["o"]
languages = ["en", "de"]
max_control_lag = "1h"
[site.query]
drop = ["utm_*"]
[[site.rule]]
name = "bypassed"
bypass = true
[site.rule.when]
path = ["/bypassed"]
[[site.rule]]
name = "closed"
control_loss = "fail_closed"
[site.rule.when]
path = ["/closed"]
[[site.rule]]
name = "doubted"
control_loss = "revalidate"
[site.rule.when]
path = ["/doubted"]
[[site]]
name = "u"
hosts = ["u.example"]
origins = ["o"]
https = "redirect"
hsts = "5m"
"#;

/// A request, the expected result, and the seconds that pass before it.
struct Row {
    what: &'static str,
    target: &'static str,
    fields: &'static str,
    want: &'static str,
    after: u64,
}

const fn row(
    what: &'static str,
    target: &'static str,
    fields: &'static str,
    want: &'static str,
) -> Row {
    Row { what, target, fields, want, after: 0 }
}

const fn later(after: u64, row: Row) -> Row {
    Row { after, ..row }
}

/// Replaced by a target longer than `accept.target_size`.
const LONG: &str = "long";
const HOST: &str = "Host: s.example\r\n";
/// `TestEdge::get` replaces `OWN` by the fingerprint of the site.
const PEER: &str = "Host: x\r\nMeridian-Secret: 0123456789abcdef\r\nMeridian-Site: s\r\n\
                    Meridian-Fingerprint: OWN\r\n";
const FRONT: &str = "Host: s.example\r\nMeridian-Secret: 0123456789abcdef\r\n\
                     X-Forwarded-For: 192.0.2.7\r\nX-Forwarded-Proto: http\r\n";

const FRONT_TLS: &str = "Host: u.example\r\nMeridian-Secret: 0123456789abcdef\r\n\
                         X-Forwarded-For: 192.0.2.7\r\nX-Forwarded-Proto: https\r\n";

/// In this order: some requests need a stored response of an earlier one.
const ROWS: &[Row] = &[
    row("miss", "/a", HOST, "200 uri-miss"),
    row("hit", "/a", HOST, "200 hit"),
    row("parameter that does not count", "/a?utm_id=1", HOST, "200 hit"),
    row("parameter that counts", "/a?b=1", HOST, "200 uri-miss"),
    row(
        "condition that is the origin's",
        "/a",
        "Host: s.example\r\nIf-Match: \"x\"\r\n",
        "200 hit",
    ),
    row(
        "credentials, with languages as they came",
        "/a",
        "Host: s.example\r\nAuthorization: x\r\n",
        "200 vary-miss",
    ),
    row("default language", "/language", HOST, "200 uri-miss"),
    row(
        "best language",
        "/language",
        "Host: s.example\r\nAccept-Language: fr, de-CH\r\n",
        "200 vary-miss",
    ),
    row("same language", "/language", "Host: s.example\r\nAccept-Language: de\r\n", "200 hit"),
    row("large miss", "/large", HOST, "200 uri-miss"),
    row("large hit", "/large", HOST, "200 hit"),
    row("not modified", "/a", "Host: s.example\r\nIf-None-Match: *\r\n", "304 hit"),
    row("modified", "/a", "Host: s.example\r\nIf-None-Match: \"old\"\r\n", "200 hit"),
    row("range", "/a", "Host: s.example\r\nRange: bytes=1-1\r\n", "206 hit"),
    row("large range", "/large", "Host: s.example\r\nRange: bytes=5-9000\r\n", "206 hit"),
    row("range of a miss", "/ranged", "Host: s.example\r\nRange: bytes=1-2\r\n", "206 uri-miss"),
    row("stored error", "/missing", HOST, "404 uri-miss"),
    row("hit of an error", "/missing", HOST, "404 hit"),
    row("private", "/private", HOST, "200 uri-miss"),
    row("private again", "/private", HOST, "200 uri-miss"),
    row("bypassed by a rule", "/bypassed", HOST, "200 bypass"),
    row("path with two meanings", "/a%2f..%2fb", HOST, "200 bypass"),
    row(
        "only if cached",
        "/none",
        "Host: s.example\r\nCache-Control: only-if-cached\r\n",
        "504 refused",
    ),
    row("unknown host", "/a", "Host: other.example\r\n", "421 -"),
    row("no host", "/a", "", "400 -"),
    row("port that is none", "/a", "Host: s.example:x\r\n", "400 -"),
    row("two hosts", "/a", "Host: s.example\r\nHost: s.example\r\n", "400 -"),
    row("long target", LONG, HOST, "414 -"),
    row("hit of another edge", "/a", PEER, "200 hit"),
    row("hit through a front door", "/a", FRONT, "200 hit"),
    row(
        "another edge at an unknown site",
        "/a",
        "Host: x\r\nMeridian-Secret: 0123456789abcdef\r\nMeridian-Site: t\r\n\
         Meridian-Fingerprint: OWN\r\n",
        "421 -",
    ),
    row("clear text where https is demanded", "/a", "Host: u.example\r\n", "308 refused"),
    row("miss over https", "/a", FRONT_TLS, "200 uri-miss"),
    row("hit over https", "/a", FRONT_TLS, "200 hit"),
    row("miss over https with the origin's own demand", "/own", FRONT_TLS, "200 uri-miss"),
    row("hit over https with the origin's own demand", "/own", FRONT_TLS, "200 hit"),
    row("closed route", "/closed", HOST, "200 uri-miss"),
    row("doubted route", "/doubted", HOST, "200 uri-miss"),
    row("brief", "/brief", HOST, "200 uri-miss"),
    later(5, row("stale while it is revalidated", "/brief", HOST, "200 hit-stale")),
    row("expired", "/expired", HOST, "200 uri-miss"),
    later(5, row("expired by now", "/expired", HOST, "200 stale")),
    later(7_200, row("hit without control plane", "/a", HOST, "200 hit")),
    row("closed route without control plane", "/closed", HOST, "200 bypass"),
    row("doubted route without control plane", "/doubted", HOST, "200 stale"),
];

/// Answers each request with its path and the requested language.
fn origin() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept() {
            thread::spawn(move || converse(client));
        }
    });
    address
}

fn converse(mut client: TcpStream) {
    let (mut read, mut buffer) = (Vec::new(), [0; 4096]);
    while let Ok(more @ 1..) = client.read(&mut buffer) {
        read.extend_from_slice(&buffer[..more]);
        if !read.ends_with(b"\r\n\r\n") {
            continue;
        }
        let head = String::from_utf8(std::mem::take(&mut read)).unwrap();
        let path = head.split(' ').nth(1).unwrap();
        let language = head.lines().find(|line| line.starts_with("accept-language"));
        let (status, lifetime) = match path {
            "/private" => ("200 OK", "private"),
            "/missing" => ("404 Not Found", "max-age=86400"),
            "/brief" => ("200 OK", "max-age=1, stale-while-revalidate=60"),
            "/expired" => ("200 OK", "max-age=1"),
            _ => ("200 OK", "max-age=86400"),
        };
        let length = if path == "/large" { 100_000 } else { 10 };
        let own = if path == "/own" { "Strict-Transport-Security: max-age=1\r\n" } else { "" };
        let body = format!("{path} {language:?} {}", "x".repeat(length));
        let answer = format!(
            "HTTP/1.1 {status}\r\nContent-Length: {}\r\nCache-Control: {lifetime}\r\n\
             {own}Vary: Accept-Language\r\nETag: \"t\"\r\n\r\n{body}",
            body.len()
        );
        client.write_all(answer.as_bytes()).unwrap();
    }
}

/// Does not move unless it is set.
#[derive(Debug)]
struct TestClock {
    start: Now,
    seconds: AtomicU64,
}

impl TimeSource for TestClock {
    fn wall(&self) -> SystemTime {
        self.start.wall + Duration::from_millis(self.millis())
    }

    fn mono(&self) -> Instant {
        self.start.mono + Duration::from_millis(self.millis())
    }

    fn millis(&self) -> u64 {
        self.seconds.load(Ordering::Relaxed) * 1_000
    }
}

/// The observable result of a request.
#[derive(Debug, PartialEq, Eq)]
struct Seen {
    status: u16,
    fields: Vec<String>,
    body: Vec<u8>,
    counts: Vec<String>,
    /// The line in the access log, once that is flushed.
    log: Option<String>,
}

impl Seen {
    /// Status and outcome from the access log.
    fn outcome(&self) -> String {
        let outcome = self.log.as_deref().and_then(|line| line.split(' ').next());
        format!("{} {}", self.status, outcome.unwrap_or("not logged"))
    }
}

/// All bytes of `output`, as if a socket had accepted them.
fn send_all(output: DirectWrite<Unsent>) -> Vec<u8> {
    let (mut sent, mut rest) = (output.head.into_inner(), output.rest);
    while !rest.next_bytes().is_empty() {
        sent.extend(rest.next_bytes());
        rest.advance(rest.next_bytes().len());
    }
    sent
}

/// An edge that gets requests without a socket.
struct TestEdge {
    clients: ClientHandler,
    log: NamedTempFile,
}

impl TestEdge {
    fn new(text: &str, clock: &Arc<TestClock>) -> Self {
        let log = NamedTempFile::new().unwrap();
        let text = text.replace("LOG_FILE", log.path().to_str().unwrap());
        let config: EdgeConfig = parse(&text, Path::new("/edge.toml")).unwrap();
        let lag = Arc::new(ControlLag::new(clock.now().mono));
        lag.record_sync(SyncPoint { at: clock.now().mono, lease: None });
        let book = SiteRegistry::open(&config, 1, &lag);
        let edge = build_edge(&config, &book, 1, Arc::clone(clock) as _, lag).unwrap();
        let core = Core::new(&edge, 0);
        Self { clients: ClientHandler(Arc::new(core)), log }
    }

    /// Answers a request by the fast path, or like one that came through hyper.
    async fn get(&self, head: &str, is_fast: bool) -> Seen {
        let edge = &self.clients.0.edge;
        let key = edge.shield_protocol.as_ref().unwrap().secrets.load().digest;
        let own = edge.sites.load().by_name("s").unwrap().fingerprint.to_wire(&key);
        let head = head.replace("OWN", own.to_str().unwrap());
        let connection = Connection::new(Arc::clone(&edge.clock) as _, Arc::default(), u32::MAX);
        connection.set_client_address(([192, 0, 2, 1], 1).into());
        let answer = if is_fast {
            match self.clients.try_fast_path(head.as_bytes(), &connection) {
                FastPathResult::Ready(written) => Ok(send_all(written)),
                FastPathResult::Pending(answer) => Err(answer),
                FastPathResult::UseHyper => panic!("this request is not plain: {head}"),
            }
        } else {
            let limits = HeadLimits { headers: 64, bytes: 4096 };
            let request = parse_request(head.as_bytes(), limits).unwrap();
            Err(self.clients.call(request, &connection, None).into_pending())
        };
        let (status, mut fields, body) = match answer {
            Ok(sent) => parsed(&sent),
            Err(answer) => received(answer.await).await,
        };
        // The connection adds a missing one when it writes the response.
        if !fields.iter().any(|field| field.starts_with("date: ")) {
            fields.push(format!("date: {}", httpdate::fmt_http_date(connection.date())));
        }
        fields.sort_unstable();
        Seen { status, fields, body, counts: counts(edge), log: None }
    }

    /// Ends the access log, and adds its lines to the results of all requests.
    async fn add_log_lines(&self, results: &mut [Seen]) {
        self.clients.0.edge.access_log.flush(Duration::from_secs(60)).await;
        let text = std::fs::read_to_string(self.log.path()).unwrap();
        assert!(text.lines().count() <= results.len(), "{text}");
        for (seen, line) in results.iter_mut().zip(text.lines()) {
            seen.log = Some(line.to_owned());
        }
    }
}

/// Status, fields and body of a message.
fn parsed(message: &[u8]) -> (u16, Vec<String>, Vec<u8>) {
    let mut fields = [httparse::EMPTY_HEADER; 64];
    let mut response = httparse::Response::new(&mut fields);
    let length = response.parse(message).unwrap().unwrap();
    let text = |field: &httparse::Header<'_>| {
        format!("{}: {}", field.name.to_lowercase(), String::from_utf8_lossy(field.value))
    };
    let fields = response.headers.iter().map(text).collect();
    (response.code.unwrap(), fields, message[length..].to_vec())
}

async fn received(response: Response<Body>) -> (u16, Vec<String>, Vec<u8>) {
    let (head, mut body) = response.into_parts();
    let (mut status, mut fields) = (head.status.as_u16(), Vec::new());
    if let Some(mut lines) = body.take_head() {
        lines.extend_from_slice(b"\r\n");
        (status, fields, _) = parsed(&lines);
    }
    let more =
        head.headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
    fields.extend(more);
    (status, fields, body.collect().await.unwrap().to_bytes().to_vec())
}

fn counts(edge: &Edge) -> Vec<String> {
    let sites = edge.sites.load();
    let counters = &sites.all()[0].counters[0];
    let outcomes = Outcome::ALL.map(|one| (one.as_str(), counters.read_outcome(one)));
    let load = |one| counters.lag_counter(one).unwrap().load(Ordering::Relaxed);
    let lagging = LagAction::ALL.map(|one| (one.as_str(), load(one)));
    let nodes = &edge.shield_protocol.as_ref().unwrap().counters;
    let others = [
        ("server errors", counters.server_errors.load(Ordering::Relaxed)),
        ("misdirected", edge.counters.misdirected.load(Ordering::Relaxed)),
        ("of other edges", nodes.met.load(Ordering::Relaxed)),
    ];
    let responses = &counters.responses;
    let statuses = STATUS_CLASSES.iter().zip(&responses.statuses);
    let statuses = statuses.map(|(class, count)| (*class, count.load(Ordering::Relaxed)));
    let timed = |durations: &DurationHistogram| durations.read().1.iter().sum::<u64>();
    let sent = [
        ("body bytes", responses.bytes_sent.load(Ordering::Relaxed)),
        ("hits with a duration", timed(&responses.hits)),
        ("misses with a duration", timed(&responses.misses)),
    ];
    let all = outcomes.into_iter().chain(lagging).chain(others).chain(statuses).chain(sent);
    all.map(|(name, count)| format!("{name} {count}")).collect()
}

/// Sends all requests to one edge by the fast path and to another one by the general path. Returns
/// the rows with different results, and those with an unexpected result on the fast path.
async fn compare(fast: &str, general: &str) -> (Vec<&'static str>, Vec<String>) {
    let clock = Arc::new(TestClock { start: SystemClock.now(), seconds: AtomicU64::new(0) });
    let (fast, general) = (TestEdge::new(fast, &clock), TestEdge::new(general, &clock));
    let (mut by_fast, mut by_general) = (Vec::new(), Vec::new());
    for &Row { target, fields, after, .. } in ROWS {
        clock.seconds.fetch_add(after, Ordering::Relaxed);
        let target = if target == LONG { format!("/{}", "a".repeat(1_024)) } else { target.into() };
        let head = format!("GET {target} HTTP/1.1\r\n{fields}\r\n");
        by_fast.push(fast.get(&head, true).await);
        by_general.push(general.get(&head, false).await);
    }
    fast.add_log_lines(&mut by_fast).await;
    general.add_log_lines(&mut by_general).await;
    let (mut differing, mut wrong) = (Vec::new(), Vec::new());
    for ((&Row { what, want, .. }, seen), other) in ROWS.iter().zip(by_fast).zip(by_general) {
        if seen != other {
            differing.push(what);
        }
        if seen.outcome() != want {
            wrong.push(format!("{what}: {} and not {want}", seen.outcome()));
        }
    }
    (differing, wrong)
}

/// The configuration, with a folder for the secret file.
fn config(folder: &Path) -> String {
    std::fs::write(folder.join("secret"), SECRET).unwrap();
    std::fs::write(folder.join("other"), SECRET.repeat(2)).unwrap();
    let text = CONFIG.replace("ORIGIN", &origin().to_string());
    text.replace("FOLDER", folder.to_str().unwrap())
}

#[tokio::test]
async fn both_paths_take_every_step() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(folder.path());
    let (differing, wrong) = compare(&config, &config).await;
    assert_eq!((differing, wrong), (vec![], vec![]));
}

/// The table has no site that decides anything before its cache.
#[tokio::test]
async fn sites_without_layers_do_not_look_for_any() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(folder.path());
    compare(&config, &config).await;
    assert_eq!(ACCESS_CHECKS.get(), 0);
    let rule = "name = \"bypassed\"";
    let decides =
        config.replace(rule, &format!("{rule}\nnetworks = {{ deny = [\"10.0.0.0/8\"] }}"));
    compare(&decides, &decides).await;
    assert!(ACCESS_CHECKS.get() > 0, "a rule for one path makes its whole site look");
}

/// The second configuration lacks what a step needs, as if its path had skipped the step.
#[tokio::test]
async fn the_table_detects_a_skipped_step() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(folder.path());
    let skipped = [
        ("target_size = \"1KiB\"", "", "long target"),
        ("FOLDER/secret", "FOLDER/other", "hit of another edge"),
        ("FOLDER/secret", "FOLDER/other", "hit through a front door"),
        ("hosts = [\"s.example\"]", "default = true", "unknown host"),
        ("languages = [\"en\", \"de\"]", "", "best language"),
        ("drop = [\"utm_*\"]", "", "parameter that does not count"),
        ("bypass = true", "bypass = false", "bypassed by a rule"),
        ("fail_closed", "serve_stale", "closed route without control plane"),
        ("access_log = ", "# ", "hit"),
        ("https = \"redirect\"", "", "clear text where https is demanded"),
        ("hsts = \"5m\"", "", "miss over https"),
        ("hsts = \"5m\"", "", "hit over https"),
    ];
    for (step, without, what) in skipped {
        let name = |text: &str| text.replace("FOLDER", folder.path().to_str().unwrap());
        let other = config.replace(&name(step), &name(without));
        assert_ne!(other, config, "{step}");
        for (fast, general) in [(&config, &other), (&other, &config)] {
            let (differing, _) = compare(fast, general).await;
            assert!(differing.contains(&what), "{step}: only {differing:?} differ");
        }
    }
}
