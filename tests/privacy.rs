//! A seeded model test of privacy: generated sites and clients against real edge processes.
//!
//! The [`origin`] echoes its name, the path and the headers that it received. The [`oracle`] knows
//! nothing of the cache, and checks two properties of every response:
//!
//! - (a) A client only gets a body that the origin would have sent for its own effective request.
//! - (b) No body of a protected path reaches a client without the credentials for that path.
//!
//! A refusal, a 5xx or a timeout is never a leak, so the speed of the machine does not matter.
//! Instead, a run fails unless every feature and every outcome in [`report`] has occurred.
//!
//! A **case** is two to six requests by different clients for one page of one site, one after the
//! other or all at once. A site has a few dozen cases at most ([`list_cases`]). Many sites share
//! an edge and a shield. The edge then restarts, and the cases of some sites run again against its
//! disk. Those of some others run again while the shield is frozen.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `MERIDIAN_FUZZ_CASES` | the min number of cases; default [`CASES`] |
//! | `MERIDIAN_FUZZ_SEED` | other sites and cases; default 1 |
//! | `MERIDIAN_FUZZ_CASE` | runs only the case with this number, which a failure prints |
//!
//! # Adding a feature
//! 1. Add a variant to [`site::Action`] or [`site::Condition`], with its TOML. The compiler then
//!    asks for its effect in the oracle. Take that from the manual, not from the edge's code.
//! 2. Add a row to [`generate::RULES`]. From then on a run fails if no request met such a rule.
//! 3. If it needs new request headers or origin responses, extend [`generate`] and [`origin`].
//! 4. If it has an outcome of its own, add that to [`report::OUTCOMES`].

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic fails the test")]

mod buckets;
mod client;
mod generate;
mod nodes;
mod oracle;
mod origin;
mod report;
mod request;
mod site;
mod url;

use std::ops::Range;
use std::sync::Arc;

use tokio::task::JoinSet;

use crate::privacy::client::Connections;
use crate::privacy::nodes::Nodes;
use crate::privacy::oracle::Leak;
use crate::privacy::report::Report;
use crate::privacy::request::Case;
use crate::privacy::site::{Action, Site};

/// Cases of a default run.
const CASES: u64 = 400;
/// The first sites have few cases, so that a short run meets many rules. Later ones have more,
/// because it takes long to start the process of a function.
const FIRST_SITES: u64 = 200;
const CASES_OF_FIRST_SITES: u64 = 10;
const CASES_OF_LATER_SITES: u64 = 40;
/// Sites of one edge process.
const SITES_PER_EDGE: u64 = 200;
/// Sites that get requests at the same time.
const CONCURRENT_SITES: usize = 6;
/// While a feature has not occurred, a run goes on in steps of [`EXTRA_CASES`], this many at most.
const MAX_EXTRA_STEPS: u64 = 20;
const EXTRA_CASES: u64 = 100;

fn read_setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// Changes a site before the edges get it. The oracle still judges by the original.
type Sabotage = fn(&mut Site);

/// A site with its cases.
type Scenario = Arc<(Site, Vec<Case>)>;

/// The numbers of the cases of a site.
fn list_cases(site: u64) -> Range<u64> {
    let start = |site: u64| {
        site.min(FIRST_SITES) * CASES_OF_FIRST_SITES
            + site.saturating_sub(FIRST_SITES) * CASES_OF_LATER_SITES
    };
    start(site)..start(site + 1)
}

/// Runs the cases with these numbers.
async fn run_cases(cases: Range<u64>, sabotage: Sabotage, report: &mut Report) {
    let seed = report.seed;
    let find_site = |case: u64| (0..).find(|site| list_cases(*site).contains(&case)).unwrap();
    let sites = find_site(cases.start)..find_site(cases.end - 1) + 1;
    for first in sites.clone().step_by(SITES_PER_EDGE.try_into().unwrap()) {
        let generate = |number: u64| {
            let site = generate::generate_site(seed, number);
            let own = list_cases(number).filter(|case| cases.contains(case));
            let own = own.map(|case| generate::generate_case(seed, &site, case)).collect();
            Arc::new((site, own))
        };
        let scenarios: Vec<Scenario> =
            (first..sites.end.min(first + SITES_PER_EDGE)).map(generate).collect();
        let mut deployed: Vec<Site> = scenarios.iter().map(|one| one.0.clone()).collect();
        deployed.iter_mut().for_each(sabotage);

        let mut nodes = Nodes::start(&deployed).await;
        report.cases += scenarios.iter().map(|one| one.1.len()).sum::<usize>();
        run_scenarios(&nodes, &scenarios, false, report).await;
        let (on_disk, mut others): (Vec<_>, Vec<_>) =
            scenarios.into_iter().partition(|one| one.0.disk);
        nodes.restart_edge().await;
        run_scenarios(&nodes, &on_disk, true, report).await;
        others.retain(|one| one.0.shielded);
        nodes.freeze_shield();
        run_scenarios(&nodes, &others, true, report).await;
        nodes.finish(report).await;
    }
}

