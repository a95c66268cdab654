//! Syntax of the requested host, with or without a port (RFC 9110 §4.2, §7.2, RFC 9112 §3.2).
//!
//! # Deviations
//! - RFC 3986 §3.2.2 allows percent-encodings and `!$&'()*+,;=` in a registered name. They are
//!   rejected: DNS names have neither, and pages, links or logs that copy them are easily misled.
//! - Userinfo in an `http` URL is rejected: it can disguise one host as another (RFC 9110 §4.2.4).

use std::net::Ipv6Addr;

/// Whether these bytes are a host with an optional port. An empty host is invalid.
pub fn is_authority(bytes: &[u8]) -> bool {
    let (host, port) = match bytes.strip_prefix(b"[") {
        Some(inner) => {
            let Some(end) = inner.iter().position(|byte| *byte == b']') else { return false };
            let (host, rest) = inner.split_at(end);
            if !is_ipv6(host) {
                return false;
            }
            (None, rest.get(1..).unwrap_or_default())
        }
        None => {
            let end = bytes.iter().position(|byte| *byte == b':').unwrap_or(bytes.len());
            let (host, rest) = bytes.split_at(end);
            (Some(host), rest)
        }
    };
    host.is_none_or(is_name) && is_port(port)
}

fn is_ipv6(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok_and(|text| text.parse::<Ipv6Addr>().is_ok())
}

/// Whether `bytes` is a host name: labels separated by dots, with an optional trailing dot.
/// Underscores are allowed, against RFC 952, because real names have them.
fn is_name(bytes: &[u8]) -> bool {
    let mut previous = b'.';
    for byte in bytes {
        let is_valid = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if !is_valid || (*byte == b'.' && previous == b'.') {
            return false;
        }
        previous = *byte;
    }
    !bytes.is_empty()
}

/// Whether `bytes` is empty, or a colon with an optional port (RFC 3986 §3.2.3).
fn is_port(bytes: &[u8]) -> bool {
    let digits = match bytes.split_first() {
        None => return true,
        Some((b':', digits)) => digits,
        Some(_) => return false,
    };
    let number = crate::list::parse_decimal(digits);
    digits.is_empty() || number.is_some_and(|port| port <= u64::from(u16::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_names_and_addresses_with_optional_ports() {
        let rows = [
            ("shop.example", true),
            ("SHOP.example.", true),
            ("a_b.example:8080", true),
            ("127.0.0.1", true),
            ("h:", true), // RFC 3986 §3.2.3: an empty port is none
            ("h:65535", true),
            ("[::1]", true),
            ("[2001:DB8::1]:443", true),
            ("[::ffff:10.0.0.1]", true),
            ("", false),
            (".", false),
            (".example", false),
            ("a..b", false),
            ("h..", false),
            ("h:65536", false),
            ("h:+80", false),
            ("h:80:80", false),
            ("h:99999999999999999999999", false),
            (":80", false),
            ("::1", false),
            ("[::1", false),
            ("[::1]x", false),
            ("[::g]", false),
            ("[fe80::1%25eth0]", false),
            ("[127.0.0.1]", false),
            ("user@shop.example", false),
            ("shop.example/x", false),
            ("shop.example?x", false),
            ("shop example", false),
            ("shop%2eexample", false),
            ("shop.example,evil.example", false),
            ("shop'example", false),
            ("sh\u{f6}p.example", false),
        ];
        for (text, want) in rows {
            assert_eq!(is_authority(text.as_bytes()), want, "{text}");
        }
    }
}
