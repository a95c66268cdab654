//! Common and Combined Log Format, with an optional virtual host before them.
//!
//! `host user name [10/Oct/2000:13:55:36 -0700] "GET /a.gif HTTP/1.0" 200 2326 ...`

use crate::log_entry::{LogEntry, ParsedLine, split_request_line};
use crate::outcome::Outcome;
use crate::time::parse_datetime;

pub(crate) const COLUMNS: &str = "vhost client user time request status bytes referer user_agent";

pub(crate) fn parse_line(line: &str) -> ParsedLine {
    if line.trim().is_empty() {
        return ParsedLine::Empty;
    }
    let rule =
        "is not an entry like `10.0.0.1 - - [10/Oct/2000:13:55:36 -0700] \"GET / HTTP/1.1\" 200 9`";
    parse_entry(line).map_or_else(|| ParsedLine::Invalid(rule.to_owned()), LogEntry::classify)
}

/// The parts of a line, if it has this format.
pub(crate) fn parse_entry(line: &str) -> Option<LogEntry<'_>> {
    // A name before the entry may have brackets, as in `nginx[7]:`, but no space before them.
    let time_first = line.strip_prefix('[').filter(|rest| rest.starts_with(char::is_numeric));
    let (prefix, rest) = time_first.map(|rest| ("", rest)).or_else(|| line.split_once(" ["))?;
    let (time, rest) = rest.split_once(']')?;
    let (request, rest) = rest.split_once('"')?.1.split_once("\" ")?;
    let mut after = rest.split_ascii_whitespace();
    let status = after.next()?;
    // A custom format may have another field in place of the size.
    let sent = after.next().filter(|sent| sent.starts_with(|first: char| first.is_ascii_digit()));
    status.parse::<u16>().ok()?;
    let (method, target) = split_request_line(request);
    // Three words come before the time, possibly after a virtual host.
    let words: Vec<&str> = prefix.split_ascii_whitespace().collect();
    let client = words.len().checked_sub(3).and_then(|index| words.get(index)).or(words.first());
    Some(LogEntry {
        outcome: find_outcome(rest),
        method: Some(method),
        host: find_virtual_host(&words),
        range: None,
        target,
        query: None,
        status: Some(status),
        sent,
        region: None,
        client: client.copied(),
        time: Ok(parse_datetime(time)?),
    })
}

/// A cache status that a custom format appends: `HIT`, `"HIT"` or `cache=HIT`.
fn find_outcome(after_request: &str) -> Option<&str> {
    // Clients choose the two quoted values of the combined format.
    let appended = after_request.splitn(5, '"').nth(4).unwrap_or(after_request);
    appended.split([' ', '"', '=']).find(|word| Outcome::parse(word).is_some())
}

/// The word before the client, unless it is a prefix of syslog or the address of a proxy.
fn find_virtual_host<'a>(words: &[&'a str]) -> Option<&'a str> {
    let [.., host, client, _, _] = *words else { return None };
    let with_port = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = with_port.map_or(host, |(name, _)| name);
    let is_name = name.contains(char::is_alphabetic)
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let is_host = words.len() == 4 || with_port.is_some() || name.contains('.');
    (is_name && is_host && client != "-").then_some(host)
}

#[cfg(test)]
mod tests {
    use super::{parse_entry, parse_line};
    use crate::log_entry::ParsedLine;

    #[test]
    fn reads_lines_of_real_servers() {
        let time = "[10/Oct/2000:13:55:36 -0700]";
        let rows = [
            (
                format!(r#"::1 - - {time} "GET /a.gif HTTP/1.0" 200 2326"#),
                Some(("::1", "/a.gif", Some(2326))),
            ),
            (
                format!(
                    r#"a.example frank - {time} "GET /b?c=1 HTTP/1.1" 200 5 "http://r/" "A \"B\" C""#
                ),
                Some(("a.example", "/b?c=1", Some(5))),
            ),
            (
                format!(r#"shop:80 10.0.0.1 - - {time} "GET / HTTP/1.1" 304 -"#),
                Some(("10.0.0.1", "/", None)),
            ),
            (format!(r#"h - - {time} "GET / HTTP/1.1" 304 180"#), Some(("h", "/", None))),
            (
                format!(r#"h - - {time} "GET http://h/x HTTP/1.1" 200 5"#),
                Some(("h", "/x", Some(5))),
            ),
            (format!(r#"h - - {time} "GET /old" 200 5"#), Some(("h", "/old", Some(5)))),
            (format!(r#"h - - {time} "GET /a b HTTP/1.1" 200 5"#), Some(("h", "/a%20b", Some(5)))),
            (
                format!(r#"Oct 10 20:55:36 web nginx[7]: ::1 - - {time} "GET / HTTP/1.1" 200 5"#),
                Some(("::1", "/", Some(5))),
            ),
            (format!(r#"h - - {time} "HEAD / HTTP/1.1" 200 5"#), None),
            (format!(r#"h - - {time} "GET / HTTP/1.1" 404 5"#), None),
            (format!(r#"h - - {time} "\x16\x03\x01" 400 226"#), None),
            (format!(r#"h - - {time} "-" 408 -"#), None),
        ];
        for (line, want) in rows {
            let want = want.map(|(client, path, sent)| (client.to_owned(), path.to_owned(), sent));
            let found = match parse_line(&line) {
                ParsedLine::Row(row) => Some((row.client.unwrap(), row.path.to_string(), row.sent)),
                ParsedLine::Ignored => None,
                other => panic!("{line}: {other:?}"),
            };
            assert_eq!(found, want, "{line}");
        }
        assert_eq!(parse_line(" "), ParsedLine::Empty);
    }

    #[test]
    fn other_lines_are_no_entries() {
        let rows = [
            "half a li",
            "t,key,size",
            "[\"",
            "h - - [now] \"GET / HTTP/1.1\" 200 5",
            "h - - [10/Oct/2000:13:55:36 -0700] \"GET / HT",
        ];
        for line in rows {
            assert!(
                parse_entry(line).is_none() && matches!(parse_line(line), ParsedLine::Invalid(_)),
                "{line}"
            );
        }
    }
}