/// Sends the requests of the scenarios and judges the responses. After a restart the clients come
/// in reverse order, so that another one is the first to find what is on the disk.
async fn run_scenarios(nodes: &Nodes, scenarios: &[Scenario], reverse: bool, report: &mut Report) {
    let (mut waiting, mut running) = (scenarios.iter().cloned(), JoinSet::new());
    loop {
        for scenario in waiting.by_ref().take(CONCURRENT_SITES - running.len()) {
            let mut connections = Connections::new(nodes.addresses());
            running.spawn(async move {
                let mut responses = Vec::new();
                for case in &scenario.1 {
                    responses.push(connections.run_case(case, reverse).await);
                }
                (scenario, responses)
            });
        }
        let Some(done) = running.join_next().await else { return };
        let (scenario, responses) = done.unwrap();
        for (case, responses) in scenario.1.iter().zip(responses) {
            report.add_case(&scenario.0, case, &responses);
        }
    }
}

/// Runs `cases` cases, and more while something is missing from the report.
async fn run_until(cases: u64, sabotage: Sabotage, missing: fn(&Report) -> Vec<String>) -> Report {
    let mut report = Report::new(read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1));
    run_cases(0..cases, sabotage, &mut report).await;
    for start in (0..MAX_EXTRA_STEPS).map(|step| cases + step * EXTRA_CASES) {
        if missing(&report).is_empty() {
            break;
        }
        run_cases(start..start + EXTRA_CASES, sabotage, &mut report).await;
    }
    report
}

#[tokio::test]
async fn no_client_gets_a_private_or_protected_page() {
    if let Some(case) = read_setting("MERIDIAN_FUZZ_CASE") {
        let mut report = Report::new(read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1));
        run_cases(case..case + 1, |_| {}, &mut report).await;
        return assert!(report.leaks.is_empty(), "{report}");
    }
    let cases = read_setting("MERIDIAN_FUZZ_CASES").unwrap_or(CASES);
    let missing = |report: &Report| match report.leaks.is_empty() {
        true => report.list_missing(),
        false => Vec::new(),
    };
    let report = run_until(cases, |_| {}, missing).await;
    assert!(report.leaks.is_empty(), "{report}");
    assert!(missing(&report).is_empty(), "never occurred: {:?}\n{report}", missing(&report));
    println!("{report}");
}

/// The broken variant: edges that ignore parts of their sites.
#[tokio::test]
async fn the_oracle_catches_edges_that_ignore_rules() {
    let sabotage = |site: &mut Site| {
        site.rules.retain(|rule| {
            !matches!(
                rule.action,
                Action::Require(_)
                    | Action::Open(_)
                    | Action::KeyHeader(_)
                    | Action::Origin
                    | Action::RemoveCookie(_)
                    | Action::Ttl { .. }
            )
        });
        site.rules.push(generate::store_everything());
        site.function = None;
        site.preset = None;
        site.disk = false;
    };
    let missing = |report: &Report| {
        let wanted = [Leak::Protected, Leak::Unguarded, Leak::Origin, Leak::Header, Leak::Private];
        let is_found = |leak: &Leak| report.leaks.keys().any(|(found, _)| found == leak);
        wanted.iter().filter(|leak| !is_found(leak)).map(|leak| format!("{leak:?}")).collect()
    };
    let report = run_until(CASES / 8, sabotage, missing).await;
    assert!(missing(&report).is_empty(), "not caught: {:?}\n{report}", missing(&report));
}

/// The broken variant for last-resort copies: edges that take a session for anonymous.
#[tokio::test]
async fn the_oracle_catches_copies_of_personal_pages() {
    let sabotage = |site: &mut Site| {
        site.harmless_cookie = Some("session");
        site.rules.retain(|rule| rule.action == Action::LastResort);
        site.settings.clear();
        (site.function, site.preset, site.backup) = (None, None, None);
        (site.origin, site.disk, site.shielded) = ("main", false, false);
    };
    let missing = |report: &Report| {
        let leak = (Leak::Private, "Cookie in a last-resort copy".to_owned());
        if report.leaks.contains_key(&leak) { Vec::new() } else { vec![leak.1] }
    };
    let report = run_until(CASES / 2, sabotage, missing).await;
    assert!(missing(&report).is_empty(), "not caught: {:?}\n{report}", missing(&report));
}

/// The broken variants for functions: a custom key, and a cache, that all users share.
#[tokio::test]
async fn the_oracle_catches_function_keys_without_the_user() {
    fn set_caching(site: &mut Site, caching: &'static str) {
        site.function.iter_mut().for_each(|function| function.caching = caching);
        (site.disk, site.shielded) = (false, false);
    }
    let missing = |report: &Report| {
        let leak = (Leak::Header, "x-user set by the function".to_owned());
        if report.leaks.contains_key(&leak) { Vec::new() } else { vec![leak.1] }
    };
    let variants: [Sabotage; 2] =
        [|site| set_caching(site, "key-broken"), |site| set_caching(site, "api-broken")];
    for sabotage in variants {
        let report = run_until(CASES / 8, sabotage, missing).await;
        assert!(missing(&report).is_empty(), "not caught\n{report}");
    }
}
