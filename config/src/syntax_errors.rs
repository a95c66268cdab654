//! Reports the mistakes in a text that is not valid TOML, each once and at its own line.
//!
//! After a missing `]`, the parser takes the following lines for elements of the list, and
//! reports several errors for each of them.

use crate::parse_limits::measure_token;
use crate::text::typography_hint;

pub(crate) struct SyntaxError {
    /// Counted from 1.
    pub(crate) line: Option<usize>,
    pub(crate) rule: String,
}

/// The first `max` mistakes behind the parser's `errors`, in the order of `text`. Nothing is
/// reported after a bracket or quote that is not closed.
pub(crate) fn list_syntax_errors(
    text: &str,
    errors: &[toml::de::Error],
    max: usize,
) -> Vec<SyntaxError> {
    let line_ends = Vec::from_iter(text.match_indices('\n').map(|(offset, _)| offset));
    let find_line = |offset| line_ends.partition_point(|end| *end < offset) + 1;
    let mut found = Vec::new();
    for error in errors {
        found.push((error.span().map(|span| find_line(span.start)), error.message()));
    }
    if let Some((offset, message)) = find_unclosed(text) {
        let line = Some(find_line(offset));
        found.retain(|(earlier, _)| *earlier < line);
        found.push((line, message));
    }
    found.sort_by_key(|(line, _)| *line);
    found.dedup_by_key(|(line, _)| *line);
    let describe = |(line, message): (Option<usize>, &str)| {
        let hint = line.map_or_else(String::new, |line| typography_hint(text, line));
        SyntaxError { line, rule: format!("is not valid TOML: {message}{hint}") }
    };
    found.into_iter().take(max).map(describe).collect()
}

/// The offset of the first bracket or quote that is not closed, and its message.
fn find_unclosed(text: &str) -> Option<(usize, &'static str)> {
    let mut lists = Vec::new();
    let mut tables = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let offset = text.len() - rest.len();
        let (token, after) = rest.split_at_checked(measure_token(rest))?;
        rest = after;
        match first {
            '[' => lists.push(offset),
            '{' => tables.push(offset),
            ']' => _ = lists.pop(),
            '}' => _ = tables.pop(),
            '"' | '\'' if token.len() == 1 || !token.ends_with(first) => {
                return Some((offset, "a string lacks its closing quote"));
            }
            // A multi-line string may end with more than three quotes.
            '"' | '\'' => rest = rest.trim_start_matches(first),
            _ => {}
        }
    }
    let list = lists.first().map(|offset| (*offset, "a `[` lacks its `]`"));
    let table = tables.first().map(|offset| (*offset, "a `{` lacks its `}`"));
    list.into_iter().chain(table).min()
}

#[cfg(test)]
mod tests {
    use toml::de::DeTable;

    use super::list_syntax_errors;

    fn list_errors(text: &str) -> Vec<(usize, String)> {
        let errors = list_syntax_errors(text, &DeTable::parse_recoverable(text).1, 100);
        errors.into_iter().map(|error| (error.line.unwrap(), error.rule)).collect()
    }

    #[test]
    fn what_is_not_closed_is_one_error_at_its_own_line() {
        let rest = "origin = \"http://a\"\n\n[[rule]]\nwhen = { path = ['/a'] }\nttl = \"1m\"\n";
        for (mistake, want) in [
            ("hosts = [\"a\"", "`[`"),
            ("hosts = [\"a]\" # ]", "`[`"),
            ("hosts = [\n  \"a\",", "`[`"),
            ("[[upstream]", "`[`"),
            ("query = { drop = [\"a\" }", "`[`"),
            ("query = { drop = [\"a\"]", "`{`"),
            ("hosts = [\"a]", "quote"),
            ("hosts = [\"a\u{201d}]", "is not the quote of a keyboard"),
        ] {
            let errors = list_errors(&format!("name = \"\"\"a [\"\"\"\"\n{mistake}\n{rest}"));
            assert!(matches!(&errors[..], [(2, rule)] if rule.contains(want)), "{errors:?}");
        }
    }

    #[test]
    fn other_mistakes_are_reported_once_for_each_line() {
        let errors = list_errors("a = 1\na = 2\nb = x y, z\nc = 3]\nd = [\ne = 4\n");
        assert!(errors.iter().map(|(line, _)| *line).eq([2, 3, 4, 5]), "{errors:?}");
    }
}
