//! Web cache poisoning and deception: input outside the cache key never reaches other clients, and
//! private answers are never stored, whatever their path.
//!
//! The origin is as careless as possible: it returns every byte of the request, and allows everyone
//! to cache the answer for a minute. So everything that reaches it is poisoned, unless it is part
//! of the key or the answer is not stored.

use meridian_config::edge::Profile;
use meridian_tests::client;
use meridian_tests::cluster::address;
use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::raw_client::{RawEvent, RawResponse};
use meridian_tests::raw_origin::{RawOrigin, ok_response, send_and_keep_open};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::hostile::client::{Client, is_sayable};

/// How the edge handles an attack.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Verdict {
    /// Refused with this status; the origin gets no request.
    Refused(u16),
    /// Removed before the request is forwarded.
    Dropped,
    /// Stored under a key that victims do not use.
    Keyed,
    /// Answered only for the attacker.
    Uncached,
}

use Verdict::{Dropped, Keyed, Refused, Uncached};

/// Description; target (`@` for the path); fields and body; expected handling.
type Attack = (&'static str, &'static str, &'static str, Verdict);

const HEAD: &str = "\r\n";

const FIELDS: &[Attack] = &[
    ("another host", "@", "X-Forwarded-Host: evil\r\n\r\n", Dropped),
    ("another host, in small letters", "@", "x-forwarded-host: evil\r\n\r\n", Dropped),
    ("another host, with an underscore", "@", "X_Forwarded_Host: evil\r\n\r\n", Dropped),
    ("another server", "@", "X-Forwarded-Server: evil\r\n\r\n", Dropped),
    ("another scheme", "@", "X-Forwarded-Scheme: evil\r\n\r\n", Dropped),
    ("another protocol", "@", "X-Forwarded-Proto: evil\r\n\r\n", Dropped),
    ("another port", "@", "X-Forwarded-Port: evil\r\n\r\n", Dropped),
    ("another prefix", "@", "X-Forwarded-Prefix: /evil\r\n\r\n", Dropped),
    ("another path", "@", "X-Forwarded-Path: /evil\r\n\r\n", Dropped),
    ("another URI", "@", "X-Forwarded-Uri: /evil\r\n\r\n", Dropped),
    ("over TLS", "@", "X-Forwarded-Ssl: evil\r\n\r\n", Dropped),
    ("over TLS, to a front end", "@", "Front-End-Https: evil\r\n\r\n", Dropped),
    ("a scheme of the URL", "@", "X-Url-Scheme: evil\r\n\r\n", Dropped),
    ("X-Host", "@", "X-Host: evil\r\n\r\n", Dropped),
    ("X-Original-Host", "@", "X-Original-Host: evil\r\n\r\n", Dropped),
    ("X-HTTP-Host-Override", "@", "X-HTTP-Host-Override: evil\r\n\r\n", Dropped),
    ("X-Original-URL", "@", "X-Original-URL: /evil\r\n\r\n", Dropped),
    ("X-Rewrite-URL", "@", "X-Rewrite-URL: /evil\r\n\r\n", Dropped),
    ("Base-Url", "@", "Base-Url: http://evil/\r\n\r\n", Dropped),
    ("Forwarded", "@", "Forwarded: for=evil;host=evil\r\n\r\n", Dropped),
    ("another address", "@", "X-Forwarded-For: evil\r\n\r\n", Dropped),
    ("X-Real-IP", "@", "X-Real-IP: evil\r\n\r\n", Dropped),
    ("X-Client-IP", "@", "X-Client-IP: evil\r\n\r\n", Dropped),
    ("True-Client-IP", "@", "True-Client-IP: evil\r\n\r\n", Dropped),
    ("a method override", "@", "X-HTTP-Method-Override: EVIL\r\n\r\n", Dropped),
    ("X-HTTP-Method", "@", "X-HTTP-Method: EVIL\r\n\r\n", Dropped),
    ("X-Method-Override", "@", "X-Method-Override: EVIL\r\n\r\n", Dropped),
    ("Proxy, which CGI takes for HTTP_PROXY", "@", "Proxy: http://evil/\r\n\r\n", Dropped),
    ("what only nodes may say", "@", "Meridian-Need-Cursor: evil\r\n\r\n", Dropped),
    ("a part of it", "@", "Range: bytes=0-0, evil\r\n\r\n", Dropped),
    ("a condition", "@", "If-None-Match: \"evil\"\r\n\r\n", Dropped),
    ("If-Range", "@", "Range: bytes=0-1\r\nIf-Range: \"evil\"\r\n\r\n", Dropped),
    ("an unknown coding", "@", "Accept-Encoding: evil\r\n\r\n", Dropped),
    ("a field that ends here", "@", "Connection: x-evil\r\nX-Evil: evil\r\n\r\n", Dropped),
    ("an expectation", "@", "Expect: evil\r\n\r\n", Refused(417)),
    ("Upgrade", "@", "Connection: upgrade\r\nUpgrade: evil\r\n\r\n", Dropped),
    ("a fat GET", "@", "Content-Length: 6\r\n\r\nq=evil", Uncached),
    (
        "a fat GET in chunks",
        "@",
        "Transfer-Encoding: chunked\r\n\r\n4\r\nevil\r\n0\r\n\r\n",
        Uncached,
    ),
    ("a control in a value (HMC)", "@", "X-Meta: \x07evil\r\n\r\n", Refused(400)),
    ("Host with a port that is none", "@", "", Refused(400)),
];

const TARGETS: &[Attack] = &[
    ("a query", "@?q=evil", HEAD, Keyed),
    ("a parameter twice", "@?q=1&q=evil", HEAD, Keyed),
    ("a semicolon in a query", "@?q=1;q=evil", HEAD, Keyed),
    ("a semicolon behind a parameter that does not count", "@?utm_x=1;q=evil", HEAD, Keyed),
    ("an encoded ampersand", "@?q=1%26q=evil", HEAD, Keyed),
    ("a parameter that does not count", "@?utm_x=evil", HEAD, Dropped),
    ("one that does not count, encoded", "@?%75tm_x=evil", HEAD, Dropped),
    ("another path", "@/evil.css", HEAD, Keyed),
    ("an encoded slash", "@%2Fevil.css", HEAD, Keyed),
    ("a parameter of the path", "@;x=evil.css", HEAD, Keyed),
    ("two slashes", "/@?evil", HEAD, Keyed),
    ("up, encoded", "@/..%2fevil", HEAD, Uncached),
    ("up, all encoded", "@/%2e%2e%2fevil", HEAD, Uncached),
    ("up, encoded twice", "@/%252e%252e%252fevil", HEAD, Uncached),
    ("up, plain: a path of its own", "@/../evil", HEAD, Keyed),
    ("up, with a parameter", "@/..;/evil", HEAD, Uncached),
    ("up, backwards", "@/..\\evil", HEAD, Uncached),
    ("a backslash, encoded", "@%5cevil", HEAD, Uncached),
    ("NUL, encoded", "@%00evil.css", HEAD, Uncached),
    ("a line end, encoded", "@%0d%0aevil:1", HEAD, Uncached),
    ("a fragment", "@#evil", HEAD, Dropped),
    ("absolute form", "http://evil@", HEAD, Dropped),
];

fn get(target: &str, rest: &str) -> Vec<u8> {
    let host = if rest.is_empty() { "evil:80evil\r\n\r\n" } else { "shop.example\r\n" };
    format!("GET {target} HTTP/1.1\r\nHost: {host}{rest}").into_bytes()
}

async fn ask(client: &mut Client, target: &str, rest: &str) -> RawEvent {
    client.send(&get(target, rest)).await;
    client.next().await
}

fn is_clean(answer: &RawResponse) -> bool {
    let all = format!("{}{}", answer.head, answer.text()).to_ascii_lowercase();
    answer.status == 200 && !all.contains("evil")
}

/// Whether an attack was handled as expected.
fn came_to(verdict: Verdict, attacker: &RawEvent, victim: &RawEvent, received: usize) -> bool {
    let (RawEvent::Response(attacker), RawEvent::Response(victim)) = (attacker, victim) else {
        return false;
    };
    let is_stored =
        attacker.header("cache-status").is_some_and(|status| status.contains("; stored"));
    let is_as_told = match verdict {
        Refused(status) => attacker.status == status && received == 0,
        Dropped => is_clean(attacker) && is_stored,
        Keyed => !is_clean(attacker) && is_stored,
        Uncached => !is_clean(attacker) && !is_stored,
    };
    is_as_told && is_clean(victim)
}

async fn table(way: ClientProtocol, attacks: &[Attack]) {
    let origin = RawOrigin::start(|request| {
        let shown = format!("{}{}", request.head, String::from_utf8_lossy(&request.body));
        ok_response("Cache-Control: max-age=60\r\n", &shown)
    })
    .await;
    let edge = EdgeProcess::with_protocol(way, &origin.address(), |edge| {
        edge.site[0].query.drop = vec!["utm_*".to_owned()];
    })
    .await;
    let (mut wrong, mut said) = (Vec::new(), 0);
    for (number, (what, target, rest, verdict)) in attacks.iter().enumerate() {
        let path = format!("/page{number}x");
        let target = target.replace('@', &path);
        if !is_sayable(&edge, &get(&target, rest)) {
            continue;
        }
        said += 1;
        let mut client = Client::of(&edge).await;
        let attacker = ask(&mut client, &target, rest).await;
        let received = origin.requests().iter().filter(|r| r.head.contains(&path)).count();
        let mut client = Client::of(&edge).await;
        let victim = ask(&mut client, &path, HEAD).await;
        if !came_to(*verdict, &attacker, &victim, received) {
            wrong.push(format!("{what}: wants {verdict:?}: {attacker:?}\n{victim:?}"));
        }
    }
    wrong.extend(origin.malformed());
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n\n"));
    assert!(attacks.len() - said < 5, "HTTP/2 has words for nearly all of them, not for {said}");
}

async fn unkeyed_fields_reach_no_other_client(way: ClientProtocol) {
    table(way, FIELDS).await;
}

async fn targets_are_keyed_or_not_stored(way: ClientProtocol) {
    table(way, TARGETS).await;
}

/// With credentials an attack may reach the origin unchanged, but its answer is not shared.
async fn attacks_with_credentials_reach_no_other_client(way: ClientProtocol) {
    let origin = RawOrigin::start(|request| {
        let shown = format!("{}{}", request.head, String::from_utf8_lossy(&request.body));
        ok_response("Cache-Control: public, max-age=60\r\n", &shown)
    })
    .await;
    let edge = EdgeProcess::with_protocol(way, &origin.address(), |edge| {
        edge.site[0].query.drop = vec!["utm_*".to_owned()];
    })
    .await;
    let mut wrong = Vec::new();
    for (number, credentials) in ["Basic eDp5", "AWS4-HMAC-SHA256 Signature=x"].iter().enumerate() {
        let attacks = FIELDS.iter().chain(TARGETS).filter(|attack| !attack.2.is_empty());
        for (attack, (what, target, rest, verdict)) in attacks.enumerate() {
            let path = format!("/page{number}-{attack}x");
            let rest = format!("Authorization: {credentials}\r\n{rest}");
            let target = target.replace('@', &path);
            if !is_sayable(&edge, &get(&target, &rest)) {
                continue;
            }
            let mut client = Client::of(&edge).await;
            // Twice, because the edge may learn from the first request that answers are shareable.
            ask(&mut client, &target, &rest).await;
            let mut client = Client::of(&edge).await;
            let attacker = ask(&mut client, &target, &rest).await;
            let mut client = Client::of(&edge).await;
            let victim = ask(&mut client, &path, HEAD).await;
            let is_clean = matches!(&victim, RawEvent::Response(answer) if is_clean(answer));
            let is_refused =
                matches!(&attacker, RawEvent::Response(answer) if answer.status >= 400);
            if !is_clean || is_refused != matches!(verdict, Refused(_)) {
                wrong.push(format!("{what}, {credentials}: {attacker:?}\n{victim:?}"));
            }
        }
    }
    wrong.extend(origin.malformed());
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n\n"));
}

async fn requests_with_unkeyed_input_are_not_collapsed(way: ClientProtocol) {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    let gate_ = gate.clone();
    origin.script_fn("/a", move |seen| {
        let public = |body: &'static str| ok(body).header("cache-control", "public, max-age=60");
        match seen.header("x-original-url") {
            Some(_) => public("evil").wait_for(&gate_),
            None => public("sound"),
        }
    });
    let edge = EdgeProcess::with_protocol(way, &origin.address(), |_| {}).await;
    let url = format!("{}/a", edge.url());
    let attack = [("authorization", "Basic eDp5"), ("x-original-url", "/evil")];
    let attacker = client::Client::get_with(&url, &attack);
    let victims = async {
        eventually("the attack has reached the origin", WAIT_TIMEOUT, async || {
            (origin.count("/a") == 1).then_some(())
        })
        .await;
        let first = edge.get("/a").await;
        gate.open();
        first
    };
    let (attacker, victim) = tokio::join!(attacker, victims);
    assert_eq!((attacker.text(), victim.text()), ("evil", "sound"));
    assert_eq!(edge.get("/a").await.text(), "sound");
}

async fn unkeyed_input_in_post_and_head_affects_no_other_client(way: ClientProtocol) {
    let origin = RawOrigin::start(|request| {
        let shown = request.head.replace("\r\n", " ");
        let lifetime = if request.method() == "GET" { 0 } else { 60 };
        let location = request.target();
        let fields = format!(
            "Cache-Control: max-age={lifetime}\r\nETag: \"1\"\r\nContent-Location: {location}\r\n\
             X-Shown: {shown}\r\n"
        );
        match request.method() {
            "HEAD" => send_and_keep_open(format!("HTTP/1.1 200 OK\r\n{fields}\r\n")),
            _ => ok_response(&fields, &shown),
        }
    })
    .await;
    let edge = EdgeProcess::with_protocol(way, &origin.address(), |edge| {
        edge.site[0].profile = Profile::Rfc;
        edge.site[0].query.drop = vec!["utm_*".to_owned()];
    })
    .await;
    let attacks = [
        ("@", "", true), // not an attack: its result is used
        ("@", "X-Original-URL: /evil\r\n", false),
        ("@", "X-HTTP-Method-Override: EVIL\r\n", false),
        ("@", "X-Host: evil\r\n", false),
        ("@", "Accept-Encoding: evil\r\n", false),
        ("@?utm_x=evil", "", false),
    ];
    for method in ["POST", "HEAD"] {
        for (number, (target, fields, is_used)) in attacks.iter().enumerate() {
            let path = format!("/{method}{number}");
            let mut client = Client::of(&edge).await;
            ask(&mut client, &path, HEAD).await; // ensures that there is something to change
            let target = target.replace('@', &path);
            let length = if method == "POST" { "Content-Length: 0\r\n" } else { "" };
            let head = format!("{method} {target} HTTP/1.1\r\nHost: {}\r\n", address(edge.url()));
            client.send(format!("{head}{length}{fields}\r\n").as_bytes()).await;
            client.next_to(method).await;
            let RawEvent::Response(victim) = ask(&mut client, &path, HEAD).await else {
                panic!("{path}")
            };
            assert!(is_clean(&victim), "{method} {fields}: {victim:?}");
            let is_hit =
                victim.header("cache-status").is_some_and(|status| status.contains("; hit"));
            assert_eq!(is_hit, *is_used, "{method} {target} {fields}: {victim:?}");
        }
    }
}

#[test]
fn detects_poisoned_answers() {
    let answer = |text: &str| {
        let head = "HTTP/1.1 200 OK\r\ncache-status: e; fwd=uri-miss; stored\r\n\r\n".to_owned();
        RawEvent::Response(RawResponse { status: 200, head, body: text.into() })
    };
    assert!(came_to(Keyed, &answer("Evil"), &answer("sound"), 1));
    assert!(!came_to(Keyed, &answer("Evil"), &answer("Evil"), 1));
    assert!(!came_to(Dropped, &answer("Evil"), &answer("sound"), 1));
    assert!(!came_to(Uncached, &answer("Evil"), &answer("sound"), 1), "it is stored");
}

/// `Cache-Control` that a careless origin sends with private pages.
const PRIVATE: [&str; 5] = [
    "Cache-Control: private, max-age=60\r\n",
    "Cache-Control: no-store\r\n",
    "Cache-Control: max-age=60\r\nSet-Cookie: session=secret\r\n",
    "Cache-Control: max-age=60\r\nCDN-Cache-Control: private\r\n",
    "",
];

async fn private_answers_are_never_stored(way: ClientProtocol) {
    let origin = RawOrigin::start(|request| {
        let number =
            request.target().split(['/', '?']).nth(2).and_then(|n| n.parse::<usize>().ok());
        let fields = number.and_then(|number| PRIVATE.get(number)).copied().unwrap_or_default();
        ok_response(fields, &format!("for {}", request.header_values("cookie").join(",")))
    })
    .await;
    let edge = EdgeProcess::with_protocol(way, &origin.address(), |_| {}).await;
    let tails = [
        "",
        "/x.css",
        "%2Fx.css",
        ";x.css",
        "/..%2fstatic/x.css",
        "%00.css",
        "//x.js",
        "/%2e%2e/x.png",
        "?x=.css",
        "%3Fx.css",
        "%23x.css",
        "/.css",
        "\\x.css",
        "%0ax.css",
    ];
    for number in 0..PRIVATE.len() {
        for tail in tails {
            let target = format!("/account/{number}{tail}");
            let mut victim = Client::of(&edge).await;
            let next = ask(&mut victim, &target, "Cookie: secret\r\n\r\n").await;
            let RawEvent::Response(answer) = next else { panic!("{target}: {next:?}") };
            assert_eq!(answer.text(), "for secret", "{target}: {}", answer.head);
            let mut attacker = Client::of(&edge).await;
            let next = ask(&mut attacker, &target, HEAD).await;
            let RawEvent::Response(answer) = next else { panic!("{target}: {next:?}") };
            assert_eq!(answer.text(), "for ", "{target}: {}", answer.head);
        }
    }
}

async fn errors_caused_by_one_client_are_not_shared(way: ClientProtocol) {
    // An origin with lower limits than the edge, whose errors are cacheable.
    let origin = RawOrigin::start(|request| {
        let status = request.header_values("x-provoke").first().map(|status| (*status).to_owned());
        let too_large = (request.head.len() > 8192).then(|| "431".to_owned());
        match status.or(too_large) {
            Some(status) => send_and_keep_open(format!(
                "HTTP/1.1 {status} No\r\nCache-Control: max-age=60\r\nContent-Length: 4\r\n\r\nevil"
            )),
            None => ok_response("Cache-Control: max-age=60\r\n", "sound"),
        }
    })
    .await;
    let edge = EdgeProcess::with_protocol(way, &origin.address(), |_| {}).await;
    let provoking =
        ["400", "408", "411", "413", "415", "416", "417", "421", "426", "428", "429", "431"];
    let large = format!("X-Large: {}\r\n\r\n", "y".repeat(10_000));
    let fields = provoking.map(|status| format!("X-Provoke: {status}\r\n\r\n"));
    for (number, fields) in fields.iter().chain([&large]).enumerate() {
        let mut attacker = Client::of(&edge).await;
        let path = format!("/{number}");
        let next = ask(&mut attacker, &path, fields).await;
        let RawEvent::Response(answer) = next else { panic!("{next:?}") };
        assert_eq!(answer.text(), "evil", "the attacker gets what it provoked");
        let mut victim = Client::of(&edge).await;
        let next = ask(&mut victim, &path, HEAD).await;
        let RawEvent::Response(answer) = next else { panic!("{next:?}") };
        assert_eq!((answer.status, answer.text().as_str()), (200, "sound"), "{fields:.40}");
    }
}

async fn answers_for_one_origin_are_not_shared(way: ClientProtocol) {
    let origin = RawOrigin::start(|request| {
        let asked = request.header_values("origin").first().map(|origin| (*origin).to_owned());
        let allowed = asked.unwrap_or_else(|| "none".to_owned());
        let fields =
            format!("Cache-Control: max-age=60\r\nAccess-Control-Allow-Origin: {allowed}\r\n");
        ok_response(&fields, "font")
    })
    .await;
    let edge = EdgeProcess::with_protocol(way, &origin.address(), |_| {}).await;
    for (fields, allowed) in [
        ("Origin: http://evil\r\n\r\n", "http://evil"),
        ("Origin: http://shop\r\n\r\n", "http://shop"),
        (HEAD, "none"),
        ("Origin: http://evil\r\n\r\n", "http://evil"),
        ("Origin: http://shop\r\n\r\n", "http://shop"),
    ] {
        let mut client = Client::of(&edge).await;
        let next = ask(&mut client, "/font", fields).await;
        let RawEvent::Response(answer) = next else { panic!("{next:?}") };
        assert_eq!(answer.header("access-control-allow-origin"), Some(allowed), "{}", answer.head);
    }
    assert_eq!(origin.requests().len(), 3, "each origin has a variant of its own");
}

both_ways! {
    unkeyed_fields_reach_no_other_client,
    targets_are_keyed_or_not_stored,
    attacks_with_credentials_reach_no_other_client,
    requests_with_unkeyed_input_are_not_collapsed,
    unkeyed_input_in_post_and_head_affects_no_other_client,
    private_answers_are_never_stored,
    errors_caused_by_one_client_are_not_shared,
    answers_for_one_origin_are_not_shared,
}

both_ways! { over_http2 Http2:
    unkeyed_fields_reach_no_other_client
    targets_are_keyed_or_not_stored
    attacks_with_credentials_reach_no_other_client
    unkeyed_input_in_post_and_head_affects_no_other_client
    private_answers_are_never_stored
    errors_caused_by_one_client_are_not_shared
    answers_for_one_origin_are_not_shared
}
