//! Fits the output of demos into a terminal.

use meridian_load::document::wrap_at_spaces;
use meridian_support::output::print_notice;

/// Max characters in a line.
const WIDTH: usize = 100;

/// Wraps the lines that are too long at spaces, and indents their rest.
pub(crate) fn wrap_text(text: &str) -> String {
    let options = wrap_at_spaces(WIDTH).subsequent_indent("  ");
    text.split('\n').map(|line| textwrap::fill(line, &options)).collect::<Vec<_>>().join("\n")
}

pub(crate) fn print_step(text: &str) {
    print_notice(&wrap_text(text));
}

/// Cuts the lines that are too long, such as those that end in a URL.
pub(crate) fn truncate_lines(text: &str) -> String {
    let truncate = |line: &str| {
        if line.chars().count() <= WIDTH {
            return line.to_owned();
        }
        line.chars().take(WIDTH - 3).chain("...".chars()).collect()
    };
    text.split('\n').map(truncate).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::{WIDTH, wrap_text};

    #[test]
    fn wraps_text_without_losing_words() {
        let text = "[gone] everything that is stored is marked stale ".repeat(9);
        let lines = wrap_text(text.trim());
        assert!(lines.lines().count() > 3 && lines.lines().all(|line| line.len() <= WIDTH));
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(words(&lines), words(&text));
        assert_eq!(wrap_text("short"), "short");
        assert_eq!(wrap_text(&"x".repeat(300)).lines().count(), 1, "a word is never cut");
    }
}
