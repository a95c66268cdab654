//! NTLM and Negotiate (RFC 4559) authenticate a connection, not a request: the origin treats every later request on
//! that connection as the same user. Each hop must therefore keep such a connection for one client.

use http::header::{AUTHORIZATION, FORWARDED, VIA};
use http::{HeaderMap, HeaderName, Version};

use crate::forwarded::X_FORWARDED_FOR;

/// A front door sends this header on a connection to an edge that it uses for one client connection only.
pub const DEDICATED: HeaderName = HeaderName::from_static("meridian-dedicated");

const SCHEMES: [&[u8]; 4] = [b"ntlm", b"negotiate", b"kerberos", b"nego2"];

/// Whether an `Authorization` value authenticates the connection. Matches by prefix, because servers differ in the
/// separators that they accept.
pub fn authenticates_connection(credentials: impl AsRef<[u8]>) -> bool {
    credentials.as_ref().split(|byte| *byte == b',').any(|part| {
        let start = |scheme: &[u8]| part.trim_ascii_start().get(..scheme.len());
        SCHEMES.iter().any(|scheme| start(scheme).is_some_and(|it| it.eq_ignore_ascii_case(scheme)))
    })
}

/// Whether the request has NTLM or Negotiate credentials.
pub fn has_connection_auth(headers: &HeaderMap) -> bool {
    // Scanning the names is cheaper than a hash lookup, and most requests have no `Authorization`.
    headers.keys().any(|name| *name == AUTHORIZATION)
        && headers.get_all(AUTHORIZATION).iter().any(authenticates_connection)
}

/// Whether the connection of this request appears to carry one client. A proxy may send many clients over one
/// connection, and so may anything that multiplexes: NTLM is not defined for HTTP/2 or HTTP/3.
pub fn is_single_client(version: Version, headers: &HeaderMap) -> bool {
    version <= Version::HTTP_11
        && !headers.keys().any(|name| matches!(*name, VIA | FORWARDED) || *name == X_FORWARDED_FOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_connection_schemes_in_any_spelling() {
        let rows = [
            ("NTLM TlRMTVNTUAAB", true),
            ("ntlm\tTlRMTVNTUAAB", true),
            (" NEGOTIATE YII=", true),
            ("Kerberos YII=", true),
            ("Basic eDp5, NTLM TlRM", true),
            ("Basic TlRMTQ==", false),
            ("Bearer ntlm", false),
            ("", false),
        ];
        for (value, want) in rows {
            assert_eq!(authenticates_connection(value), want, "{value}");
        }
    }
}
