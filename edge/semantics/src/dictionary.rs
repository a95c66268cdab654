//! The headers of compression dictionaries (RFC 9842): a client names a response that it has, and gets another one
//! as a delta of it.

use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, HeaderMap, HeaderName, HeaderValue, ORIGIN};

use crate::coding::{accepts_by_name, content_codings};
use crate::list;
use crate::structured::{self, BareItem, Member};

/// Marks a response as a dictionary for the URLs that match a pattern.
pub const USE_AS_DICTIONARY: HeaderName = HeaderName::from_static("use-as-dictionary");
/// The SHA-256 of the client's dictionary.
pub const AVAILABLE_DICTIONARY: HeaderName = HeaderName::from_static("available-dictionary");
/// The `id` that the client received with its dictionary.
pub const DICTIONARY_ID: HeaderName = HeaderName::from_static("dictionary-id");
/// The content coding of a Zstandard delta.
pub const DCZ: &str = "dcz";

/// Max length of an `id` (RFC 9842 §2.1.3).
const MAX_ID: usize = 1_024;

/// Whether a request header describes the client's dictionary.
#[inline]
pub fn is_dictionary_header(name: &HeaderName) -> bool {
    *name == AVAILABLE_DICTIONARY || *name == DICTIONARY_ID
}

/// Whether `Accept-Encoding` names `dcz`; `*` is not enough.
pub fn accepts_delta(request: &HeaderMap) -> bool {
    accepts_by_name(request, DCZ)
}

/// Whether a response can only be decoded with a dictionary.
pub(crate) fn is_delta(response: &HeaderMap) -> bool {
    content_codings(response)
        .any(|name| [b"dcz", b"dcb"].iter().any(|one| name.eq_ignore_ascii_case(*one)))
}

/// The Base64 text of `Available-Dictionary`.
pub fn read_hash(request: &HeaderMap) -> Option<&[u8]> {
    let value = list::single_value(request, &AVAILABLE_DICTIONARY)?.as_bytes();
    value.trim_ascii().strip_prefix(b":")?.strip_suffix(b":")
}

/// The value of `Dictionary-ID`.
pub fn read_id(request: &HeaderMap) -> Option<String> {
    match structured::parse_list(request.get_all(DICTIONARY_ID).iter())?.as_slice() {
        [Member::Item(BareItem::String(id))] if id.len() <= MAX_ID => Some(id.clone()),
        _ => None,
    }
}

/// The `match` of `Use-As-Dictionary`.
pub fn read_pattern(response: &HeaderMap) -> Option<String> {
    read_member(response, "match")
}

fn read_member(response: &HeaderMap, key: &str) -> Option<String> {
    let members =
        structured::parse_dictionary(response.get_all(USE_AS_DICTIONARY).iter(), |_, _| {})?;
    let (_, member) = members.into_iter().find(|(name, _)| name == key)?;
    if let Member::Item(BareItem::String(text)) = member { Some(text) } else { None }
}

/// Marks a response as a dictionary for the paths that consist of `parts`, with any text between them.
pub fn set_pattern(response: &mut HeaderMap, parts: &[String]) {
    let parts: Vec<String> = parts.iter().map(|part| escape_pattern(part)).collect();
    let value = quote(&parts.join("*")).map(|pattern| format!("match={pattern}"));
    if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
        response.insert(USE_AS_DICTIONARY, value);
    }
}

/// Gives a dictionary an `id`, unless it has one. Returns `false` if the response is not a
/// dictionary.
pub fn add_id(response: &mut HeaderMap, id: &str) -> bool {
    if read_pattern(response).is_none() {
        return false;
    }
    if let Some(id) =
        quote(id).filter(|_| id.len() <= MAX_ID && read_member(response, "id").is_none())
    {
        let member = format!("id={id}");
        let lines = response.get_all(USE_AS_DICTIONARY).iter().map(HeaderValue::as_bytes);
        let value = lines.chain([member.as_bytes()]).collect::<Vec<_>>().join(&b", "[..]);
        if let Ok(value) = HeaderValue::try_from(value) {
            response.insert(USE_AS_DICTIONARY, value);
        }
    }
    true
}

/// Removes `Use-As-Dictionary` if its `id` is a path, like those that edges add.
pub fn remove_if_id_is_path(response: &mut HeaderMap) {
    if response.contains_key(USE_AS_DICTIONARY)
        && read_member(response, "id").is_some_and(|id| id.starts_with('/'))
    {
        response.remove(USE_AS_DICTIONARY);
    }
}

/// Escapes `text` for use as a literal part of a URL pattern.
fn escape_pattern(text: &str) -> String {
    let mut pattern = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            // Outside of braces these end the scheme or the path, even if they are escaped.
            ':' | '?' => pattern.extend(['{', '\\', letter, '}']),
            '(' | ')' | '{' | '}' | '+' | '*' | '\\' => pattern.extend(['\\', letter]),
            _ => pattern.push(letter),
        }
    }
    pattern
}

/// Formats `text` as a structured field string (RFC 9651 §3.3.3).
fn quote(text: &str) -> Option<String> {
    text.is_ascii().then(|| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")))
}

/// Whether the page that sent `request` may read `response` (RFC 9842 §9.3.3). Other pages could
/// infer its content from the size of a delta.
pub fn is_readable(request: &HeaderMap, response: &HeaderMap) -> bool {
    let read = |name: &str| request.get(name).map(HeaderValue::as_bytes);
    match (read("sec-fetch-site"), read("sec-fetch-mode")) {
        (None | Some(b"same-origin"), _) | (_, None | Some(b"navigate" | b"same-origin")) => true,
        (_, Some(b"cors")) => list::single_value(response, &ACCESS_CONTROL_ALLOW_ORIGIN)
            .zip(list::single_value(request, &ORIGIN))
            .is_some_and(|(allowed, origin)| allowed == "*" || allowed == origin),
        _ => false,
    }
}
