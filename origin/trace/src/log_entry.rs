//! Log entries, and which of them a cache could serve.
//!
//! Only a GET is used, and only if its response has a body or confirms the client's copy (200, 203,
//! 206, 304). A successful POST, PUT, PATCH or DELETE is kept as an invalidation.

use std::borrow::Cow;

use crate::outcome::Outcome;
use crate::part::Part;
use crate::path::{find_host, parse_target};
use crate::row::Row;
use crate::values::{is_missing, normalize_client, normalize_region, parse_integer, parse_size};

/// The result of parsing a line.
#[derive(Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "nearly every line is a row, and none is kept")]
pub(crate) enum ParsedLine {
    /// A request.
    Row(Row),
    /// A request that no cache could serve.
    Ignored,
    /// An event without a known field for the path.
    NoPath,
    /// A blank line, a comment, or a row that continues on the next line.
    Empty,
    /// Unreadable, with the violated rule and the value.
    Invalid(String),
}

/// An entry of a log, as written.
#[derive(Debug)]
pub(crate) struct LogEntry<'a> {
    pub(crate) method: Option<&'a str>,
    pub(crate) host: Option<&'a str>,
    /// A `Content-Range`, a `Range` or the first byte.
    pub(crate) range: Option<&'a str>,
    /// A path or URL.
    pub(crate) target: &'a str,
    /// The query, if it is logged separately from the target.
    pub(crate) query: Option<&'a str>,
    pub(crate) status: Option<&'a str>,
    pub(crate) sent: Option<&'a str>,
    pub(crate) outcome: Option<&'a str>,
    pub(crate) region: Option<&'a str>,
    pub(crate) client: Option<&'a str>,
    /// Seconds since 1970, or why there is no time.
    pub(crate) time: Result<f64, Cow<'static, str>>,
}

/// Method and target of a request line such as `GET /a.gif HTTP/1.1`.
pub(crate) fn split_request_line(line: &str) -> (&str, &str) {
    let (method, target) = line.split_once(' ').unwrap_or((line, ""));
    (method, target.rsplit_once(" HTTP/").map_or(target, |(target, _)| target))
}

/// Exports may have the reason phrase: `200 OK`.
pub(crate) fn parse_status(text: &str) -> Option<u64> {
    text.split(' ').next().and_then(parse_integer).or_else(|| is_missing(text).then_some(0))
}

fn is_cacheable(status: Option<u64>) -> bool {
    status.is_none_or(|status| matches!(status, 200 | 203 | 206 | 304))
}

/// Whether a request invalidates its URL, instead of reading it. `None` if it does neither.
pub(crate) fn classify_request(method: Option<&str>, status: Option<u64>) -> Option<bool> {
    let is_method = |name: &str| method.unwrap_or("GET").eq_ignore_ascii_case(name);
    let is_write = ["POST", "PUT", "PATCH", "DELETE"].into_iter().any(is_method)
        && status.is_none_or(|status| (200..400).contains(&status));
    (is_write || is_cacheable(status) && is_method("GET")).then_some(is_write)
}

impl LogEntry<'_> {
    pub(crate) fn classify(self) -> ParsedLine {
        if self.method == Some("OPTIONS") && self.target == "*" {
            return ParsedLine::Empty; // a server's own probe, and no part of the site's traffic
        }
        let status = self.status.and_then(parse_status);
        if let Some(text) = self.status.filter(|_| status.is_none()) {
            return ParsedLine::Invalid(format!("status {text:?} is not a number, such as 200"));
        }
        let is_word =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'-');
        if let Some(method) = self.method.filter(|method| is_cacheable(status) && !is_word(method))
        {
            return ParsedLine::Invalid(format!("{method:?} is not a method, such as GET"));
        }
        let Some(is_write) = classify_request(self.method, status) else {
            return ParsedLine::Ignored;
        };
        if self.target.contains(char::REPLACEMENT_CHARACTER) {
            return ParsedLine::Invalid(format!("path {:?} is not UTF-8", self.target));
        }
        let target = match self.query.filter(|_| !self.target.contains('?')) {
            Some(query) => format!("{}?{}", self.target, query.trim_start_matches('?')).into(),
            None => Cow::Borrowed(self.target),
        };
        let Some(path) = parse_target(&target) else {
            return ParsedLine::Invalid(format!("{target:?} is neither a path nor a URL"));
        };
        // A 304 has no body; some logs count its headers.
        let sent = self.sent.filter(|_| status != Some(304));
        // Some logs write -1 if they have no size.
        let sent = sent.filter(|sent| !is_missing(sent) && *sent != "-1");
        let sent = match sent.map(parse_size).transpose() {
            Ok(sent) => sent.filter(|sent| *sent > 0),
            Err(rule) => return ParsedLine::Invalid(rule),
        };
        let is_part = status.map_or(self.range.is_some(), |status| status == 206);
        let part = if is_part { Part::parse(self.range, sent) } else { None };
        ParsedLine::Row(Row {
            host: find_host(self.target, self.host),
            part,
            is_write,
            // Without methods it is a list of URLs, whose author has chosen the hosts.
            lacks_host_column: self.host.is_none() && self.method.is_some(),
            lacks_method: self.method.is_none(),
            lacks_status: status.is_none(),
            path,
            size: None,
            sent: sent.filter(|_| !is_part),
            ttl: None,
            outcome: self.outcome.and_then(Outcome::parse),
            region: self.region.map(normalize_region),
            client: self.client.map(normalize_client),
            time: self.time,
        })
    }
}
