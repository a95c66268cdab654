//! Clusters and steps, and how a seed selects them.

use std::iter::repeat_with;

use meridian_tests::size::choose_size;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

/// Max running edges of a tier.
const MAX_EDGES: usize = 4;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Case {
    #[serde(flatten)]
    pub(super) setup: Setup,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Setup {
    pub(super) edges: usize,
    pub(super) shields: usize,
    /// The shields are members of the edges' region cache.
    pub(super) has_local_shields: bool,
    pub(super) has_disks: bool,
    /// The memory caches are small, and other responses fill them before the outage.
    pub(super) has_full_memory: bool,
    /// The site starts in the edges' files, as under Helm, and not in the control plane.
    pub(super) has_site_in_file: bool,
    /// The site has six groups of pages, and not four.
    pub(super) has_many_pages: bool,
}

/// An edge: its region, and its number there from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Id {
    Edge(usize),
    Shield(usize),
    /// In a region of its own, so it has only the shields.
    Remote(usize),
}

/// All pages are cached before the first step, and the origin then answers 500. A number is a group
/// of pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// From now on, the origin refuses connections.
    StopOrigin,
    /// Starts a new edge, or a stopped one with its disk.
    Start(Id),
    Stop(Id),
    StopDuringPurge(Id, usize),
    Drain(Id),
    Undrain(Id),
    /// A download keeps the old process running.
    Upgrade(Id),
    /// The replica loses its data, and gets a backup.
    Restore,
    RaiseLastResort,
    /// Adds a rule against a `User-Agent`, or removes it.
    ToggleBotRule,
    /// Adds the manual's maintenance rule, and removes it.
    ShowMaintenance,
    /// Changes the requests to the origin for paths that no page has.
    ChangeOtherPaths,
    Purge(usize),
    SoftPurge,
    /// The origin refuses the expired pages of a group, once each, to a client of this edge.
    Withdraw(Id, usize),
    /// A client of this edge deletes the same pages. Their copies at other edges have expired.
    Delete(Id, usize),
    /// Successful POSTs that invalidate more URLs than `purge.max_selectors`.
    FloodWithPosts(Id),
    /// Requests all pages.
    Visit(Id),
}

impl Setup {
    pub(super) fn count_groups(self) -> usize {
        if self.has_many_pages { 6 } else { 4 }
    }

    pub(super) fn find_region(self, id: Id) -> &'static str {
        match id {
            Id::Shield(number) if self.has_local_shields => Id::Edge(number).region(),
            _ => id.region(),
        }
    }
}

impl Id {
    fn region(self) -> &'static str {
        match self {
            Self::Edge(_) => "fra",
            Self::Shield(_) => "iad",
            Self::Remote(_) => "nrt",
        }
    }

    pub(super) fn name(self) -> String {
        let (Self::Edge(number) | Self::Shield(number) | Self::Remote(number)) = self;
        format!("{}-{number}", self.region())
    }
}

impl Case {
    /// Four consecutive numbers have every combination of disks and shields. The numbers 1 and 2
    /// have each of them once.
    pub(super) fn generate(seed: u64, number: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed.rotate_left(32) ^ number);
        let setup = Setup {
            edges: rng.random_range(2..=3),
            shields: if number & 2 == 0 { 0 } else { rng.random_range(1..=2) },
            has_local_shields: number.is_multiple_of(3),
            has_disks: number & 1 == 1,
            // Without a disk, the requests of the client would evict pages.
            has_full_memory: number & 1 == 1 && rng.random(),
            has_site_in_file: rng.random(),
            has_many_pages: choose_size(false, true),
        };
        let mut edges = Tier::new(Id::Edge, setup.edges, setup.count_groups());
        let mut shields = Tier::new(Id::Shield, setup.shields, setup.count_groups());
        let mut steps = Vec::new();
        while steps.len() < choose_size(4, 10) {
            let is_answering = !steps.contains(&Step::StopOrigin);
            if rng.random_bool(0.15) {
                steps.extend(draw_pair(&mut rng, &mut edges, is_answering));
                continue;
            }
            let step = if rng.random_bool(0.5) {
                draw_other_step(&mut rng, &edges, is_answering)
            } else if setup.shields > 0 && rng.random() {
                repeat_with(|| shields.draw_step(&mut rng, setup.has_disks)).flatten().next()
            } else {
                repeat_with(|| edges.draw_step(&mut rng, setup.has_disks)).flatten().next()
            };
            steps.extend(step);
        }
        Self { setup, steps }
    }
}

