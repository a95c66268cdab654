//! Headers that are not forwarded (RFC 9110 §7.6.1), and `Max-Forwards` (§7.6.2).

use http::header::{CONNECTION, HeaderMap, HeaderName, MAX_FORWARDS};

use crate::list;

/// Removes connection-specific headers, those that `Connection` names, and those of proxy
/// authentication. The caller then sets what the next hop needs (`Host`, `Content-Length`, this
/// node's own headers). `Trailer` stays, because trailers are forwarded (RFC 9110 §6.6.2).
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let mut to_remove: Vec<HeaderName> = headers.keys().filter(is_hop_by_hop).cloned().collect();
    if to_remove.is_empty() {
        return;
    }
    for line in headers.get_all(CONNECTION) {
        // The usual value names a header that is listed already, if it is present.
        if line == "keep-alive" {
            continue;
        }
        let names = list::split_members(line.as_bytes());
        to_remove.extend(names.filter_map(|member| HeaderName::from_bytes(member.text).ok()));
    }
    for name in to_remove {
        headers.remove(name);
    }
}

/// Whether a header is never forwarded, regardless of `Connection`.
#[inline]
pub fn is_hop_by_hop(name: &(impl AsRef<str> + ?Sized)) -> bool {
    matches!(
        name.as_ref(),
        "connection"
            | "http2-settings"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authentication-info"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// `Max-Forwards` (RFC 9110 §7.6.2), if it is one number. It applies to `OPTIONS` and `TRACE`.
pub fn max_forwards(headers: &HeaderMap) -> Option<u64> {
    list::parse_decimal(list::single_value(headers, &MAX_FORWARDS)?.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::headers;

    #[test]
    fn reads_max_forwards_only_as_one_number() {
        let rows = [
            ("Max-Forwards: 0", Some(0)),
            ("Max-Forwards: 010", Some(10)),
            ("Max-Forwards: 99999999999999999999", Some(u64::MAX)),
            ("Max-Forwards: -1", None),
            ("Max-Forwards: 1, 1", None),
            ("Max-Forwards: 1\nMax-Forwards: 1", None),
            ("X: 1", None),
        ];
        for (fields, want) in rows {
            assert_eq!(max_forwards(&headers(fields)), want, "{fields}");
        }
    }

    #[test]
    fn removes_only_connection_specific_fields() {
        let mut fields = headers(
            "Connection: close, X-A\nConnection: x-b,, bad name, Keep-Alive\nX-A: 1\nX-B: 2\nX-C: 3
             Keep-Alive: 5\nProxy-Connection: x\nTE: trailers\nTrailer: x\nUpgrade: h2c
             Transfer-Encoding: chunked\nHTTP2-Settings: x\nProxy-Authenticate: x
             Proxy-Authorization: x\nProxy-Authentication-Info: x\nProxy-Status: kept
             Close: 1",
        );
        remove_hop_by_hop(&mut fields);
        // `close` is a connection option, so a field named `Close` is removed as well.
        assert_eq!(fields, headers("X-C: 3\nTrailer: x\nProxy-Status: kept"));
    }
}
