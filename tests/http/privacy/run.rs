//! Runs generated cases in batches, each with its own nodes, and judges them.

use std::collections::HashMap;
use std::ops::Range;

use futures_util::{StreamExt, stream};

use crate::privacy::case::Case;
use crate::privacy::generate::cases::generate_case;
use crate::privacy::generate::sites::generate_site;
use crate::privacy::history::History;
use crate::privacy::history::Phase;
use crate::privacy::nodes::Nodes;
use crate::privacy::oracle::disk::{self, Trace};
use crate::privacy::oracle::judge;
use crate::privacy::player::{Layer, Player};
use crate::privacy::report::Report;
use crate::privacy::site::Site;
use crate::privacy::world::World;

/// The first sites have few cases, so that a short run meets many rules. Later ones have more,
/// because it takes long to start the process of a function.
const FIRST_SITES: u64 = 300;
const CASES_OF_FIRST_SITES: u64 = 8;
const CASES_OF_LATER_SITES: u64 = 32;
/// Sites of one edge process. More would make each request for its metrics slow.
const SITES_PER_EDGE: usize = 50;
/// Sites that get requests at the same time.
const CONCURRENT_SITES: usize = 12;
/// An edge uses one core, and a batch also waits for restarts and for the frozen shield.
const CONCURRENT_BATCHES: usize = 3;
/// While something is missing from the report, a run goes on with at most this many cases at a time.
const EXTRA_CASES: u64 = 200;
const MAX_EXTRA_BATCHES: u64 = 30;
/// Ends the search for cases that a variant wants, but the generator never makes.
const MAX_SITES: u64 = 20_000;

/// What a broken variant changes. The oracle still judges by the original site.
#[derive(Clone, Copy)]
pub(super) struct Sabotage {
    pub(super) change_site: fn(&mut Site),
    /// Applies to the peer alone, after `change_site`.
    pub(super) change_peer: fn(&mut Site),
    pub(super) layer: Layer,
    /// Whether a case can show the fault. The others are not run.
    pub(super) is_relevant: fn(&Site, &Case) -> bool,
}

impl Sabotage {
    pub(super) const NONE: Self = Self {
        change_site: |_| {},
        change_peer: |_| {},
        layer: |_, _, _| {},
        is_relevant: |_, _| true,
    };
}

struct Scenario {
    site: Site,
    /// `site` as the nodes get it.
    deployed: Site,
    cases: Vec<Case>,
}

impl Scenario {
    /// Returns `None` if there are no cases.
    fn new(site: Site, cases: Vec<Case>, sabotage: Sabotage) -> Option<Self> {
        if cases.is_empty() {
            return None;
        }
        let mut deployed = site.clone();
        (sabotage.change_site)(&mut deployed);
        Some(Self { site, deployed, cases })
    }
}

/// What a set of nodes has left behind.
struct Batch<'s> {
    scenarios: &'s [Scenario],
    world: World,
    traces: HashMap<u64, Vec<Trace>>,
    outcomes: Vec<&'static str>,
}

pub(super) fn read_setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

pub(super) fn create_report() -> Report {
    let lists_all = std::env::var_os("MERIDIAN_FUZZ_LIST").is_some();
    Report::new(read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1), lists_all)
}

/// Runs `cases` of the relevant cases, and more until the report is complete.
pub(super) async fn run_until(
    cases: u64,
    sabotage: Sabotage,
    report: &mut Report,
    is_complete: impl Fn(&Report) -> bool,
) {
    let seed = report.seed;
    run_scenarios(&generate_scenarios(seed, 0..cases, sabotage), sabotage, report).await;
    let extra = cases.min(EXTRA_CASES);
    for start in (0..MAX_EXTRA_BATCHES).map(|batch| cases + batch * extra) {
        if is_complete(report) {
            break;
        }
        let scenarios = generate_scenarios(seed, start..start + extra, sabotage);
        run_scenarios(&scenarios, sabotage, report).await;
    }
}

/// Runs the cases with these numbers, if they are relevant.
pub(super) async fn replay_cases(numbers: &[u64], sabotage: Sabotage, report: &mut Report) {
    let Some(&last) = numbers.iter().max() else { return };
    let mut scenarios = Vec::new();
    for number in (0..).take_while(|site| list_cases(*site).start <= last) {
        let own = Vec::from_iter(list_cases(number).filter(|case| numbers.contains(case)));
        if own.is_empty() {
            continue;
        }
        let site = generate_site(report.seed, number, list_cases(number));
        let cases = own.into_iter().map(|case| generate_case(report.seed, &site, case));
        let cases = cases.filter(|case| (sabotage.is_relevant)(&site, case)).collect();
        scenarios.extend(Scenario::new(site, cases, sabotage));
    }
    run_scenarios(&scenarios, sabotage, report).await;
}