/// An edge leaves and returns, and may miss another step meanwhile.
fn draw_pair(rng: &mut StdRng, edges: &mut Tier, is_answering: bool) -> Vec<Step> {
    if edges.members.len() < 2 {
        return Vec::new();
    }
    let id = edges.members.remove(rng.random_range(0..edges.members.len()));
    let missed = draw_other_step(rng, edges, is_answering);
    edges.members.push(id);
    let [leave, back] = if rng.random_bool(0.7) {
        [Step::Stop(id), Step::Start(id)]
    } else {
        [Step::Drain(id), Step::Undrain(id)]
    };
    [leave].into_iter().chain(missed).chain([back]).collect()
}

fn draw_other_step(rng: &mut StdRng, edges: &Tier, is_answering: bool) -> Option<Step> {
    let edge = *edges.members.choose(rng)?;
    let group = rng.random_range(0..edges.groups);
    match rng.random_range(0..24) {
        0..4 => is_answering.then_some(Step::StopOrigin),
        4..7 => is_answering.then_some(Step::Withdraw(edge, group)),
        7..9 => is_answering.then_some(Step::Delete(edge, group)),
        // Rare, because it is the dearest step.
        9 => (is_answering && group < 2).then_some(Step::FloodWithPosts(edge)),
        10..14 => Some(Step::Purge(group)),
        14..16 => Some(Step::Restore),
        16..18 => Some(Step::ToggleBotRule),
        18 => Some(Step::RaiseLastResort),
        19 => Some(Step::ShowMaintenance),
        20..22 => Some(Step::ChangeOtherPaths),
        22 => Some(Step::SoftPurge),
        _ => Some(Step::Visit(edge)),
    }
}

/// The edges or the shields after the steps so far.
struct Tier {
    make_id: fn(usize) -> Id,
    count: usize,
    /// The number of groups of pages.
    groups: usize,
    members: Vec<Id>,
    drained: Vec<Id>,
    stopped: Vec<Id>,
}

impl Tier {
    fn new(make_id: fn(usize) -> Id, count: usize, groups: usize) -> Self {
        let members = (1..=count).map(make_id).collect();
        Self { make_id, count, groups, members, drained: Vec::new(), stopped: Vec::new() }
    }

    /// `None` if the drawn step is not possible. A tier always keeps a member.
    fn draw_step(&mut self, rng: &mut StdRng, has_disks: bool) -> Option<Step> {
        let index = rng.random_range(0..self.members.len());
        let has_room = self.members.len() + self.drained.len() < MAX_EDGES;
        let has_spare = self.members.len() > 1;
        match rng.random_range(0..16) {
            0..3 if has_room => {
                self.count += 1;
                Some(Step::Start(push_id(&mut self.members, (self.make_id)(self.count))))
            }
            3..6 if has_room => Some(Step::Start(push_id(&mut self.members, self.stopped.pop()?))),
            6..10 if has_spare => {
                let id = push_id(&mut self.stopped, self.members.remove(index));
                if rng.random_bool(0.7) {
                    return Some(Step::Stop(id));
                }
                Some(Step::StopDuringPurge(id, rng.random_range(0..self.groups)))
            }
            10..12 if has_spare => {
                Some(Step::Drain(push_id(&mut self.drained, self.members.remove(index))))
            }
            12..14 => Some(Step::Undrain(push_id(&mut self.members, self.drained.pop()?))),
            14 => Some(Step::Stop(self.drained.pop()?)),
            // Otherwise the cache has no place outside the process that exits.
            15 if has_spare || has_disks => Some(Step::Upgrade(self.members[index])),
            _ => None,
        }
    }
}

fn push_id(list: &mut Vec<Id>, id: Id) -> Id {
    list.push(id);
    id
}
