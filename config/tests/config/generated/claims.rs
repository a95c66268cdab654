//! What the generated files state is true: ranges, defaults, values and examples.

use std::time::Duration;

use meridian_config::edge::resilience::FirstByte;
use meridian_config::edge::{Edge, Site};
use meridian_config::units::{ByteSize, HumanDuration};
use serde_json::{Value, json};

use crate::generated::keys::{FILES, File, Key, Kind, Range, find_guard_key, look_up, parse_value};

fn list_keys() -> impl Iterator<Item = (&'static File, &'static Key)> {
    FILES.iter().flat_map(|file| file.root.descendants().into_iter().map(move |key| (file, key)))
}

/// `value` as the value of `key`: the only element, if that is a list or a map.
fn wrap_value(key: &Key, value: Value) -> Value {
    match key.kind {
        Kind::List(_) => json!([value]),
        Kind::Map(_) => {
            let sample = parse_value(&key.sample_text());
            json!({ sample.as_object().unwrap().keys().next().unwrap(): value })
        }
        _ => value,
    }
}

/// Whether the checks reject `value` for `key` on its own, rather than in relation to another key.
fn is_out_of_range(file: &File, key: &Key, value: Value) -> bool {
    let text = toml::to_string(&file.build(&key.path, Some(wrap_value(key, value)))).unwrap();
    let Err(found) = (file.load)(&text) else { return false };
    found.iter().any(|violation| {
        violation.key.replace("[0]", "").starts_with(&key.path)
            && (violation.rule.starts_with("must be ") || violation.rule.starts_with("is not a"))
            && !violation.rule.contains(" = ")
    })
}

/// The value `bound` of `key`, moved by `steps` of a small unit. `None` if it cannot be written.
fn move_bound(key: &Key, bound: &str, steps: i32) -> Option<Value> {
    Some(match key.scalar().unwrap().name {
        "integer" => json!(bound.parse::<i64>().unwrap() + i64::from(steps)),
        "number" => json!(bound.parse::<f64>().unwrap() + f64::from(steps) * 1e-6),
        "size" => {
            let bytes = bound.parse::<ByteSize>().unwrap().get();
            json!(ByteSize::bytes(bytes.checked_add_signed(steps.into())?))
        }
        _ => {
            let nanos = bound.parse::<HumanDuration>().unwrap().get().as_nanos();
            let nanos = u64::try_from(nanos).unwrap().checked_add_signed(steps.into())?;
            json!(HumanDuration::from(Duration::from_nanos(nanos)))
        }
    })
}

/// Bounds of `range`, steps from them, and whether the result is in the range.
fn list_probes<'t>(key: &Key, range: Option<&'t str>) -> Vec<(&'t str, i32, bool)> {
    let (zero, huge) = match key.scalar().map(|scalar| scalar.name) {
        Some("size") => ("0B", "1000PiB"),
        Some("duration") => ("0s", "36500d"),
        Some("number") => ("0", "1e18"),
        _ if range.is_none() => return Vec::new(),
        _ => ("0", "0"),
    };
    match range.map(Range::parse) {
        None => vec![(zero, 0, true), (huge, 0, true)],
        Some(Range::Between(min, max)) => {
            vec![(min, -1, false), (min, 0, true), (max, 0, true), (max, 1, false)]
        }
        Some(Range::AtMost(max)) => vec![(zero, 0, true), (max, 0, true), (max, 1, false)],
        Some(Range::Above(min, max)) => {
            vec![(min, 0, false), (min, 1, true), (max, 0, true), (max, 1, false)]
        }
        Some(Range::OneOf(values)) => {
            let ends = [(values[0], -1, false), (values[values.len() - 1], 1, false)];
            values.iter().map(|value| (*value, 0, true)).chain(ends).collect()
        }
    }
}

/// The values for which the checks disagree with `range`.
fn list_disagreements(file: &File, key: &Key, range: Option<&str>) -> Vec<String> {
    let probes = list_probes(key, range).into_iter();
    let wrong = probes.filter_map(|(bound, steps, is_in_range)| {
        let value = move_bound(key, bound, steps)?;
        let is_wrong = is_out_of_range(file, key, value.clone()) == is_in_range;
        is_wrong.then(|| format!("{}: {} = {value}, range {range:?}", file.role, key.path))
    });
    wrong.collect()
}