/// The numbers of the cases of a site.
fn list_cases(site: u64) -> Range<u64> {
    let start = |site: u64| {
        site.min(FIRST_SITES) * CASES_OF_FIRST_SITES
            + site.saturating_sub(FIRST_SITES) * CASES_OF_LATER_SITES
    };
    start(site)..start(site + 1)
}

/// Generates this range of the relevant cases, with their sites.
fn generate_scenarios(seed: u64, range: Range<u64>, sabotage: Sabotage) -> Vec<Scenario> {
    let mut scenarios = Vec::new();
    let mut relevant = 0;
    for number in 0..MAX_SITES {
        if relevant >= range.end {
            break;
        }
        let site = generate_site(seed, number, list_cases(number));
        let mut cases = Vec::new();
        for case in site.cases.clone().map(|case| generate_case(seed, &site, case)) {
            if !(sabotage.is_relevant)(&site, &case) {
                continue;
            }
            if range.contains(&relevant) {
                cases.push(case);
            }
            relevant += 1;
        }
        scenarios.extend(Scenario::new(site, cases, sabotage));
    }
    assert!(relevant >= range.end, "only {relevant} cases are relevant");
    scenarios
}

async fn run_scenarios(scenarios: &[Scenario], sabotage: Sabotage, report: &mut Report) {
    let groups = scenarios.chunk_by(|one, next| one.deployed.tiers == next.deployed.tiers);
    let batches = stream::iter(groups.flat_map(|group| group.chunks(SITES_PER_EDGE)))
        .map(|batch| play_batch(batch, sabotage));
    let mut batches = batches.buffered(CONCURRENT_BATCHES);
    while let Some(batch) = batches.next().await {
        judge_batch(batch, report);
    }
}

async fn play_batch(scenarios: &[Scenario], sabotage: Sabotage) -> Batch<'_> {
    let deployed: Vec<Site> = scenarios.iter().map(|one| one.deployed.clone()).collect();
    let mut at_peer = deployed.clone();
    at_peer.iter_mut().for_each(sabotage.change_peer);
    let world = World::default();
    let mut nodes = Nodes::start(&deployed, &at_peer, &world).await;
    let play_phase = async |addresses, phase, is_wanted: fn(&Site) -> bool| {
        let play_scenario = async |Scenario { site, cases, .. }: &Scenario| {
            let mut player = Player::new(world.clone(), addresses, phase, sabotage.layer, site);
            for case in cases {
                let steps = if phase == Phase::Normal { &case.steps } else { &case.epilogue };
                player.play_steps(case.number, steps).await;
                if let Some(seeding) = case.seeding.as_ref().filter(|_| phase == Phase::Normal) {
                    player.play_seeding(seeding).await;
                }
            }
        };
        let wanted = scenarios.iter().filter(|one| is_wanted(&one.deployed));
        stream::iter(wanted).for_each_concurrent(CONCURRENT_SITES, &play_scenario).await;
    };
    play_phase(nodes.addresses(), Phase::Normal, |_| true).await;
    let traces = disk::scan_files(&nodes.restart_edges().await);
    play_phase(nodes.addresses(), Phase::Restarted, |site| site.disk).await;
    nodes.lose_tier().await;
    play_phase(nodes.addresses(), Phase::TierLost, |site| site.shielded && !site.disk).await;
    Batch { outcomes: nodes.finish().await, scenarios, world, traces }
}

fn judge_batch(batch: Batch<'_>, report: &mut Report) {
    batch.outcomes.into_iter().for_each(|outcome| report.count(outcome));
    for Scenario { site, cases, .. } in batch.scenarios {
        let histories = Vec::from_iter(cases.iter().map(|case| {
            batch.world.with_case(case.number, |state| std::mem::take(&mut state.history))
        }));
        let denied = histories.iter().filter(|history| history.has_denial());
        let folders = Vec::from_iter(denied.flat_map(History::list_folders).map(str::to_owned));
        for (case @ Case { number, .. }, mut history) in cases.iter().zip(histories) {
            let is_denied = history.list_folders().any(|own| folders.iter().any(|one| one == own));
            history.has_refusal_in_folder = is_denied;
            let mut verdict = judge(site, &history);
            let traces = batch.traces.get(number).map(Vec::as_slice).unwrap_or_default();
            disk::check(site, &history, traces, &mut verdict);
            report.add_case(site, case, &history, verdict);
        }
    }
}
