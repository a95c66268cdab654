//! Detects the charset of a text from its bytes. Does no I/O.
//!
//! Checks the byte-order mark first, then whether the text is UTF-8 beyond ASCII, then its own
//! declaration.
//!
//! # Invariants
//! - Memory and time are limited for any text.

use std::borrow::Cow;

use html5gum::{StartTag, Token, Tokenizer};

/// A declaration must be within this many bytes (HTML §4.2.5.4, CSS Syntax 3 §3.2).
const HEAD_LEN: usize = 1_024;

/// Max number of examined bytes.
const MAX_EXAMINED: usize = 4 << 20;

/// Max length of a charset name (RFC 2978 §2.3).
const MAX_NAME_LEN: usize = 40;

const UTF_8: &str = "utf-8";

/// How a text can declare its charset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Language {
    /// By `<meta>`, or like XML.
    Html,
    /// By `@charset`.
    Css,
    /// By `<?xml encoding?>`.
    Xml,
    /// Only by a byte-order mark.
    Plain,
}

/// Examines a text chunk by chunk.
#[derive(Debug, Clone, Default)]
pub struct CharsetDetector {
    head: Vec<u8>,
    length: usize,
    encoding: Encoding,
    /// The first bytes of a character that continues in the next chunk.
    partial: Vec<u8>,
    /// Whether the text goes on after the examined bytes.
    has_more: bool,
}

/// The narrowest encoding that fits all bytes so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Encoding {
    #[default]
    Ascii,
    Utf8,
    Other,
}

impl CharsetDetector {
    /// Examines a complete text.
    pub fn from_bytes(text: &[u8]) -> Self {
        let mut detector = Self::default();
        detector.push(text);
        detector
    }

    /// Examines the `start` of a text of this `length`.
    pub(crate) fn from_start(start: &[u8], length: u64) -> Self {
        Self { has_more: length > start.len() as u64, ..Self::from_bytes(start) }
    }

    /// Adds the next bytes.
    fn push(&mut self, chunk: &[u8]) {
        let chunk = chunk.get(..MAX_EXAMINED - self.length).unwrap_or(chunk);
        self.length += chunk.len();
        self.head.extend(chunk.iter().take(HEAD_LEN - self.head.len()));
        if self.encoding == Encoding::Other {
            return;
        }
        let mut partial = std::mem::take(&mut self.partial);
        let bytes = if partial.is_empty() {
            Cow::Borrowed(chunk)
        } else {
            partial.extend(chunk);
            Cow::Owned(partial)
        };
        let valid = match str::from_utf8(&bytes) {
            Ok(_) => bytes.len(),
            Err(error) if error.error_len().is_none() => error.valid_up_to(),
            Err(_) => return self.encoding = Encoding::Other,
        };
        let (complete, partial) = bytes.split_at_checked(valid).unwrap_or_default();
        self.partial = partial.to_vec();
        if !complete.is_ascii() {
            self.encoding = Encoding::Utf8;
        }
    }

    /// Whether more bytes would not change the result.
    fn is_done(&self) -> bool {
        self.has_more || self.length == MAX_EXAMINED
    }

    /// The charset to send with the text; `None` if the client has to guess it.
    pub(crate) fn charset(&self, language: Language) -> Option<String> {
        let is_truncated = !self.partial.is_empty() && !self.is_done();
        let encoding = if is_truncated { Encoding::Other } else { self.encoding };
        let charset = match self.head.as_slice() {
            [0xef, 0xbb, 0xbf, ..] => Some(UTF_8),
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Some("utf-16"), // the mark gives the byte order
            // Ignores the declaration: text in another charset is hardly ever valid UTF-8.
            _ if encoding == Encoding::Utf8 => Some(UTF_8),
            _ => None,
        };
        let charset = charset.map(str::to_owned).or_else(|| declared_charset(&self.head, language));
        charset.or_else(|| (encoding == Encoding::Ascii).then(|| UTF_8.to_owned()))
    }
}

