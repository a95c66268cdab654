//! Converts between the old and new names of keys. The old ones remain valid everywhere.
//!
//! # Invariants
//! - A site is serialized, stored and replicated with the old names, whatever the user wrote.
//!   Nodes of 0.2.0 know only those, and edges keep hashes of serialized rules on disk.

use serde::Serialize;
use serde_json::{Map, Value};
use toml::de::{DeTable, DeValue};

use crate::old_names::{RENAMED, Renamed, SITE, find_renamed};
use crate::violation::{KeyPath, Violation, Violations};

/// The dotted path of `name` in `table`.
pub(crate) fn join_path(table: &str, name: &str) -> String {
    if table.is_empty() { name.to_owned() } else { format!("{table}.{name}") }
}

/// The path of the key `name`, old or new, in `table`, with its new name.
fn descend(table: &str, name: &str) -> String {
    join_path(table, find_renamed(table, name).map_or(name, |key| key.new))
}

/// The new name for the old `name` of a key at the top level of a site, or the other way round.
pub fn other_site_name(name: &str) -> Option<&'static str> {
    find_renamed(SITE, name).map(|key| if key.old == name { key.new } else { key.old })
}

/// The dotted `path` within a site, as sites are stored.
pub(crate) fn to_stored_path(path: &str) -> String {
    let mut table = SITE.to_owned();
    let mut names = Vec::new();
    for name in path.split('.') {
        names.push(find_renamed(&table, name).map_or(name, |key| key.old));
        table = descend(&table, name);
    }
    names.join(".")
}

/// `site` as it is stored: with the old names. `register` names it in errors.
///
/// # Errors
/// If it has a key under both names.
pub fn to_stored_site(register: &str, site: &Value) -> Result<Value, Violations> {
    let mut site = site.clone();
    let mut found = Vec::new();
    rename_keys(&mut site, SITE, Spelling::Old, &KeyPath::root(register), &mut found);
    Violations::none_of(found).map(|()| site)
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
    found: &mut Vec<Violation>,
) {
    match value {
        Value::Array(elements) => {
            for (index, element) in elements.iter_mut().enumerate() {
                rename_keys(element, table, to, &at.index(index), found);
            }
        }
        Value::Object(keys) => {
            for (name, inner) in keys.iter_mut() {
                rename_keys(inner, &descend(table, name), to, &at.key(name), found);
            }
            for key in RENAMED.iter().filter(|key| key.table == table) {
                let is_moved = match to {
                    Spelling::Old => move_key(keys, key.new, key.old),
                    Spelling::New => move_key(keys, key.old, key.new),
                };
                if !is_moved {
                    found.push(at.key(key.old).repeats(key.new));
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns `false` if both keys are set. A `null` is not set: `meridian config get` shows such keys.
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

/// `role` as a file for people, with the new names also in its sites. Tables within rules keep the
/// old names, which their headers repeat.
///
/// # Errors
/// If TOML cannot express it, such as a path that is not UTF-8.
pub fn to_toml(role: &impl Serialize) -> Result<String, toml::ser::Error> {
    let mut text = toml::to_string(role)?;
    let mut old_names = Vec::new();
    find_old_names(DeTable::parse_recoverable(&text).0.get_ref(), "", &mut old_names);
    old_names.sort_by_key(|(start, _)| *start);
    for (start, key) in old_names.into_iter().rev() {
        text.replace_range(start..start + key.old.len(), key.new);
    }
    Ok(text)
}

/// Adds the offset of each old name of a plain value in `keys`, the table at `table`.
fn find_old_names(keys: &DeTable<'_>, table: &str, found: &mut Vec<(usize, &'static Renamed)>) {
    for (name, value) in keys {
        let path = descend(table, name.get_ref());
        match value.get_ref() {
            DeValue::Table(inner) => find_old_names(inner, &path, found),
            DeValue::Array(elements) => {
                for inner in elements.iter().filter_map(|element| element.get_ref().as_table()) {
                    find_old_names(inner, &path, found);
                }
            }
            _ => {
                let key = find_renamed(table, name.get_ref());
                let key = key.filter(|key| key.old == name.get_ref());
                found.extend(key.map(|key| (name.span().start, key)));
            }
        }
    }
}
