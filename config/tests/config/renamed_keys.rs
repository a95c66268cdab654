//! Every renamed key works under both names, and sites are stored as earlier releases stored them.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is a test's verdict")]

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::Path;

use meridian_config::control::Control;
use meridian_config::control::ap::MergeRule;
use meridian_config::edge::site_json::site_from_json;
use meridian_config::edge::{Edge, Site};
use meridian_config::load::{parse, parse_any};
use meridian_config::old_names::RENAMED;
use meridian_config::renamed::{
    other_site_name, respell_reloaded, respell_violation, to_stored_site, to_toml, use_new_names,
};
use meridian_config::site_secrets::{
    ENCRYPTED_PREFIX, has_encrypted, redact_site, replace_secrets,
};
use meridian_config::violation::Violation;
use serde_json::{Value, json};

use crate::generated::keys::{FILES, File, Key, Kind, parse_value};
use crate::violations::control::CONTROL;
use crate::violations::edge::EDGE;

/// Part of the password hashes in `OLD_SITE`.
const HASH: &str = "abcdefghijklmnopqrstuu";
const OLD_SITE: &str = include_str!("renamed/site.toml");

/// A renamed key in the file of a role.
struct Case {
    file: &'static File,
    key: &'static Key,
    old: &'static str,
}

fn list_cases() -> impl Iterator<Item = Case> {
    FILES.iter().flat_map(|file| {
        let keys = file.root.descendants().into_iter();
        keys.filter_map(move |key| Some(Case { file, key, old: key.old_name.as_deref()? }))
    })
}

fn list_site_cases() -> impl Iterator<Item = Case> {
    list_cases().filter(|case| case.file.role == "edge" && case.key.path.starts_with("site."))
}

impl Case {
    fn table(&self) -> &'static str {
        self.key.path.rsplit_once('.').map_or("", |(table, _)| table)
    }

    /// A value that differs from the default.
    fn value(&self) -> Value {
        match (self.key.name.as_str(), &self.key.kind, &self.key.default) {
            ("geoip", ..) => json!({"file": "countries.csv"}),
            ("basic_auth", ..) => json!({"realm": "staff"}),
            ("rate_limits", ..) => json!([{"rate": "5/min"}]),
            ("min_version", ..) => json!("1.3"),
            (_, _, Some(Value::Bool(default))) => json!(!default),
            (_, Kind::Scalar(scalar), Some(_)) if scalar.name == "size" => json!("9KiB"),
            (_, Kind::Scalar(scalar), Some(_)) if scalar.name == "duration" => json!("700ms"),
            (_, Kind::Scalar(scalar), Some(_)) if scalar.name == "integer" => json!(7),
            _ => parse_value(&self.key.sample_text()),
        }
    }

    /// A file that has `value` under each of `names`.
    fn build(&self, names: &[&str], value: &Value) -> Value {
        let mut file = self.file.build(&self.key.path, Some(value.clone()));
        let mut table = &mut file;
        for name in self.table().split_terminator('.') {
            table = &mut table[name];
            if table.is_array() {
                table = &mut table[0];
            }
        }
        let table = table.as_object_mut().unwrap();
        table.remove(&self.key.name);
        table.extend(names.iter().map(|name| ((*name).to_owned(), value.clone())));
        file
    }

    fn build_site(&self, names: &[&str], value: &Value) -> Value {
        self.build(names, value)["site"][0].clone()
    }

    /// The text of such a file, and its violations at the key under either name.
    fn check(&self, names: &[&str], value: &Value) -> (String, Vec<Violation>) {
        let text = toml::to_string(&self.build(names, value)).unwrap();
        let found = (self.file.load)(&text).err().into_iter().flatten();
        let paths = [self.key.path.clone(), self.write_path(self.old)];
        (text, found.filter(|one| paths.contains(&one.key.replace("[0]", ""))).collect())
    }

    fn write_path(&self, name: &str) -> String {
        format!("{}.{name}", self.table()).trim_start_matches('.').to_owned()
    }

    /// Values that its type rejects, and one that only its check rejects, if there is a check.
    fn list_wrong_values(&self) -> Vec<Value> {
        let unchecked = match self.key.scalar().map(|scalar| scalar.name) {
            Some("duration") => Some(json!("9999d")),
            Some("size") => Some(json!("1TiB")),
            Some("integer") => Some(json!(60_000)),
            Some("string") => Some(json!("")),
            Some("path") => Some(json!("\0")),
            _ => None,
        };
        [json!(1.5)].into_iter().chain(unchecked).collect()
    }
}