fn declared_charset(head: &[u8], language: Language) -> Option<String> {
    match language {
        Language::Html => html_charset(head).or_else(|| xml_charset(head)),
        Language::Css => css_charset(head),
        Language::Xml => xml_charset(head),
        Language::Plain => None,
    }
}

fn html_charset(head: &[u8]) -> Option<String> {
    Tokenizer::new(head).find_map(|Ok(token)| match token {
        Token::StartTag(tag) if **tag.name == *b"meta" => meta_charset(&tag),
        _ => None,
    })
}

fn meta_charset(tag: &StartTag<()>) -> Option<String> {
    let value = |name: &[u8]| tag.attributes.get(name).map(|value| String::from_utf8_lossy(value));
    if let Some(charset) = value(b"charset").as_deref().and_then(parse_label) {
        return Some(charset);
    }
    let is_type = value(b"http-equiv")?.eq_ignore_ascii_case("content-type");
    parse_label(find_value("charset", &value(b"content")?)?).filter(|_| is_type)
}

fn css_charset(head: &[u8]) -> Option<String> {
    let rest = head.strip_prefix(b"@charset \"")?;
    let end = rest.windows(2).position(|pair| pair == b"\";")?;
    parse_label(str::from_utf8(rest.get(..end)?).ok()?)
}

fn xml_charset(head: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(head);
    let (declaration, _) = text.strip_prefix("<?xml")?.split_once("?>")?;
    parse_label(find_value("encoding", declaration)?)
}

/// The text after `key` and `=`, in quotes or up to a space or semicolon (HTML §2.6.6).
fn find_value<'t>(key: &str, text: &'t str) -> Option<&'t str> {
    text.to_ascii_lowercase().match_indices(key).find_map(|(index, _)| {
        let value = text.get(index + key.len()..)?.trim_start().strip_prefix('=')?.trim_start();
        match value.chars().next().filter(|first| "\"'".contains(*first)) {
            Some(quote) => value.split(quote).nth(1),
            None => value.split([' ', '\t', '\n', '\r', ';']).next(),
        }
    })
}

/// A declared charset name, if it is well formed. Browsers ignore unknown ones.
fn parse_label(name: &str) -> Option<String> {
    let name = name.trim();
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.+".contains(&byte);
    if name.is_empty() || name.len() > MAX_NAME_LEN || !name.bytes().all(is_name) {
        return None;
    }
    // If the declaration is readable as ASCII, the text is not UTF-16 (HTML §13.2.3.2).
    let lower = name.to_ascii_lowercase();
    let is_utf8 = ["utf-8", "utf8"].contains(&lower.as_str()) || lower.starts_with("utf-16");
    Some(if is_utf8 { UTF_8 } else { name }.to_owned())
}

#[cfg(test)]
mod tests {
    use super::{CharsetDetector, HEAD_LEN, Language, MAX_EXAMINED};

    fn charset(language: Language, text: &[u8]) -> Option<String> {
        CharsetDetector::from_bytes(text).charset(language)
    }

