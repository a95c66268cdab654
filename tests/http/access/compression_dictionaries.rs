//! Deltas between versions of a file (RFC 9842): who gets one, and from which dictionaries.

use std::io::Read;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request};
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use sha2::{Digest, Sha256};

use crate::access::fixtures::{
    ANNA, NETWORKS, OFFICE, PASSWORDS, SIGNED, cacheable, function, get, rule, sign, site,
    start_shielded,
};
use crate::caching::compression::decoded;

const BUNDLES: &str = "[[rule]]\nwhen = { path = ['/*-*.js'] }\ndelta = '/$1-*.js'\n";
const BROWSER: (&str, &str) = ("accept-encoding", "gzip, br, zstd, dcb, dcz");
const VARY: Option<&str> = Some("Accept-Encoding, Available-Dictionary");
const OLD: &str = "/app-1.js";
const NEW: &str = "/app-2.js";

/// The headers of a client that has `body` as the dictionary `id`.
pub(crate) fn name_dictionary(id: &str, body: &[u8]) -> [(&'static str, String); 2] {
    let hash = STANDARD.encode(Sha256::digest(body));
    [("available-dictionary", format!(":{hash}:")), ("dictionary-id", format!("\"{id}\""))]
}

/// Checks the header of a `dcz` body, and decodes it.
pub(crate) fn decode_delta(delta: &[u8], dictionary: &[u8]) -> String {
    assert_eq!(
        delta[..40],
        [&b"\x5e\x2a\x4d\x18\x20\0\0\0"[..], &Sha256::digest(dictionary)].concat()
    );
    let mut decoder = zstd::Decoder::with_ref_prefix(&delta[40..], dictionary).unwrap();
    decoder.window_log_max(23).unwrap();
    let mut text = String::new();
    decoder.read_to_string(&mut text).unwrap();
    text
}

/// Versions differ in their last line, but those with `other` in their path have nothing in common with the rest.
pub(crate) fn make_bundle(path: &str) -> String {
    let salt = u8::from(path.contains("other"));
    let lines = (0..100).map(|line| STANDARD.encode(Sha256::digest([salt, line])) + "\n");
    lines.chain(path.rsplit('/').next().map(str::to_owned)).collect()
}

async fn start_origin(paths: &[&str], headers: &[(&str, &str)]) -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    for path in [OLD, NEW].iter().chain(paths) {
        let usual = [("content-type", "text/javascript"), ("etag", "\"v\"")];
        let all = usual.iter().chain(headers);
        origin.script(
            path,
            all.fold(cacheable(make_bundle(path)), |script, (name, value)| {
                script.header(name, value)
            }),
        );
    }
    origin
}

async fn fill_cache(edge: &EdgeProcess, paths: &[&str], headers: &[(&str, &str)]) {
    for path in paths {
        assert_eq!(get(edge, path, &[&[BROWSER], headers].concat()).await.status, 200, "{path}");
    }
}

/// Requests `path` as a browser that has `old`, until the compressor is done. `headers` replace the usual ones.
async fn upgrade(edge: &EdgeProcess, old: &str, path: &str, headers: &[(&str, &str)]) -> Reply {
    let named = name_dictionary(old, make_bundle(old).as_bytes());
    let usual = named.iter().map(|(name, value)| (*name, value.as_str())).chain([BROWSER]);
    let usual = usual.filter(|(name, _)| headers.iter().all(|(own, _)| own != name));
    let all: Vec<_> = usual.chain(headers.iter().copied()).collect();
    let is_done = |reply: &Reply| reply.header("delta-status") != Some("pending");
    let reply = eventually("the job ends", WAIT_TIMEOUT, async || {
        Some(get(edge, path, &all).await).filter(is_done)
    })
    .await;
    if reply.status == 200 {
        let is_delta = reply.header("content-encoding") == Some("dcz");
        assert_eq!(is_delta, reply.header("delta-status") == Some("hit"), "{reply:?}");
        assert!(
            !is_delta
                || decode_delta(&reply.body, make_bundle(old).as_bytes()) == make_bundle(path)
        );
    }
    reply
}

