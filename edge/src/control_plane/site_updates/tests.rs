//! The sites at the start, and which changes purge them.

mod changes;
mod upgrades;

use std::path::Path;

use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_http::clock::SystemClock;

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
    let refused = book.reload(&edge, &file(&of_file("three.example"), "")).unwrap_err();
    assert!(refused.contains("site a is defined in the control plane"), "{refused}");
    book.reload(&edge, &file(&of_file("two.example"), "max_queue = 7\n")).unwrap();
    assert_eq!(hosts(), ["told.example"], "the site that was set at run time counts more");
    assert!(!Arc::ptr_eq(&before, &upstream()));

    // The file is valid alone, but the site of the control plane needs the origin.
    let mut gone = file("", "");
    gone.origin.clear();
    let refused = book.reload(&edge, &gone).unwrap_err();
    assert!(refused.contains("set at run time") && refused.contains("origins"), "{refused}");
    assert_eq!(edge.settings().upstreams.len(), 1);
    book.apply_changes(&edge, [("site/a", None)]);
    assert_eq!(hosts(), ["two.example"], "the last good file");
}