#[test]
fn the_table_has_exactly_the_aliases_of_the_structs() {
    let aliases: BTreeSet<_> =
        list_cases().map(|case| (case.table(), case.old, case.key.name.as_str())).collect();
    assert_eq!(aliases, RENAMED.iter().map(|key| (key.table, key.old, key.new)).collect());
}

#[test]
fn both_names_mean_the_same() {
    for case in list_cases() {
        let (new, value) = (case.key.name.as_str(), case.value());
        let read = |names: &[&str]| (case.file.deserialize)(case.build(names, &value));
        assert_eq!(read(&[case.old]), read(&[new]), "{}", case.key.path);
        assert!(case.key.is_required || read(&[new]) != read(&[]), "{}", case.key.path);
        let load = |name: &str| {
            let text = toml::to_string(&case.build(&[name], &value)).unwrap();
            (case.file.load)(&text)
                .map_err(|found| found.into_iter().map(|one| one.rule).collect::<BTreeSet<_>>())
        };
        assert_eq!(load(case.old), load(new), "{}", case.key.path);
    }
}

#[test]
fn errors_have_the_name_and_line_as_written() {
    for case in list_cases() {
        for name in [case.old, &case.key.name] {
            for value in case.list_wrong_values() {
                let (text, found) = case.check(&[name], &value);
                assert!(!found.is_empty(), "{text}");
                for violation in found {
                    assert_eq!(violation.key.replace("[0]", ""), case.write_path(name), "{text}");
                    assert!(
                        !violation.is_default && violation.rule != "is required",
                        "{violation}"
                    );
                    let line = text.lines().nth(violation.line.unwrap() - 1).unwrap();
                    assert!(line.starts_with(&format!("{name} = ")), "{violation}: {line}");
                }
            }
        }
    }
}

#[test]
fn rejects_a_key_with_both_names() {
    for case in list_cases() {
        let new = case.key.name.as_str();
        let (text, found) = case.check(&[case.old, new], &case.value());
        let rule = format!("is the old name of `{new}`, which is also set; remove one of them");
        let violation = found.iter().find(|violation| violation.rule == rule);
        let line = violation.and_then(|violation| text.lines().nth(violation.line? - 1));
        assert!(line.is_some_and(|line| line.contains(case.old)), "{found:?} in\n{text}");
    }
}

#[test]
fn errors_follow_old_names_of_tables_and_suggest_only_new_ones() {
    let rule = "[[site.rule]]\nname = 'r'\n";
    let rows = [
        ("[countries]\nfield = 'a b'".to_owned(), "countries.field = 'a b': must be a header name"),
        (
            "[countries]\nheader = 'a b'".to_owned(),
            "countries.header = 'a b': must be a header name",
        ),
        (
            format!("{rule}limits = [{{ in_flight = 1, fields = true }}]"),
            "site[0].rule[0].limits[0].fields = true: requires rate",
        ),
        (
            format!("{rule}edge_lifetime = 5\noverride_no_store = true"),
            "edge_lifetime = 5: must be",
        ),
        (format!("{rule}bypass = true\nedge_lifetim = '1s'"), "did you mean `ttl`?"),
        ("[geoip]\nxyz = 1".to_owned(), "unknown key; expected one of header, file (line"),
        ("[accept]\npatience = '1s'".to_owned(), "accept.patience = '1s': unknown key"),
    ];
    for (more, want) in rows {
        let found = parse_any(&format!("{EDGE}{more}"), Path::new("f")).unwrap_err().to_string();
        assert!(found.contains(want) && found.lines().count() == 1, "{want} in\n{found}");
    }
}