async fn find_status(
    edge: &EdgeProcess,
    old: &str,
    path: &str,
    headers: &[(&str, &str)],
) -> String {
    upgrade(edge, old, path, headers).await.header("delta-status").unwrap_or("none").to_owned()
}

async fn purge(edge: &EdgeProcess, path: &str, soft: bool) {
    let body = serde_json::json!({ "url": path, "soft": soft }).to_string();
    let (url, headers) =
        (format!("{}/v1/purges", edge.admin()), [("content-type", "application/json")]);
    let reply = Client::request(Method::POST, &url, &headers, body.into()).await;
    assert!(reply.status.is_success(), "{reply:?}");
}

#[tokio::test]
async fn a_delta_is_a_separate_encoding() {
    let origin = start_origin(&["/app-0.js"], &[]).await;
    let edge = EdgeProcess::start(&origin, site(BUNDLES)).await;
    let first = get(&edge, OLD, &[BROWSER]).await;
    assert_eq!(first.header("use-as-dictionary"), Some("match=\"/app-*.js\", id=\"/app-1.js\""));
    assert_eq!(origin.requests(OLD)[0].header("accept-encoding"), Some("identity"));
    fill_cache(&edge, &[NEW, "/app-0.js"], &[]).await;
    let other = upgrade(&edge, "/app-0.js", NEW, &[]).await;
    let before = edge.metric("edge_store_bytes").await;
    let delta = upgrade(&edge, OLD, NEW, &[]).await;
    assert!(delta.body.len() < 100, "{delta:?}");
    let is_counted = async || (edge.metric("edge_deltas_total").await == 2.0).then_some(());
    eventually("both are counted", WAIT_TIMEOUT, is_counted).await;
    assert!(edge.metric("edge_store_bytes").await > before);
    assert!(edge.metric("edge_delta_saved_bytes_total").await > 6_000.0);
    let coded = get(&edge, NEW, &[BROWSER]).await;
    assert_eq!([&first, &delta, &coded].map(|reply| reply.header("vary")), [VARY; 3]);

    for (copy, want) in [(&delta, 304), (&coded, 304), (&other, 200)] {
        let condition = ("if-none-match", copy.header("etag").unwrap());
        assert_eq!(upgrade(&edge, OLD, NEW, &[condition]).await.status, want, "{condition:?}");
    }
    let range = ("range", "bytes=4-9");
    assert_eq!(upgrade(&edge, OLD, NEW, &[range]).await.text(), &make_bundle(NEW)[4..10]);
    let resumed =
        upgrade(&edge, OLD, NEW, &[range, ("if-range", delta.header("etag").unwrap())]).await;
    assert_eq!(resumed.status, 200);
    let refusals = [
        ("accept-encoding", "br, dcz;q=0"),
        ("accept-encoding", "*"),
        ("cache-control", "no-transform"),
        ("available-dictionary", ":AAAA:"),
    ];
    for header in refusals {
        assert_eq!(find_status(&edge, OLD, NEW, &[header]).await, "none", "{header:?}");
    }
    assert_eq!(origin.all_requests().len(), 3);
}

#[tokio::test]
async fn only_pages_that_may_read_a_response_get_its_delta() {
    let origin = start_origin(&["/app-3.js"], &[("access-control-allow-origin", "*")]).await;
    let text = BUNDLES.to_owned() + &rule(NEW, "cors = { origins = ['https://a.test'] }");
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    fill_cache(&edge, &[OLD, NEW, "/app-3.js"], &[]).await;
    let rows = [
        (NEW, "same-origin", "no-cors", "null", "hit"),
        (NEW, "cross-site", "navigate", "null", "hit"),
        (NEW, "cross-site", "cors", "https://a.test", "hit"),
        (NEW, "cross-site", "cors", "https://b.test", "cross_origin"),
        (NEW, "same-site", "no-cors", "https://a.test", "cross_origin"),
        ("/app-3.js", "cross-site", "cors", "https://b.test", "hit"),
    ];
    for (path, from, mode, page, want) in rows {
        let headers = [("sec-fetch-site", from), ("sec-fetch-mode", mode), ("origin", page)];
        assert_eq!(find_status(&edge, OLD, path, &headers).await, want, "{headers:?}");
    }
}

