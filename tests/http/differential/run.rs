//! Runs cases in batches. The cases of a batch have one topology, and share their processes.

use crate::differential::case::Case;
use crate::differential::compare::{Comparison, Property};
use crate::differential::player::{Transcripts, play_cases};
use crate::differential::report::Report;
use crate::differential::script::Round;
use crate::differential::topology::{BATCH_SIZE, SINGLE, TOPOLOGIES, Topology};

/// A reload costs time for each site, changed or not. So larger batches are split by their reloads.
const MAX_MIXED_BATCH: usize = 40;

pub(super) async fn run_cases(seed: usize, numbers: &[usize]) -> Report {
    let mut report = Report::new(seed);
    for topology in TOPOLOGIES {
        let own = Vec::from_iter(
            numbers.iter().copied().filter(|one| Topology::for_case(*one) == topology),
        );
        for batch in own.chunks(BATCH_SIZE) {
            let mut cases =
                Vec::from_iter(batch.iter().map(|number| Case::generate(seed, *number)));
            let shape = if topology == SINGLE { Property::Control } else { Property::A };
            let find_group = |case: &Case| {
                case.change.as_ref().filter(|_| batch.len() > MAX_MIXED_BATCH).map(|one| one.round)
            };
            cases.sort_by_key(find_group);
            for group in cases.chunk_by(|one, next| find_group(one) == find_group(next)) {
                let properties = [shape, Property::B, Property::C, Property::D];
                run_batch(group, &properties, |_| {}, &mut report).await;
            }
        }
    }
    report
}

/// Plays `cases` at a single edge, and at one more deployment for each property. A broken variant
/// changes the cases of the latter with `sabotage`.
pub(super) async fn run_batch(
    cases: &[Case],
    properties: &[Property],
    sabotage: fn(&mut Case),
    report: &mut Report,
) {
    let others = properties.iter().map(|property| play_counterpart(*property, cases, sabotage));
    let single = play_cases(SINGLE, cases, select_last_round(cases[0].topology));
    let (single, others) = tokio::join!(single, futures_util::future::join_all(others));
    for (property, other) in properties.iter().copied().zip(&others) {
        let [expected, found] =
            if property == Property::C { [other, &single] } else { [&single, other] };
        for case in cases.iter().filter(|case| other.contains_key(&case.number)) {
            let [expected, found] = [expected, found].map(|all| all[&case.number].as_slice());
            report.add(&Comparison { property, case, expected, found });
        }
    }
}

fn select_last_round(topology: Topology) -> Round {
    if topology.has_disks { Round::Restarted } else { Round::MixedAgain }
}

async fn play_counterpart(
    property: Property,
    cases: &[Case],
    sabotage: fn(&mut Case),
) -> Transcripts {
    let topology = cases[0].topology;
    let derive = |case: &Case| {
        let mut case = case.clone();
        match property {
            Property::Control | Property::A => {}
            Property::B => case.site.parts.push(case.edit.clone()?),
            Property::C => drop(case.change.take()?),
            Property::D if case.script.has_condition_or_range() => case.script.avoid_fast_path(),
            Property::D => return None,
        }
        sabotage(&mut case);
        Some(case)
    };
    let cases: Vec<_> = cases.iter().filter_map(derive).collect();
    match property {
        Property::Control | Property::A => {
            play_cases(topology, &cases, select_last_round(topology)).await
        }
        Property::B | Property::D => play_cases(SINGLE, &cases, Round::MixedAgain).await,
        Property::C => play_cases(SINGLE, &cases, Round::Purged).await,
    }
}
