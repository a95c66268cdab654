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

mod full_edge;
mod other_roles;
mod reloads;
mod site_function;

mod site_secrets;

use crate::examples::full_edge::full_edge;
use crate::examples::other_roles::{full_control, full_front, full_origin};
use crate::generated::keys::{FILES, NOT_ALLOWED};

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
/// says that it is an example or required.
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
        // For keys chosen by users, the table's comment applies.
        let own = dotted.len() - usize::from(is_named_by_users(&dotted.join(".")));
        let own = &comments[&dotted[..own].join(".")];
        let read = parse::<T>(&toml::to_string(&without).unwrap(), &path(name));
        let is_marked = own.contains("Example.") || own.contains("Required.");
        assert!(is_marked || read.as_ref() == Ok(&whole), "{name}: {steps:?} is not the default");
    }
}

#[test]
fn disabled_lines_have_valid_values() {
    // Keys that exclude each other, or need one that has another value in the example.
    let conflicts = [
        "exactly one of",
        "use only one",
        "cannot be combined with",
        "so redirect has no effect",
        "cannot combine conditions",
        "the rule never applies",
        "needs spread = true",
        "has no effect without region_cache",
        "needs identity.strict = true",
        "needs this replica in replicas",
        "needs an s3:// URL",
        "needs a file in `to`",
        "can limit only the scopes",
        "works only at control replicas and edges",
        "must be https:// exactly if",
        "applies before there is a response",
        "may depend on the path only",
        "needs a proxy in accept.trusted_proxies",
        "names no [[origin]]",
        "but the path *.png",
        "leads to a path that this rule does not match",
    ];
    for file in FILES.iter() {
        // The directory of an `include` must exist.
        let text = enable_all(&format!("{}.toml", file.role)).replace("\"sites/*", "\"src/*");
        let found = (file.load)(&text).err().into_iter().flatten();
        let others = found.filter(|one| !conflicts.iter().any(|part| one.rule.contains(part)));
        assert_eq!(others.map(|one| one.to_string()).collect::<Vec<_>>(), [""; 0]);
    }
}

/// The line without its `#`, if that disables a key or a table.
fn enable_line(line: &str) -> &str {
    let is_disabled =
        |rest: &&str| rest.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[');
    line.strip_prefix('#').filter(is_disabled).unwrap_or(line)
}

fn enable_all(name: &str) -> String {
    let text = fs::read_to_string(path(name)).unwrap();
    text.lines().map(enable_line).collect::<Vec<_>>().join("\n")
}

/// The dotted keys of an example, including the disabled ones.
fn keys_of(name: &str) -> BTreeSet<String> {
    keys(&Value::Table(enable_all(name).parse().unwrap()))
}

fn keys_in(role: &impl Role) -> BTreeSet<String> {
    keys(&Value::try_from(role).unwrap())
}

/// Whether `key` is in a table whose keys users choose.
fn is_named_by_users(key: &str) -> bool {
    let tables = [
        "peers.",
        "raft.peers.",
        "ap.merge.",
        "site.negative.",
        "site.function.env.",
        "site.function.secrets.",
        "site.rule.basic_auth.users.",
        "site.rule.error_pages.",
        "site.rule.security_headers.",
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
    let own = |key: &String| !is_named_by_users(key) && !NOT_ALLOWED.contains(&key.as_str());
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
    for line in text.lines().map(enable_line) {
        if line.starts_with('[') {
            let name = line.trim_matches(['[', ']']);
            prefix = format!("{name}.");
            found.insert(name.to_owned(), std::mem::take(&mut comment));
        } else if !line.starts_with('#') && line.contains('=') {
            let key = line.split(' ').next().unwrap();
            found.insert(format!("{prefix}{key}"), std::mem::take(&mut comment));
        } else {
            comment = if line.is_empty() { String::new() } else { comment + line };
        }
    }
    found
}
