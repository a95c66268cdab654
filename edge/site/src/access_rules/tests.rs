//! Adding a rule that only restricts admits no client that was refused before.

use meridian_config::edge::Site as SiteConfig;
use meridian_edge_access::countries::Country;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::*;

const CONDITIONS: &[&str] = &[
    "",
    "when.path = ['/admin/*']",
    "when.path = ['/admin/index.php']",
    "when.path = ['*.php']",
    "when.host = ['shop.example']",
    "when.method = ['GET']",
    "when.header = [{ name = 'x-beta' }]",
    "unless.path = ['/public/*']",
];
const RESTRICTIONS: &[&str] = &[
    "networks.deny = ['192.0.2.1']",
    "networks.deny = ['198.51.100.0/24']",
    "networks.deny_countries = ['FR']",
    "networks.allow_countries = ['DE']",
    "respond.status = 403",
];
const OTHER_SETTINGS: &[&str] = &[
    "networks.allow = ['192.0.2.0/24']",
    "networks = { allow = ['198.51.100.0/24'], deny = ['198.51.100.1'] }",
    "networks = { allow = ['192.0.2.1'], allow_countries = ['FR'] }",
    "networks = {}",
];
const PATHS: &[&str] =
    &["/", "/admin", "/admin/", "/admin/index.php", "/public/a.php", "/public/../admin/a"];
const HEADERS: &[&str] = &["x-beta", "x-original-url", "x-http-method-override", "accept"];
const CLIENTS: [(&str, &str); 5] = [
    ("192.0.2.1", "DE"),
    ("192.0.2.2", "FR"),
    ("198.51.100.1", "DE"),
    ("203.0.113.1", "DE"),
    ("203.0.113.2", "US"),
];

/// Finds the rules for a request from those that match it literally.
type Selector = fn(&CompiledSite, RuleSet, &Destination<'_>, &HeaderMap) -> AccessRules;

fn select_rules(
    site: &CompiledSite,
    matched: RuleSet,
    url: &Destination<'_>,
    headers: &HeaderMap,
) -> AccessRules {
    AccessRules::select(site, matched, &Method::GET, url, headers, &Visitor::UNKNOWN)
}

/// Whether each client is admitted for each request.
fn list_admissions(rules: &[String], selector: Selector) -> Vec<bool> {
    let text = String::from_iter(rules.iter().map(|rule| format!("[[rule]]\n{rule}\n")));
    let config: SiteConfig = toml::from_str(&format!("name = 'shop'\n{text}")).unwrap();
    let site = &CompiledSite::without_origins(&config);
    let mut admissions = Vec::new();
    for (path, name) in PATHS.iter().flat_map(|path| HEADERS.iter().map(move |name| (path, name))) {
        let uri: Uri = format!("http://shop.example{path}").parse().unwrap();
        let url = &Destination::resolve(&uri);
        let headers = &HeaderMap::from_iter([(name.parse().unwrap(), "1".parse().unwrap())]);
        let matched = match_rules(site, &Method::GET, url, headers, &Visitor::UNKNOWN);
        let required = selector(site, matched, url, headers);
        for (address, country) in CLIENTS {
            let client = NetworkClient {
                address: address.parse().unwrap(),
                country: Country::from_code(country),
                is_behind_balancer: false,
            };
            admissions
                .push(required.blocks.is_empty() && required.check_networks(site, &client).is_ok());
        }
    }
    admissions
}

fn generate_rule(settings: Vec<&'static str>) -> impl Strategy<Value = String> {
    (select(CONDITIONS), select(settings)).prop_map(|(when, setting)| format!("{when}\n{setting}"))
}

fn check_property(selector: Selector) -> Result<(), String> {
    let rng_seed = RngSeed::Fixed(1);
    let config = Config { cases: 400, rng_seed, failure_persistence: None, ..Config::default() };
    let site = prop::collection::vec(generate_rule([RESTRICTIONS, OTHER_SETTINGS].concat()), 1..5);
    let cases = (site, generate_rule(RESTRICTIONS.to_vec()), 0..5_usize);
    let result = TestRunner::new(config).run(&cases, |(mut rules, added, position)| {
        let before = list_admissions(&rules, selector);
        rules.insert(position.min(rules.len()), added);
        let after = list_admissions(&rules, selector);
        let opened = before.iter().zip(after).position(|(before, after)| !before && after);
        prop_assert_eq!(opened, None, "a client is admitted");
        Ok(())
    });
    result.map_err(|error| error.to_string())
}

#[test]
fn a_restriction_admits_no_new_client() {
    check_property(select_rules).unwrap();
}

#[test]
fn letting_the_last_list_win_is_caught() {
    let select_last_list: Selector = |site, matched, url, headers| {
        let rules = select_rules(site, matched, url, headers);
        let last: RuleSet = rules.networks.union(rules.denied).indices().rev().take(1).collect();
        AccessRules { networks: last, denied: last, ..rules }
    };
    assert!(check_property(select_last_list).unwrap_err().contains("a client is admitted"));
}
