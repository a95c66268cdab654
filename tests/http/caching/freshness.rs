//! Tables of responses, and whether a second request reuses them.
//!
//! Checks each row in both profiles; the tables name the section of the standard. A row is
//! `required` if the standard says MUST, and `optimal` if it allows what a good cache does.

mod age;
mod cdn_cache_control;
mod expires;
mod heuristic;
mod stale_while_revalidate;
mod updates;
mod vary_syntax;

use std::fmt;

use meridian_config::edge::Profile;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Script, ScriptedOrigin, ok};

/// Strength of a requirement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    Required,
    Optimal,
}

/// The expected answer to a second request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Second {
    /// The stored response, without waiting for the origin.
    Reused,
    /// A new answer from the origin.
    Asked,
}

/// A response, and the expectation.
pub(crate) type Row = (Demand, &'static [(&'static str, &'static str)], Second);

/// Checks all rows in both profiles, and reports all failures.
pub(crate) async fn all_hold(rows: &[Row]) {
    for profile in [Profile::Rfc, Profile::Cdn] {
        let answers = rows.iter().map(|(demand, fields, second)| {
            let answer = fields.iter().fold(ok("body"), |answer, (n, v)| answer.header(n, v));
            (format!("{demand:?}: {fields:?}"), answer, *second)
        });
        hold(profile, answers.collect()).await;
    }
}

/// Checks responses with more than header fields, in one profile.
pub(crate) async fn hold(profile: Profile, rows: Vec<(impl fmt::Display, Script, Second)>) {
    let broken = broken(profile, rows).await;
    assert!(broken.is_empty(), "profile {profile:?}:\n{}", broken.join("\n"));
}

async fn broken(profile: Profile, rows: Vec<(impl fmt::Display, Script, Second)>) -> Vec<String> {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site.iter_mut().for_each(|site| site.profile = profile)
    })
    .await;
    let mut broken = Vec::new();
    for (index, (what, answer, want)) in rows.into_iter().enumerate() {
        let path = format!("/{index}");
        origin.script(&path, answer);
        edge.get(&path).await;
        let second = edge.get(&path).await;
        // A stale response may be reused during a background fetch.
        let found =
            if second.cache_status().contains("; hit") { Second::Reused } else { Second::Asked };
        assert!(found == Second::Reused || origin.count(&path) == 2, "{what}: nobody was asked");
        if found != want {
            broken.push(format!("{what} is {found:?}, not {want:?}: {}", second.cache_status()));
        }
    }
    broken
}

#[tokio::test]
async fn reports_failing_rows() {
    let fresh = |body: &'static str| ok(body).header("cache-control", "max-age=60");
    let rows = vec![
        ("so", fresh("a"), Second::Reused),
        ("not so", fresh("b"), Second::Asked),
        ("nor so", ok("c"), Second::Reused),
    ];
    let reported = broken(Profile::Rfc, rows).await;
    assert_eq!(reported.len(), 2, "{reported:?}");
    assert!(reported[0].starts_with("not so is Reused, not Asked"), "{reported:?}");
    assert!(reported[1].starts_with("nor so is Asked, not Reused"), "{reported:?}");
}