    #[test]
    fn detects_declared_charsets() {
        use Language::{Css, Html, Plain, Xml};
        let rows: [(Language, &[u8], Option<&str>); 31] = [
            // No declaration.
            (Html, b"", Some("utf-8")),
            (Html, b"<p>plain", Some("utf-8")),
            (Html, "<p>\u{e9}".as_bytes(), Some("utf-8")),
            (Html, b"<p>\xe9", None),
            (Plain, b"<meta charset=latin1>\xe9", None),
            (Plain, "\u{e9}".as_bytes().split_last().unwrap().1, None),
            // Byte-order marks.
            (Html, b"\xef\xbb\xbf<meta charset=latin1>\xe9", Some("utf-8")),
            (Plain, b"\xff\xfea\0", Some("utf-16")),
            (Css, b"\xfe\xff\0a", Some("utf-16")),
            // HTML
            (Html, b"<!doctype html><META Charset = 'ISO-8859-1' >\xe9", Some("ISO-8859-1")),
            (Html, b"<meta charset=windows-1252>ascii", Some("windows-1252")),
            (Html, b"<title>\x83e</title><meta charset=\" Shift_JIS \">", Some("Shift_JIS")),
            (Html, b"<meta charset=utf8>", Some("utf-8")),
            (Html, b"<meta charset=utf-8>\xe9", Some("utf-8")),
            (Html, b"<meta charset=utf-16>", Some("utf-8")),
            (Html, "<meta charset=latin1>\u{e9}".as_bytes(), Some("utf-8")), // it is none
            (Html, b"<meta charset='{{ it }}'><meta charset=koi8-r>\xe9", Some("koi8-r")),
            (Html, b"<!-- <meta charset=latin1> --><p title='<meta charset=latin1>'>\xe9", None),
            (
                Html,
                b"<meta content='text/html; charset=EUC-JP' http-equiv=Content-Type>",
                Some("EUC-JP"),
            ),
            (
                Html,
                b"<meta http-equiv=content-type content='a;charset = \"big5\";b'>",
                Some("big5"),
            ),
            (Html, b"<meta http-equiv=refresh content='charset=big5'>\xe9", None),
            (Html, b"<meta name=a content='charset=big5'>\xe9", None),
            (Html, b"<?xml version='1.0' encoding='gbk'?><html>\xe9", Some("gbk")),
            // CSS
            (Css, b"@charset \"iso-8859-15\";a{}", Some("iso-8859-15")),
            (Css, b" @charset \"iso-8859-15\";\xe9", None),
            (Css, b"@charset 'iso-8859-15';\xe9", None),
            // XML
            (Xml, b"<?xml version=\"1.0\" encoding=\"ISO-8859-2\"?><a/>", Some("ISO-8859-2")),
            (Xml, b"<?xml version=\"1.0\"?><a encoding='latin1'/>\xe9", None),
            (Xml, b"<a/>", Some("utf-8")),
            (Xml, b"<meta charset='latin1'/>\xe9", None),
            (Xml, b"<?xml encoding=", Some("utf-8")),
        ];
        for (language, text, want) in rows {
            let shown = String::from_utf8_lossy(text);
            assert_eq!(charset(language, text).as_deref(), want, "{language:?} {shown}");
        }
    }

    #[test]
    fn declarations_count_within_the_first_1024_bytes() {
        let declaration = "<meta charset=koi8-r>";
        for (space, want) in [(0, Some("koi8-r")), (1, None)] {
            let before = " ".repeat(HEAD_LEN - declaration.len() + space);
            let text = [before.as_bytes(), declaration.as_bytes(), b"\xe9"].concat();
            assert_eq!(charset(Language::Html, &text).as_deref(), want, "{space}");
        }
    }

    #[test]
    fn splitting_does_not_change_the_result() {
        for text in ["a\u{e9}\u{20ac}\u{1f600}".as_bytes(), b"abc", b"a\xe2\x82", b"\xe9abc"] {
            let whole = charset(Language::Plain, text);
            for length in 1..=text.len() {
                let mut probe = CharsetDetector::default();
                text.chunks(length).for_each(|piece| probe.push(piece));
                assert_eq!(probe.charset(Language::Plain), whole, "{text:?} by {length}");
            }
        }
        let mut long = CharsetDetector::from_bytes(&vec![b'a'; MAX_EXAMINED - 1]);
        long.push("\u{e9}".as_bytes());
        assert!(long.is_done());
        long.push(b"\xe9");
        assert_eq!((long.head.len(), long.length), (HEAD_LEN, MAX_EXAMINED));
        assert_eq!(long.charset(Language::Plain).as_deref(), Some("utf-8"));
    }
}
