//! Which sites the first start after an upgrade purges.

use meridian_config::edge::Edge as EdgeConfig;

use crate::control_plane::site_updates::old_journal::{list_entries, list_outdated_sites};
use crate::control_plane::site_updates::tests::{FILED, HEAD};

const SHIELD: &str = "[shield]\nsecret_file = 's'";

fn parse_edge(site: &str, tables: &str) -> EdgeConfig {
    toml::from_str(&format!("{HEAD}{FILED}{site}\n{tables}")).unwrap()
}

#[test]
fn purges_only_sites_that_a_fault_can_have_touched() {
    let tested = "{ when.response_header = [{ name = 'Secret' }], bypass = true }";
    // The site's keys, and whether it is purged at a single edge and in a cluster.
    let rows = [
        ("", [false, false]),
        ("rule = [{ response_set = ['A: b'], response_remove = ['X-Amz-*'] }]", [false, false]),
        ("rule = [{ ttl = '1m', browser_ttl = '1m' }]", [false, false]),
        ("rule = [{ response_set = ['Vary: Accept'] }]", [false, true]),
        ("rule = [{ response_remove = ['Set-*'] }]", [false, true]),
        (&format!("rule = [{tested}]"), [false, false]),
        (&format!("rule = [{tested}, {{ response_remove = ['secret'] }}]"), [false, true]),
        ("default_host = 'a:80'", [false, true]),
        ("default_host = 'a:80'\nshielded = false", [false, false]),
        ("default_host = 'a:80'\npreserve_host = true", [false, false]),
        ("rule = [{ response_remove = ['X-*'] }]", [true, true]),
        ("tag_headers = ['My-Tags']\nrule = [{ response_remove = ['my-*'] }]", [true, true]),
        ("fallback_origin = './public'", [true, true]),
        ("function.file = 'f.js'", [false, false]),
        ("function.file = 'f.js'\nrule = [{ bypass = true }]", [true, true]),
    ];
    for (site, want) in rows {
        let is_purged = ["", SHIELD].map(|tables| {
            let edge = parse_edge(site, tables);
            !list_outdated_sites(&list_entries(&edge.site), &edge).is_empty()
        });
        assert_eq!(is_purged, want, "{site}");
    }
}

#[test]
fn purges_a_site_that_changes_with_the_upgrade() {
    let journal = list_entries(&parse_edge("", "").site);
    assert!(list_outdated_sites(&journal, &parse_edge("default_ttl = '1m'", "")).is_empty());
    assert!(list_outdated_sites(&journal, &parse_edge("query.sort = true", "")).contains("a"));
}

#[test]
fn purges_more_sites_of_releases_without_effective_keys() {
    for site in ["", "default_ttl = '1m'", "function.file = 'a.js'", "rule = [{ origin = 'o' }]"] {
        let edge = parse_edge(site, "");
        let mut journal = list_entries(&edge.site);
        assert!(list_outdated_sites(&journal, &edge).is_empty(), "{site}");
        journal.remove(" effective keys").unwrap();
        assert_eq!(list_outdated_sites(&journal, &edge).is_empty(), site.is_empty(), "{site}");
    }
}
