//! W3C Extended Log Format: a line `#Fields:` names the columns. CloudFront separates them by tabs,
//! IIS by spaces. Values may be in quotes.

use crate::fields::{Column, ColumnNames, Fields, log_column};
use crate::log_entry::ParsedLine;
use crate::values::split_words;

/// The prefix of the line that names the columns.
const HEADER: &str = "#Fields:";

/// Parses the lines after the header; a later header replaces it, as in concatenated files.
#[derive(Debug, Clone, Default)]
pub(crate) struct W3cParser {
    columns: Vec<Option<Column>>,
    pub(crate) names: ColumnNames,
}

/// Whether this line names columns.
pub(crate) fn is_header(line: &str) -> bool {
    line.get(..HEADER.len()).is_some_and(|start| start.eq_ignore_ascii_case(HEADER))
}

impl W3cParser {
    pub(crate) fn parse_line(&mut self, line: &str) -> ParsedLine {
        if line.trim().is_empty() || line.starts_with('#') {
            if let Some(names) = line.get(HEADER.len()..).filter(|_| is_header(line)) {
                self.columns = names
                    .split_ascii_whitespace()
                    .map(|name| self.names.record(name, log_column(name)))
                    .collect();
            }
            return ParsedLine::Empty;
        }
        let values = if line.contains('\t') {
            line.trim_end().split('\t').map(|value| value.trim_matches('"')).collect()
        } else {
            split_words(line)
        };
        if values.len() != self.columns.len() {
            let found = values.len();
            let expected = self.columns.len();
            return ParsedLine::Invalid(format!(
                "{found} fields where `#Fields:` names {expected}"
            ));
        }
        let mut fields = Fields::default();
        for (name, value) in self.columns.iter().zip(values) {
            if let Some(name) = name {
                fields.add(*name, value);
            }
        }
        fields.parse_log_entry()
    }
}
