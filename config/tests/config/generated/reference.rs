//! Writes the reference page. `meridian help KEY` finds a key by its heading, or by the line
//! "Same keys as" of its table.

use crate::generated::keys::{FILES, File, Key, Kind, Reload, find_site};
use crate::generated::wrap::wrap_text;

const WIDTH: usize = 120;

const INTRODUCTION: &str = r#"# Configuration reference

This page is generated from the doc comments in `config/src`. It has every key of every configuration file:
[edge](#edge), [site](#site), [origin](#origin-1),
[control replica](#control-replica), [front door](#front-door), and their [common tables](#common-tables).
`meridian help KEY` shows one entry, and `meridian config example ROLE` prints a commented file with every key. Editors
can complete and check keys with the JSON Schemas in `config/schema`.

"Reload" says whether `meridian reload` applies a change, or the node needs a restart: see
[configuration files](../operate/config-files.md).

| type | examples |
| --- | --- |
| duration | `"250ms"`, `"30s"`, `"1m 30s"`, `"1d"` |
| size | `"500B"`, `"64KiB"`, `"1MiB"`, `"2GiB"` |
| name | `"fra-1"`: 1 to 63 of `a-z`, `0-9` and `-`, with no `-` at either end |
| host | `"shop.example"`, without scheme or port |
| address | `"origin:80"`, `"127.0.0.1:8080"`: a host and a port |
| listen address | `"127.0.0.1:8080"`, `"[::]:443"`: an IP address and a port |
| network | `"10.0.0.0/8"`, `"2001:db8::/32"`, or a single IP address |
| path | `"token"`, `"/var/lib/meridian"`: a relative path starts at the directory of the configuration file |
"#;

pub(super) fn write_page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for file in FILES.iter() {
        let (common, own): (Vec<_>, Vec<_>) =
            file.root.keys().iter().partition(|key| list_users(key).len() > 1);
        let common: Vec<_> = common.iter().map(|key| format!("`{}`", key.name)).collect();
        page += &format!("\n## {}\n", file.title);
        page += &write_paragraphs(&file.root.doc.paragraphs);
        let also = format!(
            "Its file also takes these [common tables](#common-tables): {}.",
            common.join(", ")
        );
        page += &write_paragraphs(&[also]);
        let (tables, plain): (Vec<_>, Vec<_>) =
            own.into_iter().partition(|key| key.table().is_some());
        let mut written = Vec::new();
        for key in plain.into_iter().chain(tables).filter(|key| !std::ptr::eq(*key, find_site())) {
            page += &write_without_repeats(key, &mut written);
        }
        if file.role == "edge" {
            page += "\n## Site\n";
            page += &write_without_repeats(find_site(), &mut written);
        }
    }
    page + "\n## Common tables\n" + &write_common_tables()
}

/// The files that have the top-level `key` as the same table.
fn list_users(key: &Key) -> Vec<(&'static File, &'static Key)> {
    let id = |key: &Key| key.table().map(|table| table.id.clone());
    let is_same =
        |other: &&Key| other.name == key.name && id(key).is_some() && id(other) == id(key);
    FILES.iter().filter_map(|file| Some((file, file.root.keys().iter().find(is_same)?))).collect()
}

fn write_common_tables() -> String {
    let mut text = String::new();
    for key in FILES.iter().flat_map(|file| file.root.keys()) {
        let users = list_users(key);
        if users.len() < 2 || !std::ptr::eq(users[0].1, key) {
            continue;
        }
        let mut paragraphs = key.table().unwrap().paragraphs.clone();
        let shared = paragraphs.len();
        let titles: Vec<_> = users.iter().map(|(file, _)| file.title.to_lowercase()).collect();
        paragraphs.push(format!("Used by: {}.", titles.join(", ")));
        for (file, own) in users {
            assert_eq!(write_entries(own, &[]), write_entries(key, &[]), "{}", file.role);
            let more = own.doc.paragraphs[shared..].iter();
            paragraphs.extend(more.map(|more| format!("{}: {more}", file.title)));
        }
        text += &write_entries(key, &paragraphs);
    }
    text
}

/// The entry of `key` and those below it. A table that repeats one in `written` only links to it.
fn write_without_repeats<'k>(key: &'k Key, written: &mut Vec<&'k Key>) -> String {
    let mut text = write_entry(key, &key.doc.paragraphs);
    if key.keys().is_empty() {
        return text;
    }
    if let Some(original) = written.iter().find(|original| repeats_table(key, original)) {
        return text + &write_same_keys(key, original);
    }
    let (tables, plain): (Vec<_>, Vec<_>) =
        key.keys().iter().partition(|key| key.table().is_some());
    for child in plain.into_iter().chain(tables) {
        text += &write_without_repeats(child, written);
    }
    written.push(key);
    text
}