/// `OLD_SITE` with the old names, and with the new ones.
fn read_sites() -> [Value; 2] {
    let old: Value = toml::from_str(OLD_SITE).unwrap();
    let mut file = json!({ "site": old });
    use_new_names(&mut file);
    // No release had `site.upstream`.
    for key in
        RENAMED.iter().filter(|key| key.table.starts_with("site") && key.table != "site.upstream")
    {
        let has = |site: &Value, name: &str| site.to_string().contains(&format!("\"{name}\":"));
        assert!(
            has(&old, key.old) && has(&file["site"], key.new) && !has(&file["site"], key.old),
            "{key:?}"
        );
    }
    [old, file["site"].take()]
}

/// Edges keep a hash of this text on disk. The file was written before the keys were renamed.
#[test]
fn serialized_sites_have_not_changed() {
    for written in read_sites() {
        let site = site_from_json("shop", &written).unwrap();
        assert_eq!(
            serde_json::to_string(&site).unwrap(),
            include_str!("renamed/stored.json").trim()
        );
    }
}

#[test]
fn sites_are_stored_with_the_old_names() {
    let [old, new] = read_sites();
    assert_eq!(to_stored_site("site/shop", &new).unwrap(), old);
    for case in list_site_cases() {
        let (new, value) = (case.key.name.as_str(), case.value());
        let store = |names: &[&str]| to_stored_site("site/shop", &case.build_site(names, &value));
        assert_eq!(store(&[new]), store(&[case.old]), "{}", case.key.path);
        assert!(store(&[new]).unwrap().to_string().contains(&format!("\"{}\":", case.old)));
        let both = store(&[new, case.old]).unwrap_err().to_string();
        assert!(both.contains(&format!("{}: is the old name of `{new}`", case.old)), "{both}");
    }
}

#[test]
fn storing_ignores_nulls_and_names_that_users_choose() {
    let chosen = json!({
        "function": {"env": {"default_ttl": "1"}},
        "rule": [{"cors": {"headers": ["a"]}, "passwords": {"users": {"ttl": "h", "basic_auth": "h"}}}],
    });
    let rows = [
        (json!({"default_ttl": "1s", "default_lifetime": null}), json!({"default_lifetime": "1s"})),
        (json!({"default_ttl": null, "default_lifetime": "1s"}), json!({"default_lifetime": "1s"})),
        (chosen.clone(), chosen),
        (json!("no site"), json!("no site")),
    ];
    for (site, want) in rows {
        assert_eq!(to_stored_site("site/shop", &site).unwrap(), want, "{site}");
    }
}

#[test]
fn errors_of_a_replica_get_the_names_as_written() {
    let list_errors = |site: &Value| -> BTreeSet<String> {
        let found = site_from_json("shop", site).unwrap_err();
        found.iter().map(|one| format!("{}: {}", one.key, one.rule)).collect()
    };
    for case in list_site_cases() {
        for name in [case.old, &case.key.name] {
            let written = case.build_site(&[name], &json!(1.5));
            let of_replica = list_errors(&to_stored_site("site/shop", &written).unwrap());
            let respelled = of_replica.iter().map(|line| respell_violation(line, &written));
            assert_eq!(respelled.collect::<BTreeSet<_>>(), list_errors(&written));
            assert!(
                list_errors(&written).iter().any(|line| line.contains(&format!("{name}: must")))
            );
        }
    }
}

