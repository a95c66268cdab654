//! Sums and advice. Each case without advice has a control that gets some.

use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::load::parse_site;
use meridian_control_wire::traffic::{
    Cause, Detail, EdgeTraffic, Minute, TopList, TopRow, Totals, UNCHANGED, UnstablePage,
};
use serde_json::json;

use crate::traffic::remedy::Remedy;
use crate::traffic::{CauseRow, Report, merge};

fn add_misses(edge: &mut EdgeTraffic, cause: Cause, detail: &str, requests: u64, prefix: &str) {
    edge.totals.requests += requests;
    *edge.totals.causes.entry(cause).or_default() += requests;
    if !detail.is_empty() {
        let (detail, prefix) = (detail.to_owned(), prefix.to_owned());
        edge.details.push(Detail { cause, detail, requests, prefix });
    }
}

/// An edge with 100 misses for each input.
fn make_edge(inputs: &[&str]) -> EdgeTraffic {
    let mut edge = EdgeTraffic { query: Some(json!({})), ..EdgeTraffic::default() };
    for input in inputs {
        let cause = match input.as_bytes()[0] {
            b'?' => Cause::Query,
            b's' => Cause::NotStored,
            _ => Cause::Variant,
        };
        add_misses(&mut edge, cause, input, 100, "/");
    }
    edge
}

fn parse_advice(advice: &str) -> Site {
    let text = format!("origin = 'http://127.0.0.1:8000'\n[[rule]]\nttl = '1m'\n{advice}");
    let parsed = parse_site(&text, Path::new("site.toml"));
    assert!(parsed.is_ok(), "{advice}: {parsed:?}");
    parsed.unwrap().site
}

/// Also asserts that each advice is valid at the end of a site file.
fn merge_edges(edges: &[&EdgeTraffic]) -> Report {
    let answers = edges.iter().map(|&edge| ("fra-1".to_owned(), Ok(edge.clone())));
    let report = merge(answers.collect(), Some("shop"));
    for advice in report.causes.iter().filter_map(|row| row.advice.as_deref()) {
        parse_advice(advice);
        assert!(advice.lines().count() <= 3, "{advice}");
    }
    report
}

fn find_row(edges: &[&EdgeTraffic], detail: &str) -> CauseRow {
    merge_edges(edges).causes.into_iter().find(|row| row.detail == detail).unwrap()
}

fn find_advice(edge: &EdgeTraffic, detail: &str) -> Option<String> {
    find_row(&[edge], detail).advice
}

fn with_differing(mut edge: EdgeTraffic, sets: &[&str]) -> EdgeTraffic {
    edge.differing = sets.iter().map(|set| set.split(' ').map(str::to_owned).collect()).collect();
    edge
}

#[test]
fn shares_add_up_and_failed_edges_are_named() {
    let mut edge = make_edge(&["?a"]);
    add_misses(&mut edge, Cause::Query, "", 30, "");
    add_misses(&mut edge, Cause::Method, "POST", 50, "/");
    edge.details[1].requests += 5; // counted after the totals were read
    edge.totals = Totals { requests: 400, hits: 200, local: 20, ..edge.totals };
    let answers = [("a", Ok(edge.clone())), ("b", Err("down".to_owned())), ("c", Ok(edge))];
    let report = merge(answers.map(|(name, answer)| (name.to_owned(), answer)).into(), None);
    let rows: Vec<_> = report.causes.iter().map(|row| (&*row.detail, row.requests)).collect();
    assert_eq!(rows, [("?a", 200), ("POST", 100), ("", 60)]);
    let shares: f64 = report.causes.iter().map(|row| row.share).sum();
    assert!((shares + report.hit_ratio + 0.05 - 1.0).abs() < 1e-9);
    assert_eq!((report.edges, &*report.unreachable[0].edge), (2, "b"));
    assert_eq!(merge(Vec::new(), None).hit_ratio, 0.0);
}

#[test]
fn adds_top_lists_and_minutes() {
    let row = |name: &str, value, error| TopRow { name: name.to_owned(), value, error };
    let minute = |at, requests| Minute { at, totals: Totals { requests, ..Totals::default() } };
    let [one, other] =
        [([row("a", 9, 1), row("b", 6, 0)], 60), ([row("c", 7, 0), row("b", 6, 2)], 0)].map(
            |(rows, at)| EdgeTraffic {
                top: [(TopList::Misses, rows.into())].into(),
                minutes: vec![minute(at, 1), minute(120, 2)],
                ..EdgeTraffic::default()
            },
        );
    let report = merge_edges(&[&one, &other]);
    assert_eq!(report.top[&TopList::Misses], [row("b", 12, 2), row("a", 9, 1), row("c", 7, 0)]);
    assert_eq!(report.minutes, [minute(0, 1), minute(60, 1), minute(120, 4)]);
}

#[test]
fn advice_needs_a_site() {
    let edge = make_edge(&["?fbclid"]);
    assert!(find_advice(&edge, "?fbclid").is_some());
    assert_eq!(merge(vec![(String::new(), Ok(edge))], None).causes[0].advice, None);
}

#[test]
fn a_difference_at_any_edge_withholds_advice() {
    let edge = make_edge(&["?fbclid"]);
    for (set, is_advised) in [("?fbclid", false), ("?fbclid cookie:_ga", false), ("?gclid", true)] {
        let row = find_row(&[&edge, &with_differing(make_edge(&[]), &[set])], "?fbclid");
        assert_eq!(row.advice.is_some(), is_advised, "{set}");
        assert_eq!(row.hint.unwrap().contains("responses differed"), !is_advised, "{set}");
    }
}

