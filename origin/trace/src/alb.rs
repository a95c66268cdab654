//! Access logs of AWS Application Load Balancers. Those of Classic Load Balancers lack the first word.
//!
//! `h2 2000-10-10T20:55:36.0Z app/shop/1 10.0.0.1:5 10.0.0.9:80 0 0 0 200 200 34 9 "GET https://..."`

use crate::log_entry::{LogEntry, split_request_line};
use crate::time::parse_datetime;

pub(crate) const COLUMNS: &str = "type time elb client target processing_times elb_status_code \
    target_status_code received_bytes sent_bytes request user_agent";

/// The parts of a line, if it has this format.
pub(crate) fn parse_entry(line: &str) -> Option<LogEntry<'_>> {
    let (before, rest) = line.split_once(" \"")?;
    let words: Vec<&str> = before.split_ascii_whitespace().collect();
    let [.., time, _, client, _, _, _, _, status, _, _, sent] = *words else { return None };
    let (request, _) = rest.split_once("\" ").or_else(|| rest.rsplit_once('"'))?;
    let (method, target) = split_request_line(request);
    Some(LogEntry {
        outcome: None,
        method: Some(method),
        host: None,
        range: None,
        target,
        query: None,
        status: Some(status),
        sent: Some(sent),
        region: None,
        client: Some(client.rsplit_once(':')?.0.trim_matches(['[', ']'])),
        time: Ok(parse_datetime(time)?),
    })
}
