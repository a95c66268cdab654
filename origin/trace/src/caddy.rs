//! Caddy's `format console`: time, level, logger and message, and then the fields of its JSON log.
//!
//! `2000/10/10 20:55:36.000  INFO  http.log.access.log0  handled request  {"request": {...}, ...}`

use crate::fields::{ColumnNames, log_column};
use crate::json;
use crate::log_entry::ParsedLine;
use crate::time::{parse_datetime, parse_timestamp};

const ACCESS_LOGGER: &str = "http.log.access";
const LEVELS: [&str; 4] = ["DEBUG", "INFO", "WARN", "ERROR"];

/// The text before the logger, and the fields, if this is a line of the access log.
fn split_entry(line: &str) -> Option<(&str, &str)> {
    // With a quote before the fields, it is the rest of a line of JSON.
    let start = line.find(['{', '"']).filter(|start| line.as_bytes().get(*start) == Some(&b'{'))?;
    let (head, fields) = line.split_at(start);
    Some((head.split_once(ACCESS_LOGGER)?.0, fields))
}

pub(crate) fn is_entry(line: &str) -> bool {
    split_entry(line).is_some()
}

pub(crate) fn parse_line(line: &str, names: &mut ColumnNames) -> ParsedLine {
    let Some((head, fields)) = split_entry(line) else {
        // Until it has read its configuration, Caddy writes JSON.
        let is_event = LEVELS.iter().any(|level| line.to_ascii_uppercase().contains(level));
        if is_event {
            return ParsedLine::NoPath;
        }
        return ParsedLine::Invalid("is not a line of Caddy's console format".to_owned());
    };
    let mut parsed = json::parse_line(fields, names);
    if let ParsedLine::Row(row) = &mut parsed
        && let Some(time) = find_time(head)
    {
        names.record("ts", log_column("ts"));
        row.time = Ok(time);
    }
    parsed
}

/// The time is the one or two words before the level.
fn find_time(head: &str) -> Option<f64> {
    let mut words = head.split_ascii_whitespace().rev().skip(1);
    let last = words.next()?;
    let with_date = words.next().and_then(|date| parse_datetime(&format!("{date} {last}")));
    with_date.or_else(|| parse_timestamp(last))
}
