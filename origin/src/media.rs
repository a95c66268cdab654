//! The media type of a file by its name, and the charset of a text by its bytes.

use http::header::HeaderValue;
use mime_guess::{Mime, mime};

/// A text declares its charset within this many bytes (HTML §4.2.5.4, CSS Syntax 3 §3.2).
const HEAD_LEN: usize = 1_024;

/// Extensions for which `mime_guess` has an outdated type, or none.
const TYPES: [(&str, &str); 17] = [
    ("cjs", "text/javascript"),
    ("cmfa", "audio/mp4"),
    ("cmfv", "video/mp4"),
    ("m2ts", "video/mp2t"),
    ("m3u8", "application/vnd.apple.mpegurl"),
    ("m4a", "audio/mp4"),
    ("m4b", "audio/mp4"),
    ("m4s", "video/iso.segment"),
    ("mid", "audio/midi"),
    ("midi", "audio/midi"),
    ("mjs", "text/javascript"),
    ("otf", "font/otf"),
    ("rpm", "application/x-redhat-package-manager"),
    ("ts", "video/mp2t"),
    ("usdz", "model/vnd.usdz+zip"),
    ("woff", "font/woff"),
    ("zst", "application/zstd"),
];

pub(crate) fn has_extension(name: &str, extension: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, last)| last.eq_ignore_ascii_case(extension))
}

/// Whether the `Content-Type` of the file depends on its bytes.
pub(crate) fn is_text(name: &str) -> bool {
    guess_mime(name).is_some_and(|mime| needs_charset(&mime))
}

/// `Content-Type` by the extension, for a file of this `length` that begins with `start`. Only UTF-8
/// is named: browsers read the byte order mark or the declaration of any other charset themselves.
pub fn content_type(name: &str, start: &[u8], length: u64) -> HeaderValue {
    let guessed = guess_mime(name).and_then(|mime| {
        let has_charset = needs_charset(&mime) && is_utf8(start, length);
        let charset = if has_charset { "; charset=utf-8" } else { "" };
        HeaderValue::try_from(format!("{mime}{charset}")).ok()
    });
    guessed.unwrap_or_else(|| HeaderValue::from_static("application/octet-stream"))
}

fn is_utf8(start: &[u8], length: u64) -> bool {
    if start.is_ascii() {
        // ASCII fits every charset, and the header would override the one that the text declares.
        let head = String::from_utf8_lossy(start.get(..HEAD_LEN).unwrap_or(start)).to_lowercase();
        let may_declare = head.contains("charset") || head.starts_with("<?xml");
        return !may_declare || head.contains("utf-8");
    }
    match str::from_utf8(start) {
        Ok(_) => true,
        Err(error) => error.error_len().is_none() && length > start.len() as u64,
    }
}

fn guess_mime(name: &str) -> Option<Mime> {
    match TYPES.iter().find(|(extension, _)| has_extension(name, extension)) {
        Some((_, media_type)) => media_type.parse().ok(),
        None => mime_guess::from_path(name).first(),
    }
}

/// JSON is always UTF-8 (RFC 8259 §8.1), and XML applications declare their charset themselves.
fn needs_charset(mime: &Mime) -> bool {
    mime.type_() == mime::TEXT && mime.get_param(mime::CHARSET).is_none()
}

#[cfg(test)]
mod tests {
    use super::{content_type, is_text};

    #[test]
    fn types_follow_extensions_and_texts_have_charsets() {
        let rows = [
            ("index.html", "text/html; charset=utf-8"),
            ("A.CSS", "text/css; charset=utf-8"),
            ("app.js", "text/javascript; charset=utf-8"),
            ("a.json", "application/json"),
            ("a.svg", "image/svg+xml"),
            ("a.png", "image/png"),
            ("a.woff2", "font/woff2"),
            ("a.wasm", "application/wasm"),
            ("a.M3U8", "application/vnd.apple.mpegurl"),
            ("a.mpd", "application/dash+xml"),
            ("a.ts", "video/mp2t"),
            ("a.m4s", "video/iso.segment"),
            ("a.m4a", "audio/mp4"),
            ("a.cjs", "text/javascript; charset=utf-8"),
            ("LICENSE", "application/octet-stream"),
            ("a.tar.gz", "application/gzip"),
        ];
        for (name, want) in rows {
            assert_eq!(content_type(name, b"", 0), want, "{name}");
            assert_eq!(is_text(name), want.starts_with("text/"), "{name}");
        }
    }

    #[test]
    fn only_utf8_is_named() {
        // The start of a file, the number of bytes after it, and whether it is UTF-8.
        let rows: [(&[u8], u64, bool); 8] = [
            (b"caf\xc3\xa9", 0, true),
            (b"caf\xc3", 1, true),
            (b"caf\xc3", 0, false),
            (b"caf\xe9 noir", 1, false),
            (b"<meta charset=latin1>caf\xc3\xa9", 0, true),
            (b"<meta charset=UTF-8>", 0, true),
            (b"<meta charset=ISO-2022-JP>\x1b$BF|\x1b(B", 0, false),
            (b"<?xml version='1.0' encoding='latin1'?>", 9, false),
        ];
        for (start, rest, is_utf8) in rows {
            let want = if is_utf8 { "text/html; charset=utf-8" } else { "text/html" };
            assert_eq!(
                content_type("a.html", start, start.len() as u64 + rest),
                want,
                "{start:x?}"
            );
        }
    }
}
