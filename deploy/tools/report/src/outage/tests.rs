//! Reports from scripted edges.

use meridian_control_wire::outage::{FixDetail, MAX_URLS, Part, Verdict};
use meridian_control_wire::peers::rendezvous_score;
use meridian_control_wire::traffic::{TopList, TopRow, Totals};
use serde_json::json;

use super::advice::{RuleNeeds, build_rule, format_seed};
use super::report::{build_report, summarize_findings};
use super::survey::survey_edges;
use super::*;
use crate::edges::Edge;

/// An edge that gives a verdict for each URL, or none.
#[derive(Debug, Clone)]
struct Scripted {
    traffic: EdgeTraffic,
    judge: fn(&str) -> Option<Verdict>,
}

impl EdgeApi for Scripted {
    async fn get_traffic(&self, _target: &str) -> Result<EdgeTraffic, String> {
        Ok(self.traffic.clone())
    }

    async fn get_policies(&self) -> Result<QueryPolicies, String> {
        let site = json!({"default": true, "query": {"drop": ["fbclid"]}});
        Ok(serde_json::from_value(json!({ "sites": [site] })).unwrap())
    }

    async fn post_query(&self, query: &OutageQuery) -> Result<OutageVerdicts, String> {
        assert!(query.urls.len() <= MAX_URLS && query.urls.concat().len() < 300_000);
        let judge = |url: &String| Some(Verdict { url: url.clone(), ..(self.judge)(url)? });
        Ok(OutageVerdicts {
            urls: query.urls.iter().filter_map(judge).collect(),
            hosts: Vec::new(),
        })
    }
}

/// An edge with 100 requests: for each of `paths`, 20 that are certain, with 5 misses.
fn build_edge(name: &str, paths: &[&str], judge: fn(&str) -> Option<Verdict>) -> Edge<Scripted> {
    let build_rows = |value, error| {
        paths.iter().map(|path| TopRow { name: (*path).to_owned(), value, error }).collect()
    };
    let traffic = EdgeTraffic {
        top: [(TopList::Requests, build_rows(23, 3)), (TopList::Misses, build_rows(5, 0))].into(),
        totals: Totals { requests: 100, ..Totals::default() },
        ..EdgeTraffic::default()
    };
    Edge { name: name.to_owned(), region: name.to_owned(), api: Scripted { traffic, judge } }
}

fn survive_for(seconds: u64) -> Verdict {
    Verdict { survives: true, seconds_left: Some(seconds), ..fail_with("fresh") }
}

fn fail_with(reason: &str) -> Verdict {
    Verdict { reason: reason.into(), seconds_left: Some(0), ..Verdict::default() }
}

#[tokio::test]
async fn weighs_urls_and_reports_the_unjudged_queries_of_an_older_edge_as_unknown() {
    let edges = [build_edge("fra", &["/long", "/short", "/search", "/cart"], |url| {
        Some(match url {
            "/long" => survive_for(100_000),
            "/short" => survive_for(3_600),
            "/search" => Verdict { by_query: true, ..survive_for(7_200) },
            _ => fail_with("private"),
        })
    })];
    let report = build_report(&edges, Options { after_seconds: 3_600, ..Options::default() }).await;
    let RegionRow { now, after_1h, after_1d, share, .. } = report.regions[0];
    let answered = [now, after_1h, after_1d, share].map(|share| share.unwrap() * 80.0);
    assert_eq!((answered, report.coverage), ([55.0, 35.0, 20.0, 35.0], 0.8));
    let failures =
        Vec::from_iter(report.failures.iter().map(|one| (one.reason.clone(), one.share * 80.0)));
    assert_eq!(
        failures,
        [(Reason::Expires, 20.0), (Reason::Private, 20.0), (Reason::Unrecorded, 5.0)]
    );
    assert_eq!(report.unknown * 80.0, 5.0);
}

#[tokio::test]
async fn a_response_that_lasts_only_seconds_fails_from_the_start() {
    let edges = [build_edge("fra", &["/favicon.ico", "/page"], |url| {
        Some(survive_for(if url == "/page" { 4 } else { 3 }))
    })];
    let report = build_report(&edges, Options::default()).await;
    assert_eq!(
        (report.regions[0].now, report.failures[0].reason.clone()),
        (Some(0.5), Reason::Expires)
    );
}

