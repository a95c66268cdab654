//! `meridian up URL` is safe in front of an application with a login, without any configuration.
//!
//! Two users and a stranger visit generated [`application`]s, directly and through the CDN. Apart
//! from public copies in an outage, each must see the same. `MERIDIAN_FUZZ_SEED` selects other
//! applications and other orders of the clients.

mod application;
mod visit;

use std::sync::Arc;

use futures_util::future::join_all;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::logins::application::{Application, FRAMEWORKS, serve_applications};
use crate::logins::visit::{Observation, PHASES, Phase, SCRIPT, Visit};

/// Timeouts that a stall of the machine does not reach. They have no effect on caching.
const ORIGIN_SETTINGS: &str = "connect_timeout = '1m'\nqueue_timeout = '1m'";

/// Returns what the clients of each application saw. All are in one phase at a time, because the
/// outage of one would open the breaker for the others.
async fn play_visits(seed: u64, origin: &ScriptedOrigin, url: &str) -> Vec<Visit> {
    let mut rng = StdRng::seed_from_u64(seed);
    let generate = |number| Arc::new(Application::generate(&mut rng, number));
    // Each framework comes with sessions and with API keys: once, or twice at full size.
    let count = choose_size(2, 4) * FRAMEWORKS.len();
    let applications = Vec::from_iter((0..count).map(generate));
    serve_applications(origin, applications.clone());
    let start = |application| Visit::new(application, url, StdRng::from_rng(&mut rng));
    let mut visits = Vec::from_iter(applications.into_iter().map(start));
    for phase in PHASES {
        join_all(visits.iter_mut().map(|visit| visit.play_phase(phase))).await;
    }
    visits
}

/// Whether `seen` is an error, or what the application last sent to the stranger or, with `Vary`,
/// to this very client.
fn is_right_in_outage(seen: &Observation, direct: &[Observation]) -> bool {
    let find_last = |client| {
        let mut earlier = direct.iter().filter(|one| one.phase != Phase::Outage);
        earlier.rfind(|one| one.client == client && one.path == seen.path).unwrap()
    };
    let public = find_last("stranger");
    let own = find_last(seen.client);
    let is_own = own.view == seen.view;
    seen.view.status >= 500
        || public.view == seen.view && (seen.view.status < 400 || is_own && !seen.has_login)
        || is_own && own.varies_by_login
}

#[tokio::test]
async fn clients_see_the_same_through_up_as_directly() {
    let seed = std::env::var("MERIDIAN_FUZZ_SEED").map_or(1, |text| text.parse().unwrap());
    let alone = ScriptedOrigin::start().await;
    let behind = ScriptedOrigin::start().await;
    let cluster = Cluster::with_origin_settings(ORIGIN_SETTINGS, &[&behind.url()]).await;
    let urls = [alone.url(), cluster.file().site];
    let (direct, cached) =
        tokio::join!(play_visits(seed, &alone, &urls[0]), play_visits(seed, &behind, &urls[1]));
    let mut differences = Vec::new();
    for (direct, cached) in direct.iter().zip(&cached) {
        let mut pairs = direct.observations.iter().zip(&cached.observations);
        // Later differences may be mere consequences.
        let first = pairs.find(|(want, got)| match got.phase {
            Phase::Outage => !is_right_in_outage(got, &direct.observations),
            _ => want.view != got.view,
        });
        differences.extend(first.map(|(want, got)| {
            format!("{}\n    {got}\n    instead of {:?}", direct.application, want.view)
        }));
    }
    assert!(differences.is_empty(), "MERIDIAN_FUZZ_SEED={seed}\n{}", differences.join("\n"));

    // A CDN that caches nothing would pass so far.
    for visit in cached.iter().filter(|visit| visit.application.has_cacheable_script()) {
        let is_hit = |one: &Observation| one.cache_status.contains("; hit; ttl=");
        let mut scripts = visit.observations.iter().filter(|one| one.path == SCRIPT);
        assert!(scripts.any(|one| one.has_login && is_hit(one)), "{}", visit.application);
    }
    let mut all = cached.iter().flat_map(|visit| &visit.observations);
    assert!(all.any(|one| one.phase == Phase::Outage && one.view.body == "start();"));
}

/// Browsers send the cookies of every project on `localhost`.
#[tokio::test]
async fn the_sample_site_and_a_directory_are_hits_for_a_browser_with_cookies() {
    let files = tempfile::tempdir().unwrap();
    std::fs::write(files.path().join("index.html"), "page").unwrap();
    for arguments in [&[][..], &[files.path().to_str().unwrap()]] {
        let cluster = Cluster::start(arguments).await;
        let url = format!("{}/", cluster.edge("fra").url);
        Client::get_with(&url, &[("cookie", "project=1")]).await;
        let reply = Client::get_with(&url, &[("cookie", "project=2")]).await;
        assert!(reply.is_hit(), "{arguments:?}: {reply:?}");
        assert_eq!(reply.header("surrogate-control"), None);
    }
}

#[tokio::test]
async fn site_put_drops_what_a_ttl_rule_no_longer_shares() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| ok(seen.header("cookie").unwrap_or("guest").to_owned()));
    origin.script("/version", ok("").header("cache-control", "no-store"));
    let cluster = Cluster::start(&[]).await;
    let file = cluster.home().join("site.toml");
    let edge = cluster.edge("fra");
    // The header shows which version the edge has.
    let put_site = async |version: &str, rule: &str| {
        let mark = format!("[[rule]]\nname = 'mark'\nresponse_set = ['x-version: {version}']");
        std::fs::write(
            &file,
            format!("origin = '{}'\nstore_with_cookies = true\n{mark}\n{rule}", origin.url()),
        )
        .unwrap();
        let report = cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
        eventually("the edge has the site", WAIT_TIMEOUT, async || {
            (edge.get("/version").await.header("x-version") == Some(version)).then_some(())
        })
        .await;
        report
    };
    let format_rule = |path, ttl| format!("[[rule]]\nwhen.path = ['{path}']\nttl = '{ttl}'");
    let changes = [
        ("removed", String::new()),
        ("narrowed", format_rule("/blog/*", "1d")),
        ("zeroed", format_rule("/*", "0s")),
    ];
    let mut leaks = Vec::new();
    for (name, rule) in changes {
        let path = format!("/account/{name}");
        put_site("wide", &format_rule("/*", "1d")).await;
        Client::get_with(&format!("{}{path}", edge.url), &[("cookie", "session=anna")]).await;
        assert_eq!(edge.get(&path).await.text(), "session=anna", "the rule is too wide");
        let report = put_site(name, &rule).await;
        let page = edge.get(&path).await;
        if page.text() != "guest" || report.contains("dropped no cached") {
            leaks.push(format!("{name}: a stranger gets {:?} after: {report}", page.text()));
        }
    }
    assert!(leaks.is_empty(), "{}", leaks.concat());
}
