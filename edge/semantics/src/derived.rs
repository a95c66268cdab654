//! Responses that an edge compresses itself (RFC 9110 §7.7, §8.4): whether it may, and the head of
//! the result.
//!
//! # Invariants
//! - Each encoding of a response has its own strong validator (RFC 9110 §8.8.3): a derived tag
//!   contains the coding and a digest of the encoded bytes, so that two edges never give different
//!   bodies the same tag. Uncached responses have no digest, and no ranges either.
//! - A derived head has no header that describes only the unencoded content.
//! - Validation uses the stored head, and a client's derived tag is forwarded as its original
//!   ([`restore_origin_tags`]). Only the `If-Match` of a range stays, so that it fails at the
//!   origin.
//! - A derived tag ends in a checksum of the rest. This distinguishes it from an origin's tag that
//!   looks similar, even without the stored response.

use std::borrow::Cow;
use std::collections::HashSet;
use std::iter;

use http::header::{
    CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderMap, HeaderName,
    HeaderValue, IF_NONE_MATCH, VARY,
};
use http::{Method, StatusCode};
use memchr::{memchr, memchr2};

use crate::coding::{AcceptEncoding, Coding, content_codings};
use crate::dictionary::DCZ;
use crate::directive::{DirectiveName, parse_directives};
use crate::exchange::RequestView;
use crate::list;
use crate::lookup::list_lines;
use crate::stored::StoredHead;
use crate::validate::{EntityTag, Tag, Tags, any_tag};

/// Headers in which an origin may forbid transformations.
const NO_TRANSFORM_HEADERS: [&str; 3] = ["cache-control", "cdn-cache-control", "surrogate-control"];

/// Headers with a digest of the content or the representation (RFC 9530, RFC 3230, RFC 1864).
const DIGEST_HEADERS: [HeaderName; 4] = [
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("repr-digest"),
    HeaderName::from_static("digest"),
    HeaderName::from_static("content-md5"),
];

/// The media type of a response: its type and subtype in lower case.
pub fn media_type(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let value = list::single_value(headers, &CONTENT_TYPE)?.as_bytes();
    let media_type = value.get(..memchr(b';', value).unwrap_or(value.len()))?.trim_ascii();
    let text = str::from_utf8(media_type).ok()?;
    let has_capitals = media_type.iter().fold(false, |has, byte| has | byte.is_ascii_uppercase());
    Some(if has_capitals { text.to_ascii_lowercase().into() } else { text.into() })
}

/// Whether a response of this [`media_type`] may be compressed. Excludes encoded, partial and
/// streamed responses, and any with `no-transform`.
pub fn is_transformable(status: StatusCode, headers: &HeaderMap, media_type: &str) -> bool {
    let is_obstacle = |(name, value): (&HeaderName, &HeaderValue)| match *name {
        CONTENT_RANGE => true,
        CONTENT_ENCODING => content_codings(headers).next().is_some(),
        _ => NO_TRANSFORM_HEADERS.contains(&name.as_str()) && has_no_transform(value),
    };
    status == StatusCode::OK
        && !headers.iter().any(is_obstacle)
        && media_type != "text/event-stream"
        && !media_type.starts_with("multipart/")
}

/// Whether a header has the directive `no-transform` (RFC 9111 §5.2.1.6, §5.2.2.6).
pub fn forbids_transformation(headers: &HeaderMap, name: &HeaderName) -> bool {
    list_lines(headers, name).any(has_no_transform)
}

fn has_no_transform(line: &HeaderValue) -> bool {
    // Few other directives have an f, so most lines need no parsing.
    memchr2(b'f', b'F', line.as_bytes()).is_some()
        && parse_directives(iter::once(line))
            .any(|directive| directive.kind == Some(DirectiveName::NoTransform))
}

