//! Tests which rules match, their effects, and the cache keys.

use std::time::Duration;

use http::Method;
use meridian_edge_base::message::unkeyed_input::OverriddenParts;
use meridian_edge_semantics::policy::Policy;
use proptest::prelude::*;

use super::*;
use crate::visitor::Visitor;

fn rules(text: &str) -> SiteRules {
    #[derive(serde::Deserialize)]
    struct File {
        rule: Vec<SiteRule>,
    }
    let file: File = toml::from_str(text).unwrap();
    let origins: [OriginRef; 2] = ["a", "b"].map(|name| name.parse().unwrap());
    SiteRules::new(&file.rule, &origins.each_ref(), str::to_owned)
}

fn fields(fields: &[(&'static str, &str)]) -> HeaderMap {
    let mut all = HeaderMap::new();
    for (name, value) in fields {
        all.append(*name, value.parse().unwrap());
    }
    all
}

fn matched(rules: &SiteRules, path: &str, headers: &HeaderMap) -> RuleSet {
    let method = &Method::GET;
    rules.match_request(&RuleInput {
        method,
        host: Some("h"),
        path,
        query: None,
        headers,
        visitor: &Visitor::UNKNOWN,
    })
}

fn key(rules: &SiteRules, path: &str, headers: &HeaderMap) -> String {
    let mut into = String::new();
    rules.write_key(&mut into, matched(rules, path, headers), headers);
    into
}

#[test]
fn applies_all_matching_rules_and_the_last_wins() {
    let rules = rules(
        "[[rule]]\nname = 'all'\nttl = '1m'\nstale_if_error = '5s'\norigin = 'a'\n\
         response_set = ['X-A: 1', 'X-B: 1']\n\
         [[rule]]\nname = 'img'\nwhen = { path = ['/img/*'] }\nttl = '1h'\n\
         origin = 'b'\nbypass = true\nresponse_remove = ['X-A']\n\
         [[rule]]\nname = 'logo'\nwhen = { path = ['/img/logo'] }\nbypass = false",
    );
    let none = HeaderMap::new();
    let rows = [
        ("/", 60, Some(0), false, 1),
        ("/img/a", 3_600, Some(1), true, 2),
        ("/img/logo", 3_600, Some(1), false, 3),
    ];
    for (path, lifetime, origin, bypasses, count) in rows {
        let matched = matched(&rules, path, &none);
        let said = rules.response_effects(matched, &Policy::cdn(), StatusCode::OK, &none);
        assert_eq!(said.policy.overrides.lifetime, Some(Duration::from_secs(lifetime)), "{path}");
        assert_eq!(said.policy.overrides.stale_if_error, Some(Duration::from_secs(5)), "{path}");
        assert_eq!((rules.origin(matched), rules.bypasses(matched)), (origin, bypasses), "{path}");
        assert_eq!(said.edits.rules.len(), count, "{path}");
        let mut clients = fields(&[("x-a", "0")]);
        said.edits.apply(&mut clients, Duration::ZERO);
        assert_eq!(clients.contains_key("x-a"), path == "/", "a later rule takes out: {path}");
        assert_eq!(clients.get("x-b").unwrap(), "1");
    }
}

#[test]
fn lifetimes_apply_to_errors_and_temporary_redirects_only_if_named() {
    let rules = rules(
        "[[rule]]\nname = 'all'\nttl = '1h'\nbrowser_ttl = '1m'\n\
         [[rule]]\nname = 'missing'\nwhen = { status = ['404'] }\nttl = '5s'",
    );
    let none = HeaderMap::new();
    let matched = matched(&rules, "/", &none);
    let rows = [(200, Some(3_600), true), (301, Some(3_600), true), (404, Some(5), false)];
    for (status, lifetime, browser) in
        rows.into_iter().chain([302, 303, 307, 500].map(|code| (code, None, false)))
    {
        let status = StatusCode::from_u16(status).unwrap();
        let said = rules.response_effects(matched, &Policy::cdn(), status, &none);
        assert_eq!(said.policy.overrides.lifetime, lifetime.map(Duration::from_secs), "{status}");
        assert_eq!(said.edits.browser_lifetime.is_some(), browser, "{status}");
    }
}

#[test]
fn rules_on_responses_do_not_bypass_the_store() {
    let rules = rules("[[rule]]\nname = 'r'\nwhen = { status = ['200'] }\nbypass = true");
    let none = HeaderMap::new();
    let matched = matched(&rules, "/", &none);
    assert!(!rules.bypasses(matched));
    let bypass = |status| {
        rules.response_effects(matched, &Policy::cdn(), status, &none).policy.overrides.bypass
    };
    assert!(bypass(StatusCode::OK) && !bypass(StatusCode::NOT_FOUND));
}

#[test]
fn adds_rule_names_to_keys_if_needed() {
    let one = |when: &str, does: &str| {
        rules(&format!("[[rule]]\nname = 'r'\nwhen = {{ {when} }}\n{does}"))
    };
    let beta = "header = [{ name = 'x-beta' }]";
    let rows = [
        (one(beta, "ttl = '1s'"), ";rule=r"),
        (one(beta, "response_set = ['a: b']"), ";rule=r"),
        (one(beta, "request_set = ['a: b']"), ";rule=r"),
        (one(beta, "origin = 'b'"), ";rule=r"),
        (one(beta, "bypass = true"), ""), // its responses are not stored
        (one("host = ['h']", "ttl = '1s'"), ";rule=r"),
        (one("path = ['*']", "ttl = '1s'"), ""), // each key contains the path
        (one("header = [{ name = 'x-none' }]", "ttl = '1s'"), ""),
        (one(beta, "key_headers = ['X-Beta', 'x-c']"), ";field=x-beta=1%20;field=x-c"),
    ];
    for (rules, want) in rows {
        let want = want.replace("1%20", "1%3B2");
        assert_eq!(key(&rules, "/", &fields(&[("x-beta", "1;2")])), want);
    }
}

#[test]
fn separates_values_in_keys() {
    let rules = rules("[[rule]]\nname = 'r'\nkey_headers = ['a', 'b']\nkey_cookies = ['c', 'd']");
    let rows: [&[(&'static str, &str)]; 10] = [
        &[],
        &[("a", "")],
        &[("a", "1"), ("a", "2")],
        &[("a", "1=2")],
        &[("a", "1;field=b")],
        &[("a", "1 2")],
        &[("b", "1")],
        &[("cookie", "c=1")],
        &[("cookie", "x=c; c=1=; d=2")],
        &[("cookie", "c=1"), ("cookie", "c=2")],
    ];
    let keys = rows.map(|row| key(&rules, "/", &fields(row)));
    for (n, one) in keys.iter().enumerate() {
        assert!(!one.contains(' '), "{one}");
        assert!(keys.iter().skip(n + 1).all(|other| one != other), "{one}");
    }
    let spaced = key(&rules, "/", &fields(&[("cookie", "z=1;  c=1 ;d=2")]));
    assert_eq!(spaced, key(&rules, "/", &fields(&[("cookie", "c=1; d=2; e=3")])));
}

#[test]
fn each_set_of_rules_has_its_own_number() {
    let base = "[[rule]]\nname = 'r'\nttl = '1s'";
    assert_eq!(rules(base).hash(), rules(base).hash());
    assert_ne!(rules(base).hash(), rules(&base.replace("1s", "2s")).hash());
    assert!(SiteRules::default().is_empty() && !rules(base).is_empty());
}

#[test]
fn describes_rules() {
    let rules = rules(
        "[[rule]]\nname = 'r'\nttl = '1m'\nset_cookie = 'strip'\n\
         response_remove = ['Server']\nkey_cookies = ['c']",
    );
    let want = "key by cookie c, ttl 60 s, strips Set-Cookie, response_remove server";
    assert_eq!(rules.describe_effects("r").join(", "), want);
    assert!(rules.describe_effects("other").is_empty());
}

/// Hits stay on the fast path, which writes no changed head.
#[test]
fn what_comes_before_the_cache_does_not_change_what_is_stored() {
    let said = |rule: &str| {
        let rules = rules(&format!("[[rule]]\nname = 'r'\n{rule}"));
        let (none, policy) = (HeaderMap::new(), Policy::cdn());
        let matched = matched(&rules, "/", &none);
        rules.response_effects(matched, &policy, StatusCode::OK, &none).edits.rules.len()
    };
    assert_eq!(said("rate_limits = [{ rate = '1/s' }]"), 0);
    assert_eq!(said("rate_limits = [{ rate = '1/s' }]\nttl = '1h'"), 1);
}

/// The rules that count for each reading of a request, as their indices, and those that may cancel others.
fn guards(method: &Method, path: &str, headers: &HeaderMap) -> (Vec<Vec<usize>>, Vec<usize>) {
    let rules = rules(
        &"[[rule]]\nname = 'all'\n\
         [[rule]]\nname = 'staff'\nwhen = { path = ['/staff/*'] }\n\
         [[rule]]\nname = 'changes'\nwhen = { method = ['POST'] }\n\
         [[rule]]\nname = 'reads'\nwhen = { path = ['/staff/*'], method = ['GET'] }\n\
         [[rule]]\nname = 'host'\nwhen = { host = ['a'] }"
            .replace("[[rule]]", "[[rule]]\nnetworks = {}"),
    );
    let seen = RuleInput {
        method,
        host: Some("h"),
        path,
        query: None,
        headers,
        visitor: &Visitor::UNKNOWN,
    };
    let guards = rules.match_access_rules(
        &seen,
        rules.match_request(&seen),
        OverriddenParts::from_headers(headers),
    );
    let places =
        |matched: RuleSet| (0..5).filter(|place| matched.contains(*place)).collect::<Vec<_>>();
    let mut readings: Vec<_> = guards.interpretations().map(places).collect();
    readings.dedup();
    (readings, places(guards.cancelling))
}

#[test]
fn what_protects_holds_for_all_that_an_origin_may_read() {
    let (get, none) = (&Method::GET, HeaderMap::new());
    assert_eq!(guards(get, "/staff/a", &none), (vec![vec![0, 1, 3]], vec![0, 1, 3]));
    assert_eq!(guards(get, "/Staff/a", &none), (vec![vec![0, 1, 3]], vec![0]));
    assert_eq!(guards(get, "//staff/a", &none), (vec![vec![0], vec![0, 1, 3]], vec![0]));
    assert_eq!(guards(&Method::HEAD, "/staff/a", &none), (vec![vec![0, 1, 3]], vec![0, 1]));
    let by = |name| guards(get, "/open", &fields(&[(name, "x")]));
    assert_eq!(by("x-http-method-override"), (vec![vec![0, 2], vec![0]], vec![]));
    assert_eq!(by("x_host"), (vec![vec![0, 4], vec![0]], vec![]));
    assert_eq!(by("x-original-url"), (vec![vec![], vec![0], vec![1], vec![3]], vec![]));
}

proptest! {
    /// A single rule has no index, so it is the reference for the same rule among many.
    #[test]
    fn the_index_loses_no_rule(
        conditions in prop::collection::vec(prop_oneof![
            r"path = \['(/|\*)(a|B|/|\.php|index\.html){0,3}\*?'\]",
            r"path_regex = \['\^?/(a|B|/|b\?|\\\.php|index\\\.html){0,3}\$?'\]",
        ], 5..9),
        path in r"/(a|b|B|/|\.php|index\.html){0,4}",
    ) {
        let texts = conditions.iter().map(|when| format!("[[rule]]\nwhen.{when}\nrespond.status = 403\n"));
        let texts: Vec<String> = texts.collect();
        let (method, headers, visitor) = (&Method::GET, &HeaderMap::new(), &Visitor::UNKNOWN);
        let seen = RuleInput { method, host: Some("h"), path: &path, query: None, headers, visitor };
        let find_effects = |rules: &SiteRules, place| {
            let matched = rules.match_request(&seen);
            let guards = rules.match_access_rules(&seen, matched, OverriddenParts::default());
            let is_guarded = guards.aliases.contains(place) || guards.interpretations().any(|set| set.contains(place));
            (matched.contains(place), is_guarded && (matched.contains(place) || rules.may_restrict(&path, headers)))
        };
        let all = rules(&texts.concat());
        for (place, text) in texts.iter().enumerate() {
            prop_assert_eq!(find_effects(&all, place), find_effects(&rules(text), 0), "{}", text);
        }
    }
}

#[test]
fn unnamed_rules_keep_their_own_labels_when_they_move() {
    let keyed = "when.cookie = ['a']\nttl = '1s'";
    let guard = |host| format!("when.host = ['{host}']\nnetworks.allow = ['10.0.0.0/8']");
    let list_labels = |texts: &[&str]| {
        let numbered =
            (1..).zip(texts).map(|(at, text)| format!("[[rule]]\nname = 'rule-{at}'\n{text}\n"));
        let rules = rules(&numbered.collect::<String>());
        Vec::from_iter(rules.list_labels((0..texts.len()).collect()).map(str::to_owned))
    };
    let before = list_labels(&[keyed, keyed, &guard("a")]);
    let after = list_labels(&["respond.status = 403", &guard("b"), keyed, keyed, &guard("a")]);
    assert_eq!(before, after[2..]);
    assert_eq!(std::collections::BTreeSet::from_iter(&after).len(), after.len());
    assert_eq!(before[0], "~ff11d8a4f93c4506", "disks have this label");
}

#[test]
fn spellings_of_a_path_share_a_key_unless_a_rule_separates_them() {
    let rules = rules("[[rule]]\nwhen.path = ['/a@*']\nttl = '1s'");
    assert!(rules.separates_paths("/a@", "/a%40") && !rules.separates_paths("/b@", "/b%40"));
}

#[test]
fn keys_move_between_edges_with_and_without_the_labels_of_an_old_disk() {
    let text = "[[rule]]\nname = 'rule-12'\nwhen.host = ['h']\nttl = '1s'\n\
                [[rule]]\nname = 'rule-1'\nwhen.host = ['h']\nbrowser_ttl = '1s'";
    let [new, old] = [text; 2].map(rules);
    old.old_keys.set(old.derive_old_keys().into()).unwrap();
    let none = HeaderMap::new();
    let [new_key, old_key] = [&new, &old].map(|rules| {
        format!("s http{};prefix=/;rule=rule-1  /;rule=rule-1", key(rules, "/", &none))
    });
    assert!(old_key.starts_with("s http;rule=rule-12;rule=rule-1;"));
    for (rules, own) in [(&new, &new_key), (&old, &old_key)] {
        assert_eq!(rules.export_key(own), new_key);
        assert_eq!(rules.import_key(&new_key), *own);
        assert_eq!(rules.match_cached(own), matched(rules, "/", &none));
    }
}
