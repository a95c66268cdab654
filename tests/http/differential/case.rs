//! A site, a change of it, a rule for clients' headers, and a script: all from a seed and a number.

use serde_json::Value;

use crate::differential::dice::Dice;
use crate::differential::samples::{Class, SAMPLES};
use crate::differential::script::{Round, Script};
use crate::differential::site::{Site, add_condition};
use crate::differential::topology::{BATCH_SIZE, TOPOLOGIES, Topology};

/// Most changes are of the classes that must drop cached responses.
const CLASSES: [Class; 10] = [
    Class::Content,
    Class::Content,
    Class::Content,
    Class::Audience,
    Class::Audience,
    Class::Members,
    Class::Members,
    Class::Retained,
    Class::ClientHeaders,
    Class::None,
];

#[derive(Debug, Clone)]
pub(super) struct Case {
    pub(super) number: usize,
    pub(super) topology: Topology,
    /// The site after its change.
    pub(super) site: Site,
    pub(super) change: Option<Change>,
    /// The sample that property B adds.
    pub(super) edit: Option<Value>,
    pub(super) script: Script,
}

#[derive(Debug, Clone)]
pub(super) struct Change {
    pub(super) class: Class,
    pub(super) sample: Value,
    /// Differs from the case's site in `sample`.
    pub(super) other: Site,
    /// When `other` applies. In [`Round::Changed`], it gets a purge before the site changes back.
    pub(super) round: Round,
}

impl Case {
    pub(super) fn generate(seed: usize, number: usize) -> Self {
        let dice = &mut Dice::new(seed, number);
        let is_first_of_batch = (number / TOPOLOGIES.len()).is_multiple_of(BATCH_SIZE);
        // Each sample has its turn, so that a short run meets them all.
        let samples = SAMPLES.list_all();
        let cycle = count_cases_per_cycle();
        let second = (number + number / cycle + seed % cycle) % cycle + samples.len() - cycle;
        let mut site = Site::new(number, is_first_of_batch);
        for index in [number % cycle, second] {
            site = add_sample(dice, &site, samples[index]);
        }
        for _ in 0..dice.pick(&[0, 0, 1, 2, 3]) {
            let sample = dice.pick(&samples);
            site = add_sample(dice, &site, sample);
        }
        let change = dice.chance(0.6).then(|| generate_change(dice, &mut site));
        let edit = change.is_none().then(|| dice.pick(&SAMPLES.classes[&Class::ClientHeaders]));
        let edit = edit.filter(|edit| {
            edit.get("changes").is_some() && site.with_part(edit.clone()).check().is_ok()
        });
        dice.add_hints(&site.to_string());
        for sample in change.iter().map(|change| &change.sample).chain(&edit) {
            dice.add_hints(&sample.to_string());
        }
        let mut script = Script::generate(dice, &site);
        // A host that returns shares what other hosts have cached meanwhile, so they cache nothing.
        if change.iter().any(|one| one.round == Round::Changed && one.sample.get("hosts").is_some())
        {
            let steps = script.steps.iter_mut().filter(|step| step.round == Round::Changed);
            steps.for_each(|step| step.request.method = "OPTIONS");
        }
        Self { number, topology: Topology::for_case(number), site, change, edit, script }
    }

    pub(super) fn select_site(&self, round: Round) -> &Site {
        let change = self.change.as_ref().filter(|change| change.round == round);
        change.map_or(&self.site, |change| &change.other)
    }

    /// Whether a version of the site has a value for this JSON pointer.
    pub(super) fn uses(&self, pointer: &str) -> bool {
        let others = self.change.iter().map(|change| &change.other);
        others.chain([&self.site]).any(|site| site.find(pointer).is_some())
    }
}

/// The number of consecutive cases that draw every sample.
pub(super) fn count_cases_per_cycle() -> usize {
    SAMPLES.list_all().len().div_ceil(2)
}

/// Adds `sample` with a random condition, or without one, or not at all: the first that is valid.
fn add_sample(dice: &mut Dice, site: &Site, sample: &Value) -> Site {
    let key = dice.pick(&["when", "when", "unless"]);
    let conditional =
        dice.chance(0.5).then(|| add_condition(sample, key, &dice.pick(&SAMPLES.conditions)));
    let mut sites =
        conditional.into_iter().chain([sample.clone()]).map(|part| site.with_part(part));
    sites.find(|site| site.check().is_ok()).unwrap_or_else(|| site.clone())
}

/// Adds a sample, removes it, or changes its condition or position.
fn generate_change(dice: &mut Dice, site: &mut Site) -> Change {
    let class = dice.pick(&CLASSES);
    let sample = dice.pick(&SAMPLES.classes[&class]);
    let mut other = add_sample(dice, site, &sample);
    // In front, a rule moves all others.
    if sample.as_object().unwrap().keys().eq(["rule"])
        && other != *site
        && other.parts.len().is_multiple_of(2)
    {
        let mut moved = other.clone();
        moved.parts.rotate_right(1);
        if moved.check().is_ok() {
            other = moved;
        }
    }
    if sample.get("rule").is_some() && dice.chance(0.2) {
        *site = add_sample(dice, site, &sample);
    }
    if dice.chance(0.5) {
        std::mem::swap(site, &mut other);
    }
    let is_undone = dice.chance(if class == Class::Members { 0.6 } else { 0.2 });
    Change { class, sample, other, round: if is_undone { Round::Changed } else { Round::Cold } }
}