/// Adds `Vary: Accept-Encoding` unless it is present. Every encoding of a compressible response
/// needs it, including identity.
pub fn vary_by_coding(headers: &mut HeaderMap) {
    add_vary(headers, b"Accept-Encoding");
}

/// Adds `Vary: Available-Dictionary`, for every encoding of a response that may have deltas (RFC
/// 9842 §6.2).
pub fn vary_by_dictionary(headers: &mut HeaderMap) {
    add_vary(headers, b"Available-Dictionary");
}

pub(crate) fn add_vary(headers: &mut HeaderMap, name: &[u8]) {
    let mut names = Vec::with_capacity(64); // enough for most
    for member in list_lines(headers, &VARY).flat_map(|line| list::split_members(line.as_bytes())) {
        if member.text == b"*" || member.text.eq_ignore_ascii_case(name) {
            return;
        }
        if !member.text.is_empty() {
            names.extend_from_slice(member.text);
            names.extend_from_slice(b", ");
        }
    }
    names.extend_from_slice(name);
    if let Ok(value) = HeaderValue::from_maybe_shared(names) {
        headers.insert(VARY, value);
    }
}

/// The head of `base` in `coding`, with its own `tag` and the length of the coded content.
pub fn derive_encoded(
    base: &StoredHead,
    coding: Coding,
    tag: Option<EntityTag>,
    length: u64,
) -> StoredHead {
    derive_head(base, coding.token(), tag, length)
}

/// The head of a delta of `base` whose bytes have this digest. Its tag never matches that of
/// another encoding: a cache would then reuse the delta for a client with another dictionary.
pub fn derive_delta(base: &StoredHead, digest: u64, length: u64) -> StoredHead {
    let tag = base.validators.etag.as_ref().map(|tag| derive_tag(tag, DCZ, digest));
    let mut head = derive_head(base, DCZ, tag, length);
    vary_by_dictionary(&mut head.headers);
    head
}

fn derive_head(
    base: &StoredHead,
    coding: &'static str,
    tag: Option<EntityTag>,
    length: u64,
) -> StoredHead {
    let mut head = base.clone();
    let headers = &mut head.headers;
    for name in DIGEST_HEADERS {
        headers.remove(name);
    }
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static(coding));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    // Also remove an invalid `ETag`, which would otherwise identify two encodings.
    headers.remove(ETAG);
    if let Some(tag) = &tag {
        headers.insert(ETAG, tag.to_value());
    }
    head.validators.etag = tag;
    head
}

/// Whether a rule has edited a header that differs between the encodings of `head`. Such an edit
/// has to come before the compression.
pub fn has_edited_coding_headers<F>(head: &StoredHead<F>) -> bool {
    [VARY, ETAG].iter().chain(&DIGEST_HEADERS).any(|name| head.find_replaced(name).is_some())
}

/// Number of hex digits of the digest in a derived tag.
const DIGEST_LEN: usize = 16;
/// Number of hex digits of the checksum in a derived tag.
const CHECKSUM_LEN: usize = 8;

/// The tag for `base` in `coding`, whose bytes have this digest. It is strong if `base` is.
pub fn derive_encoded_tag(base: &EntityTag, coding: Coding, digest: u64) -> EntityTag {
    derive_tag(base, coding.token(), digest)
}

fn derive_tag(base: &EntityTag, coding: &str, digest: u64) -> EntityTag {
    let mut opaque = base.opaque.to_vec();
    opaque.extend_from_slice(format!("-{coding}-{digest:0DIGEST_LEN$x}").as_bytes());
    let hash = checksum(&opaque);
    opaque.extend_from_slice(hash.as_bytes());
    EntityTag { weak: base.weak, opaque: opaque.into() }
}

/// The checksum at the end of a derived tag: FNV-1a of the rest.
fn checksum(text: &[u8]) -> String {
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    format!("{:0CHECKSUM_LEN$x}", text.iter().fold(0x811c_9dc5, step))
}

