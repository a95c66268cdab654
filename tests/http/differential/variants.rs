//! A broken variant for each property, which the test must catch.

use serde_json::json;

use crate::differential::case::Case;
use crate::differential::compare::Property;
use crate::differential::report::Report;
use crate::differential::run::run_batch;
use crate::differential::topology::{SINGLE, Topology};

const SEED: usize = 1;
/// A variant plays a few cases at a time, until it is caught.
const BATCH_SIZE: usize = 3;
const MAX_BATCHES: usize = 4;

/// Asserts that `sabotage` causes differences of these kinds.
async fn assert_caught(property: Property, sabotage: fn(&mut Case), kinds: &[&str]) {
    let topology = Topology { shields: usize::from(property == Property::A), ..SINGLE };
    let generated = (0..).map(|number| Case { topology, ..Case::generate(SEED, number) });
    let mut suitable = generated.filter(|case| {
        let has_subject =
            if property == Property::C { case.change.is_some() } else { case.edit.is_some() };
        has_subject && !case.uses("/default")
    });
    let mut report = Report::new(SEED);
    let mut missing = kinds.to_vec();
    for _ in 0..MAX_BATCHES {
        let cases = Vec::from_iter(suitable.by_ref().take(BATCH_SIZE));
        run_batch(&cases, &[property], sabotage, &mut report).await;
        missing.retain(|kind| !report.list_kinds().iter().any(|one| one.starts_with(kind)));
        if missing.is_empty() {
            break;
        }
    }
    assert!(missing.is_empty(), "no {missing:?} in {report}");
}

#[tokio::test]
async fn catches_an_edge_that_caches_nothing() {
    let bypass = |case: &mut Case| case.site.parts.push(json!({ "rule": { "bypass": true } }));
    assert_caught(Property::Control, bypass, &["Control: origin gets more requests"]).await;
}

#[tokio::test]
async fn catches_a_cluster_that_changes_headers_and_loses_purges() {
    let sabotage = |case: &mut Case| {
        let rule = json!({ "request_set": ["X-Hop: 1"], "response_set": ["X-App: hop"] });
        case.site.parts.push(json!({ "rule": rule }));
        case.script.purges.clear();
    };
    let kinds = ["A: origin header x-hop", "A: header x-app", "A: body version"];
    assert_caught(Property::A, sabotage, &kinds).await;
}

#[tokio::test]
async fn catches_a_header_rule_that_does_more() {
    let sabotage = |case: &mut Case| {
        case.site.parts.push(json!({ "rule": { "response_set": ["Extra: 1"] } }));
        case.script.purges.clear();
    };
    assert_caught(Property::B, sabotage, &["B: header extra", "B: body version"]).await;
}

/// Only the cold edge gets this part of the change, so the warm one keeps the old content.
#[tokio::test]
async fn catches_content_that_survives_a_change() {
    let sabotage = |case: &mut Case| {
        case.site.parts.push(json!({ "rule": { "request_set": ["X-Tenant: new"] } }));
    };
    assert_caught(Property::C, sabotage, &["C: body tenant"]).await;
}

#[tokio::test]
async fn catches_a_path_that_ignores_conditions_and_ranges() {
    let sabotage = |case: &mut Case| {
        for step in &mut case.script.steps {
            step.request.headers.retain(|(name, _)| !name.starts_with("if-") && *name != "range");
        }
    };
    assert_caught(Property::D, sabotage, &["D: status"]).await;
}
