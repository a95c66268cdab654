//! HAProxy's `option httplog` and `option httpslog`, with or without a prefix of syslog.
//!
//! `10.0.0.1:5 [10/Oct/2000:20:55:36.000] web app/a 0/0/0/1/1 200 9 - - ---- 1/1/0/0/0 0/0 "GET / HTTP/1.1"`
//!
//! Captured headers have no names, so they are not used.

use crate::log_entry::{LogEntry, split_request_line};
use crate::time::parse_datetime;

pub(crate) const COLUMNS: &str = "client time frontend backend timers status bytes cookies \
    termination_state connections queues captured_headers request";

/// The parts of a line, if it has this format.
pub(crate) fn parse_entry(line: &str) -> Option<LogEntry<'_>> {
    let (prefix, rest) = line.split_once(" [")?;
    let (time, rest) = rest.split_once("] ")?;
    let (before, request) = rest.split_once(" \"")?;
    let mut words = before.split_ascii_whitespace().skip(2);
    words.next().filter(|timers| timers.split('/').count() == 5)?;
    // The status is -1 without a response, and `option logasap` puts + before an incomplete size.
    let status = words.next().map(|status| if status == "-1" { "0" } else { status });
    let sent = words.next().filter(|sent| !sent.starts_with('+'));
    let (method, target) = split_request_line(request.split_once('"')?.0);
    Some(LogEntry {
        outcome: None,
        method: Some(method),
        host: None,
        range: None,
        target,
        query: None,
        status,
        sent,
        region: None,
        client: Some(prefix.rsplit(' ').next()?.rsplit_once(':')?.0),
        time: Ok(parse_datetime(time)?),
    })
}