#[tokio::test]
async fn takes_the_better_of_edge_and_shield() {
    let edges = [
        build_edge("fra", &["/absent", "/short", "/own", "/cart", "/closed"], |url| {
            let own = match url {
                "/short" => survive_for(1),
                "/own" => survive_for(100),
                "/closed" => fail_with("control-loss"),
                _ => fail_with("not-cached"),
            };
            Some(Verdict { shield: Some("iad".to_owned()), ..own })
        }),
        build_edge("iad", &["/short"], |url| {
            Some(if matches!(url, "/own" | "/cart") {
                fail_with("private")
            } else {
                survive_for(100)
            })
        }),
    ];
    let build_options = || Options { after_seconds: 10, lists_urls: true, ..Options::default() };
    let report = build_report(&edges, build_options()).await;
    let rows = Vec::from_iter(report.urls.iter().map(|row| (row.survives, row.reason.clone())));
    assert_eq!(
        rows[..4],
        [
            (true, Reason::Shield),
            (true, Reason::Fresh),
            (true, Reason::Fresh),
            (false, Reason::Private)
        ]
    );
    assert_eq!(rows[4], (false, Reason::ControlLoss));
    let alone = build_report(&edges[..1], build_options()).await;
    assert_eq!((alone.share, alone.unchecked_shields), (Some(0.2), vec!["iad".to_owned()]));
}

#[tokio::test]
async fn a_url_survives_if_it_does_at_its_owner_or_behind_that_at_the_shield() {
    let edges = [
        build_edge("fra-1", &["/owned", "/shielded", "/cart"], |_| {
            let owner = Some("fra-2".to_owned());
            Some(Verdict { owner, shield: Some("iad".to_owned()), ..fail_with("evicted") })
        }),
        build_edge("fra-2", &[], |url| {
            Some(if url == "/owned" { survive_for(100) } else { fail_with("private") })
        }),
        build_edge("iad", &[], |url| {
            Some(if url == "/shielded" { survive_for(100) } else { fail_with("not-cached") })
        }),
    ];
    let report = build_report(&edges, Options { lists_urls: true, ..Options::default() }).await;
    let rows = Vec::from_iter(report.urls.iter().map(|row| (row.survives, row.reason.clone())));
    assert_eq!(rows, [(true, Reason::Owner), (true, Reason::Shield), (false, Reason::Private)]);
}

#[tokio::test]
async fn a_shield_does_not_serve_the_parts_that_bypass_the_cache() {
    let edges = [
        build_edge("fra", &["/"], |_| {
            let parts = vec![Part::unserved(5, Reason::Bypass)];
            Some(Verdict { shield: Some("iad".to_owned()), parts, ..fail_with("not-cached") })
        }),
        build_edge("iad", &[], |_| Some(survive_for(100))),
    ];
    assert_eq!(build_report(&edges, Options::default()).await.share, Some(0.75));
}

#[tokio::test]
async fn splits_long_lists_and_names_an_edge_that_omits_verdicts() {
    let paths =
        Vec::from_iter((0..2_001).map(|number| format!("/{number:0width$}", width = number / 4)));
    let paths = Vec::from_iter(paths.iter().map(String::as_str));
    let edges =
        [build_edge("bad", &paths, |_| None), build_edge("fra", &paths, |_| Some(survive_for(60)))];
    let report = build_report(&edges, Options::default()).await;
    assert_eq!((report.edges, report.checked_urls, report.share), (1, 2_001, Some(1.0)));
    assert_eq!(report.unreachable[0].edge, "bad");
}

#[tokio::test]
async fn checks_pages_and_assets_at_the_edge_that_a_front_door_prefers() {
    fn judge_url(url: &str, edge: &str, other: &str) -> Verdict {
        let key = url.trim_end_matches("?fbclid=1");
        let survives =
            url != "/lost.js" && rendezvous_score(edge, key) > rendezvous_score(other, key);
        let assets = ["/site.css", "/lost.js"].map(str::to_owned).into();
        Verdict { survives, is_page: survives, assets, ..survive_for(60) }
    }
    let edges = [
        build_edge("fra-1", &[], |url| Some(judge_url(url, "fra-1", "fra-2"))),
        build_edge("fra-2", &[], |url| Some(judge_url(url, "fra-2", "fra-1"))),
    ];
    let edges = edges.map(|edge| Edge { region: "fra".to_owned(), ..edge });
    let urls = (0..20).map(|page| WeightedUrl {
        url: format!("/{page}?fbclid=1"),
        requests: 1,
        misses: 0,
        errors: 0,
    });
    let urls = Some(UrlList { urls: urls.collect(), requests: 40 });
    let report = build_report(&edges, Options { urls, ..Options::default() }).await;
    assert_eq!((report.share, report.coverage), (Some(1.0), 0.5));
    let missing = report.incomplete_pages.iter().flat_map(|page| page.missing.keys());
    assert_eq!(Vec::from_iter(missing), ["/lost.js"; 20]);
}

