//! Parses CSV and similar tables, whether hand-written or exported from a spreadsheet.
//!
//! The text comes from [`crate::text`]. The caller decides which columns a table has, and how its
//! data differs from the titles and the heading above it.
//!
//! # Invariants
//! - A stray quote never hides rows: it is an error, or it stays in its cell.
//! - Errors name the line and quote nothing, because a table may contain secrets.
//! - An oversized row is refused before it is split, since its cells take many times its size.

use std::borrow::Cow;
use std::cmp::Reverse;

use crate::text::{is_blank, list_lines, trim_blank};

/// The characters that can separate columns.
pub const SEPARATORS: [u8; 4] = *b",;\t|";

/// Max bytes of a row, in any table or log.
pub const MAX_ROW_SIZE: usize = 1 << 20;

/// Max columns with text. Spreadsheets may append many more empty ones.
const MAX_COLUMNS: usize = 1_000;

/// Max lines that are examined to find the separator.
const MAX_PROBE_LINES: usize = 100;

/// What spreadsheets write in place of a failed formula. A row that starts so is not a comment.
const FORMULA_ERRORS: [&str; 11] = [
    "#N/A", "#REF!", "#VALUE!", "#NAME?", "#DIV/0!", "#NUM!", "#SPILL!", "#ERROR!", "#NV",
    "#BEZUG!", "#WERT!",
];

/// A row that is neither empty nor a comment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The line number, counted from 1.
    pub line: usize,
    /// The cells, without quotes and surrounding spaces.
    pub cells: Vec<String>,
}

impl Row {
    /// The text in a column, counted from 0; empty if there is none.
    pub fn cell(&self, column: usize) -> &str {
        self.cells.get(column).map_or("", String::as_str)
    }

    /// The number of columns, without empty ones at the end.
    pub fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
    }

    /// In a header row, the index of the column with the earliest of `names` that occurs. Ignores
    /// case, spaces and punctuation; `names` must already be normalized.
    pub fn find_column(&self, names: &[&str]) -> Option<usize> {
        let cells: Vec<String> = self.cells.iter().map(|cell| normalize_name(cell)).collect();
        names.iter().find_map(|name| cells.iter().position(|cell| cell == name))
    }
}

/// An unreadable row, with its first line, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    /// A quote is never closed.
    #[error("line {0}: a quote (\") is not closed")]
    OpenQuote(usize),
    /// It is too long, or has too many columns.
    #[error("line {0}: a row must have at most 1MiB and {MAX_COLUMNS} columns")]
    TooLarge(usize),
}

impl From<RowError> for String {
    fn from(error: RowError) -> Self {
        error.to_string()
    }
}