#[test]
fn stated_ranges_are_those_of_the_checks() {
    let wrong = list_keys().flat_map(|(file, key)| list_disagreements(file, key, key.range()));
    assert_eq!(wrong.collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn every_unit_works_up_to_the_stated_maximum() {
    let sizes = [("B", 0), ("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)];
    let sizes = sizes.map(|(unit, bits)| (unit, 1_u128 << bits));
    let days = [("d", 1), ("w", 7), ("M", 30), ("y", 365)];
    let days = days.map(|(unit, days)| (unit, days * 86_400_000));
    let durations = [[("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)], days].concat();
    let mut checked = 0;
    for (file, key) in list_keys() {
        let Some(Range::Between(_, max) | Range::AtMost(max)) = key.range().map(Range::parse)
        else {
            continue;
        };
        let (amount, units) = match key.scalar().map(|scalar| scalar.name) {
            Some("size") => (max.parse::<ByteSize>().unwrap().get().into(), &sizes[..]),
            Some("integer" | "number") => continue,
            _ => (max.parse::<HumanDuration>().unwrap().get().as_millis(), &durations[..]),
        };
        for (unit, length) in units.iter().filter(|(_, length)| amount >= *length) {
            let value = format!("{}{unit}", amount / length);
            assert!(!is_out_of_range(file, key, json!(value)), "{} = {value}", key.path);
            checked += 1;
        }
    }
    assert!(checked > 500, "{checked}");
}

#[test]
fn detects_a_wrong_or_missing_range() {
    let key = FILES[0].find("disk.capacity");
    let rows =
        ["2GiB to 64TiB", "1MiB to 64TiB", "1GiB to 63TiB", "1GiB to 65TiB", "at most 64TiB"];
    for range in rows.map(Some).into_iter().chain([None]) {
        assert_ne!(list_disagreements(&FILES[0], key, range), [""; 0], "{range:?}");
    }
}

#[test]
fn writing_a_default_changes_nothing() {
    for (file, key) in list_keys().filter(|(_, key)| key.table().is_none()) {
        let Some(default) = key.default.clone() else { continue };
        let with = (file.deserialize)(file.build(&key.path, Some(default)));
        let without = (file.deserialize)(file.build(&key.path, None));
        // An access rule with only a default is not the same as `{}`, which cancels another rule.
        if find_guard_key(&key.path).is_none() {
            assert_eq!(with, without, "{}", key.path);
        }
    }
}

/// The defaults of site policies are applied by the edge, which has the same test for them.
#[test]
fn stated_defaults_are_those_of_the_code() {
    let file = &FILES[0];
    let read = |path: &str| serde_json::from_value::<Edge>(file.build(path, None)).unwrap();
    let stated =
        |path: &str, index: usize| parse_value(file.find(path).list_stated_defaults()[index].1);
    let path = "disk.purge_sync_timeout";
    assert_eq!(stated(path, 0), json!(read(path).disk.unwrap().effective_purge_sync_timeout()));
    let origin = read("origin.name").origin.remove(0);
    let first_byte: FirstByte = origin.first_byte();
    assert_eq!(stated("origin.first_byte_timeout", 0), json!(first_byte));
    assert_eq!(stated("origin.total_timeout", 0), json!(origin.effective_total_timeout()));
    for (index, profile) in ["cdn", "rfc"].into_iter().enumerate() {
        let site = json!({"name": "s", "origins": [], "profile": profile});
        let site: Site = serde_json::from_value(site).unwrap();
        assert_eq!(stated("site.compression.codings", index), json!(site.codings()), "{profile}");
    }
}

#[test]
fn listed_values_and_examples_can_be_read() {
    for (file, key) in list_keys().filter(|(_, key)| key.table().is_none()) {
        let mut values = vec![parse_value(&key.sample_text())];
        values.extend(key.list_stated_defaults().iter().map(|(_, value)| parse_value(value)));
        if let Kind::Choice(choices) = key.kind.element() {
            values.extend(choices.iter().map(|choice| wrap_value(key, json!(choice.name))));
        }
        for value in values {
            let read = (file.deserialize)(file.build(&key.path, Some(value.clone())));
            let is_kept = look_up(&read, &key.path).is_some_and(|read| !read.is_null());
            assert!(
                is_kept || key.default.as_ref() == Some(&value) || key.path.ends_with("htpasswd"),
                "{} = {value}",
                key.path
            );
        }
    }
}