#[tokio::test]
async fn protected_responses_are_no_dictionaries() {
    let origin = start_origin(&["/staff/pay"], &[]).await;
    let cookie = format!("pass={}", sign("/staff/pay"));
    let credentials = [("cookie", cookie.as_str()), OFFICE];
    let (_file, guard) = function("return fetch(request)");
    let exempt = format!("{PASSWORDS}\nunless = {{ network = ['10.0.0.0/8'] }}");
    let rules = [PASSWORDS, SIGNED, NETWORKS, &exempt].map(|setting| rule("/staff/*", setting));
    // Without a protection, the same requests get deltas.
    for protection in
        rules.into_iter().chain([guard + "when = { path = ['/staff/*'] }", String::new()])
    {
        let text = rule("/*", "delta = '/*'") + &rule("/en/*", "rewrite = '/$1'") + &protection;
        let edge = EdgeProcess::start(&origin, site(&text)).await;
        let password = (protection == rule("/staff/*", PASSWORDS)).then_some(ANNA);
        let headers: Vec<_> = credentials.into_iter().chain(password).collect();
        fill_cache(&edge, &[NEW, OLD], &[]).await;
        fill_cache(&edge, &["/staff/pay"], &headers).await;
        get(&edge, "/en/staff/pay", &headers).await;
        let want = if protection.is_empty() { "hit" } else { "unknown_dictionary" };
        for (id, path) in [("/x/../%73taff/pay", NEW), ("/staff/pay", NEW), ("/en/staff/pay", OLD)]
        {
            assert_eq!(find_status(&edge, id, path, &credentials).await, want, "{id} {protection}");
        }
        if protection.contains("[function]") {
            let reply = upgrade(&edge, OLD, "/staff/pay", &credentials).await;
            assert_eq!(
                ["delta-status", "use-as-dictionary"].map(|name| reply.header(name)),
                [None; 2]
            );
        }
    }
}

#[tokio::test]
async fn clients_cannot_cause_unbounded_work() {
    let paths = [OLD, NEW, "/app-0.js", "/app-other.js", "/lib-1.js", "/plain.js"];
    let origin = start_origin(&paths, &[]).await;
    let edge =
        EdgeProcess::start(&origin, site(&format!("compression.max_deltas = 1\n{BUNDLES}"))).await;
    fill_cache(&edge, &paths, &[]).await;
    for id in [
        "/app-9.js",
        "/lib-1.js",
        "/plain.js",
        "http://a.test/app-1.js",
        "//a.test/app-1.js",
        "/a b",
        "\"",
        "",
    ] {
        assert_eq!(find_status(&edge, id, NEW, &[]).await, "unknown_dictionary", "{id}");
    }
    // One job computes the real hash.
    let wrong = [("dictionary-id", "\"/app-1.js\"")];
    assert_eq!(find_status(&edge, "/app-9.js", NEW, &wrong).await, "unknown_dictionary");
    let before = edge.metric("edge_store_bytes").await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    for number in 0..1_000_u32 {
        let mut request = Request::head(NEW).header(BROWSER.0, BROWSER.1);
        for (name, value) in name_dictionary(OLD, &number.to_be_bytes()) {
            request = request.header(name, value);
        }
        let reply = client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
        assert_eq!(reply.header("delta-status"), Some("unknown_dictionary"));
    }
    assert_eq!(edge.metric("edge_store_bytes").await, before);
    for (id, want) in [("/app-other.js", "no_saving"), (OLD, "hit"), ("/app-0.js", "max_deltas")] {
        assert_eq!(find_status(&edge, id, NEW, &[]).await, want);
    }
    assert_eq!(origin.all_requests().len(), paths.len());
}

