//! `X-Forwarded-For`, which identifies the client of a request to the next node.
//!
//! Members from previous nodes are kept only if the caller trusts them. If the list gets too long,
//! the oldest are dropped first: any client can forge those.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use crate::list;

/// Max length of a header, including the members of previous nodes.
pub const MAX_LENGTH: usize = 2048;

/// Writes this node's member.
pub fn write_address(out: &mut Vec<u8>, address: IpAddr) {
    match address.to_canonical() {
        IpAddr::V4(address) => write_ipv4(out, address),
        IpAddr::V6(address) => drop(write!(out, "{address}")), // cannot fail
    }
}

/// Writes the same text as `Display` in a tenth of the time.
fn write_ipv4(out: &mut Vec<u8>, address: Ipv4Addr) {
    for octet in address.octets() {
        for (unit, min) in [(100, 100), (10, 10), (1, 0)] {
            if octet >= min {
                out.push(b'0' + octet / unit % 10);
            }
        }
        out.push(b'.');
    }
    out.pop();
}

/// Writes the members of all `lines`, and then this node's. Drops the oldest members if the list would
/// exceed [`MAX_LENGTH`]. Lines with an open quote are left out.
pub fn write_list<'a>(
    out: &mut Vec<u8>,
    lines: impl Iterator<Item = &'a [u8]>,
    write_own: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    for line in lines.filter(|line| list::split_members(line).all(|member| member.closed)) {
        for member in list::split_members(line).filter(|member| !member.text.is_empty()) {
            out.extend_from_slice(member.text);
            out.extend_from_slice(b", ");
        }
    }
    write_own(out);
    let mut members = list::split_members(out.get(start..).unwrap_or_default());
    let mut keep_from = start;
    while keep_from + MAX_LENGTH < out.len()
        && let Some(oldest) = members.next()
    {
        // Each member is followed by ", ".
        keep_from += oldest.text.len() + 2;
    }
    if keep_from > start {
        out.drain(start..keep_from.min(out.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `write` adds to a buffer that is not empty.
    fn collect_text(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut text = b"before".to_vec();
        write(&mut text);
        String::from_utf8(text).unwrap().strip_prefix("before").unwrap().to_owned()
    }

    fn append_own(lines: &[&str]) -> String {
        let lines = lines.iter().map(|line| line.as_bytes());
        collect_text(|into| write_list(into, lines, |into| into.extend(b"own")))
    }

    #[test]
    fn writes_addresses_like_display() {
        for octet in 0..=255 {
            let address = Ipv4Addr::new(octet, 0, 99, 100);
            assert_eq!(collect_text(|into| write_ipv4(into, address)), address.to_string());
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
            assert_eq!(append_own(lines), want, "{lines:?}");
        }
    }

    #[test]
    fn drops_the_oldest_members_past_the_limit() {
        let rest = MAX_LENGTH - "x, , own".len();
        for (length, whole) in [(rest, true), (rest + 1, false)] {
            let long = "y".repeat(length);
            let line = format!("x, {long}");
            let value = append_own(&[&line]);
            let want = if whole { format!("x, {long}, own") } else { format!("{long}, own") };
            assert_eq!(value, want.as_str());
            assert!(value.len() <= MAX_LENGTH);
        }
    }
}
