//! The sites at the start, and which changes purge them.

use std::path::Path;

use meridian_edge_base::sys::clock::{SharedClock, SystemClock};

use super::*;
use crate::run::build_edge;

const HEAD: &str = "name = \"e\"\nregion = \"fra\"\nlisten = \"127.0.0.1:1\"\n\
                    admin = \"127.0.0.1:2\"\n[peers]\no = \"o:1\"\nc = \"c:1\"\n\
                    [[origin]]\nname = \"o\"\n";
const FILED: &str = "[[site]]\nname = \"a\"\nhosts = [\"a.example\"]\norigins = [\"o\"]\n";

fn config(state: &Path) -> EdgeConfig {
    let control = format!("[control]\nreplicas = [\"c\"]\ntoken_file = \"t\"\nstate = {state:?}\n");
    toml::from_str(&format!("{HEAD}{FILED}{control}")).unwrap()
}

fn site(text: &str) -> SiteConfig {
    toml::from_str(text).unwrap()
}

#[expect(clippy::disallowed_methods, reason = "any point in time will do")]
fn start() -> std::time::Instant {
    std::time::Instant::now()
}

#[test]
fn declares_all_routes_closed_only_if_all_are() {
    let one = |name: &str, loss: &str, rule: &str| {
        let rule = if rule.is_empty() {
            String::new()
        } else {
            format!("rule = [{{ name = \"r\", control_loss = \"{rule}\" }}]")
        };
        let text = "hosts = [\"h\"]\norigins = [\"o\"]\ncontrol_loss = ";
        site(&format!("name = \"{name}\"\n{text}\"{loss}\"\n{rule}"))
    };
    let (open, closed) = ("serve_stale", "fail_closed");
    let rows = [
        (vec![], FailClosed::None),
        (vec![one("a", open, "")], FailClosed::None),
        (vec![one("a", "revalidate", open)], FailClosed::None),
        (vec![one("a", open, closed)], FailClosed::Some),
        (vec![one("a", closed, open)], FailClosed::Some),
        (vec![one("a", closed, ""), one("b", open, "")], FailClosed::Some),
        (vec![one("a", closed, closed), one("b", closed, "")], FailClosed::All),
    ];
    for (sites, want) in rows {
        assert_eq!(classify_fail_closed(&sites), want, "{sites:?}");
    }
}

/// The hosts of the sites after a start with `kept` as the stored sites.
fn hosts(kept: Option<&BTreeMap<String, SiteConfig>>) -> Vec<String> {
    let state = tempfile::tempdir().unwrap();
    if let Some(kept) = kept {
        stored_sites::write_sites(&state.path().join(SITES_FILE), kept, None).unwrap();
    }
    let config = config(state.path());
    let lag = Arc::new(ControlLag::new(start()));
    let book = SiteRegistry::open(&config, 1, &lag);
    let named = book.managed.lock();
    let mut hosts: Vec<String> = book
        .merged_config(&named)
        .site
        .iter()
        .flat_map(|s| &s.hosts)
        .map(ToString::to_string)
        .collect();
    hosts.sort();
    hosts
}

#[test]
fn opens_with_valid_stored_sites_or_the_file() {
    let named = |name: &str, hosts: &str, origin: &str| {
        let text = format!("name = \"{name}\"\nhosts = [{hosts}]\norigins = [\"{origin}\"]");
        BTreeMap::from([(name.to_owned(), site(&text))])
    };
    assert_eq!(hosts(None), ["a.example"]);
    let rows: [(_, &[&str]); 4] = [
        (named("b", "\"b.example\"", "o"), &["a.example", "b.example"]),
        (named("a", "\"new.example\"", "o"), &["new.example"]),
        (named("b", "\"b.example\"", "gone"), &["a.example"]), // its origin does not exist any more
        (named("b", "\"a.example\"", "o"), &["a.example"]),    // its host belongs to another site
    ];
    for (kept, want) in rows {
        assert_eq!(hosts(Some(&kept)), want, "{kept:?}");
    }
}

#[test]
fn finds_sites_with_changed_keys() {
    let base = "hosts = [\"h\"]\norigins = [\"o\"]";
    let sites = |texts: &[String]| texts.iter().map(|text| site(text)).collect::<Vec<_>>();
    let one = |name: &str, more: &str| format!("name = \"{name}\"\n{base}\n{more}");
    let before = sites(&[one("a", ""), one("b", ""), one("c", ""), one("d", "")]);
    let after = sites(&[
        one("a", "query = { sort = true }"),
        one("b", "preserve_host = true"),
        one("c", "default_ttl = \"1m\""),
    ]);
    assert_eq!(list_rekeyed_sites(&before, &after), ["a", "b", "d"]);
    assert_eq!(after_restart(&before, &after), ["a", "b", "d"]);
    let rule = |does: &str| format!("rule = [{{ name = \"r\", {does} }}]");
    let before = sites(&[one("a", ""), one("b", ""), one("c", "")]);
    let after = sites(&[
        one("a", &rule("key_cookies = [\"c\"]")),
        one("b", &rule("request_set = [\"a: b\"]")),
        one("c", &rule("ttl = \"1m\"")), // does not affect stored responses
    ]);
    assert_eq!(list_rekeyed_sites(&before, &after), ["a", "b"]);
    assert_eq!(after_restart(&before, &after), ["a", "b"]);
}