#[tokio::test]
async fn deltas_are_freshened_and_purged_with_their_response() {
    let origin = start_origin(&[], &[]).await;
    let edge = EdgeProcess::start(&origin, site(BUNDLES)).await;
    fill_cache(&edge, &[OLD, NEW], &[]).await;
    assert_eq!(find_status(&edge, OLD, NEW, &[]).await, "hit");
    purge(&edge, OLD, false).await;
    origin.script(NEW, status(304).header("etag", "\"v\"").header("x-new", "1"));
    purge(&edge, NEW, true).await;
    fill_cache(&edge, &[NEW], &[]).await;
    let reply = upgrade(&edge, OLD, NEW, &[]).await;
    assert_eq!(
        ["delta-status", "x-new", "vary"].map(|name| reply.header(name)),
        [Some("hit"), Some("1"), VARY]
    );

    origin.script(NEW, cacheable(make_bundle("fixed")).header("content-type", "text/javascript"));
    purge(&edge, NEW, false).await;
    assert_eq!(decoded(&upgrade(&edge, OLD, NEW, &[]).await), make_bundle("fixed"));
    assert_eq!(find_status(&edge, OLD, NEW, &[]).await, "unknown_dictionary");
    assert_eq!(origin.count(OLD), 1);
}

#[tokio::test]
async fn an_origins_dictionary_works_behind_a_shield_that_has_compressed_it() {
    let origin = start_origin(&[], &[("use-as-dictionary", "match=\"app-*.js\"")]).await;
    let [edge, shield] = start_shielded(&origin, "").await;
    fill_cache(&shield, &[OLD], &[]).await;
    upgrade(&shield, OLD, NEW, &[]).await;
    assert_eq!(find_status(&shield, OLD, NEW, &[]).await, "hit");
    assert_eq!(get(&shield, OLD, &[BROWSER]).await.header("content-encoding"), Some("br"));
    fill_cache(&edge, &[OLD, NEW], &[]).await;
    let reply = upgrade(&edge, OLD, NEW, &[]).await;
    assert_eq!(reply.header("delta-status"), Some("hit"));
    assert_eq!(reply.header("use-as-dictionary"), Some("match=\"app-*.js\", id=\"/app-2.js\""));
    let seen = origin.requests(NEW);
    let sent = ["accept-encoding", "available-dictionary", "dictionary-id"]
        .map(|name| seen[0].header(name));
    assert_eq!((seen.len(), sent), (1, [Some("gzip, br, zstd"), None, None]));

    let off = EdgeProcess::start(&origin, site("compression.max_deltas = 0")).await;
    fill_cache(&off, &[OLD, NEW], &[]).await;
    assert_eq!(find_status(&off, OLD, NEW, &[]).await, "none");
}

#[tokio::test]
async fn a_path_is_text_in_its_pattern() {
    let path = "/(a)+:{b}*-1.js";
    let origin = start_origin(&[path], &[]).await;
    let edge = EdgeProcess::start(&origin, site(BUNDLES)).await;
    let want = r#"match="/\\(a\\)\\+{\\:}\\{b\\}\\*-*.js", id="/(a)+:{b}*-1.js""#;
    assert_eq!(edge.get(path).await.header("use-as-dictionary"), Some(want));
}

#[tokio::test]
async fn both_versions_may_come_from_disk() {
    let (origin, folder) = (start_origin(&[], &[]).await, tempfile::tempdir().unwrap());
    let disk =
        format!("folder = {:?}\ncapacity = '1GiB'\nkeep_free = '0B'\nmin_uses = 1", folder.path());
    let mut edge = EdgeProcess::start(&origin, |edge| {
        site(BUNDLES)(edge);
        edge.disk = toml::from_str(&disk).unwrap();
    })
    .await;
    for paths in [&[OLD, NEW][..], &[NEW]] {
        let url = format!("{}/v1/status", edge.admin());
        let is_on =
            async || (Client::get(&url).await.json().pointer("/disk/state")? == "on").then_some(());
        eventually("the edge has read its disk", WAIT_TIMEOUT, is_on).await;
        fill_cache(&edge, paths, &[]).await;
        assert_eq!(find_status(&edge, OLD, NEW, &[]).await, "hit");
        if paths.contains(&OLD) {
            edge.restart(Signal::TERM).await;
        }
    }
    assert_eq!(origin.count(OLD), 1);
}
