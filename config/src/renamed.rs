//! Converts between the old and new names of keys. The old ones remain valid everywhere.
//!
//! # Invariants
//! - A site is serialized, stored and replicated with the old names, whatever the user wrote.
//!   Nodes of 0.2.0 know only those, and edges keep hashes of serialized rules on disk.

use serde::Serialize;
use serde_json::{Map, Value};
use toml::de::{DeTable, DeValue};

use crate::old_names::{RENAMED, RenamedKey, SITE, find_renamed};
use crate::site_rule::header_template::mark_rules;
use crate::site_rule::redirect_table::RedirectTable;
use crate::violation::{KeyPath, Violation, Violations};

/// The dotted path of `name` in `table`.
pub(crate) fn join_path(table: &str, name: &str) -> String {
    if table.is_empty() { name.to_owned() } else { format!("{table}.{name}") }
}

/// The path of the key `name`, old or new, in `table`, with its new name.
fn descend(table: &str, name: &str) -> String {
    join_path(table, find_renamed(table, name).map_or(name, |key| key.new))
}

/// The new name for the old `name` of a top-level key of a site, or vice versa.
pub fn other_site_name(name: &str) -> Option<&'static str> {
    find_renamed(SITE, name).map(|key| if key.old == name { key.new } else { key.old })
}

/// Converts the dotted `path` within a site to the old key names, under which sites are stored.
pub(crate) fn to_stored_path(path: &str) -> String {
    let mut table = SITE.to_owned();
    let mut names = Vec::new();
    for name in path.split('.') {
        names.push(find_renamed(&table, name).map_or(name, |key| key.old));
        table = descend(&table, name);
    }
    names.join(".")
}

/// Converts `site` to its stored form, with the old key names. `register` is the name shown in
/// errors.
///
/// # Errors
/// If the site has a key under both names.
pub fn to_stored_site(register: &str, site: &Value) -> Result<Value, Violations> {
    let mut site = site.clone();
    let mut errors = Vec::new();
    mark_rules(&mut site, true);
    // Older edges misread some forms of a redirect table.
    let rules = site.get_mut("rule").and_then(Value::as_array_mut).into_iter().flatten();
    for text in rules.filter_map(|rule| rule.get_mut("redirects")) {
        if let Some(table) = text.as_str().and_then(|text| text.parse::<RedirectTable>().ok()) {
            *text = table.to_string().into();
        }
    }
    rename_keys(&mut site, SITE, Spelling::Old, &KeyPath::root(register), &mut errors);
    Violations::check_empty(errors).map(|()| site)
}

/// Gives the keys of a serialized role their new names.
pub fn use_new_names(role: &mut Value) {
    // A serialized role has each key once, so there is nothing to report.
    rename_keys(role, "", Spelling::New, &KeyPath::root(""), &mut Vec::new());
}

#[derive(Clone, Copy)]
enum Spelling {
    Old,
    New,
}

