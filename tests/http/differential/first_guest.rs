//! Property A for assets that only clients with cookies request: one node fetches each as a guest,
//! with the same request as a single edge.

use meridian_tests::size::choose_size;

use crate::differential::case::Case;
use crate::differential::compare::Property;
use crate::differential::report::{GUEST_OUTCOME, Report};
use crate::differential::run::run_batch;
use crate::differential::script::Round;
use crate::differential::topology::TOPOLOGIES;

fn add_sessions(mut case: Case) -> Case {
    case.script.page = case.script.page.into_asset();
    // The refresh of an expired response ends a comparison.
    case.script.steps.retain(|step| step.round <= Round::Purged);
    for step in &mut case.script.steps {
        if !step.request.has_header("cookie") {
            step.request.headers.push(("cookie", "session=anna".to_owned()));
        }
    }
    case
}

#[tokio::test]
async fn a_cluster_is_the_first_guest_like_one_edge() {
    let seed = super::read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1);
    let mut generated = (0..).map(|number| Case::generate(seed, number)).filter(|case| {
        let page = &case.script.page;
        page.path.ends_with(".css") && case.change.is_none() && !case.uses("/default")
    });
    let mut report = Report::new(seed);
    for topology in TOPOLOGIES.into_iter().filter(|topology| topology.has_parents()) {
        let cases = generated.by_ref().take(choose_size(1, 4));
        let cases = Vec::from_iter(cases.map(|case| add_sessions(Case { topology, ..case })));
        run_batch(&cases, &[Property::A], |_| {}, &mut report).await;
    }
    assert!(report.list_kinds().is_empty(), "{report}");
    assert!(report.has_occurred(GUEST_OUTCOME.0), "{report}");
    println!("{report}");
}
