//! Texts in other charsets than UTF-8.

use std::fs;

use crate::server::Running;

/// Names, contents and their `Content-Type`.
pub(crate) const FILES: [(&str, &[u8], &str); 5] = [
    ("plain.html", "<p>caf\u{e9}".as_bytes(), "text/html; charset=utf-8"),
    ("ascii.html", b"<meta charset=\"windows-1252\"><p>cafe", "text/html"),
    ("utf16.html", b"\xff\xfe<\0p\0>\0\xe9\0", "text/html"),
    ("latin.css", b"@charset \"iso-8859-15\";a{content:'\xa4'}", "text/css"),
    ("unknown.html", b"<p>caf\xe9", "text/html"),
];

#[tokio::test]
async fn sends_a_charset_only_for_utf8() {
    let files = FILES.map(|(name, content, _)| (name, content));
    let origin = Running::folder(&files).await;
    for (name, content, want) in FILES {
        for _ in 0..2 {
            let answer = origin.get(&format!("/{name}")).await;
            assert_eq!(answer.field("content-type"), Some(want), "{name}");
            assert_eq!(answer.body, content, "{name}");
        }
    }
    assert_eq!(origin.metric("origin_hashes_total").await, 5.0);

    fs::write(origin.path("unknown.html"), "<p>caf\u{e9}").unwrap();
    let answer = origin.get("/unknown.html").await;
    assert_eq!(answer.field("content-type"), Some("text/html; charset=utf-8"));
}
