//! The rules for what any demo prints.

const MAX_WIDTH: usize = 100;
const MAX_COLUMNS: usize = 7;

/// Whether `cell` joins a result and a measurement, like `never, 474.6 ms`.
fn has_two_values(cell: &str) -> bool {
    cell.split(", ").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

/// The first line of `text` that is hard to read, and why.
pub(crate) fn find_bad_line(text: &str) -> Option<String> {
    text.lines().find_map(|line| {
        let cells: Vec<&str> = line.split("  ").filter(|cell| !cell.is_empty()).collect();
        let rules = [
            (line.chars().count() > MAX_WIDTH, "too wide"),
            (cells.len() > MAX_COLUMNS, "too many columns"),
            (cells.len() > 1 && cells.iter().copied().any(has_two_values), "two values in a cell"),
            (line.contains("[\"") || line.contains("{\""), "raw data"),
        ];
        rules.iter().find(|(is_broken, _)| *is_broken).map(|(_, rule)| format!("{rule}: {line}"))
    })
}

/// Whether the last paragraph is one sentence, other than the count of claims.
fn ends_with_lesson(text: &str) -> bool {
    let last = text.trim_end().rsplit("\n\n").next().unwrap();
    last.starts_with(char::is_uppercase)
        && last.ends_with('.')
        && !["\n", ". ", "claims"].iter().any(|part| last.contains(part))
}

pub(crate) fn assert_readable(text: &str) {
    assert_eq!(find_bad_line(text), None, "{text}");
    assert!(ends_with_lesson(text), "no closing sentence: {text}");
}

#[test]
fn each_rule_catches_its_violation() {
    for line in [&"x".repeat(101), &"1  ".repeat(8), "purge  never, 474.6 ms", "missing: {\"a\"}"] {
        assert!(find_bad_line(line).is_some(), "{line}");
    }
    for end in ["All claims hold.", "One. Two.", "ok  errors  0"] {
        assert!(!ends_with_lesson(&format!("A step.\n\n{end}\n")), "{end}");
    }
}