fn rename_keys(
    value: &mut Value,
    table: &str,
    to: Spelling,
    at: &KeyPath<'_>,
    errors: &mut Vec<Violation>,
) {
    match value {
        Value::Array(elements) => {
            for (index, element) in elements.iter_mut().enumerate() {
                rename_keys(element, table, to, &at.index(index), errors);
            }
        }
        Value::Object(keys) => {
            for (name, inner) in keys.iter_mut() {
                rename_keys(inner, &descend(table, name), to, &at.key(name), errors);
            }
            for key in RENAMED.iter().filter(|key| key.table == table) {
                let is_moved = match to {
                    Spelling::Old => move_key(keys, key.new, key.old),
                    Spelling::New => move_key(keys, key.old, key.new),
                };
                if !is_moved {
                    errors.push(at.key(key.old).duplicate_alias(key.new));
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Renames the key `from` to `to`. Returns `false` if both are set. A `null` is treated as unset,
/// because `meridian config get` shows such keys.
fn move_key(keys: &mut Map<String, Value>, from: &str, to: &str) -> bool {
    let Some(value) = keys.remove(from) else { return true };
    if keys.get(to).is_some_and(|other| !other.is_null()) {
        return value.is_null();
    }
    keys.insert(to.to_owned(), value);
    true
}

/// Rewrites the key at the start of `violation`, such as `rule[0].edge_lifetime = "x": ...`, to the
/// spelling in `site`. A replica only sees the stored names, and reports those.
pub fn respell_violation(violation: &str, site: &Value) -> String {
    let (key, rest) = violation.split_at(violation.find([' ', ':']).unwrap_or(violation.len()));
    let mut table = SITE.to_owned();
    let mut value = Some(site);
    let mut steps = Vec::new();
    for step in key.split('.') {
        let (name, index) = step.split_at(step.find('[').unwrap_or(step.len()));
        let is_written = |name: &&str| {
            value.and_then(|keys| keys.get(name)).is_some_and(|value| !value.is_null())
        };
        let name = find_renamed(&table, name).map(|key| key.new).filter(is_written).unwrap_or(name);
        value = value.and_then(|keys| keys.get(name));
        if let Ok(index) = index.trim_matches(['[', ']']).parse::<usize>() {
            value = value.and_then(|elements| elements.get(index));
        }
        table = descend(&table, name);
        steps.push(format!("{name}{index}"));
    }
    steps.join(".") + rest
}

/// Gives each of the dotted `keys` of a reload report its old name, unless the file `text` has the
/// new one. So the reports for a file of an earlier release stay as they were.
pub fn respell_reloaded(keys: &mut [String], text: &str) {
    let mut names = Vec::new();
    let root = DeTable::parse_recoverable(text).0.into_inner();
    if root.contains_key("include") {
        return; // no earlier release has this key, and `text` lacks the names in included files
    }
    find_names(&root, "", &mut names);
    let is_new = |key: &RenamedKey| names.iter().any(|name| name.key == key && !name.is_old);
    for key in keys {
        let mut table = String::new();
        let mut parts = Vec::new();
        let mut steps = key.split('.');
        while let Some(name) = steps.next() {
            let old = find_renamed(&table, name).filter(|key| !is_new(key));
            parts.push(old.map_or(name, |key| key.old));
            table = descend(&table, name);
            if matches!(table.as_str(), "origin" | "site" | "site.rule") {
                parts.extend(steps.next()); // the name of the array element
            }
        }
        *key = parts.join(".");
    }
}

/// Serializes `role` as a human-readable file, with the new key names also in its sites. Tables
/// within rules keep their old names, because these also appear in TOML table headers.
///
/// # Errors
/// If TOML cannot express a value, such as a path that is not UTF-8.
pub fn to_toml(role: &impl Serialize) -> Result<String, toml::ser::Error> {
    let mut text = toml::to_string(role)?;
    let mut names = Vec::new();
    find_names(DeTable::parse_recoverable(&text).0.get_ref(), "", &mut names);
    names.retain(|name| name.is_old && !name.is_table);
    names.sort_by_key(|name| name.start);
    // Replace from the end, so that the earlier offsets stay valid.
    for KeyOccurrence { key, start, .. } in names.into_iter().rev() {
        text.replace_range(start..start + key.old.len(), key.new);
    }
    Ok(text)
}

/// A renamed key in a file.
struct KeyOccurrence {
    key: &'static RenamedKey,
    start: usize,
    is_old: bool,
    is_table: bool,
}

/// Adds each renamed key within `keys`, the table at `table`.
fn find_names(keys: &DeTable<'_>, table: &str, names: &mut Vec<KeyOccurrence>) {
    for (name, value) in keys {
        let inner: Vec<&DeTable<'_>> = match value.get_ref() {
            DeValue::Array(all) => {
                all.iter().filter_map(|table_value| table_value.get_ref().as_table()).collect()
            }
            value => value.as_table().into_iter().collect(),
        };
        for keys in &inner {
            find_names(keys, &descend(table, name.get_ref()), names);
        }
        names.extend(find_renamed(table, name.get_ref()).map(|key| KeyOccurrence {
            key,
            start: name.span().start,
            is_old: key.old == name.get_ref(),
            is_table: !inner.is_empty(),
        }));
    }
}
