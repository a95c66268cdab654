//! Entries of a log: which of them a cache could answer.
//!
//! Only GET counts, with an answer that has a body or that confirms the client's copy (200, 203,
//! 206, 304).

use std::borrow::Cow;

use crate::path::requested;
use crate::row::Row;
use crate::values::{parse_size, place_of, whole};

/// What a line is.
#[derive(Debug, PartialEq)]
pub(crate) enum Found {
    /// A request.
    Row(Row),
    /// An entry that no cache could answer, or another event.
    Other,
    /// A blank line, a comment, or a row that goes on.
    Nothing,
    /// Unreadable, with the violated rule and the value.
    Broken(String),
}

/// An entry of a log, as written.
#[derive(Debug)]
pub(crate) struct Answer<'a> {
    pub(crate) method: Option<&'a str>,
    /// A path or URL.
    pub(crate) target: &'a str,
    /// The query, if the target lacks it.
    pub(crate) query: Option<&'a str>,
    pub(crate) status: Option<&'a str>,
    pub(crate) sent: Option<&'a str>,
    pub(crate) region: Option<&'a str>,
    pub(crate) client: Option<&'a str>,
    /// Seconds since 1970, or why there is no time.
    pub(crate) at: Result<f64, Cow<'static, str>>,
}

/// Method and target of a request line such as `GET /a.gif HTTP/1.1`.
pub(crate) fn request_line(line: &str) -> (&str, &str) {
    let (method, target) = line.split_once(' ').unwrap_or((line, ""));
    (method, target.rsplit_once(" HTTP/").map_or(target, |(target, _)| target))
}

impl Answer<'_> {
    pub(crate) fn found(self) -> Found {
        let status = self.status.map(|status| whole(status).unwrap_or_default());
        let is_answered = status.is_none_or(|status| matches!(status, 200 | 203 | 206 | 304));
        if !is_answered || self.method.is_some_and(|method| !method.eq_ignore_ascii_case("GET")) {
            return Found::Other;
        }
        if self.target.contains(char::REPLACEMENT_CHARACTER) {
            return Found::Broken(format!("path {:?} is not UTF-8", self.target));
        }
        let target = match self.query.filter(|_| !self.target.contains('?')) {
            Some(query) => format!("{}?{}", self.target, query.trim_start_matches('?')).into(),
            None => Cow::Borrowed(self.target),
        };
        let Some(path) = requested(&target) else {
            return Found::Broken(format!("{target:?} is neither a path nor a URL"));
        };
        // A 304 sends no body; some logs count its head.
        let sent = self.sent.filter(|_| status != Some(304));
        // Logs write `-` or a word if they have no size.
        let sent = sent.filter(|sent| sent.starts_with(|first: char| first.is_ascii_digit()));
        let sent = match sent.map(parse_size).transpose() {
            Ok(sent) => sent.filter(|sent| *sent > 0),
            Err(rule) => return Found::Broken(rule),
        };
        Found::Row(Row {
            path,
            size: None,
            sent,
            lifetime: None,
            region: self.region.map(place_of),
            client: self.client.map(str::to_owned),
            at: self.at,
        })
    }
}