/// The sites that a disk drops.
fn after_restart(before: &[SiteConfig], after: &[SiteConfig]) -> Vec<String> {
    let (before, after) = (key_fingerprints(before), key_fingerprints(after));
    list_outdated_sites(&before, &after).into_iter().map(ToOwned::to_owned).collect()
}

#[test]
fn only_a_disk_drops_sites_with_other_hosts_or_origins() {
    let one = |text: &str| [site(&format!("name = \"a\"\n{text}"))];
    let before = one("hosts = [\"h\", \"i\"]\ndefault = true\norigins = [\"o\", \"p\"]");
    let rows = [
        ("hosts = [\"i\", \"h\", \"j\"]\ndefault = true\norigins = [\"p\", \"q\"]", false),
        (
            "hosts = [\"h\", \"i\"]\ndefault = true\norigins = [\"q\"]\nbackup_origins = [\"o\"]",
            false,
        ),
        ("hosts = [\"h\", \"i\"]\ndefault = true\norigins = [\"q\"]", true),
        ("hosts = [\"h\"]\ndefault = true\norigins = [\"o\", \"p\"]", true),
        ("hosts = [\"h\", \"i\"]\norigins = [\"o\", \"p\"]", true),
    ];
    for (after, is_dropped) in rows {
        let after = one(after);
        assert_eq!(after_restart(&before, &after).len(), usize::from(is_dropped), "{after:?}");
        assert_eq!(list_rekeyed_sites(&before, &after), [""; 0]);
    }
    let with =
        |host: &str| one(&format!("hosts = [\"h\"]\norigins = [\"o\"]\ndefault_host = \"{host}\""));
    for (host, is_dropped) in [("a.example:80", false), ("b.example:80", true)] {
        let dropped = after_restart(&with("a.example:80"), &with(host));
        assert_eq!(dropped.len(), usize::from(is_dropped), "{host}");
    }
    // As `meridian up` has it, with other ports at each start.
    assert_eq!(after_restart(&with("127.0.0.1:1"), &with("127.0.0.1:2")), [""; 0]);
}

#[test]
fn sites_of_the_control_plane_outlive_a_changed_file() {
    let clock: SharedClock = Arc::new(SystemClock);
    let lag = Arc::new(ControlLag::new(clock.mono()));
    let file = |site: &str, more: &str| -> EdgeConfig {
        let control = "[control]\nreplicas = [\"c\"]\ntoken_file = \"t\"\n";
        toml::from_str(&format!("{HEAD}{more}{site}{control}")).unwrap()
    };
    let of_file = |host: &str| FILED.replace("a.example", host);
    let first = file(&of_file("one.example"), "");
    let book = SiteRegistry::open(&first, 1, &lag);
    let edge = build_edge(&first, &book, 1, clock, lag).unwrap();
    let hosts = || -> Vec<String> {
        edge.sites
            .load()
            .all()
            .iter()
            .flat_map(|site| &site.config.hosts)
            .map(ToString::to_string)
            .collect()
    };
    let upstream = || Arc::clone(&edge.settings().upstreams[0]);
    let before = upstream();
    book.reload(&edge, &file(&of_file("two.example"), "")).unwrap();
    assert_eq!(hosts(), ["two.example"]);
    assert!(Arc::ptr_eq(&before, &upstream()), "an origin that stays keeps its connections");

    let told = serde_json::json!({"hosts": ["told.example"], "origins": ["o"]});
    book.apply_changes(&edge, [("site/a", Some(&told))]);
    assert_eq!(hosts(), ["told.example"]);
    book.reload(&edge, &file(&of_file("three.example"), "max_queue = 7\n")).unwrap();
    assert_eq!(hosts(), ["told.example"], "the site that was set at run time counts more");
    assert!(!Arc::ptr_eq(&before, &upstream()));

    // The file is valid alone, but the site of the control plane needs the origin.
    let mut gone = file("", "");
    gone.origin.clear();
    let refused = book.reload(&edge, &gone).unwrap_err();
    assert!(refused.contains("set at run time") && refused.contains("origins"), "{refused}");
    assert_eq!(edge.settings().upstreams.len(), 1);
    book.apply_changes(&edge, [("site/a", None)]);
    assert_eq!(hosts(), ["three.example"], "the last good file");
}

#[test]
fn drops_once_what_an_earlier_release_may_have_cached_wrongly() {
    let settings = [
        ("plain", ""),
        ("lifetime", "default_ttl = \"1m\""),
        ("function", "function = { file = \"a.js\" }"),
        ("origin", "rule = [{ name = \"r\", origin = \"o\" }]"),
    ];
    let sites =
        settings.map(|(name, more)| site(&format!("name = \"{name}\"\norigins = [\"o\"]\n{more}")));
    let mut journal = key_fingerprints(&sites);
    assert_eq!(list_untrusted_sites(&journal, &sites), [""; 0]);
    journal.remove(EFFECTIVE_KEYS);
    assert_eq!(list_untrusted_sites(&journal, &sites), ["lifetime", "function", "origin"]);
    assert!(list_outdated_sites(&journal, &key_fingerprints(&sites)).is_empty());
}