/// Lower-cases a column name and removes its spaces and punctuation.
pub fn normalize_name(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// The name that spreadsheets give to a column, counted from 0: `A`, `B`, ..., `AA`.
pub fn name_column(column: usize) -> String {
    let before = (column / 26).checked_sub(1).map(name_column).unwrap_or_default();
    before.chars().chain(('A'..='Z').nth(column % 26)).collect()
}

/// Whether `line` is a comment (`#`), Excel's `sep=` or the code fence of Markdown.
pub fn is_comment(line: &str) -> bool {
    // Spreadsheets put a comment with a separator in quotes.
    let line = line.trim_start_matches(|c| is_blank(c) || c == '"');
    line.starts_with('#') && !FORMULA_ERRORS.iter().any(|error| line.starts_with(error))
        || line.starts_with("sep=")
        || line.starts_with("```")
}

/// The column separator of a table or of one line: that of a first line `sep=;`, or else the one
/// that most lines have outside of quotes. Among equals, the one that comes first in its lines wins.
pub fn detect_separator(text: &str) -> Option<u8> {
    let declared = text.trim_start_matches(|c| is_blank(c) || c == '"').strip_prefix("sep=");
    let declared = declared.and_then(|rest| rest.bytes().next());
    if let Some(separator) = declared.filter(u8::is_ascii_punctuation) {
        return Some(separator);
    }
    let list_separators = |(_, line): (usize, &str)| -> Vec<u8> {
        let unquoted = line.split('"').step_by(2).flat_map(str::bytes);
        unquoted.filter(|byte| SEPARATORS.contains(byte)).take(MAX_COLUMNS).collect()
    };
    let lines = list_lines(text).filter(|(_, line)| !is_comment(line));
    let lines: Vec<Vec<u8>> = lines.take(MAX_PROBE_LINES).map(list_separators).collect();
    let rank = |separator: &u8| {
        let present = lines.iter().filter(|line| line.contains(separator)).count();
        let first = lines.iter().filter(|line| line.first() == Some(separator)).count();
        // Titles are at the top, so later lines are better evidence.
        let last = lines.iter().rposition(|line| line.first() == Some(separator));
        Reverse((present, first, last))
    };
    let is_used = |separator: &u8| lines.iter().any(|line| line.contains(separator));
    SEPARATORS.into_iter().filter(is_used).min_by_key(rank)
}

/// Splits off the first row of `text`, and returns its cells and the text after it. `None` if a
/// quote is not closed.
pub fn split_row(text: &str, separator: Option<u8>) -> Option<(Vec<Cow<'_, str>>, &str)> {
    let separator = separator.map_or('\n', char::from);
    let is_end = |c: char| c == '\n' || c == separator;
    let mut cells = Vec::new();
    let mut rest = text;
    loop {
        let start = rest.trim_start_matches(|c| !is_end(c) && is_blank(c));
        let quoted = match start.strip_prefix('"') {
            Some(inner) => Some(inner.get(..find_closing_quote(inner)?)?),
            None => None,
        };
        let after = start.get(quoted.map_or(0, |inner| inner.len() + 2)..)?;
        let (tail, next) = after.split_at(after.find(is_end).unwrap_or(after.len()));
        cells.push(match quoted {
            Some(inner) if trim_blank(tail).is_empty() => {
                // A line break after the opening quote stays: it may show that the quote is stray.
                let inner = inner.trim_end_matches(is_blank);
                inner.trim_start_matches(|c| c != '\n' && is_blank(c)).replace("\"\"", "\"").into()
            }
            // This quote opens a cell of a later row.
            Some(inner) if inner.contains('\n') => return None,
            _ => trim_blank(start.get(..start.len() - next.len())?).into(),
        });
        rest = next.get(1..).unwrap_or_default();
        if next.is_empty() || next.starts_with('\n') {
            return Some((cells, rest));
        }
    }
}

/// The offset of the first quote that is not doubled.
fn find_closing_quote(text: &str) -> Option<usize> {
    let mut quotes = text.match_indices('"').map(|(offset, _)| offset).peekable();
    loop {
        let offset = quotes.next()?;
        if quotes.next_if_eq(&(offset + 1)).is_none() {
            return Some(offset);
        }
    }
}

/// Max rows above the data. A file of another kind would otherwise be collected as titles.
const MAX_HEAD_ROWS: usize = 1_000;

/// An iterator over the rows of a text. It ends after an error.
#[derive(Debug, Clone)]
pub struct Rows<'t> {
    rest: &'t str,
    separator: Option<u8>,
    /// The number of the first line of `rest`.
    line: usize,
}

/// Splits `text` into rows and columns, at the separator that it uses.
pub fn parse_table(text: &str) -> Rows<'_> {
    parse_rows(text, detect_separator(text))
}

/// Splits `text` into rows, and each row at `separator`. Without a separator there is a single
/// column.
pub fn parse_rows(text: &str, separator: Option<u8>) -> Rows<'_> {
    Rows { rest: text, separator, line: 1 }
}

impl Rows<'_> {
    /// Takes the titles and the heading: the rows above the first for which `is_data` is true.
    ///
    /// # Errors
    /// If one of them, or that row, is unreadable.
    pub fn take_head(&mut self, is_data: impl Fn(&Row) -> bool) -> Result<Vec<Row>, RowError> {
        let mut head = Vec::new();
        let mut ahead = self.clone();
        while head.len() < MAX_HEAD_ROWS
            && let Some(row) = ahead.next().transpose()?.filter(|row| !is_data(row))
        {
            head.push(row);
            self.clone_from(&ahead);
        }
        Ok(head)
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<Row, RowError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let line = self.line;
            let text = std::mem::take(&mut self.rest);
            let (first, below) = text.split_once('\n').unwrap_or((text, ""));
            let split = if is_comment(first) {
                Ok((Vec::new(), below))
            } else {
                split_limited_row(text, self.separator, line)
            };
            let (cells, rest) = match split {
                Ok(split) => split,
                Err(error) => return Some(Err(error)),
            };
            self.line += text.get(..text.len() - rest.len())?.matches('\n').count();
            self.rest = rest;
            if cells.iter().any(|cell| !cell.is_empty()) {
                let cells = cells.into_iter().map(Cow::into_owned).collect();
                return Some(Ok(Row { line, cells }));
            }
        }
        None
    }
}

