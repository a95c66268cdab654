//! Writes the example file of a role: a working minimum, with all other keys as comments or defaults.

use crate::generated::keys::{File, Key, Kind, parse_value};
use crate::generated::reference::list_choices;
use crate::generated::wrap::wrap_text;

const WIDTH: usize = 110;

/// Optional keys and tables that a role needs in order to start and serve something.
const ENABLED: &[(&str, &str)] = &[
    ("edge", "origin"),
    ("edge", "peers"),
    ("edge", "site"),
    ("edge", "site.hosts"),
    ("edge", "site.origins"),
    ("front", "peers"),
    ("origin", "content.sample"),
];

const LEGEND: &str = "This file contains every key. A key that is set has its default, unless it is \
    required or marked as an example. To use a line that starts with `#key` or `#[table]`, remove the \
    `#`; a key also needs the header of its table. Relative paths start at the directory of this \
    file. `meridian help KEY` also shows the type of a key, and whether a reload applies it.";

pub(super) fn write_example(file: &File) -> String {
    let role = file.role;
    let mut text = format!("#:schema ../schema/{role}.json\n#\n");
    text += &write_comment(&file.root.doc.paragraphs);
    text += &format!("#\n#   meridian {role} --config {role}.toml\n#\n");
    text += &write_comment(&[LEGEND.to_owned()]);
    text + &write_keys(role, &file.root, true)
}

/// The keys of `table`, as comments unless it `is_enabled`.
fn write_keys(role: &str, table: &Key, is_enabled: bool) -> String {
    let is_section = |key: &&Key| key.table().is_some() || matches!(key.kind, Kind::Map(_));
    let (sections, plain): (Vec<_>, Vec<_>) = table.keys().iter().partition(is_section);
    let mut text = String::new();
    for key in plain.into_iter().chain(sections) {
        let is_example = ENABLED.contains(&(role, &key.path));
        let is_set = is_enabled && (is_example || key.is_required || is_set_by_default(key));
        let mark = if is_set { "" } else { "#" };
        if table.path.is_empty() || is_section(&key) {
            text += "\n";
        }
        let default = key.default_text().filter(|_| is_set && !is_example);
        text += &write_description(key, is_example, default.is_some());
        let lines = match (&key.kind, key.table()) {
            (Kind::List(_), Some(_)) => format!("[[{}]]", key.path),
            (_, Some(_)) => format!("[{}]", key.path),
            (Kind::Map(_), None) => {
                let entries = toml::to_string(&sort_keys(&key.sample_text())).unwrap();
                format!("[{}]\n{entries}", key.path)
            }
            (_, None) => write_line(&key.name, &default.unwrap_or_else(|| key.sample_text())),
        };
        text.extend(lines.lines().map(|line| format!("{mark}{line}\n")));
        text += &write_keys(role, key, is_set);
    }
    text
}

fn is_set_by_default(key: &Key) -> bool {
    let is_collection =
        matches!((&key.kind, key.table()), (Kind::Map(_), _) | (Kind::List(_), Some(_)));
    key.default.is_some() && !is_collection
}

/// The order of JSON objects depends on the features of a build.
fn sort_keys(table: &str) -> serde_json::Value {
    let mut value = parse_value(table);
    value.sort_all_objects();
    value
}

fn write_line(name: &str, value: &str) -> String {
    match value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(list) if value.len() > WIDTH => {
            format!("{name} = [\n  {},\n]", list.replace(", ", ",\n  "))
        }
        _ => format!("{name} = {value}"),
    }
}

fn write_description(key: &Key, is_example: bool, shows_default: bool) -> String {
    let mut paragraphs = key.doc.paragraphs.clone();
    let mut facts = Vec::new();
    facts.extend(key.doc.range.iter().map(|range| format!("Range: {range}.")));
    facts.extend(key.doc.default.iter().map(|default| format!("Default: {default}.")));
    match &key.doc.example {
        _ if key.is_required => facts.push("Required.".to_owned()),
        _ if is_example => facts.push("Example.".to_owned()),
        Some(value) if shows_default => facts.push(format!("For example `{value}`.")),
        Some(_) => facts.extend(key.default_text().map(|value| format!("Default: `{value}`."))),
        None => {}
    }
    let last = paragraphs.last_mut().unwrap();
    last.extend(facts.iter().map(|fact| format!(" {fact}")));
    let mut text = write_comment(&paragraphs);
    for choice in list_choices(key) {
        text += &format!(
            "#   {}\n",
            wrap_text(&choice.replacen('`', "", 2), WIDTH - 6).join("\n#     ")
        );
    }
    text
}

fn write_comment(paragraphs: &[String]) -> String {
    let comment = |text: &String| format!("# {}\n", wrap_text(text, WIDTH - 2).join("\n# "));
    paragraphs.iter().map(comment).collect::<Vec<_>>().join("#\n")
}
