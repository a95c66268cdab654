//! Conditional requests of clients (RFC 9110 §13).

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

#[tokio::test]
async fn answers_conditions_from_the_store() {
    let origin = ScriptedOrigin::start().await;
    let modified = "Mon, 03 Jan 2022 00:00:00 GMT";
    let answer = ok("body").header("cache-control", "max-age=60").header("etag", "\"v1\"");
    origin.script("/a", answer.header("last-modified", modified));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let rows = [
        ("if-none-match", "\"v1\"", 304),
        ("if-none-match", "W/\"v1\"", 304),
        ("if-none-match", "\"v0\", \"v1\"", 304),
        ("if-none-match", "*", 304),
        ("if-none-match", "\"v0\"", 200),
        ("if-modified-since", modified, 304),
        ("if-modified-since", "Sun, 03 Jan 2022 00:00:00 GMT", 304), // the date was a Monday
        ("if-modified-since", "Mon, 03 Jan 2021 00:00:00 GMT", 200),
    ];
    // The first round is a miss: the client's condition must not be forwarded.
    for round in 0..2 {
        for (name, value, want) in rows {
            let reply = edge.get_with("/a", &[(name, value)]).await;
            assert_eq!(reply.status.as_u16(), want, "{round}: {name}: {value}");
            assert_eq!(reply.header("etag"), Some("\"v1\""));
            assert_eq!(reply.body.is_empty(), want == 304);
        }
    }
    assert_eq!(origin.count("/a"), 1);
    assert!(origin.requests("/a")[0].header("if-none-match").is_none());
}
