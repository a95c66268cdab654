//! Texts in other charsets than UTF-8.

use std::fs;

use crate::server::Running;

/// Names, contents and their `Content-Type`.
pub(crate) const FILES: [(&str, &[u8], &str); 9] = [
    ("plain.html", "<p>caf\u{e9}".as_bytes(), "text/html; charset=utf-8"),
    ("latin.html", b"<meta charset=\"iso-8859-1\"><p>caf\xe9", "text/html; charset=iso-8859-1"),
    ("ascii.html", b"<meta charset=\"windows-1252\"><p>cafe", "text/html; charset=windows-1252"),
    (
        "sjis.html",
        b"<meta http-equiv=\"Content-Type\" content=\"text/html; charset=Shift_JIS\">\x93\xfa\x96{",
        "text/html; charset=Shift_JIS",
    ),
    ("utf16.html", b"\xff\xfe<\0p\0>\0\xe9\0", "text/html; charset=utf-16"),
    ("latin.css", b"@charset \"iso-8859-15\";a{content:'\xa4'}", "text/css; charset=iso-8859-15"),
    (
        "latin.xml",
        b"<?xml version='1.0' encoding='latin1'?><a>\xe9</a>",
        "text/xml; charset=latin1",
    ),
    ("unknown.html", b"<p>caf\xe9", "text/html"),
    ("unknown.js", b"'\x93\xfa\x96{'", "text/javascript"),
];

#[tokio::test]
async fn sends_declared_charsets() {
    let files = FILES.map(|(name, content, _)| (name, content));
    let origin = Running::folder(&files).await;
    for (name, content, want) in FILES {
        for _ in 0..2 {
            let answer = origin.get(&format!("/{name}")).await;
            assert_eq!(answer.field("content-type"), Some(want), "{name}");
            assert_eq!(answer.body, content, "{name}");
        }
    }
    assert_eq!(origin.metric("origin_hashes_total").await, 9.0);

    fs::write(origin.path("unknown.html"), "<p>caf\u{e9}").unwrap();
    let answer = origin.get("/unknown.html").await;
    assert_eq!(answer.field("content-type"), Some("text/html; charset=utf-8"));
}
