//! The stored form of a table: the CSV that every released version reads.
//!
//! # Invariants
//! - [`read_entries`] never changes. Old and new nodes get the same text, and must serve the same
//!   redirects from it.

use csv::ReaderBuilder;

use crate::rows::{Row, SEPARATORS};
use crate::site_rule::redirect_table::entry::{DEFAULT_STATUS, Entry};

pub(super) const FROM: [&str; 7] =
    ["from", "source", "sourceurl", "old", "oldurl", "oldpath", "url"];
pub(super) const TO: [&str; 7] =
    ["to", "target", "targeturl", "new", "newurl", "newpath", "destination"];
pub(super) const STATUS: [&str; 4] = ["status", "code", "statuscode", "type"];

/// The redirects of a stored table. `None` stands for an invalid row.
pub(super) fn read_entries(text: &str) -> impl Iterator<Item = Option<Entry>> {
    let mut rows = split_rows(text).peekable();
    let header = rows.next_if(|row| !row.cells.iter().any(|cell| cell.contains('/')));
    let columns = header.and_then(|row| {
        let status = row.find_column(&STATUS).unwrap_or(usize::MAX);
        Some([row.find_column(&FROM)?, row.find_column(&TO)?, status])
    });
    rows.map(move |row| {
        let [from, to, status] = columns.or((row.width() <= 3).then_some([0, 1, 2]))?;
        let status = match row.cell(status) {
            "" => Some(DEFAULT_STATUS),
            status => status.strip_suffix(".0").unwrap_or(status).parse().ok(),
        };
        Entry::new(row.cell(from), row.cell(to), status).ok()
    })
}

fn split_rows(text: &str) -> impl Iterator<Item = Row> {
    let is_row = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let first = text.lines().find(is_row).unwrap_or_default();
    let separator =
        first.split('"').step_by(2).flat_map(str::bytes).find(|byte| SEPARATORS.contains(byte));
    let reader = ReaderBuilder::new()
        .delimiter(separator.unwrap_or(b','))
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());
    let records = reader.into_records().map_while(Result::ok);
    let records = records.skip(usize::from(text.trim_start_matches(' ').starts_with("sep=")));
    let unquote = |cell: &str| {
        let cell = cell.trim();
        let inner = cell.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        inner.map_or_else(|| cell.to_owned(), |inner| inner.replace("\"\"", "\""))
    };
    records
        .map(move |record| Row { line: 0, cells: record.iter().map(unquote).collect() })
        .filter(|row| row.width() > 0 && !row.cell(0).starts_with('#'))
}

/// Writes `entries` in the stored form.
pub(super) fn format_entries(entries: &[Entry]) -> String {
    // Quotes in a URL are percent-encoded.
    let quote = |url: &str| if url.contains(',') { format!("\"{url}\"") } else { url.to_owned() };
    let mut text = "from,to,status\n".to_owned();
    text.extend(entries.iter().map(|Entry { from, to, status }| {
        let scheme = if from.starts_with('/') { "" } else { "http://" };
        format!("{},{},{status}\n", quote(&format!("{scheme}{from}")), quote(to))
    }));
    text
}