/// The original tag, if this one is derived.
fn original_tag(opaque: &[u8]) -> Option<&[u8]> {
    let (prefix, suffix) = opaque.split_at_checked(opaque.len().checked_sub(CHECKSUM_LEN)?)?;
    let (named, digest) = prefix.split_at_checked(prefix.len().checked_sub(DIGEST_LEN)?)?;
    let named = named.strip_suffix(b"-")?;
    let strip_coding =
        |coding: Coding| named.strip_suffix(coding.token().as_bytes())?.strip_suffix(b"-");
    let base = Coding::ALL.into_iter().find_map(strip_coding)?;
    (is_hex(digest) && suffix == checksum(prefix).as_bytes()).then_some(base)
}

fn is_hex(text: &[u8]) -> bool {
    text.iter().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(byte))
}

/// The coding of a tag that is derived from `base`. A tag without a checksum is accepted too,
/// because `base` is known.
fn derived_coding(base: &EntityTag, opaque: &[u8]) -> Option<Coding> {
    let rest = opaque.strip_prefix(&*base.opaque)?.strip_prefix(b"-")?;
    let at = rest.iter().position(|byte| *byte == b'-')?;
    let name = rest.get(..at)?;
    let digest = rest.get(at + 1..)?;
    let coding = Coding::from_name(name).filter(|coding| coding.token().as_bytes() == name)?;
    ([DIGEST_LEN, DIGEST_LEN + CHECKSUM_LEN].contains(&digest.len()) && is_hex(digest))
        .then_some(coding)
}

/// Whether a request header contains a derived tag.
pub fn has_derived_tag(request: &HeaderMap, name: &HeaderName) -> bool {
    let mut tags = request.get_all(name).iter().flat_map(|line| Tags(line.as_bytes()));
    tags.any(|(_, tag)| tag.is_some_and(|tag| original_tag(tag.opaque).is_some()))
}

/// The tag list with each derived tag replaced by its original, without duplicates. `None` if there
/// is no derived tag, so that the header can be forwarded unchanged.
pub fn restore_origin_tags(request: &HeaderMap, name: &HeaderName) -> Option<HeaderValue> {
    if !has_derived_tag(request, name) {
        return None;
    }
    let restore = |(text, tag): (&[u8], Option<Tag<'_>>)| {
        let base = tag.and_then(|tag| Some((tag.weak, original_tag(tag.opaque)?)));
        base.map_or_else(
            || text.to_vec(),
            |(weak, base)| [if weak { b"W/\"" } else { &b"\""[..] }, base, b"\""].concat(),
        )
    };
    let mut seen = HashSet::new();
    let mut list = Vec::new();
    for member in request.get_all(name).iter().flat_map(|line| Tags(line.as_bytes())).map(restore) {
        if !seen.contains(&member) {
            list.extend_from_slice(if list.is_empty() { b"" } else { b", " });
            list.extend_from_slice(&member);
            seen.insert(member);
        }
    }
    HeaderValue::from_maybe_shared(list).ok()
}

/// The client's derived tag for the tag in upstream's 304. `None` if the client sent the origin's
/// tag itself.
pub fn find_client_tag(request: &HeaderMap, origin_tag: &EntityTag) -> Option<EntityTag> {
    let mut client_tag = None;
    let has_origin_tag = any_tag(request, &IF_NONE_MATCH, |tag| {
        if original_tag(tag.opaque) == Some(&*origin_tag.opaque) && client_tag.is_none() {
            client_tag = Some(EntityTag { weak: tag.weak, opaque: tag.opaque.into() });
        }
        *tag.opaque == *origin_tag.opaque
    });
    client_tag.filter(|_| !has_origin_tag)
}

/// The encoding of a stored response that the client has cached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCopy {
    /// The unencoded response.
    Identity,
    /// A response compressed by this or another edge, with its tag as the client sent it.
    Coded(Coding, EntityTag),
}

