//! Detects credentials in a request, and whether they may be a signature over its headers. An
//! origin rejects a signed request if the edge has changed a header (AWS Signature V4, RFC 9421).

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use meridian_edge_semantics::coding::has_only_known_codings;
use meridian_edge_semantics::lookup::has_header;

const SIGNATURE_INPUT: HeaderName = HeaderName::from_static("signature-input");

/// Schemes whose credentials do not depend on other headers (RFC 7617, RFC 6750).
const UNSIGNED: [&[u8]; 2] = [b"basic", b"bearer"];

/// Whether a request has `Authorization` or a signature. Cookies do not count.
pub fn has_http_auth(request: &HeaderMap) -> bool {
    has_header(request, &header::AUTHORIZATION) || has_header(request, &SIGNATURE_INPUT)
}

/// Whether the credentials may be a signature over the headers: true for every scheme that is not
/// known to be unsigned.
pub fn is_signed(request: &HeaderMap) -> bool {
    let is_unsigned = |credentials: &HeaderValue| {
        let scheme = credentials.as_bytes().split(|byte| *byte == b' ').next();
        scheme.is_some_and(|scheme| {
            UNSIGNED.iter().any(|unsigned| scheme.eq_ignore_ascii_case(unsigned))
        })
    };
    request.contains_key(SIGNATURE_INPUT)
        || !request.get_all(header::AUTHORIZATION).iter().all(is_unsigned)
}

/// Whether `Accept-Encoding` must be forwarded unchanged, even though the response may be shared.
#[inline]
pub fn must_keep_accept_encoding(request: &HeaderMap) -> bool {
    has_http_auth(request) && has_only_known_codings(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_schemes_count_as_signed() {
        let rows = [
            // field, credentials, signed
            (("accept", "x"), false, false),
            (("authorization", "Basic eDp5"), true, false),
            (("authorization", "bearer x"), true, false),
            (("authorization", "AWS4-HMAC-SHA256 Credential=x, SignedHeaders=host"), true, true),
            (("authorization", "BasicX y"), true, true),
            (("authorization", ""), true, true),
            (("signature-input", "a=(\"accept-encoding\")"), true, true),
        ];
        for ((name, value), credentials, signed) in rows {
            let fields = [(HeaderName::from_static(name), HeaderValue::from_static(value))];
            let request = HeaderMap::from_iter(fields);
            assert_eq!(
                (has_http_auth(&request), is_signed(&request)),
                (credentials, signed),
                "{name}: {value}"
            );
        }
    }
}
