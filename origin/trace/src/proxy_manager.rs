//! The formats `proxy` and `standard` of Nginx Proxy Manager. The second lacks the cache status and
//! the upstream's status.
//!
//! `[10/Oct/2000:13:55:36 -0700] HIT - 200 - GET https shop.example "/a" [Client 10.0.0.1] [Length 9] ...`

use crate::log_entry::LogEntry;
use crate::time::parse_datetime;

pub(crate) const COLUMNS: &str = "time upstream_cache_status upstream_status status method scheme \
    host request_uri client body_bytes_sent gzip_ratio server user_agent referer";

/// The parts of a line, if it has this format.
pub(crate) fn parse_entry(line: &str) -> Option<LogEntry<'_>> {
    let (before, rest) = line.split_once(" \"")?;
    let (target, rest) = rest.split_once("\" [Client ")?;
    let (client, rest) = rest.split_once("] [Length ")?;
    let (prefix, words) = before.rsplit_once("] ")?;
    // After a retry, the upstream's status is a list.
    let words: Vec<&str> = words.split_ascii_whitespace().collect();
    let [ref upstream @ .., status, "-", method, _, host] = *words else { return None };
    Some(LogEntry {
        outcome: upstream.first().copied(),
        method: Some(method),
        host: Some(host),
        range: None,
        target,
        query: None,
        status: Some(status),
        sent: Some(rest.split_once(']')?.0),
        region: None,
        client: Some(client),
        time: Ok(parse_datetime(prefix.rsplit_once('[')?.1)?),
    })
}
