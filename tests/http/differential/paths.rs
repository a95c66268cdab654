//! Conditions and ranges on hits, with and without the fast path. Unlike property D, this covers
//! HTTP/2 and each form of a cached body, and compares the framing headers.

use bytes::Bytes;
use http::Request;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

const MODIFIED: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
/// Copied behind the head, in a buffer, and in a memory file of one or two chunks.
const SIZES: [usize; 4] = [100, 20_000, 300_000, (1 << 20) + 50];

type Headers = &'static [(&'static str, &'static str)];

/// With the status for a response that has an `ETag`.
const REQUESTS: [(Headers, u16); 13] = [
    (&[("if-none-match", "W/\"t\"")], 304),
    (&[("if-none-match", "\"old\""), ("if-modified-since", MODIFIED)], 200),
    (&[("if-modified-since", MODIFIED)], 304),
    (&[("if-none-match", "*"), ("range", "bytes=0-0")], 304),
    (&[("range", "bytes=0-0")], 206),
    (&[("range", "bytes=7-9000")], 206),
    (&[("range", "bytes=-70")], 206),
    (&[("range", "bytes=3-1048580")], 206),
    (&[("range", "bytes=1-5,4-9")], 206),
    (&[("range", "bytes=1-2"), ("if-range", "\"t\"")], 206),
    (&[("range", "bytes=1-2"), ("if-range", "\"old\"")], 200),
    (&[("range", "bytes=1-2"), ("if-match", "\"old\"")], 412),
    (&[("range", "bytes=9999999-")], 416),
];

async fn send(client: &mut Client, path: &str, headers: Headers, more: Headers) -> Reply {
    let mut request = Request::get(path);
    for (name, value) in headers.iter().chain(more) {
        request = request.header(*name, *value);
    }
    let mut reply = client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
    assert!(reply.is_hit(), "{path} {headers:?}");
    for name in ["age", "cache-status", "date"] {
        assert!(reply.headers.remove(name).is_some(), "{path} {headers:?}: no {name}");
    }
    reply
}

#[tokio::test]
async fn conditions_and_ranges_are_equal_on_both_paths() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (size, has_etag) in SIZES.map(|size| (size, true)).into_iter().chain([(99, false)]) {
        let path = format!("/{size}");
        let body: String = ('a'..='w').cycle().take(size).collect();
        let response = ok(body)
            .header("cache-control", "max-age=3600")
            .header("content-type", "video/mp4")
            .header("last-modified", MODIFIED);
        origin.script(&path, if has_etag { response.header("etag", "\"t\"") } else { response });
        eventually("it is cached", WAIT_TIMEOUT, async || {
            edge.get(&path).await.is_hit().then_some(())
        })
        .await;
        let clients = [
            (Client::http1(edge.url()).await.unwrap(), Client::http1(edge.url()).await.unwrap()),
            (Client::http2(edge.url()).await.unwrap(), Client::http2(edge.url()).await.unwrap()),
        ];
        for (mut fast, mut full) in clients {
            for (headers, status) in REQUESTS {
                let found = send(&mut fast, &path, headers, &[]).await;
                let expected = send(&mut full, &path, headers, &[("te", "trailers")]).await;
                assert!(!has_etag || found.status == status, "{path} {headers:?}");
                assert_eq!(found.status, expected.status, "{path} {headers:?}");
                assert_eq!(found.headers, expected.headers, "{path} {headers:?}");
                assert!(found.body == expected.body, "{path} {headers:?}");
            }
        }
    }
}
