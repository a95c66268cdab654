//! The example files are complete, valid, and show the defaults.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a panic is a test's verdict"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::load::{load, load_any, parse};
use meridian_config::origin::Origin;
use meridian_config::role::Role;
use toml::{Table, Value};

mod changes;
mod full_edge;
mod other_roles;
mod site_function;

mod site_secrets;

use crate::examples::full_edge::full_edge;
use crate::examples::other_roles::{full_control, full_front, full_origin};

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(name)
}

#[test]
fn every_example_is_valid_for_its_role() {
    let rows = [
        ("edge.toml", "edge"),
        ("shield.toml", "edge"),
        ("origin.toml", "origin"),
        ("control.toml", "control"),
        ("front.toml", "front"),
    ];
    for (name, role) in rows {
        let loaded = load_any(&path(name)).unwrap_or_else(|found| panic!("{found}"));
        assert_eq!(loaded.role(), role, "{name}");
    }
    let files = fs::read_dir(path("")).unwrap().count();
    assert_eq!(files, rows.len(), "an example is not tested");
}

#[test]
fn examples_contain_every_key() {
    assert_eq!(keys_of("edge.toml"), keys_in(&full_edge()));
    assert_eq!(keys_of("origin.toml"), keys_in(&full_origin()));
    assert_eq!(keys_of("control.toml"), keys_in(&full_control()));
    assert_eq!(keys_of("front.toml"), keys_in(&full_front()));
}

#[test]
fn example_values_are_defaults_or_marked() {
    writes_defaults::<Edge>("edge.toml");
    writes_defaults::<Origin>("origin.toml");
    writes_defaults::<Control>("control.toml");
    writes_defaults::<Front>("front.toml");
}

#[test]
fn every_role_round_trips_as_toml() {
    round_trips(&full_edge());
    round_trips(&full_origin());
    round_trips(&full_control());
    round_trips(&full_front());
    round_trips(&load::<Edge>(&path("edge.toml")).unwrap());
    round_trips(&load::<Edge>(&path("shield.toml")).unwrap());
    round_trips(&load::<Origin>(&path("origin.toml")).unwrap());
    round_trips(&load::<Control>(&path("control.toml")).unwrap());
    round_trips(&load::<Front>(&path("front.toml")).unwrap());
}

fn round_trips<T: Role + PartialEq + Debug>(role: &T) {
    let text = toml::to_string(role).unwrap();
    assert_eq!(&toml::from_str::<T>(&text).unwrap(), role, "{text}");
}

/// Removes each key in turn. The rest must mean the same (it was the default), or the key's comment
/// marks an example value, or the key is required.
fn writes_defaults<T: Role + PartialEq + Debug>(name: &str) {
    let text = fs::read_to_string(path(name)).unwrap();
    let comments = comments(&text);
    let whole: T = parse(&text, &path(name)).unwrap();
    let table: Table = text.parse().unwrap();
    for steps in all_steps(&Value::Table(table.clone())) {
        let mut without = Value::Table(table.clone());
        remove(&mut without, &steps);
        let dotted = steps.iter().filter(|step| step.parse::<usize>().is_err());
        let dotted = dotted.map(String::as_str).collect::<Vec<_>>();
        let comment = |length: usize| comments.get(&dotted[..length].join("."));
        // For keys chosen by users, the table's comment counts.
        let own = dotted.len() - usize::from(is_named_by_users(&dotted.join(".")));
        let own = comment(own).map(String::as_str).unwrap_or_default();
        let example =
            (1..=dotted.len()).filter_map(comment).any(|reported| reported.contains("Example."));
        match parse::<T>(&toml::to_string(&without).unwrap(), &path(name)) {
            Ok(role) if role == whole => {}
            Ok(_) => assert!(own.contains("Example."), "{name}: {steps:?} is not the default"),
            Err(found) => {
                let says_so = own.contains("Required.") || example;
                assert!(says_so, "{name}: {steps:?} is required: {found}");
            }
        }
    }
}

