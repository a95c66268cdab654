//! Fields that name the client of a request to the next node: `Forwarded` (RFC 7239) and the older
//! `X-Forwarded-*`.
//!
//! Members from previous nodes are kept only if the caller trusts them. If the list gets too long,
//! the oldest go first: any client can write those.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

use http::HeaderValue;

use crate::list;

/// Length limit of a field, with the members of previous nodes.
pub const MAX_LENGTH: usize = 2048;

/// What a node reports about the client of a request.
#[derive(Debug, Clone, Copy)]
pub struct Hop<'a> {
    /// Its address.
    pub address: IpAddr,
    /// `http` or `https`.
    pub proto: &'a str,
    /// The requested host, if the next node may know it.
    pub host: Option<&'a str>,
}

impl Hop<'_> {
    /// The element of `Forwarded` (RFC 7239 §4) and the member of `X-Forwarded-For`.
    pub fn elements(&self) -> (String, String) {
        let address = self.address.to_canonical();
        let member = match address {
            IpAddr::V4(address) => dotted(address),
            IpAddr::V6(address) => address.to_string(),
        };
        let (open, close) = if address.is_ipv6() { ("\"[", "]\"") } else { ("", "") };
        let (label, host) = self.host.map(|host| (";host=", quote_value(host))).unwrap_or_default();
        // Without spare capacity, a string becomes a header value without another allocation.
        let element = ["for=", open, &member, close, ";proto=", self.proto, label, &host].concat();
        (element, member)
    }
}

/// Same text as `Display` in a tenth of the time: each forwarded request needs it twice.
fn dotted(address: Ipv4Addr) -> String {
    let digits =
        address.octets().map(|octet| 1 + usize::from(octet >= 10) + usize::from(octet >= 100));
    let mut text = String::with_capacity(digits.iter().sum::<usize>() + 3);
    for octet in address.octets() {
        if !text.is_empty() {
            text.push('.');
        }
        for (unit, least) in [(100, 100), (10, 10), (1, 0)] {
            if octet >= least {
                text.push(char::from(b'0' + octet / unit % 10));
            }
        }
    }
    text
}

/// A token unchanged, and anything else quoted (RFC 7239 §4, RFC 9110 §5.6.4).
fn quote_value(value: &str) -> Cow<'_, str> {
    if !value.is_empty() && value.bytes().all(list::is_tchar) {
        return value.into();
    }
    let mut text = String::with_capacity(value.len() + 2);
    text.push('"');
    for part in value.split_inclusive(['"', '\\']) {
        let marked = part.strip_suffix(['"', '\\']);
        text.push_str(marked.unwrap_or(part));
        if let Some(mark) = marked.and_then(|_| part.chars().next_back()) {
            text.extend(['\\', mark]);
        }
    }
    text.push('"');
    text.into()
}

/// Appends `own` to the members of all `lines`, and drops the oldest members if the result would
/// exceed [`MAX_LENGTH`]. Lines with an open quote or with bytes that no field may hold are left
/// out.
pub fn appended<'a>(lines: impl Iterator<Item = &'a [u8]>, own: String) -> Option<HeaderValue> {
    let members = lines.flat_map(|line| {
        let members: Vec<_> = list::members(line).collect();
        let is_list = members.iter().all(|member| member.closed);
        members.into_iter().filter(move |member| is_list && !member.text.is_empty())
    });
    let mut kept: Vec<&[u8]> = members.map(|member| member.text).collect();
    if kept.is_empty() && own.len() <= MAX_LENGTH {
        return HeaderValue::try_from(own).ok();
    }
    kept.push(own.as_bytes());
    let mut length = 0;
    let fits = kept.iter().rev().take_while(|member| {
        length += member.len() + 2;
        length <= MAX_LENGTH + 2
    });
    let fits = fits.count();
    let newest = kept.get(kept.len() - fits..).unwrap_or_default();
    HeaderValue::from_bytes(&newest.join(&b", "[..])).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_values_that_are_not_tokens() {
        let rows = [
            ("192.0.2.7", Some("shop.example"), "for=192.0.2.7;proto=http;host=shop.example"),
            ("192.0.2.7", Some("h:81"), "for=192.0.2.7;proto=http;host=\"h:81\""),
            ("2001:db8::7", None, "for=\"[2001:db8::7]\";proto=http"),
            ("::ffff:192.0.2.7", None, "for=192.0.2.7;proto=http"),
            ("::1", Some("[::1]:81"), "for=\"[::1]\";proto=http;host=\"[::1]:81\""),
            ("::1", Some("a\"b\\c"), "for=\"[::1]\";proto=http;host=\"a\\\"b\\\\c\""),
        ];
        for (address, host, want) in rows {
            let hop = Hop { address: address.parse().unwrap(), proto: "http", host };
            assert_eq!(hop.elements().0, want);
        }
    }

    #[test]
    fn writes_addresses_like_display() {
        for octet in 0..=255 {
            let address = Ipv4Addr::new(octet, 0, 99, 100);
            assert_eq!(dotted(address), address.to_string());
        }
    }

    #[test]
    fn own_element_comes_last() {
        let rows: [(&[&str], &str); 6] = [
            (&[], "own"),
            (&["a"], "a, own"),
            (&["a,b", " c "], "a, b, c, own"),
            (&["for=\"[::1]:1,2\""], "for=\"[::1]:1,2\", own"),
            (&["a, \"open"], "own"), // its quote would swallow what is added
            (&[",,"], "own"),
        ];
        for (lines, want) in rows {
            let value =
                appended(lines.iter().map(|line| line.as_bytes()), "own".to_owned()).unwrap();
            assert_eq!(value, want, "{lines:?}");
        }
    }

    #[test]
    fn drops_the_oldest_members_past_the_limit() {
        let rest = MAX_LENGTH - "x, , own".len();
        for (length, whole) in [(rest, true), (rest + 1, false)] {
            let long = "y".repeat(length);
            let line = format!("x, {long}");
            let value = appended([line.as_bytes()].into_iter(), "own".to_owned()).unwrap();
            let want = if whole { format!("x, {long}, own") } else { format!("{long}, own") };
            assert_eq!(value, want.as_str());
            assert!(value.len() <= MAX_LENGTH);
        }
    }
}
