//! Log entries, and which of them a cache could serve.
//!
//! Only a GET is used, and only if its response has a body or confirms the client's copy (200, 203,
//! 206, 304).

use std::borrow::Cow;

use crate::path::parse_target;
use crate::row::Row;
use crate::values::{is_missing, normalize_region, parse_integer, parse_size};

/// The result of parsing a line.
#[derive(Debug, PartialEq)]
pub(crate) enum ParsedLine {
    /// A request.
    Row(Row),
    /// An entry that no cache could serve, or another event.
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
    /// A path or URL.
    pub(crate) target: &'a str,
    /// The query, if it is logged separately from the target.
    pub(crate) query: Option<&'a str>,
    pub(crate) status: Option<&'a str>,
    pub(crate) sent: Option<&'a str>,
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

impl LogEntry<'_> {
    pub(crate) fn classify(self) -> ParsedLine {
        // Exports may have the reason phrase: `200 OK`.
        let parse_status = |text: &str| {
            let code = text.split(' ').next().and_then(parse_integer);
            let code = code.or_else(|| is_missing(text).then_some(0));
            code.ok_or_else(|| format!("status {text:?} is not a number, such as 200"))
        };
        let status = match self.status.map(parse_status).transpose() {
            Ok(status) => status,
            Err(rule) => return ParsedLine::Invalid(rule),
        };
        let is_cacheable = status.is_none_or(|status| matches!(status, 200 | 203 | 206 | 304));
        if !is_cacheable || self.method.is_some_and(|method| !method.eq_ignore_ascii_case("GET")) {
            return ParsedLine::Ignored;
        }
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
        ParsedLine::Row(Row {
            path,
            size: None,
            sent,
            ttl: None,
            region: self.region.map(normalize_region),
            client: self.client.map(str::to_owned),
            time: self.time,
        })
    }
}
