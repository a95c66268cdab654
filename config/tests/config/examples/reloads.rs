//! Each key of each role counts without a restart, or is named as one that needs it.

use std::fmt::Debug;

use meridian_config::reload::diff_config;
use meridian_config::role::Role;
use serde_json::{Value, json};

use crate::examples::full_edge::full_edge;
use crate::examples::other_roles::{full_control, full_front, full_origin};

/// Texts that some key takes, of all kinds.
const TEXTS: &[&str] = &[
    "7s",
    "7MiB",
    "q",
    "misses",
    "drupal",
    "/q",
    "127.0.0.1:7",
    "q.example:7",
    "10.7.0.0/16",
    "7/min",
    "404",
    "5xx",
    "1.2",
    "1.3",
    "warn",
    "edge",
    "cdn",
    "allow",
    "acme",
    "whole",
    "pass",
    "strip",
    "revalidate",
    "serve_stale",
    "gzip",
    "host",
    "http",
    "https",
    "site",
    "refuse",
    "ap",
    "cp",
    "etcd",
    "raft",
    "min",
    "max",
    "http-01",
    "tls-alpn-01",
    "fail",
    "both",
    "fetched",
    "de",
    "text/q",
    "q: r",
    "json",
    "continue",
    "link",
    "required",
    "sha256:486ea46224d1bb4fb680f34f7c9ad96a8f24ec88be73ea8e5a6c65260e9cb8a7",
];

#[test]
fn no_changed_key_is_ignored() {
    judges_each_key(&full_edge());
    judges_each_key(&full_origin());
    judges_each_key(&full_control());
    judges_each_key(&full_front());
}

/// `role` has every key of its example: another test compares them.
fn judges_each_key<C: Role + Clone + PartialEq + Debug>(role: &C) {
    let whole = serde_json::to_value(role).unwrap();
    let mut keys = Vec::new();
    leaves("", &whole, &mut keys);
    // A site is replaced as a whole, so a sample of its keys will do.
    let step = if std::env::var_os("MERIDIAN_TEST_FULL_SIZE").is_some() { 1 } else { 16 };
    let (of_sites, of_role): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|key| key.starts_with("/site/"));
    for key in of_role.into_iter().chain(of_sites.into_iter().step_by(step)) {
        let changed = others(whole.pointer(&key).unwrap()).into_iter().find_map(|other| {
            let mut value = whole.clone();
            *value.pointer_mut(&key).unwrap() = other;
            serde_json::from_value::<C>(value).ok().filter(|changed| changed != role)
        });
        let changed = changed.unwrap_or_else(|| panic!("{} {key}: no other value", C::NAME));
        let found = diff_config(role, changed.clone()).unwrap();
        let (applied, restart) = (found.applied.len(), found.restart.len());
        assert!((applied > 0) != (restart > 0), "{} {key}: {found:?}", C::NAME);
        let want = if applied > 0 { &changed } else { role };
        assert_eq!(&found.effective, want, "{} {key}", C::NAME);
    }
}

/// The JSON pointers of all values but tables.
fn leaves(at: &str, value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(table) => {
            for (name, value) in table {
                leaves(
                    &format!("{at}/{}", name.replace('~', "~0").replace('/', "~1")),
                    value,
                    found,
                );
            }
        }
        Value::Array(array) if array.iter().any(Value::is_object) => {
            for (index, value) in array.iter().enumerate() {
                leaves(&format!("{at}/{index}"), value, found);
            }
        }
        _ => found.push(at.to_owned()),
    }
}

/// Other values, some of which may have the type of the key.
fn others(value: &Value) -> Vec<Value> {
    match value {
        Value::Bool(is) => vec![json!(!is)],
        Value::Number(number) => match number.as_u64() {
            Some(number) => vec![json!(number + 1), json!(number.saturating_sub(1)), json!(0.5)],
            None => vec![json!(0.25), json!(0.75), json!(1.5)],
        },
        Value::Array(array) => {
            let last = array.last().map(others).unwrap_or_default();
            let changed = last.into_iter().map(|last| {
                let mut array = array.clone();
                *array.last_mut().unwrap() = last;
                json!(array)
            });
            let longer = TEXTS.iter().map(|text| json!([text]));
            let table = json!([{"name": "q"}]);
            [json!([]), table].into_iter().chain(changed).chain(longer).collect()
        }
        _ => {
            let texts = TEXTS.iter().map(|text| json!(text));
            texts.chain([json!(7), json!(0.5), json!(true), Value::Null]).collect()
        }
    }
}