#[test]
fn secrets_have_the_same_places_under_both_names() {
    for site in read_sites() {
        let (mut encrypted, mut places) = (site.clone(), Vec::new());
        let Ok(()) = replace_secrets(&mut encrypted, &mut |place, _| {
            places.push(place.to_owned());
            Ok::<_, Infallible>(Some(format!("{ENCRYPTED_PREFIX}x")))
        });
        assert_eq!(places, ["rule.passwords.users.anna", "rule.passwords.htpasswd"]);
        assert!(has_encrypted(&encrypted) && !encrypted.to_string().contains(HASH));
        assert!(site.to_string().contains(HASH) && !redact_site(&site).to_string().contains(HASH));
    }
}

#[test]
fn errors_show_no_secret_under_either_name() {
    for names in [&["passwords"][..], &["basic_auth"], &["passwords", "basic_auth"]] {
        for value in
            ["{ users = { anna = 'S' } }", "{ users = ['S'] }", "{ htpasswd = 'S' }", "['S']"]
        {
            let lines = names.iter().map(|name| format!("{name} = {}\n", value.replace('S', HASH)));
            let text = format!("{EDGE}[[site.rule]]\nname = 'r'\n{}", lines.collect::<String>());
            let found = parse::<Edge>(&text, Path::new("f")).unwrap_err().to_string();
            assert!(!found.contains(HASH), "{found}");
        }
    }
}

#[test]
fn merge_rules_and_assignments_take_both_names() {
    for case in list_site_cases().filter(|case| case.table() == "site") {
        let (old, new) = (case.old, case.key.name.as_str());
        assert_eq!((other_site_name(old), other_site_name(new)), (Some(new), Some(old)));
        let read = |rules: String| {
            parse::<Control>(&format!("{CONTROL}[ap.merge]\n{rules}"), Path::new("f"))
        };
        for name in [old, new] {
            let rules = read(format!("{name} = 'min'")).unwrap().ap.merge_rules();
            assert_eq!((rules[old], rules[name]), (MergeRule::Min, MergeRule::Min));
        }
        let both = read(format!("{old} = 'min'\n{new} = 'max'")).unwrap_err().to_string();
        assert!(
            both.contains(&format!("ap.merge.{old} = 'min': is the old name of `{new}`")),
            "{both}"
        );
    }
    assert_eq!(other_site_name("stale_max"), None);
}

#[test]
fn written_files_have_the_new_names() {
    let mut edge: Edge = parse(EDGE, Path::new("f")).unwrap();
    edge.site = vec![toml::from_str::<Site>(OLD_SITE).unwrap()];
    let text = to_toml(&edge).unwrap();
    assert_eq!(parse::<Edge>(&text, Path::new("f")).unwrap(), edge);
    let site = text.split_once("[[site]]").unwrap().1;
    for key in RENAMED.iter().filter(|key| key.table.starts_with("site")) {
        assert!(!site.contains(&format!("\n{} = ", key.old)), "{} in\n{text}", key.old);
    }
}

#[test]
fn reload_reports_have_old_names_unless_the_file_has_the_new_ones() {
    let rows = [
        // the file, the key with new names, the key as it is reported
        ("accept.head_size = '9KiB'", "accept.max_header_size", "accept.head_size"),
        ("accept.max_header_size = '9KiB'", "accept.max_header_size", "accept.max_header_size"),
        ("", "accept.min_rate", "accept.least_rate"),
        ("accept.min_rate = '1B'", "origin.web.min_rate", "origin.web.least_rate"),
        ("[countries]\nfield = 'x'", "geoip.header", "countries.field"),
        ("[geoip]\nheader = 'x'", "geoip.header", "geoip.header"),
        ("", "site.default_ttl.rule.ttl.ttl", "site.default_ttl.rule.ttl.edge_lifetime"),
        ("[[site]]\n[[site.rule]]\nttl = '1m'", "site.a.rule.b.ttl", "site.a.rule.b.ttl"),
        ("", "cache.capacity", "cache.capacity"),
    ];
    for (text, key, want) in rows {
        let mut keys = [key.to_owned()];
        respell_reloaded(&mut keys, text);
        assert_eq!(keys, [want], "{text}");
    }
}
