//! Ranges of complete and of private responses (RFC 9110 §14).

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};

#[tokio::test]
async fn cuts_ranges_from_stored_and_arriving_bodies() {
    let origin = ScriptedOrigin::start().await;
    let answer = ok("0123456789").header("cache-control", "max-age=60").header("etag", "\"v1\"");
    origin.script("/cold", answer.clone());
    origin.script("/warm", answer);
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/warm").await;

    let cold = edge.get_with("/cold", &[("range", "bytes=2-4")]).await;
    assert_eq!((cold.status.as_u16(), cold.text()), (206, "234"));
    assert!(origin.requests("/cold")[0].header("range").is_none(), "the whole is fetched");

    const BEYOND: &str = r#"{"code":"range_not_satisfiable","detail":"the body has 10 bytes","status":416,"title":"Range Not Satisfiable","type":"about:blank"}"#;
    let rows = [
        ("bytes=0-0", 206, Some("bytes 0-0/10"), "0"),
        ("bytes=-3", 206, Some("bytes 7-9/10"), "789"),
        ("bytes=8-", 206, Some("bytes 8-9/10"), "89"),
        ("bytes=5-100", 206, Some("bytes 5-9/10"), "56789"),
        ("bytes=10-", 416, Some("bytes */10"), BEYOND),
        ("bytes=5-2", 200, None, "0123456789"), // malformed: ignored (RFC 9110 §14.2)
        ("bytes=-0", 416, Some("bytes */10"), BEYOND),
        ("lines=1-2", 200, None, "0123456789"),
    ];
    for (range, status, content_range, body) in rows {
        let reply = edge.get_with("/warm", &[("range", range)]).await;
        assert_eq!((reply.status.as_u16(), reply.text()), (status, body), "{range}");
        assert_eq!(reply.header("content-range"), content_range, "{range}");
    }
    let long = "0123456789".repeat(100);
    origin.script("/long", ok(long).header("cache-control", "max-age=60"));
    edge.get("/long").await;
    let several = edge.get_with("/long", &[("range", "bytes=0-1,998-999")]).await;
    assert_eq!(several.status, 206);
    let content_type = several.header("content-type").unwrap();
    assert!(content_type.starts_with("multipart/byteranges; boundary="), "{content_type}");
    let part = "Content-Range: bytes 998-999/1000\r\n\r\n89\r\n";
    assert!(several.text().contains(part), "{}", several.text());
    let unless = [("range", "bytes=0-1"), ("if-range", "\"v0\"")];
    assert_eq!(edge.get_with("/warm", &unless).await.status, 200);
    assert_eq!(origin.count("/warm"), 1);
}

#[tokio::test]
async fn forwards_ranges_of_private_responses() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| {
        let answer = match seen.header("range") {
            Some(range) => {
                assert_eq!(range, "bytes=2-4");
                status(206).body("234").header("content-range", "bytes 2-4/10")
            }
            None => ok("0123456789"),
        };
        answer.header("cache-control", "private")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for _ in 0..2 {
        let part = edge.get_with("/a", &[("range", "bytes=2-4")]).await;
        assert_eq!((part.status.as_u16(), part.text()), (206, "234"));
    }
    assert_eq!(origin.count("/a"), 3, "the whole once, when nobody knew that it is private");
}