/// The encoding that `If-None-Match` names, if it belongs to the current `base` and the client
/// still accepts it. Choosing it allows a 304, even if the client would otherwise get another
/// encoding.
///
/// The digest in the tag does not matter: all derived tags of `base` name the same content.
pub fn find_client_copy<F>(
    request: &RequestView<'_>,
    base: &StoredHead<F>,
    accepted: AcceptEncoding,
) -> Option<ClientCopy> {
    let is_get_or_head = *request.method == Method::GET || *request.method == Method::HEAD;
    let stored_tag = base.validators.etag.as_ref().filter(|_| is_get_or_head)?;
    let mut copy = None;
    any_tag(request.headers, &IF_NONE_MATCH, |tag| {
        let found = if *tag.opaque == *stored_tag.opaque {
            accepted.accepts_identity().then_some(ClientCopy::Identity)
        } else {
            let coding = derived_coding(stored_tag, tag.opaque);
            coding.filter(|coding| accepted.accepts(*coding)).map(|coding| {
                ClientCopy::Coded(coding, EntityTag { weak: tag.weak, opaque: tag.opaque.into() })
            })
        };
        let is_found = found.is_some();
        copy = copy.take().or(found);
        is_found
    });
    copy
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{headers, store};
    use crate::policy::Policy;
    use crate::validate::Validators;

    fn stored(response: &str) -> StoredHead {
        store(&format!("Cache-Control: max-age=60\n{response}"), &Policy::cdn()).unwrap()
    }

    fn tag(text: &str) -> EntityTag {
        EntityTag::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn transforms_only_complete_unencoded_responses() {
        let rows = [
            (200, "Content-Type: text/html", Some("text/html")),
            (200, "Content-Type: Text/HTML; charset=utf-8", Some("text/html")),
            (200, "Content-Type: image/png", Some("image/png")), // which types is the site's
            (200, "", None),
            (200, "Content-Type: text/html\nContent-Type: text/plain", None),
            (206, "Content-Type: text/html\nContent-Range: bytes 0-1/9", None),
            (404, "Content-Type: text/html", None),
            (304, "Content-Type: text/html", None),
            (200, "Content-Type: text/html\nContent-Encoding: gzip", None),
            (200, "Content-Type: text/html\nContent-Encoding: aes128gcm", None),
            (200, "Content-Type: text/html\nContent-Encoding: identity, br", None),
            (200, "Content-Type: text/html\nContent-Encoding: identity", Some("text/html")),
            (200, "Content-Type: text/html\nContent-Range: bytes 0-1/9", None),
            (200, "Content-Type: text/html\nCache-Control: public, No-Transform", None),
            (200, "Content-Type: text/html\nCache-Control: public no-transform", None),
            (200, "Content-Type: text/html\nCache-Control: a=\"no-transform\"", Some("text/html")),
            (200, "Content-Type: text/html\nCDN-Cache-Control: max-age=1, no-transform", None),
            (200, "Content-Type: text/html\nSurrogate-Control: no-transform", None),
            (200, "Content-Type: text/event-stream", None),
            (200, "Content-Type: multipart/mixed; boundary=x", None),
        ];
        for (status, response, want) in rows {
            let status = StatusCode::from_u16(status).unwrap();
            let fields = headers(response);
            let got = media_type(&fields).filter(|said| is_transformable(status, &fields, said));
            assert_eq!(got.as_deref(), want, "{status} {response:?}");
        }
    }

    #[test]
    fn adds_accept_encoding_to_vary_once() {
        let rows = [
            ("", "Accept-Encoding"),
            ("Vary: Accept-Language", "Accept-Language, Accept-Encoding"),
            ("Vary: Origin\nVary: Foo", "Origin, Foo, Accept-Encoding"),
            ("Vary: accept-encoding, Foo", "accept-encoding, Foo"),
            ("Vary: Foo,,", "Foo, Accept-Encoding"),
            ("Vary: *", "*"),
        ];
        for (response, want) in rows {
            let mut fields = headers(response);
            vary_by_coding(&mut fields);
            assert_eq!(fields.get_all(VARY).iter().collect::<Vec<_>>(), [want], "{response:?}");
            let once = fields.clone();
            vary_by_coding(&mut fields);
            assert_eq!(fields, once);
        }
    }

    #[test]
    fn derived_heads_do_not_describe_the_unencoded_content() {
        let base = stored(
            "Content-Type: text/css\nContent-Length: 1000\nETag: \"a\"\nContent-MD5: x\nDigest: y
             Repr-Digest: z\nContent-Digest: z\nContent-Encoding: identity\nX-Kept: 1\nDate: @0
             Last-Modified: @-9",
        );
        let tag = derive_encoded_tag(&tag("\"a\""), Coding::Br, 0xfe);
        let head = derive_encoded(&base, Coding::Br, Some(tag.clone()), 7);
        let want = headers(
            "Cache-Control: max-age=60\nContent-Type: text/css\nContent-Length: 7\nX-Kept: 1
             ETag: \"a-br-00000000000000fe5b09de43\"\nContent-Encoding: br\nDate: @0\nLast-Modified: @-9",
        );
        assert_eq!(head.headers, want);
        assert_eq!(head.validators, Validators { etag: Some(tag), ..base.validators.clone() });
        assert_eq!((head.lifetime, head.arrived), (base.lifetime, base.arrived));
        let untagged = derive_encoded(&stored("ETag: \"a\"\nETag: \"b\""), Coding::Gzip, None, 7);
        assert!(!untagged.headers.contains_key(ETAG));
    }

    #[test]
    fn derived_tags_match_only_their_base() {
        for base in [tag("\"a\""), tag("W/\"a-gzip\""), tag("\"\"")] {
            for coding in Coding::ALL {
                let derived = derive_encoded_tag(&base, coding, 0x0123_4567_89ab_cdef);
                assert_eq!(derived.weak, base.weak);
                assert!(!derived.weak_eq(&base));
                assert_eq!(derived_coding(&base, &derived.opaque), Some(coding));
                assert_eq!(derived_coding(&tag("\"b\""), &derived.opaque), None);
            }
        }
        let base = tag("\"a\"");
        let no = ["a", "a-gzip", "a-gzip-", "a-gzip-0123", "a-GZIP-0123456789abcdef", "b"];
        for opaque in no.into_iter().chain(["a-x-0123456789abcdef", "a-br-0123456789ABCDEF"]) {
            assert_eq!(derived_coding(&base, opaque.as_bytes()), None, "{opaque}");
        }
    }

    /// The field `If-Match` as upstream gets it.
    fn sent(list: &str) -> Option<String> {
        let fields = headers(&format!("If-Match: {list}"));
        let value = restore_origin_tags(&fields, &http::header::IF_MATCH)?;
        Some(value.to_str().unwrap().to_owned())
    }

    #[test]
    fn restores_original_tags_in_lists() {
        let form = |base: &str, coding| {
            let tag = derive_encoded_tag(&tag(base), coding, 0xfe).to_value();
            tag.to_str().unwrap().to_owned()
        };
        for coding in Coding::ALL {
            for base in ["\"a\"", "W/\"a\"", "\"\"", "\"a-gzip\"", "\"a,b\""] {
                assert_eq!(sent(&form(base, coding)).as_deref(), Some(base), "{coding:?}");
            }
        }
        let (gzip, br) = (form("\"a\"", Coding::Gzip), form("\"a\"", Coding::Br));
        let weak = form("W/\"a\"", Coding::Br);
        let rows = [
            (format!("{gzip}, {br}"), "\"a\""),
            (format!("\"a\", {gzip}"), "\"a\""),
            (format!("{gzip}, {weak}"), "\"a\", W/\"a\""), // weak and strong tags match differently
            (format!("\"x\",,{br} ,\t\"y, z\""), "\"x\", \"a\", \"y, z\""),
            (format!("\"x\"\nIf-Match: {br}"), "\"x\", \"a\""),
            (format!("no tag, {br}"), "no tag, \"a\""),
        ];
        for (list, want) in rows {
            assert_eq!(sent(&list).as_deref(), Some(want), "{list}");
        }
    }

    #[test]
    fn leaves_similar_origin_tags_unchanged() {
        let derived = derive_encoded_tag(&tag("\"a\""), Coding::Gzip, 0xfe);
        let text = derived.to_value().to_str().unwrap().to_owned();
        let other = text.replace("\"a-", "\"b-");
        let lists = [
            "*",
            "\"a\", \"a\"",
            "\"a-gzip\"",
            "\"a-gzip-0123456789abcdef\"",
            "\"a-gzip-0123456789abcdef01234567\"",
            &other,
            &text.to_uppercase(),
        ];
        for list in lists {
            assert_eq!(sent(list), None, "{list}");
        }
    }

    #[test]
    fn a_304_names_the_clients_own_tag() {
        let own = tag("\"a\"");
        let [gzip, br] =
            [Coding::Gzip, Coding::Br].map(|coding| derive_encoded_tag(&own, coding, 1));
        let [gzip_, br_] = [&gzip, &br].map(|tag| tag.to_value().to_str().unwrap().to_owned());
        let rows = [
            (gzip_.clone(), Some(&gzip)),
            (format!("\"x\", {br_}, {gzip_}"), Some(&br)),
            (format!("{gzip_}, \"a\""), None),
            ("\"a\"".to_owned(), None),
            ("*".to_owned(), None),
        ];
        for (list, want) in rows {
            let request = headers(&format!("If-None-Match: {list}"));
            assert_eq!(find_client_tag(&request, &own).as_ref(), want, "{list}");
            assert_eq!(find_client_tag(&request, &tag("\"b\"")), None, "{list}");
        }
    }

    #[test]
    fn finds_the_form_that_the_client_has() {
        let base = stored("ETag: \"a\"");
        let digest = "0123456789abcdef";
        let gzip = format!("\"a-gzip-{digest}\"");
        let coded = Some(ClientCopy::Coded(Coding::Gzip, tag(&gzip)));
        let rows = [
            // If-None-Match, Accept-Encoding, form
            ("\"a\"", "gzip", Some(ClientCopy::Identity)),
            ("W/\"a\"", "gzip", Some(ClientCopy::Identity)),
            ("\"a\"", "gzip, identity;q=0", None),
            (&gzip, "gzip", coded.clone()),
            (&gzip, "br", None),
            (&format!("\"x\", {gzip}, \"a\""), "gzip", coded.clone()),
            (&format!("{gzip}, \"a\""), "br", Some(ClientCopy::Identity)),
            ("\"b\"", "gzip", None),
            ("*", "gzip", None),
            ("", "gzip", None),
        ];
        for (none_match, accept, want) in rows {
            let text = format!("If-None-Match: {none_match}\nAccept-Encoding: {accept}");
            let fields = headers(&text);
            let view = RequestView { method: &Method::GET, headers: &fields };
            assert_eq!(
                find_client_copy(&view, &base, AcceptEncoding::from_headers(&fields)),
                want,
                "{none_match} {accept}"
            );
        }
        let fields = headers(&format!("If-None-Match: {gzip}\nAccept-Encoding: gzip"));
        let view = RequestView { method: &Method::GET, headers: &fields };
        assert_eq!(
            find_client_copy(&view, &stored(""), AcceptEncoding::from_headers(&fields)),
            None
        );
        let put = RequestView { method: &Method::PUT, headers: &fields };
        assert_eq!(find_client_copy(&put, &base, AcceptEncoding::from_headers(&fields)), None);
    }
}