/// Like [`split_row`], within the limits of a row. `line` is its number.
fn split_limited_row(
    text: &str,
    separator: Option<u8>,
    line: usize,
) -> Result<(Vec<Cow<'_, str>>, &str), RowError> {
    let (window, beyond) = text.split_at(text.floor_char_boundary(MAX_ROW_SIZE));
    let (mut cells, rest) = split_row(window, separator).ok_or(RowError::OpenQuote(line))?;
    let is_cut_off = rest.is_empty() && !beyond.is_empty();
    if is_cut_off || cells.iter().skip(MAX_COLUMNS).any(|cell| !cell.is_empty()) {
        return Err(RowError::TooLarge(line));
    }
    cells.truncate(MAX_COLUMNS);
    cells.shrink_to_fit();
    Ok((cells, text.split_at(window.len() - rest.len()).1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{SEPARATORS, detect_separator, name_column, parse_rows, parse_table};

    /// The line and the cells of each row, or the error.
    fn read(text: &str) -> Result<Vec<String>, String> {
        let rows = parse_table(text).collect::<Result<Vec<_>, _>>()?;
        Ok(rows.iter().map(|row| format!("{} {}", row.line, row.cells.join("|"))).collect())
    }

    #[test]
    fn finds_separators_outside_of_quotes() {
        let found = [
            ("url,clicks", Some(b',')),
            ("url;clicks, total", Some(b';')),
            ("url\tclicks", Some(b'\t')),
            ("\"pages, clicks\";\"2\"", Some(b';')),
            ("Pages, May\n/a;1", Some(b';')),
            ("url;clicks\n/a?b=1,2;7\n/c?d=3,4;8", Some(b';')),
            ("# a, b\n# c, d\n/a;1", Some(b';')),
            ("sep=;\n/a,b;1", Some(b';')),
            ("url", None),
            ("", None),
        ];
        for (text, want) in found {
            assert_eq!(detect_separator(text), want, "{text}");
        }
    }

    #[test]
    fn columns_have_names() {
        let header = parse_table("IP;Page URL;page\tURL;Größe").next().unwrap().unwrap();
        let found = [
            (&["pageurl", "ip"][..], Some(1)),
            (&["url", "ip"], Some(0)),
            (&["größe"], Some(3)),
            (&["size"], None),
        ];
        for (names, want) in found {
            assert_eq!(header.find_column(names), want, "{names:?}");
        }
        assert_eq!([0, 25, 26, 27].map(name_column), ["A", "Z", "AA", "AB"]);
    }

    #[test]
    fn rows_know_their_line() {
        let text = "sep=;\n\n# a; b\n \"a\" ; \"b; \"\"c\"\"\"\n;;\n\"two\nlines\";x\n\nlast";
        assert_eq!(read(text).unwrap(), ["4 a|b; \"c\"", "6 two\nlines|x", "9 last"]);
        let single = parse_rows("/a,b;c|d\n", None).next().unwrap().unwrap();
        assert_eq!(single.cells, ["/a,b;c|d"]);
    }

    #[test]
    fn no_row_vanishes() {
        let kept = [
            ("# old,\"shop\na,b", "2 a|b"),
            ("a,5\" wide", "1 a|5\" wide"),
            ("\"Best\" page,b", "1 \"Best\" page|b"),
            ("#N/A,b", "1 #N/A|b"),
        ];
        for (text, want) in kept {
            assert_eq!(read(text).unwrap(), [want], "{text}");
        }
        for text in ["a,b\nc,\"d\ne,f", "a,b\nc,\"d\ne,\"f\"\ng,h"] {
            assert_eq!(read(text).unwrap_err(), "line 2: a quote (\") is not closed", "{text}");
        }
    }

    #[test]
    fn oversized_rows_are_refused() {
        let want = "line 2: a row must have at most 1MiB and 1000 columns";
        for row in ["x".repeat(2 << 20), "x,".repeat(1_001)] {
            assert_eq!(read(&format!("a,b\n{row}\nc,d")).unwrap_err(), want);
        }
        assert_eq!(read(&format!("a{}\nb", ",".repeat(16_383))).unwrap().len(), 2);
    }

    proptest! {
        #[test]
        fn reads_what_a_csv_library_writes(
            rows in prop::collection::vec(["[a-z]([a-z,;|\t\" \n]{0,6}[a-zé\"])?"; 3], 1..6),
            separator in prop::sample::select(&SEPARATORS[..]),
            has_returns: bool,
        ) {
            let end = if has_returns { csv::Terminator::CRLF } else { csv::Terminator::Any(b'\n') };
            let mut builder = csv::WriterBuilder::new();
            let mut writer = builder.delimiter(separator).terminator(end).from_writer(Vec::new());
            rows.iter().for_each(|row| writer.write_record(row).unwrap());
            let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();
            let found = parse_rows(&text, Some(separator)).map(|row| row.unwrap().cells);
            prop_assert_eq!(found.collect::<Vec<_>>(), rows);
        }
    }
}
