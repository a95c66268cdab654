//! The rows for a directory as the origin, for `try_files`, and for the `fallback_origin` behind it.

use std::fs::{self, File};
use std::time::{Duration, UNIX_EPOCH};

use crate::matrix::compare::format_report;
use crate::matrix::exchange::{Exchange, HOST, Message, Row, make_body};
use crate::matrix::origin::OriginProtocol;
use crate::matrix::run_matrix;

/// All cells read one file under URLs of their own.
const RULES: &str = "
[[rule]]
when = { path_regex = ['^/files/[^/]*/(.*)$'] }
origin = 'DIRECTORY/images'
rewrite = '/$1'
try_files = ['$path', '$path.png']
response_remove = ['etag', 'server']

[[rule]]
when = { path = ['/app/*'] }
origin = 'DIRECTORY'
fallback_origin = 'origin-1'

[[rule]]
when = { path = ['/spa/*'] }
origin = 'DIRECTORY'
try_files = ['$path', '/images/a.png']
response_remove = ['etag', 'server']

[[rule]]
when = { path = ['/export/*'] }
try_files = ['$path.html']
";

fn list_rows() -> Vec<Row> {
    let file = |status| {
        Message::new(status)
            .header("accept-ranges", "bytes")
            .header("cache-control", "max-age=60")
            .header("content-type", "image/png")
            .header("last-modified", "Sun, 09 Sep 2001 01:46:40 GMT")
    };
    let get_file = || Message::new("GET /files/$ID/a.png");
    let part = file("206").header("content-range", "bytes 2-4/10").sized("234");
    let get = || Message::new("GET /app/$ID/x");
    let page = || Message::new("200").header("cache-control", "max-age=3600").sized("page");
    let uncached = |status| Message::new(status).header("cache-control", "no-store").sized("app");
    let forward = |name, request| Row::new(name, [Exchange::forward(request, uncached("200"))]);
    // An ambiguous path bypasses the cache, so the edge adds no headers to fill it.
    let ambiguous = || Message::new("GET /app/$ID/a%2Fb%00");
    let bypass = Exchange {
        origin_gets: vec![ambiguous().header("host", HOST)],
        ..Exchange::forward(ambiguous(), uncached("200"))
    };
    let whole = |start| Exchange::hit(Message::new(start), file("200").sized("0123456789"));
    let get_part = Message::new("GET /spa/$ID/x").header("range", "bytes=2-4");
    let exported = Exchange::forward(Message::new("GET /export/$ID/x?a=1"), page())
        .origin_gets(Message::new("GET /export/$ID/x.html?a=1"));
    let put = || Message::new("PUT /app/$ID/x");
    let upload = Exchange::forward(put().streamed(make_body(100_000)), uncached("200"))
        .origin_gets(put().sized(make_body(100_000)));
    vec![
        Row::new("candidate with a suffix", [whole("GET /files/$ID/a")]),
        Row::new("fixed candidate", [whole("GET /spa/$ID/x"), whole("GET /spa/$ID/x")]),
        Row::new("range of a candidate", [Exchange::hit(get_part, part.clone())]),
        Row::new("candidate at a server", [exported]),
        forward("form without candidates", Message::new("POST /export/$ID/x").sized("a=1")),
        Row::new("file", [Exchange::hit(get_file(), file("200").sized("0123456789"))]),
        Row::new("range", [Exchange::hit(get_file().header("range", "bytes=2-4"), part)]),
        Row::new("cached page", [Exchange::forward(get(), page()), Exchange::hit(get(), page())]),
        // The origin gets one request, also behind a shield.
        Row::new("missing page", [Exchange::forward(get(), uncached("404"))]),
        Row::new("no file name", [bypass]),
        forward("form", Message::new("POST /app/$ID/x").sized("a=1")),
        Row::new("upload", [upload]),
    ]
}

#[tokio::test]
async fn a_directory_and_its_fallback_are_the_same_in_all_cells() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("images/a.png");
    fs::create_dir(path.parent().unwrap()).unwrap();
    fs::write(&path, "0123456789").unwrap();
    File::open(&path)
        .unwrap()
        .set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000))
        .unwrap();
    let rules = RULES.replace("DIRECTORY", directory.path().to_str().unwrap());
    let differences = run_matrix(&[OriginProtocol::Http1], [&rules, &rules], list_rows()).await;
    assert!(differences.is_empty(), "{}", format_report(&differences));
}
