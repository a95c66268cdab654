//! The log of a Meridian edge. With `access = true` in `[log]` it has a line for each request:
//!
//! `2026-01-31T12:00:00.000000Z INFO  access: request peer=10.0.0.1 method=GET path="/" status=200
//! cache="hit" bytes=9 milliseconds=0`
//!
//! Paths are without queries there. Other programs may have put the name of the node before the
//! time, as `journalctl` does.

use std::iter;

use crate::fields::{Field, Fields, log_column};
use crate::log_entry::ParsedLine;
use crate::time::parse_datetime;

pub(crate) const COLUMNS: &str = "time peer method path status cache bytes milliseconds";

const REQUEST: &str = " access: request ";

/// Max words that are examined: any prefix from other programs, and the start of the event.
const MAX_WORDS: usize = 10;

/// Whether this is a log line of a Meridian node: a time, a level and a target.
pub(crate) fn is_event(line: &str) -> bool {
    let words: Vec<&str> = line.split_ascii_whitespace().take(MAX_WORDS).collect();
    words.windows(3).any(|words| match words {
        [time, "ERROR" | "WARN" | "INFO" | "DEBUG", target] => {
            time.ends_with('Z') && target.ends_with(':') && parse_datetime(time).is_some()
        }
        _ => false,
    })
}

pub(crate) fn parse_line(line: &str) -> ParsedLine {
    let Some((before, values)) = line.split_once(REQUEST) else {
        return if line.trim().is_empty() { ParsedLine::Empty } else { ParsedLine::NoPath };
    };
    let mut fields = Fields::default();
    if let Some(time) = before.split_ascii_whitespace().rev().nth(1) {
        fields.add((Field::Time, 0), time);
    }
    for (name, value) in split_pairs(values) {
        if let Some(name) = log_column(name) {
            fields.add(name, value.replace("\\\"", "\""));
        }
    }
    fields.parse_log_entry()
}

/// The pairs in `name=value name="value"`.
fn split_pairs(mut text: &str) -> impl Iterator<Item = (&str, &str)> {
    iter::from_fn(move || {
        let (name, rest) = text.trim_start().split_once('=')?;
        let (value, rest) = match rest.strip_prefix('"') {
            Some(rest) => {
                let is_end =
                    |index: &usize| !rest.get(..*index).unwrap_or_default().ends_with('\\');
                let end = rest.match_indices('"').map(|(index, _)| index).find(is_end)?;
                (rest.get(..end)?, rest.get(end + 1..)?)
            }
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        text = rest;
        Some((name, value))
    })
}