#[tokio::test]
async fn a_page_whose_requests_all_fail_is_not_incomplete() {
    let edges = [build_edge("fra", &["/served", "/failing"], |url| {
        let page =
            Verdict { is_page: true, assets: ["/lost.js".to_owned()].into(), ..survive_for(60) };
        Some(match url {
            "/served" => page,
            "/failing" => Verdict { parts: vec![Part::unserved(20, Reason::Query)], ..page },
            _ => fail_with("not-cached"),
        })
    })];
    let report = build_report(&edges, Options::default()).await;
    let incomplete = Vec::from_iter(report.incomplete_pages.iter().map(|page| page.url.as_str()));
    assert_eq!((report.pages.surviving, incomplete), (1, vec!["/served"]));
    let listed = report.pages.list.iter().map(|page| (page.url.as_str(), page.survives));
    assert_eq!(Vec::from_iter(listed), [("/failing", false), ("/served", true)]);
}

#[tokio::test]
async fn one_survey_serves_for_every_length_of_an_outage() {
    let edges = [build_edge("fra", &["/short", "/long"], |url| {
        let assets = vec!["/app.js".to_owned()];
        Some(match url {
            "/short" => Verdict { is_page: true, assets, ..survive_for(60) },
            "/long" => Verdict { is_page: true, assets, ..survive_for(6_000) },
            _ => survive_for(30),
        })
    })];
    let at = |after_seconds| Options { after_seconds, ..Options::default() };
    let findings = survey_edges(&edges, &at(600)).await;
    for (seconds, incomplete) in [(0, &[][..]), (45, &["/long", "/short"]), (600, &["/long"])] {
        let pages = summarize_findings(&findings, &at(seconds)).incomplete_pages;
        assert_eq!(Vec::from_iter(pages.iter().map(|page| &page.url)), incomplete, "{seconds} s");
    }
}

#[test]
fn a_signed_link_is_checked_at_the_edge_of_its_path() {
    let edges = ["fra-1", "fra-2"].map(|name| Edge {
        name: name.to_owned(),
        region: "fra".to_owned(),
        api: (),
    });
    let links = (0..20).map(|viewer| format!("/_signed/ZXhwaXJlcz{viewer}/film/1.ts"));
    let urls = links.chain(["/film/1.ts".to_owned()]).map(|url| WeightedUrl {
        url,
        requests: 1,
        misses: 0,
        errors: 0,
    });
    let keys = steering::Steering::default();
    let parts =
        steering::split_urls(&edges, &UrlList { urls: urls.collect(), requests: 21 }, &keys);
    assert_eq!(parts.iter().map(|part| part.urls.len()).max(), Some(21));
}

#[test]
fn a_last_resort_rule_names_paths_only_if_the_site_has_other_limits() {
    let urls = ["/", "/*", "/dir/", "https://a.example/blog/1?x=/"];
    let options = Options { after_seconds: 86_400, ..Options::default() };
    for (limit, condition) in [(None, ""), (Some(0), "when.path = [\"/\", \"/blog/1\"]\n")] {
        let mut needs = RuleNeeds::default();
        let detail = FixDetail { min_last_resort_seconds: limit, ..FixDetail::default() };
        needs.add_url("/", &detail, options.after_seconds);
        let rule = build_rule(&urls, &needs).unwrap();
        let kinds = r#"when.kind = ["page", "asset"]"#;
        assert_eq!(rule, format!("[[rule]]\n{kinds}\n{condition}last_resort = \"2d\""));
    }
}

#[test]
fn seed_commands_quote_urls_and_stay_on_the_site() {
    let mut options = Options::default();
    let urls = ["/a", r"/$(b)'\;", "/c*", "/\u{1b}"];
    let command = format_seed(&urls, &options).unwrap();
    assert_eq!(
        command.split_once("\n# and 2 more").unwrap().0,
        r#"meridian seed /a '/$(b)'"'\\;""#
    );
    options.sitemap = Some("my map".to_owned());
    assert_eq!(format_seed(&urls, &options).unwrap(), "meridian seed --sitemap 'my map'");
    options.site = Some("shop".to_owned());
    assert_eq!(format_seed(&urls, &options), None);
}

#[test]
fn a_siblings_copy_counts_unless_it_is_personal_or_invalidated() {
    for (may_move, invalidated_at, survives) in
        [(true, None, true), (true, Some(9), true), (true, Some(11), false), (false, None, false)]
    {
        let mut own = fail_with("not-cached");
        own.sharing.siblings = vec!["fra-2".to_owned()];
        own.sharing.invalidated_at = invalidated_at;
        let mut copy = survive_for(60);
        copy.sharing.may_move = may_move;
        copy.sharing.cached_at = Some(10);
        assert_eq!(tiers::combine_verdicts(&own, &mut |_| Some(copy.clone())).survives, survives);
    }
}
