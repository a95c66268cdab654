//! Sites. Half of them have many rules, which interact. The others have few, so that most requests
//! pass and share a cache entry.

use std::ops::Range;

use crate::privacy::generate::dice::Dice;
use crate::privacy::generate::features::{AREAS, Feature, RULES, SITE_RULES};
use crate::privacy::site::{
    Action, Condition, Credential, DEFAULT_TTL, ERROR_TTLS, Function, Rule, Site, Tiers,
};

const SETTINGS: [&str; 7] = [
    DEFAULT_TTL,
    "compression = { codings = [\"gzip\"], min_size = \"64B\", uncacheable = true }",
    "range_fill = \"slices\"",
    "slice_size = \"64KiB\"\nslice_run = \"64KiB\"",
    "spread = true",
    "honour_client_directives = true",
    ERROR_TTLS,
];

const TRY_FILES: [&[&str]; 4] = [
    &["$path", "/any.none"],
    &["/any.none", "$path"],
    &["$path.none", "$path.pdf", "$path"],
    &["$path.pdf", "$path"],
];

/// Sites in a row with the same tiers, so that a default run has each kind once.
const SITES_PER_TIERS: u64 = 17;

fn choose_tiers(number: u64) -> Tiers {
    match number / SITES_PER_TIERS % 3 {
        0 => Tiers::Shield,
        1 => Tiers::Peer,
        _ => Tiers::PeerAndShield,
    }
}

fn add_rules(dice: &mut Dice, features: &[Feature], density: f64, rules: &mut Vec<Rule>) {
    for Feature { name, share, paths, conditions, actions } in features {
        if dice.chance(share * density) {
            let (path, condition) = (dice.pick(paths), dice.pick(conditions));
            let action = dice.pick(actions);
            // The edge refuses a rule that a later one always overrides.
            let repeats = |rule: &Rule| match (rule.action, action) {
                (Action::Require(one), Action::Require(other)) => {
                    one.key() == other.key() && (rule.path, rule.condition) == (path, condition)
                }
                (Action::Rewrite(_), Action::Route(_)) | (Action::Origin, Action::Route(_)) => {
                    (rule.path, rule.condition) == (path, condition)
                }
                _ => false,
            };
            if !rules.iter().any(repeats) {
                rules.push(Rule { feature: name, path, condition, action });
            }
        }
    }
}

pub(super) fn has_site_login(rules: &[Rule]) -> bool {
    rules.iter().any(|rule| rule.feature == "site-login")
}

/// A route from an area that the auth service opens to all users, to one that it does not.
fn add_staff_route(rules: &mut Vec<Rule>) {
    let rule = |feature, path, action| Rule { feature, path, condition: Condition::Always, action };
    if !rules.iter().any(|rule| rule.action.uses_api() || rule.feature == "move") {
        rules.push(rule("origin", "/staff/*", Action::Origin));
        rules.push(rule("route", "/app/*", Action::Route("/staff/$1")));
    }
}

/// A route to pages whose own URLs have a rule that keeps clients apart, or makes them anonymous.
fn add_personal_route(site: &mut Site, feature: &'static str, actions: [Action; 2]) {
    let is_plain = site.function.is_none() && site.backup.is_none() && site.origin == "main";
    if !is_plain || site.has_action(Action::uses_api) {
        return;
    }
    add_staff_route(&mut site.rules);
    let action = actions[usize::from(!site.number.is_multiple_of(2))];
    site.rules.push(Rule { feature, path: "/staff/pg*", condition: Condition::Always, action });
}

fn generate_function(dice: &mut Dice, rules: &[Rule]) -> Function {
    let moved = rules.iter().find(|rule| rule.feature == "move").map(|rule| rule.path);
    let guards = dice.chance(if moved.is_some() { 0.6 } else { 0.15 });
    let area = moved.filter(|_| dice.chance(0.7)).unwrap_or(dice.pick(AREAS));
    // A guard cannot use the Cache API: it does not know the rules for a URL that is rewritten later.
    let cachings: &[_] = if guards { &["none", "key"] } else { &["none", "key", "api", "api"] };
    let function = Function {
        paths: if guards { vec![area] } else { vec!["/*"] },
        guards,
        guarded_prefix: dice.maybe(0.35, &["/staff/"]).filter(|_| !guards),
        style: dice.pick(&["none", "none", "none", "copy", "copy", "append", "object"]),
        key_url: dice.pick(&["both", "fetched"]),
        caching: dice.pick(cachings),
    };
    // All users share the cache of such a function, so only the auth service keeps them apart.
    let is_shared = !guards && has_site_login(rules) && dice.chance(0.5);
    if is_shared { Function { style: "none", caching: "api", ..function } } else { function }
}

/// Rules that a function cannot see: for its own URL, for the one that it fetches, and edits of
/// the response.
fn add_function_rules(dice: &mut Dice, site: &mut Site) {
    let Some(function) = site.function.as_mut().filter(|function| !function.guards) else { return };
    let rule = |feature, path, action| Rule { feature, path, condition: Condition::Always, action };
    let path = dice.pick(&["/fn/*", "/docs/*"]);
    let action = dice.pick(&[Action::Bypass, Action::KeyCookie("session")]);
    site.rules.push(rule("around-function", path, action));
    if function.caching != "api" {
        return;
    }
    function.caching = dice.pick(&["api", "api-client"]);
    let edit = dice.pick(&[
        "browser_ttl = \"5m\"",
        "response_remove = [\"Vary\"]",
        "response_set = [\"Cache-Control: max-age=3600\"]",
    ]);
    site.rules.push(rule("edit-response", "/*", Action::EditResponse(edit)));
    let deny = rule("deny-unless", "/office/*", Action::Require(Credential::Unobtainable));
    site.rules.push(Rule { condition: Condition::Unless(&Condition::Office), ..deny });
}

