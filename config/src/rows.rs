//! Parses CSV and similar tables, whether hand-written or exported from a spreadsheet.
//!
//! The text comes from [`crate::text`]. The caller decides which columns a table has, and whether
//! it has a header row.

use csv::{ReaderBuilder, StringRecord, Trim};

/// The separator for single-column text: NUL, which no text contains.
const NO_SEPARATOR: u8 = 0;

/// A row that is neither empty nor a comment (`#`).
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

    /// In a header row, the index of the column with the earliest of `names` that occurs. Ignores
    /// case, spaces and punctuation; `names` must already be normalized.
    pub fn find_column(&self, names: &[&str]) -> Option<usize> {
        let cells: Vec<String> = self.cells.iter().map(|cell| normalize_name(cell)).collect();
        names.iter().find_map(|name| cells.iter().position(|cell| cell == name))
    }
}

/// Lower-cases a column name and removes its spaces and punctuation.
pub fn normalize_name(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// The column separator of `line`: the first comma, semicolon, tab or pipe outside of quotes.
pub fn detect_separator(line: &str) -> Option<u8> {
    let mut is_quoted = false;
    line.bytes().find(|byte| {
        is_quoted ^= *byte == b'"';
        !is_quoted && matches!(byte, b',' | b';' | b'\t' | b'|')
    })
}

/// An iterator over the rows of a text.
#[derive(Debug)]
pub struct Rows<'t> {
    text: &'t str,
    reader: csv::Reader<&'t [u8]>,
    record: StringRecord,
    /// The byte offset and line number of the previous row.
    last: (usize, usize),
}

/// Splits `text` into rows, and each row at `separator`. Without a separator there is a single
/// column.
pub fn parse_rows(text: &str, separator: Option<u8>) -> Rows<'_> {
    let reader = ReaderBuilder::new()
        .delimiter(separator.unwrap_or(NO_SEPARATOR))
        .has_headers(false)
        .flexible(true)
        .trim(Trim::All)
        .from_reader(text.as_bytes());
    Rows { text, reader, record: StringRecord::new(), last: (0, 1) }
}

impl Rows<'_> {
    /// The line of the row that was just read.
    fn line(&mut self) -> usize {
        let (before, line) = self.last;
        // The position includes the empty lines before the row.
        let offset = self.record.position().and_then(|offset| usize::try_from(offset.byte()).ok());
        let rest = offset.and_then(|offset| self.text.get(offset..)).unwrap_or_default();
        let start = self.text.len() - rest.trim_start_matches(['\r', '\n']).len();
        let between = self.text.get(before..start).unwrap_or_default();
        self.last = (start, line + between.bytes().filter(|byte| *byte == b'\n').count());
        self.last.1
    }
}

/// Removes the quotes that the CSV reader leaves on a cell with a space before its opening quote.
fn unquote(cell: &str) -> String {
    let inner = cell.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.map_or_else(|| cell.to_owned(), |inner| inner.replace("\"\"", "\""))
}

impl Iterator for Rows<'_> {
    type Item = Row;

    fn next(&mut self) -> Option<Row> {
        while let Ok(true) = self.reader.read_record(&mut self.record) {
            let line = self.line();
            let first = self.record.get(0).unwrap_or_default();
            // Excel writes `sep=;` into the first line.
            let is_comment = first.starts_with('#') || line == 1 && first.starts_with("sep=");
            if !is_comment && self.record.iter().any(|cell| !cell.is_empty()) {
                return Some(Row { line, cells: self.record.iter().map(unquote).collect() });
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{Row, detect_separator, parse_rows};

    #[test]
    fn finds_separators_outside_of_quotes() {
        let found = [
            ("url,clicks", Some(b',')),
            ("url;clicks, total", Some(b';')),
            ("url\tclicks", Some(b'\t')),
            ("\"pages, clicks\";\"2\"", Some(b';')),
            ("url", None),
            ("", None),
        ];
        for (line, want) in found {
            assert_eq!(detect_separator(line), want, "{line}");
        }
    }

    #[test]
    fn columns_have_names() {
        let header = parse_rows("IP;Page URL;page\tURL;Größe", Some(b';')).next().unwrap();
        let found = [
            (&["pageurl", "ip"][..], Some(1)),
            (&["url", "ip"], Some(0)),
            (&["größe"], Some(3)),
            (&["size"], None),
        ];
        for (names, want) in found {
            assert_eq!(header.find_column(names), want, "{names:?}");
        }
    }

    #[test]
    fn rows_know_their_line() {
        let text = "sep=;\n\n# a; b\n \"a\" ;\"b; \"\"c\"\"\"\n;;\n\"two\nlines\";x\n\nlast";
        let want: [(usize, &[&str]); 3] =
            [(4, &["a", "b; \"c\""]), (6, &["two\nlines", "x"]), (9, &["last"])];
        for text in [text.to_owned(), text.replace('\n', "\r\n")] {
            let cells = |row: &Row| row.cells.join("|").replace('\r', "");
            let found: Vec<_> =
                parse_rows(&text, Some(b';')).map(|row| (row.line, cells(&row))).collect();
            assert_eq!(found, want.map(|(line, cells)| (line, cells.join("|"))), "{text:?}");
        }
        let single = parse_rows("/a,b;c|d\n", None).next().unwrap();
        assert_eq!((single.cell(0), single.cell(1)), ("/a,b;c|d", ""));
    }
}
