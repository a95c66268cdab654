//! The rules for what any demo prints.

const MAX_WIDTH: usize = 100;
const MAX_LINES: usize = 24;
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
            (line.contains("[\"") && !line.contains(" = [") || line.contains("{\""), "raw data"),
        ];
        rules.iter().find(|(is_broken, _)| *is_broken).map(|(_, rule)| format!("{rule}: {line}"))
    })
}

/// Whether the first line is a whole sentence with a figure, and the next step follows soon.
fn starts_with_answer(text: &str) -> bool {
    let first = text.lines().next().unwrap();
    first.contains(|c: char| c.is_ascii_digit())
        && first.ends_with('.')
        && text
            .lines()
            .filter(|line| !line.contains("when.kind"))
            .take(5)
            .any(|line| line.trim_start().starts_with("Next: "))
}

/// `text` may begin with the steps, as on standard error with `--json`.
pub(crate) fn assert_readable(text: &str) {
    assert_eq!(find_bad_line(text), None, "{text}");
    let result: Vec<_> = text.lines().skip_while(|line| line.starts_with('[')).collect();
    assert!(result.len() <= MAX_LINES, "too long: {text}");
    assert!(starts_with_answer(&result.join("\n")), "no answer: {text}");
}

#[test]
fn each_rule_catches_its_violation() {
    for line in [&"x".repeat(101), &"1  ".repeat(8), "purge  never, 474.6 ms", "missing: {\"a\"}"] {
        assert!(find_bad_line(line).is_some(), "{line}");
    }
    for text in ["All is well.\nNext: go.", "errors  0\nNext: go.", "3 of 4 were served."] {
        assert!(!starts_with_answer(text), "{text}");
    }
}
