//! The default access log of `meridian up`.
//!
//! `2000-10-10T20:55:36.000000Z 127.0.0.1 "GET /a" 200 hit 1007 0.000127`

use crate::log_entry::{LogEntry, split_request_line};
use crate::time::parse_datetime;

pub(crate) const COLUMNS: &str = "time client request status outcome bytes duration";

/// The parts of a line, if it has this format.
pub(crate) fn parse_entry(line: &str) -> Option<LogEntry<'_>> {
    let (before, rest) = line.split_once(" \"")?;
    let mut before = before.rsplit(' ');
    let client = before.next()?;
    let time = before.next()?;
    let (request, after) = rest.split_once("\" ")?;
    let words: Vec<&str> = after.split_ascii_whitespace().collect();
    let [status, outcome, sent, _] = *words else { return None };
    if outcome.starts_with(|first: char| first.is_ascii_digit()) {
        return None; // another format, with the size in this place
    }
    let (method, target) = split_request_line(request);
    Some(LogEntry {
        method: Some(method),
        host: None,
        range: None,
        target,
        query: None,
        status: Some(status),
        sent: Some(sent),
        outcome: Some(outcome),
        region: None,
        client: Some(client),
        time: Ok(parse_datetime(time)?),
    })
}
