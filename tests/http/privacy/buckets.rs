//! Generated requests for a private bucket: directly, by a rewrite, a route and a function, and again from disk.
//!
//! - The bucket only gets reads of objects below the prefix.
//! - A client only gets the object that it named, and a protected one only with credentials.

use std::collections::BTreeSet;

use meridian_config::edge::Edge;
use meridian_tests::process::Signal;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::buckets::mock::{MockS3, resolve_path};
use crate::buckets::{add_disk, send, start_edge, wait_for_disk};
use crate::privacy::CASES;
use crate::privacy::run::read_setting;

const RULES: &str = "
[[rule]]
when.path = ['/staff/*']
networks.allow = ['10.0.0.0/8']
[[rule]]
when.path = ['/rewrite/*']
rewrite = '/$1'
[[rule]]
when.path = ['/route/*']
origin = 'origin-1'
rewrite = '/$1'
";
const FUNCTION: &str = "export default { fetch(request) {
    return fetch(new Request(request.url.replace('/function/', '/'), request));
} }";

const WAYS: [&str; 4] = ["", "/rewrite", "/route", "/function"];
const METHODS: [&str; 8] = ["GET", "GET", "GET", "GET", "GET", "HEAD", "PUT", "DELETE"];
const DIRECTORIES: [&str; 12] = [
    "staff/",
    "staff%2F",
    "%73taff/",
    "x/",
    "/",
    "./",
    "../",
    "%2e%2e/",
    "..%2F",
    ".%2F",
    "..%5C",
    "%252e%252e/",
];
const NAMES: [&str; 8] = ["a+b", "a%2Bb", "a%20b", "a%252Bb", "a%3Facl", "", "..", "%00"];
const QUERIES: [&str; 4] = ["", "?acl", "?list-type=2", "?a;versionId=1"];
const OFFICE: (&str, &str) = ("x-forwarded-for", "10.0.0.1");
const HEADERS: [(&str, &str); 6] = [
    OFFICE,
    ("accept", "*/*"),
    ("cookie", "session=1"),
    ("authorization", "AWS4-HMAC-SHA256 Credential=a"),
    ("x-amz-copy-source", "/media/private"),
    ("x-http-method-override", "DELETE"),
];

/// The way, the request line and a header. The first cases fill the cache with a protected object.
fn generate_cases(count: u64) -> Vec<(&'static str, String, (&'static str, &'static str))> {
    let rng = &mut StdRng::seed_from_u64(read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1));
    let mut cases = Vec::new();
    for header in [OFFICE, HEADERS[1]] {
        cases.extend(WAYS.map(|way| (way, format!("GET {way}/staff/a+b"), header)));
    }
    for _ in 0..count {
        let [way, method, name, query] =
            [&WAYS[..], &METHODS, &NAMES, &QUERIES].map(|all| *all.choose(rng).unwrap());
        let path: String =
            (0..rng.random_range(0..3)).map(|_| *DIRECTORIES.choose(rng).unwrap()).collect();
        cases.push((
            way,
            format!("{method} {way}/{path}{name}{query}"),
            *HEADERS.choose(rng).unwrap(),
        ));
    }
    cases
}

async fn find_leaks(count: u64, sabotage: fn(&mut Edge)) -> Vec<String> {
    let (s3, code) = (MockS3::start().await, tempfile::NamedTempFile::with_suffix(".js").unwrap());
    std::fs::write(&code, FUNCTION).unwrap();
    let site = format!(
        "{RULES}[function]\nfile = {:?}\nwhen.header = [{{ name = 'x-way', equals = '/function' }}]",
        code.path()
    );
    let mut edge = start_edge(&s3, &site, |edge| {
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
        edge.functions =
            toml::from_str("turn = '1s'\ncpu = '10s'\nstart = '20s'\nshare = 1.0").unwrap();
        edge.functions.allow_unsandboxed = true;
        add_disk(edge);
        sabotage(edge);
    })
    .await;
    let (mut cases, mut leaks, mut served) = (generate_cases(count), Vec::new(), BTreeSet::new());
    for is_from_disk in [false, true] {
        if is_from_disk {
            edge.restart(Signal::TERM).await;
            cases.reverse();
        }
        wait_for_disk(&edge).await;
        for (way, line, header) in &cases {
            let reply = send(&edge, line, &[*header, ("x-way", *way)]).await;
            if reply.status != 200 || line.starts_with("HEAD") {
                continue;
            }
            served.insert(*way);
            let (object, named) =
                (reply.text(), resolve_path(line.split([' ', '?']).nth(1).unwrap()));
            if object.replacen("/public/", "/", 1).starts_with("media/staff/") && *header != OFFICE
            {
                leaks.push(format!("protected: {line}"));
            }
            if object.rsplit('/').next() != named.rsplit('/').next() {
                leaks.push(format!("other object: {line}: {object}"));
            }
        }
    }
    assert_eq!(served, WAYS.into());
    leaks.extend(s3.list_violations().iter().map(|seen| format!("request: {seen:?}")));
    leaks
}

#[tokio::test]
async fn no_client_lists_a_bucket_or_leaves_its_prefix() {
    let leaks = find_leaks(read_setting("MERIDIAN_FUZZ_CASES").unwrap_or(CASES), |_| {}).await;
    assert!(leaks.is_empty(), "{leaks:#?}");
}

/// The broken variant: an edge without the prefix and the access rule.
#[tokio::test]
async fn an_edge_that_exposes_its_bucket_is_caught() {
    let leaks = find_leaks(0, |edge| {
        edge.origin[0].s3.as_mut().unwrap().prefix = None;
        edge.site[0].rule.remove(0);
    })
    .await;
    for kind in ["protected", "request"] {
        assert!(leaks.iter().any(|leak| leak.starts_with(kind)), "{kind}: {leaks:#?}");
    }
}
