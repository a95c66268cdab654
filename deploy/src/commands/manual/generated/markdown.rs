//! Writes plain text as Markdown.

/// Joins the lines of a text, and escapes what Markdown would interpret outside code spans.
pub(super) fn escape_text(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let parts = line.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('*', "\\*").replace('<', "\\<").replace("](", "]\\("),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// The same, ending with a full stop unless it is empty.
pub(super) fn format_sentence(text: &str) -> String {
    let text = escape_text(text);
    if text.is_empty() || text.ends_with('.') { text } else { format!("{text}.") }
}

/// A table and an empty line, or nothing if there are no rows.
pub(super) fn format_table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let format_row = |cells: [String; N]| format!("| {} |\n", cells.join(" | "));
    let rows = rows.iter().map(|row| row.each_ref().map(|cell| cell.replace('|', "\\|")));
    let head = [header.map(str::to_owned), header.map(|_| "---".to_owned())];
    head.into_iter().chain(rows).map(format_row).chain(["\n".to_owned()]).collect()
}

/// Names as code spans, separated by commas.
pub(super) fn format_names<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    names.into_iter().map(|name| format!("`{}`", name.as_ref())).collect::<Vec<_>>().join(", ")
}