#[test]
fn every_example_key_has_a_comment_and_a_valid_value() {
    for name in ["edge.toml", "origin.toml", "control.toml", "front.toml"] {
        let text = fs::read_to_string(path(name)).unwrap();
        for (key, comment) in comments(&text) {
            let named = is_named_by_users(&key); // the table's comment covers its entries
            assert!(named || !comment.is_empty(), "{name}: {key} has no comment");
        }
        for (number, line) in text.lines().enumerate().filter(|(_, line)| is_absent_key(line)) {
            let lines = text.lines().enumerate();
            let one =
                lines.map(|(n, l)| if n == number { l.strip_prefix('#').unwrap() } else { l });
            let one = one.collect::<Vec<_>>().join("\n");
            let Err(found) = meridian_config::load::parse_any(&one, &path(name)) else { continue };
            // These keys conflict with others: two sources of content, a size without a trace, and countries
            // without a source or a proxy.
            let alone =
                ["exactly one of", "is for objects", "needs [countries]", "counts only if a proxy"];
            let alone = |rule: &str| alone.iter().any(|part| rule.contains(part));
            assert!(found.iter().all(|violation| alone(&violation.rule)), "{line}: {found}");
        }
    }
}

/// Whether a line shows a key without a default: `#key = value`.
fn is_absent_key(line: &str) -> bool {
    line.strip_prefix('#').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()))
}

/// The dotted keys of an example, including those without a default.
fn keys_of(name: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(path(name)).unwrap();
    let lines = text.lines();
    let all = lines.map(|l| if is_absent_key(l) { l.strip_prefix('#').unwrap() } else { l });
    keys(&Value::Table(all.collect::<Vec<_>>().join("\n").parse().unwrap()))
}

fn keys_in(role: &impl Role) -> BTreeSet<String> {
    keys(&Value::try_from(role).unwrap())
}

/// Whether `key` is in a table whose keys users choose.
fn is_named_by_users(key: &str) -> bool {
    let tables = [
        "peers.",
        "ap.merge.",
        "site.function.env.",
        "site.function.secrets.",
        "site.rule.error_pages.",
        "site.rule.passwords.users.",
        "telemetry.headers.",
        "telemetry.header_files.",
    ];
    tables.iter().any(|table| key.starts_with(table))
}

/// The dotted keys of all tables, without indexes and without keys that users choose.
fn keys(value: &Value) -> BTreeSet<String> {
    let no_index = |steps: Vec<String>| {
        let names = steps.into_iter().filter(|step| step.parse::<usize>().is_err());
        names.collect::<Vec<_>>().join(".")
    };
    let own = |key: &String| !is_named_by_users(key);
    all_steps(value).into_iter().map(no_index).filter(own).collect()
}

/// The paths of all keys in `value`.
fn all_steps(value: &Value) -> Vec<Vec<String>> {
    let children: Vec<(String, &Value)> = match value {
        Value::Table(table) => table.iter().map(|(name, value)| (name.clone(), value)).collect(),
        Value::Array(array) => {
            array.iter().enumerate().map(|(index, value)| (index.to_string(), value)).collect()
        }
        _ => Vec::new(),
    };
    let mut found = Vec::new();
    for (step, child) in children {
        if matches!(value, Value::Table(_)) {
            found.push(vec![step.clone()]);
        }
        let below = all_steps(child).into_iter();
        found.extend(below.map(|rest| [step.clone()].into_iter().chain(rest).collect()));
    }
    found
}

fn remove(value: &mut Value, steps: &[String]) {
    let (first, rest) = steps.split_first().unwrap();
    match value {
        Value::Table(table) if rest.is_empty() => {
            table.remove(first).unwrap();
        }
        Value::Table(table) => remove(&mut table[first], rest),
        Value::Array(array) => remove(&mut array[first.parse::<usize>().unwrap()], rest),
        _ => panic!("{steps:?} leads nowhere"),
    }
}

/// The comment above each key and table of an example, by dotted key.
fn comments(text: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut comment = String::new();
    let mut prefix = String::new();
    for line in text.lines() {
        if line.starts_with('[') {
            let name = line.trim_matches(['[', ']']);
            prefix = format!("{name}.");
            found.insert(name.to_owned(), std::mem::take(&mut comment));
        } else if is_absent_key(line) || !line.starts_with('#') && line.contains('=') {
            let key = line.trim_start_matches('#').split(' ').next().unwrap();
            found.insert(format!("{prefix}{key}"), std::mem::take(&mut comment));
        } else {
            comment = if line.is_empty() { String::new() } else { comment + line };
        }
    }
    found
}