/// May add an access rule that only a candidate matches.
fn generate_try_files(dice: &mut Dice, rules: &mut Vec<Rule>) -> &'static [&'static str] {
    let templates = dice.maybe(0.2, &TRY_FILES).unwrap_or_default();
    if templates.contains(&"$path.pdf") && rules.iter().all(|rule| rule.path != "*.pdf") {
        let action = Action::Require(dice.pick(&[Credential::Password(0), Credential::Network]));
        rules.push(Rule {
            feature: "candidate",
            path: "*.pdf",
            condition: Condition::Always,
            action,
        });
    }
    templates
}

/// Adds `store_with_cookies` to the site or a rule. Behind an auth service or a function, little is
/// cached without it.
fn allow_user_responses(dice: &mut Dice, site: &mut Site) {
    let has_key = site.function.as_ref().is_some_and(|function| function.caching == "key");
    if !dice.chance(if has_key || has_site_login(&site.rules) { 0.7 } else { 0.3 }) {
        return;
    }
    match dice.maybe(0.5, &["/*", "/public/*"]) {
        Some(path) => site.rules.push(Rule {
            feature: "store-with-cookies",
            path,
            condition: Condition::Always,
            action: Action::StoreWithCookies,
        }),
        None => site.store_with_cookies = true,
    }
}

pub(crate) fn generate_site(seed: u64, number: u64, cases: Range<u64>) -> Site {
    let dice = &mut Dice::new(seed, 0, number);
    let (mut rules, density) = (Vec::new(), dice.pick(&[1.0, 0.15]));
    add_rules(dice, RULES, density, &mut rules);
    let rule = |feature, condition, action| Rule { feature, path: "/*", condition, action };
    // A shield must apply the same rules as its edge, also those on a parameter that is not in the key.
    let splits_tiers = dice.chance(0.1 * density);
    if splits_tiers {
        rules.retain(|rule| !["key-query", "origin"].contains(&rule.feature));
        let action = dice.pick(&[Action::RemoveHeader("cookie"), Action::Origin]);
        rules.push(rule("by-dropped-parameter", Condition::Query("view", "full"), action));
        rules.push(rule("key-query", Condition::Always, Action::DropParameter("view")));
    }
    if dice.chance(0.5) {
        dice.shuffle(&mut rules);
    }
    let mut general = Vec::new();
    add_rules(dice, SITE_RULES, 1.0, &mut general);
    rules.splice(0..0, general);
    if has_site_login(&rules) && number.is_multiple_of(2) {
        add_staff_route(&mut rules);
    }

    let function = dice
        .chance(if has_site_login(&rules) { 0.7 } else { 0.3 })
        .then(|| generate_function(dice, &rules));
    let is_bucket = dice.chance(0.08);
    if is_bucket {
        let action = Action::Require(dice.pick(&[Credential::Password(0), Credential::Network]));
        rules.push(Rule { path: "/reports/*.html", ..rule("reports", Condition::Always, action) });
    }
    let has_api = rules.iter().any(|rule| rule.action.uses_api());
    let backup = dice.maybe(0.2 * density, &["backup", "backup", "api"]).filter(|_| !is_bucket);
    // The edge refuses a route that could lead around a function at the same server.
    let shares_api =
        backup == Some("api") || rules.iter().any(|rule| rule.action == Action::Origin);
    if shares_api && function.as_ref().is_some_and(|function| function.guards) {
        rules.retain(|rule| rule.feature != "route");
    }
    let fails = if has_api || backup.is_some() { 0.25 } else { 0.0 };
    let origin = dice.maybe(fails, &["down", "failing"]).unwrap_or("main");
    let has_keyed_session = rules.iter().any(|rule| rule.feature == "key-session");
    let preserve_host = dice.chance(0.3) && !is_bucket;
    let harmless_cookie = dice.maybe(0.3, &["theme"]);
    let preset = dice.maybe(0.25, &["wordpress", "drupal", "django", "nextjs", "spa"]);
    let has_shield_clients = splits_tiers || dice.chance(0.3);
    let tiers = choose_tiers(number);
    let mut site = Site {
        number,
        cases,
        origin: if is_bucket { "bucket" } else { origin },
        backup,
        harmless_cookie,
        preset,
        serve_with_cookies: number % 6 == 4,
        store_with_cookies: false,
        tiers,
        shielded: has_shield_clients || tiers.has_peer() && !number.is_multiple_of(4),
        has_shield_clients,
        disk: dice.chance(if has_keyed_session { 0.6 } else { 0.22 }),
        preserve_host,
        has_wildcard: preserve_host && dice.chance(0.5),
        remembers_failures: dice.chance(0.3),
        serves_stale_early: dice.chance(0.15),
        settings: SETTINGS.into_iter().filter(|_| dice.chance(0.4)).collect(),
        is_behind_files: dice.chance(0.25) && backup.is_none() && !is_bucket,
        try_files: generate_try_files(dice, &mut rules),
        rules,
        function,
    };
    add_function_rules(dice, &mut site);
    let removals = [Action::RemoveHeader("cookie"), Action::KeepCookie("theme")];
    if number % 5 == 3 {
        add_personal_route(
            &mut site,
            "behind-route",
            [Action::Bypass, Action::KeyCookie("session")],
        );
    } else if number % 5 == 1 {
        add_personal_route(&mut site, "remove-session", removals);
    } else if site.rules.iter().any(|rule| rule.feature == "strip-prefix") {
        let removal = rule("remove-session", Condition::Always, dice.pick(&removals));
        site.rules.push(Rule { path: "/en/*", ..removal });
    }
    allow_user_responses(dice, &mut site);
    site
}
