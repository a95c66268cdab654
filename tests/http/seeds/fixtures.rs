//! Pages that no cache may keep, and their visitors.

use meridian_config::edge::Edge;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Script, ok};
use meridian_tests::seed::run_seed;
use serde_json::json;

use crate::access::fixtures::site;
use crate::last_word::fixtures::{ANNA, BROWSER, HTML, Header, add_headers, disable_breakers};

pub(super) const PRIVATE: Header = ("cache-control", "private");
pub(super) const NO_STORE: Header = ("cache-control", "no-store");
pub(super) const SETS_COOKIE: Header = ("set-cookie", "sid=4f1c9a7e22b0; Path=/");

pub(super) const GUEST: &[Header] = &[BROWSER, ("x-forwarded-for", "198.51.100.1")];
pub(super) const USER: &[Header] = &[BROWSER, ANNA];

pub(super) fn send_page(body: &str, headers: &[Header]) -> Script {
    add_headers(ok(body.to_owned()).header(HTML.0, HTML.1), headers)
}

/// The default site, with a disk that takes other responses only after their second use.
pub(super) fn use_disk(edge: &mut Edge) {
    site("")(edge);
    disable_breakers(edge);
    edge.disk = Some(toml::from_str("folder = 'disk'\nkeep_free = '0B'").unwrap());
}

/// Returns the causes of the failures.
pub(super) async fn seed_for_outage(edge: &EdgeProcess, paths: &[&str]) -> Vec<String> {
    let seed = run_seed(edge.admin(), &json!({"urls": paths, "for_outage_seconds": 3_600})).await;
    let failures = seed["failures"].as_array().into_iter().flatten();
    failures.map(|failure| failure["why"].as_str().unwrap().to_owned()).collect()
}
