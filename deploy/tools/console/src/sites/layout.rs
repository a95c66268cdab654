//! Writes a site file as the manual does, with its comments: hosts and origins first, and one block for each rule.

use toml::{Table, Value};

use crate::sites::comments::{Comments, SECTIONS, generate_name};

/// These keys precede the others, which are sorted.
const FIRST_KEYS: [&str; 7] = ["name", "hosts", "default", "when", "unless", "origin", "origins"];

/// Max line width. A longer array or table is written with one entry per line.
const MAX_WIDTH: usize = 80;

/// Formats `site` as TOML with `comments`. Comments of a key that no longer exists move to its
/// parent; those of a removed rule are omitted.
pub(super) fn format_file(mut site: Table, comments: &Comments) -> String {
    let mut text = String::new();
    let mut comments = comments.clone();
    let sections = SECTIONS.map(|key| (key, site.remove(key), take_inner(&mut comments, key)));
    let end = std::mem::take(&mut comments.above);
    write_block(&mut text, None, &site.into(), comments);
    for (key, entries, mut comments) in sections {
        let Some(Value::Array(entries)) = entries else { continue };
        for (index, mut entry) in entries.into_iter().enumerate() {
            let name = entry.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
            // Omit a generated name: it would collide with the name of a rule that is later
            // inserted above.
            if let Some(rule) =
                entry.as_table_mut().filter(|_| key == "rule" && name == generate_name(index))
            {
                rule.remove("name");
            }
            text.push('\n');
            write_block(&mut text, Some(key), &entry, take_inner(&mut comments, &name));
        }
    }
    text.extend(end.first().map(|_| '\n'));
    end.iter().for_each(|comment| write_line(&mut text, "", "", Some(comment)));
    text
}

fn take_inner(comments: &mut Comments, key: &str) -> Comments {
    comments.inner.remove(key).unwrap_or_default()
}

/// A key of a table, or an element of an array.
struct Entry<'v> {
    /// `key = ` in a table; empty in an array.
    prefix: String,
    value: &'v Value,
    comments: Comments,
}

/// Lists the entries of a table or array, and moves their comments out of `comments`.
fn list_entries<'v>(value: &'v Value, comments: &mut Comments) -> Vec<Entry<'v>> {
    let mut keys: Vec<_> = value.as_table().into_iter().flatten().collect();
    keys.sort_by_key(|(key, _)| {
        FIRST_KEYS.iter().position(|first| first == key).unwrap_or(FIRST_KEYS.len())
    });
    let keys = keys.into_iter().map(|(key, value)| (key.clone(), format_key(key) + " = ", value));
    let elements = value.as_array().into_iter().flatten().enumerate();
    let all = keys.chain(elements.map(|(index, value)| (index.to_string(), String::new(), value)));
    all.map(|(step, prefix, value)| Entry { prefix, value, comments: take_inner(comments, &step) })
        .collect()
}

fn write_block(text: &mut String, header: Option<&str>, table: &Value, mut comments: Comments) {
    let entries = list_entries(table, &mut comments);
    write_commented(
        text,
        "",
        &header.map(|key| format!("[[{key}]]")).unwrap_or_default(),
        comments,
    );
    entries.into_iter().for_each(|entry| write_entry(text, "", entry));
}

fn write_entry(text: &mut String, indent: &str, entry: Entry<'_>) {
    let Entry { prefix, value, mut comments } = entry;
    let entries = list_entries(value, &mut comments);
    let comma = if indent.is_empty() { "" } else { "," };
    let line = format!("{prefix}{}{comma}", format_value(value));
    let fits = indent.len() + line.len() <= MAX_WIDTH;
    if entries.iter().all(|entry| fits && entry.comments == Comments::default()) {
        return write_commented(text, indent, &line, comments);
    }
    let [open, close] = if value.is_table() { ['{', '}'] } else { ['[', ']'] };
    write_commented(text, indent, &format!("{prefix}{open}"), comments);
    entries.into_iter().for_each(|entry| write_entry(text, &format!("{indent}  "), entry));
    write_line(text, indent, &format!("{close}{comma}"), None);
}

fn write_commented(text: &mut String, indent: &str, code: &str, mut comments: Comments) {
    let after = comments.after.take();
    comments.list_all().into_iter().for_each(|comment| write_line(text, indent, "", Some(comment)));
    write_line(text, indent, code, after.as_ref());
}

fn write_line(text: &mut String, indent: &str, code: &str, comment: Option<&String>) {
    // A stored comment with a line break would add a setting.
    let comment = comment
        .map(|comment| comment.replace(|letter: char| letter.is_control() && letter != '\t', " "));
    match comment {
        Some(comment) if code.is_empty() => text.extend([indent, "#", &comment, "\n"]),
        Some(comment) => text.extend([indent, code, " #", &comment, "\n"]),
        None if code.is_empty() => {}
        None => text.extend([indent, code, "\n"]),
    }
}

fn format_key(key: &str) -> String {
    let is_bare = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_bare && !key.is_empty() { key.to_owned() } else { format_value(&key.into()) }
}

/// Formats `value` as TOML. Escapes `${` where it would be read as an environment variable.
fn format_value(value: &Value) -> String {
    let escape = |line: &str| {
        if line.trim_start().starts_with('#') { line.to_owned() } else { line.replace("${", "$${") }
    };
    value.to_string().split_inclusive('\n').map(escape).collect()
}
