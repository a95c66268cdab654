//! Output of text that clients and origins control, such as URLs and user agents.

use meridian_control_wire::traffic::REPEATED_QUERY;

use crate::output::escape_except;

const WIDTH: usize = 100;

/// Max rows of each list without `--details`.
pub const MAX_ROWS: usize = 3;

/// A report that fits a screen, unless it has all details. All its text is escaped.
pub struct ReportText {
    text: String,
    has_details: bool,
    omitted: usize,
}

impl ReportText {
    pub fn new(has_details: bool) -> Self {
        Self { text: String::new(), has_details, omitted: 0 }
    }

    pub fn add_prose(&mut self, prose: &str) {
        self.add_labelled("", prose);
    }

    /// Wraps between sentences where it can, so that commands in them stay whole. Further lines are
    /// indented like the text after `label`.
    pub fn add_labelled(&mut self, label: &str, prose: &str) {
        let indent = " ".repeat(label.len().max(2));
        let mut line = label.to_owned();
        for sentence in escape_text(prose).split_inclusive(". ") {
            let separator = if sentence.trim().len() + indent.len() > WIDTH { " " } else { ". " };
            for piece in sentence.split_inclusive(separator) {
                if line.len() + piece.trim_end().len() > WIDTH && line.len() > indent.len() {
                    self.add_verbatim(line.trim_end());
                    line.clone_from(&indent);
                }
                line += piece;
            }
        }
        self.add_verbatim(line.trim_end());
    }

    pub fn add_code(&mut self, code: &str) {
        code.lines().for_each(|line| self.add_verbatim(&format!("    {line}")));
    }

    pub fn add_verbatim(&mut self, lines: &str) {
        self.text.extend(lines.lines().map(|line| escape_text(line.trim_end()) + "\n"));
    }

    pub fn end_paragraph(&mut self) {
        if !self.text.ends_with("\n\n") {
            self.text.push('\n');
        }
    }

    pub fn limit_rows<T>(&mut self, mut rows: Vec<T>) -> Vec<T> {
        if !self.has_details {
            self.omitted += rows.len().saturating_sub(MAX_ROWS);
            rows.truncate(MAX_ROWS);
        }
        rows
    }

    pub fn finish(mut self) -> String {
        if self.omitted > 0 {
            self.add_prose(&format!("--details lists {} more.", self.omitted));
        }
        self.text.trim_end().to_owned()
    }
}

/// `text` on one line, with unsafe characters written as in JSON: `\u001b`.
pub fn escape_text(text: &str) -> String {
    escape_except(text, &[])
}

/// Explains that the page at `url` differs between identical requests, or repeats its query.
pub fn format_unstable(url: &str, difference: &str) -> String {
    let finding = if difference.ends_with(REPEATED_QUERY) {
        "repeats the query of its request"
    } else {
        "differs even between two identical requests"
    };
    format!(
        "{} {finding}, first here:\n  {}\n\
         So comparing responses cannot show whether a cookie or parameter changes such pages.",
        escape_text(url),
        escape_text(difference),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn escapes_controls_and_bidi_overrides() {
        let text = "/<img>é\u{1b}[2J\r\n\u{7f}\u{9b}\u{202e}\u{2066}";
        assert_eq!(escape_text(text), r"/<img>é\u001b[2J\u000d\u000a\u007f\u009b\u202e\u2066");
        let value = json!({ "name": text, "after a backslash": "\\\u{9b}" });
        let escaped = escape_except(&format!("{value:#}"), &['\n']);
        assert!(!escaped.replace('\n', "").contains(crate::output::is_unsafe), "{escaped:?}");
        assert_eq!(serde_json::from_str::<Value>(&escaped).unwrap(), value);
    }
}
