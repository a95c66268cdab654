//! The media type of a file by its name, and the charset of a text by its bytes.

use http::header::HeaderValue;
use mime_guess::{Mime, mime};

use crate::charset::{CharsetDetector, Language};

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
    guess_mime(name).is_some_and(|mime| charset_language(&mime).is_some())
}

/// `Content-Type` by the extension; texts include their charset, if it is known.
pub fn content_type(name: &str, detector: &CharsetDetector) -> HeaderValue {
    let guessed = guess_mime(name).and_then(|mime| {
        let charset = charset_language(&mime).and_then(|language| detector.charset(language));
        let value = match charset {
            Some(charset) => HeaderValue::from_str(&format!("{mime}; charset={charset}")),
            None => HeaderValue::from_str(mime.as_ref()),
        };
        value.ok()
    });
    guessed.unwrap_or_else(|| HeaderValue::from_static("application/octet-stream"))
}

fn guess_mime(name: &str) -> Option<Mime> {
    match TYPES.iter().find(|(extension, _)| has_extension(name, extension)) {
        Some((_, media_type)) => media_type.parse().ok(),
        None => mime_guess::from_path(name).first(),
    }
}

/// How texts of this type declare their charset; `None` if the type needs none: JSON is always
/// UTF-8 (RFC 8259 §8.1), and XML applications declare it themselves.
fn charset_language(mime: &Mime) -> Option<Language> {
    if mime.type_() != mime::TEXT || mime.get_param(mime::CHARSET).is_some() {
        return None;
    }
    Some(match mime.subtype() {
        mime::HTML => Language::Html,
        mime::CSS => Language::Css,
        mime::XML => Language::Xml,
        _ => Language::Plain,
    })
}

#[cfg(test)]
mod tests {
    use super::{content_type, is_text};
    use crate::charset::CharsetDetector;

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
            assert_eq!(content_type(name, &CharsetDetector::default()), want, "{name}");
            assert_eq!(is_text(name), want.starts_with("text/"), "{name}");
        }
    }

    #[test]
    fn types_declare_charsets_differently() {
        let text = b"<?xml encoding='latin1'?><meta charset=big5>\xe9";
        let rows = [
            ("a.html", "text/html; charset=big5"),
            ("a.htm", "text/html; charset=big5"),
            ("a.xml", "text/xml; charset=latin1"),
            ("a.txt", "text/plain"),
            ("a.css", "text/css"),
            ("a.js", "text/javascript"),
            ("a.svg", "image/svg+xml"),
        ];
        for (name, want) in rows {
            assert_eq!(content_type(name, &CharsetDetector::from_bytes(text)), want, "{name}");
        }
    }
}