/// Whether each key of `table` has the same entries in `original`, apart from their paths.
fn repeats_table(table: &Key, original: &Key) -> bool {
    if table.table().unwrap().id != original.table().unwrap().id {
        return false;
    }
    table.keys().iter().all(|key| {
        let entries = write_relative_entries(table, key);
        original.keys().iter().any(|other| {
            other.name == key.name && write_relative_entries(original, other) == entries
        })
    })
}

fn write_relative_entries(table: &Key, key: &Key) -> String {
    write_entries(key, &key.doc.paragraphs).replace(&format!("### `{}.", table.path), "### `")
}

fn write_same_keys(table: &Key, original: &Key) -> String {
    let path = &original.path;
    let link = format!("[`{path}`](#{})", path.replace('.', ""));
    let missing: Vec<_> = original
        .keys()
        .iter()
        .filter(|key| table.keys().iter().all(|own| own.name != key.name))
        .map(|key| format!("`{}`", key.name))
        .collect();
    if missing.is_empty() {
        return format!("\nSame keys as {link}.\n");
    }
    format!("\nSame keys as {link}, except {}.\n", missing.join(", "))
}

/// The entry of `key` with these `paragraphs`, and those of all keys below it.
fn write_entries(key: &Key, paragraphs: &[String]) -> String {
    let below = key.descendants().into_iter().map(|key| write_entry(key, &key.doc.paragraphs));
    write_entry(key, paragraphs) + &below.collect::<String>()
}

fn write_entry(key: &Key, paragraphs: &[String]) -> String {
    let mut text = format!("\n### `{}`\n{}\n", key.path, write_paragraphs(paragraphs));
    let mut facts = vec![format!("Type: {}", describe_type(&key.kind))];
    facts.extend(describe_default(key));
    facts.extend(key.range().map(|range| format!("Range: {range}")));
    facts.extend(key.doc.example.iter().map(|value| format!("Example: `{} = {value}`", key.name)));
    facts.push(format!("Reload: {}", describe_reload(key)));
    for fact in facts {
        text += &format!("- {}\n", wrap_text(&fact, WIDTH - 2).join("\n  "));
    }
    let choices = list_choices(key);
    if !choices.is_empty() {
        text += "- Values:\n";
    }
    for choice in choices {
        text += &format!("  - {}\n", wrap_text(&choice, WIDTH - 4).join("\n    "));
    }
    text
}

fn write_paragraphs(paragraphs: &[String]) -> String {
    paragraphs.iter().map(|text| format!("\n{}\n", wrap_text(text, WIDTH).join("\n"))).collect()
}

fn describe_type(kind: &Kind) -> String {
    let plural = |element: &Kind| {
        let name = describe_type(element);
        name.clone() + if name.ends_with('s') { "es" } else { "s" }
    };
    match kind {
        Kind::Scalar(scalar) => scalar.name.to_owned(),
        Kind::Choice(_) => "string".to_owned(),
        Kind::List(element) => format!("array of {}", plural(element)),
        Kind::Map(element) => format!("table of {}", plural(element)),
        Kind::Table(_) => "table".to_owned(),
    }
}

fn describe_default(key: &Key) -> Option<String> {
    if key.is_required {
        return Some("Required".to_owned());
    }
    if key.table().is_some() {
        return None;
    }
    let default = match (key.default_text(), &key.doc.default) {
        (Some(_), Some(_)) => panic!("{} has a default in the code: remove the line", key.path),
        (Some(value), None) if value.len() > WIDTH => {
            value.replace('"', "`").trim_matches(['[', ']']).to_owned()
        }
        (Some(value), None) => format!("`{value}`"),
        (None, Some(text)) => text.clone(),
        (None, None) => "none".to_owned(),
    };
    Some(format!("Default: {default}"))
}

fn describe_reload(key: &Key) -> &'static str {
    match key.reload {
        Reload::Yes => "yes",
        Reload::UnlessHttp3 => "yes, unless `tls.http3` is on",
        Reload::No if key.keys().iter().any(|key| key.reload != Reload::No) => "see each key",
        Reload::No => "no, needs a restart",
    }
}

/// The values of an enum with their meanings.
pub(super) fn list_choices(key: &Key) -> Vec<String> {
    let Kind::Choice(choices) = key.kind.element() else { return Vec::new() };
    choices.iter().map(|choice| format!("`\"{}\"`: {}", choice.name, choice.text)).collect()
}