#[test]
fn only_tracking_parameters_are_dropped_and_all_at_once() {
    let edge = make_edge(&["?utm_campaign", "?utm_source", "?v", "?since ?utm_source"]);
    let want = "[query]\ndrop = [\"utm_campaign\", \"utm_source\"]";
    assert_eq!(find_advice(&edge, "?utm_campaign").unwrap(), want);
    for inputs in ["?v", "?since ?utm_source"] {
        assert_eq!(find_row(&[&edge], inputs).remedy, None, "{inputs}");
    }
}

#[test]
fn a_tuned_site_is_not_sent_to_tune() {
    let mut edge = make_edge(&[]);
    add_misses(&mut edge, Cause::NotStored, "no-lifetime", 5, "/");
    assert_eq!(find_row(&[&edge], "no-lifetime").remedy, Some(Remedy::Tune));
    edge.is_tuned = true;
    assert_eq!(find_row(&[&edge], "no-lifetime").remedy, None);
}

#[test]
fn an_unstable_page_blames_no_input_and_hides_no_real_difference() {
    let stable = with_differing(make_edge(&["?fbclid"]), &["?fbclid"]);
    let to_page = |inputs: &Vec<String>| UnstablePage {
        inputs: inputs.clone(),
        path: "/".to_owned(),
        difference: String::new(),
    };
    let unstable = stable.differing.iter().map(to_page).collect();
    let edge = EdgeTraffic { unstable, ..stable.clone() };
    assert_eq!(find_advice(&edge, "?fbclid").unwrap(), "[query]\ndrop = [\"fbclid\"]");
    let row = find_row(&[&edge, &stable], "?fbclid");
    assert!(row.advice.is_none() && row.hint.unwrap().contains("responses differed"));
}

#[test]
fn never_advises_on_wildcards_cookies_headers_or_what_the_origin_forbids() {
    let inputs = "?* ?utm_* ?utm_a|b ?utm_é cookie:* cookie:_ga cookie:DokuWiki cookie:theme header:cookie \
                  header:x-device set-cookie:lang";
    for input in inputs.split(' ') {
        assert_eq!(find_advice(&make_edge(&[input]), input), None, "{input}");
    }
    let reasons = "no-store private no-cache max-age-0 no-validator cookie vary-cookie credentials no-ttl no-lifetime";
    for reason in reasons.split(' ') {
        for cause in [Cause::NotStored, Cause::Expired] {
            let mut edge = make_edge(&[]);
            edge.cookies.insert("phpMyAdmin".to_owned(), 500);
            add_misses(&mut edge, cause, reason, 500, "/");
            let row = find_row(&[&edge], reason);
            assert!(
                row.advice.is_none() && !row.hint.unwrap_or_default().contains('='),
                "{reason}"
            );
        }
    }
}

#[test]
fn query_advice_keeps_the_current_setting() {
    let mut edge = make_edge(&["?fbclid", "?gclid", "?utm_id"]);
    edge.query = Some(json!({"drop": ["utm_*"], "sort": true}));
    let row = find_row(&[&edge], "?fbclid");
    let want = r#"add "fbclid", "gclid" to query.drop."#;
    assert!(row.advice.is_none() && row.hint.unwrap().ends_with(want));
    assert_eq!(find_row(&[&edge], "?utm_id").remedy, None);

    let plain = make_edge(&["?fbclid"]);
    let row = find_row(&[&plain, &EdgeTraffic { query: None, ..plain.clone() }], "?fbclid");
    assert!(row.advice.is_none() && row.hint.unwrap().contains("to query.drop"));
}

#[test]
fn a_scope_is_matched_literally() {
    let advise = |prefix| {
        let mut edge = make_edge(&[]);
        add_misses(&mut edge, Cause::Expired, UNCHANGED, 100, prefix);
        find_advice(&edge, UNCHANGED)
    };
    let rule = parse_advice(&advise("/x\"]/y").unwrap()).rule.pop().unwrap();
    assert_eq!(rule.when.path[0].as_str(), "/x\"]/*");
    for prefix in ["/*/y", "/x#/y", "/{a,b}/y", "/x\n/y", "/\u{202e}/y"] {
        assert_eq!(advise(prefix), None, "{prefix:?}");
    }
}

#[test]
fn serves_stale_only_what_rarely_changes() {
    for (unchanged, changed, is_advised) in [(95, 5, true), (94, 6, false), (19, 0, false)] {
        let mut edge = make_edge(&[]);
        add_misses(&mut edge, Cause::Expired, UNCHANGED, unchanged, "/news/1");
        add_misses(&mut edge, Cause::Expired, "", changed, "");
        let want = "[[rule]]\nwhen.path = [\"/news/*\"]\nstale_while_revalidate = \"1m\"";
        assert_eq!(find_advice(&edge, UNCHANGED).as_deref(), is_advised.then_some(want));
    }
}

#[test]
fn weights_the_gain_from_more_memory_by_requests() {
    let [busy, quiet] = [(300, 0.2), (100, 0.0)].map(|(requests, gain)| {
        let mut edge = EdgeTraffic { memory_gain: Some(gain), ..EdgeTraffic::default() };
        add_misses(&mut edge, Cause::Evicted, "", requests, "");
        edge
    });
    assert!(find_row(&[&busy, &quiet], "").hint.unwrap().contains("15.0 points"));
}

#[test]
fn ordinary_misses_have_a_next_step() {
    let mut edge = make_edge(&["header:accept-language", "?fbclid"]);
    add_misses(&mut edge, Cause::NotStored, "status", 5, "/");
    for (detail, want) in [
        ("status", "is normal"),
        ("header:accept-language", "site.languages"),
        ("?fbclid", "analytics services"),
    ] {
        let hint = find_row(&[&edge], detail).hint.unwrap();
        assert!(hint.contains(want), "{hint}");
    }
}
