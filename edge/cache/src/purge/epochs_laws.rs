//! Properties of [`crate::purge::epochs`], compared with a complete list of all purges; and the
//! race between a purge and a fetch, in every order of events.

use std::sync::Arc;

use proptest::prelude::*;

use crate::purge::epochs::{
    EpochLimits, Epochs, PurgeMark, PurgeState, RequiredEpoch, Stamp, Tags,
};
use crate::purge::selector::{Group, PurgeReach, PurgeStrength, Resource, Selector};
use crate::purge::selector_table::NewestEpochs;

const ROOMY: EpochLimits = EpochLimits { selectors: 10_000, shards: 3 };

fn resource(target: &'static str) -> Resource<'static> {
    Resource { site: "shop", host: "", target }
}

fn tagged(epochs: &Epochs, tags: &[&str]) -> Tags {
    epochs.hash_tags(tags.iter().copied())
}

#[test]
fn selectors_match_only_what_they_name() {
    let stored = resource("/img/a.png?v=1");
    let rows = [
        (Selector::All, true),
        (Selector::Site("shop"), true),
        (Selector::Site("sho"), false),
        (Selector::Url(stored), true),
        (Selector::Url(resource("/img/a.png")), false),
        (Selector::Url(Resource { site: "other", ..stored }), false),
        (Selector::Url(Resource { host: "a", ..stored }), false),
        (Selector::Prefix { site: None, path: "" }, true),
        (Selector::Prefix { site: None, path: "/" }, true),
        (Selector::Prefix { site: None, path: "/im" }, true), // a prefix need not end at a segment
        (Selector::Prefix { site: Some("shop"), path: "/img/" }, true),
        (Selector::Prefix { site: Some("shop"), path: "" }, true),
        (Selector::Prefix { site: Some("other"), path: "/img/" }, false),
        (Selector::Prefix { site: None, path: "/img/a.png" }, true),
        (Selector::Prefix { site: None, path: "/img/a.png?" }, false), // compares only paths
        (Selector::Prefix { site: None, path: "/img/b" }, false),
        (Selector::Prefix { site: None, path: "img/" }, false),
        (Selector::Tag("red"), true),
        (Selector::Tag("re"), false),
        (Selector::Tag("Red"), false),
        (Selector::Tag("/img/a.png?v=1"), false),
    ];
    for (selector, matches) in rows {
        for strength in [PurgeStrength::Hard, PurgeStrength::Soft] {
            let epochs = Epochs::new(ROOMY, 7);
            let tags = tagged(&epochs, &["blue", "red"]);
            let mark = PurgeMark::new(epochs.stamp().epoch(), tags.clone());
            epochs.apply([selector], strength);
            let want = match (matches, strength) {
                (false, _) => PurgeState::Current,
                (true, PurgeStrength::Hard) => PurgeState::Purged,
                (true, PurgeStrength::Soft) => PurgeState::Outdated,
            };
            for _ in 0..2 {
                assert_eq!(epochs.purge_state(&mark, || stored), want, "{selector:?} {strength:?}");
            }
            let after = PurgeMark::new(epochs.stamp().epoch(), tags);
            assert_eq!(epochs.purge_state(&after, || stored), PurgeState::Current, "{selector:?}");
        }
    }
}

#[test]
fn the_literal_selectors_of_earlier_releases_still_match() {
    let stored = resource("/[a]%40b?c=%27");
    for selector in [Selector::Url(stored), Selector::Prefix { site: None, path: "/[a]%40" }] {
        let epochs = Epochs::new(ROOMY, 7);
        epochs.apply([selector], PurgeStrength::Hard);
        assert_eq!(epochs.newest(&stored, &Tags::default()).hard, 1, "{selector:?}");
    }
}

#[test]
fn groups_belong_to_one_origin() {
    let group = |site, host, name| Selector::Group(Group { site, host, name });
    let rows = [
        (group("shop", "", "g"), true),
        (group("shop", "", "G"), false),
        (group("shop", "a.example", "g"), false),
        (group("other", "", "g"), false),
        (group("shop", "", "red"), false),
        (Selector::Tag("g"), false),
        (Selector::Tag("red"), true),
    ];
    let stored = resource("/a");
    for (selector, matches) in rows {
        let epochs = Epochs::new(ROOMY, 7);
        let labels = epochs.hash_labels(["red"].into_iter(), &stored, ["g"].into_iter());
        let mark = PurgeMark::new(epochs.stamp().epoch(), labels);
        epochs.apply([selector], PurgeStrength::Hard);
        let purged = epochs.purge_state(&mark, || stored) == PurgeState::Purged;
        assert_eq!(purged, matches, "{selector:?}");
    }
}

#[test]
fn skips_lookups_without_new_purges() {
    let epochs = Epochs::new(ROOMY, 7);
    let mark = PurgeMark::new(0, Tags::default());
    let never = || -> Resource<'static> { panic!("this is a look into the table") };
    assert_eq!(epochs.purge_state(&mark, never), PurgeState::Current);
    epochs.apply([Selector::Tag("red")], PurgeStrength::Hard);
    assert_eq!(epochs.purge_state(&mark, || resource("/")), PurgeState::Current);
    assert_eq!(epochs.purge_state(&mark, never), PurgeState::Current);
}

#[test]
fn long_prefixes_are_shortened_and_purge_more() {
    let epochs = Epochs::new(ROOMY, 7);
    let long = format!("/{}", "a".repeat(8 * 1024 - 1));
    let longer = format!("{long}b");
    epochs.apply([Selector::Prefix { site: None, path: &longer }], PurgeStrength::Hard);
    let at =
        |target| epochs.newest(&Resource { site: "s", host: "", target }, &Tags::default()).hard;
    assert_eq!((at(&long), at(&longer)), (1, 1));
    assert_eq!(at(&long[..long.len() - 1]), 0);
}

#[test]
fn lists_matching_selectors_by_name() {
    let epochs = Epochs::new(ROOMY, 7);
    epochs.apply([Selector::Prefix { site: None, path: "/im" }], PurgeStrength::Soft);
    epochs.apply(
        [Selector::Site("shop"), Selector::Prefix { site: None, path: "/x" }],
        PurgeStrength::Hard,
    );
    let prefixes = epochs.list_prefixes(&resource("/img/a")).into_iter();
    let reported =
        prefixes.map(|prefix| (prefix, epochs.newest_for_selector(prefix, PurgeReach::Every)));
    let reported: Vec<_> = reported.filter(|(_, newest)| newest.latest() > 0).collect();
    let want = [
        (Selector::Prefix { site: Some("shop"), path: "" }, NewestEpochs { hard: 2, soft: 0 }),
        (Selector::Prefix { site: None, path: "/im" }, NewestEpochs { hard: 0, soft: 1 }),
    ];
    assert_eq!(reported, want);
}

#[test]
fn a_full_table_folds_into_sites() {
    let epochs = Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 7);
    let stamp = epochs.stamp().epoch();
    let mark = |site| {
        (PurgeMark::new(stamp, Tags::default()), Resource { site, host: "", target: "/none" })
    };
    let (shop, other) = (mark("shop"), mark("other"));
    for n in 0..1_000 {
        let target = format!("/{n}");
        let url = Resource { site: "shop", host: "", target: &target };
        epochs.apply([Selector::Url(url)], PurgeStrength::Hard);
        assert!(epochs.selector_count() <= 101, "{n}: {}", epochs.selector_count());
    }
    assert!(epochs.folded_count() >= 900);
    assert_eq!(
        epochs.purge_state(&shop.0, || shop.1),
        PurgeState::Purged,
        "its site was folded into"
    );
    assert_eq!(epochs.purge_state(&other.0, || other.1), PurgeState::Current);
}

#[test]
fn a_sweep_keeps_selectors_for_running_fetches() {
    let epochs = Epochs::new(ROOMY, 7);
    let slow = epochs.stamp();
    epochs.apply([Selector::Tag("red")], PurgeStrength::Hard);
    let quick = epochs.stamp();
    epochs.apply([Selector::Tag("blue")], PurgeStrength::Hard);
    assert_eq!(epochs.end_sweep(epochs.begin_sweep(), None), 0);
    let began_meanwhile = epochs.begin_sweep();
    drop(slow);
    assert_eq!(
        epochs.end_sweep(began_meanwhile, None),
        0,
        "it may have been stored behind the look"
    );
    assert_eq!(epochs.end_sweep(epochs.begin_sweep(), None), 1, "red");
    assert_eq!(epochs.newest_for_selector(Selector::Tag("blue"), PurgeReach::Every).hard, 2);
    drop(quick);
    assert_eq!(epochs.end_sweep(epochs.begin_sweep(), None), 1);
    assert_eq!(epochs.selector_count(), 0);
}

/// A selector that owns its text.
#[derive(Debug, Clone)]
enum Owned {
    All,
    Site(String),
    Url(String, String),
    Prefix(Option<String>, String),
    Tag(String),
}

impl Owned {
    fn selector(&self) -> Selector<'_> {
        match self {
            Self::All => Selector::All,
            Self::Site(site) => Selector::Site(site),
            Self::Url(site, target) => Selector::Url(Resource { site, host: "", target }),
            Self::Prefix(site, path) => Selector::Prefix { site: site.as_deref(), path },
            Self::Tag(tag) => Selector::Tag(tag),
        }
    }
}

#[derive(Debug, Clone)]
enum Event {
    Purge(Vec<Owned>, bool, PurgeReach),
    /// Restores the table from its snapshot, as the journal does.
    Restart,
    Begin,
    /// Stores what a running fetch brought: fetch, site, target, tags, and whether it is immutable.
    Store(usize, String, String, Vec<String>, bool),
    /// Sweeps the store; the flag says whether more events come before the end.
    BeginSweep,
    EndSweep,
}

fn site() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["a", "b"]).prop_map(str::to_owned)
}

fn event() -> impl Strategy<Value = Event> {
    let (target, prefix, tag) = ("/[xy/]{0,4}(\\?[xy])?", "(/[xy/]{0,3})?", "[tuv]");
    let selector = prop_oneof![
        1 => Just(Owned::All),
        1 => site().prop_map(Owned::Site),
        4 => (site(), target).prop_map(|(site, target)| Owned::Url(site, target)),
        4 => (prop::option::of(site()), prefix).prop_map(|(site, path)| Owned::Prefix(site, path)),
        4 => tag.prop_map(Owned::Tag),
    ];
    let tags = prop::collection::vec(tag, 0..3);
    let reach = prop::sample::select(vec![PurgeReach::Every, PurgeReach::ExceptImmutable]);
    prop_oneof![
        6 => (prop::collection::vec(selector, 1..3), any::<bool>(), reach)
            .prop_map(|(selectors, soft, reach)| Event::Purge(selectors, soft, reach)),
        1 => Just(Event::Restart),
        4 => Just(Event::Begin),
        6 => (any::<usize>(), site(), target, tags, any::<bool>()).prop_map(
            |(which, site, target, tags, immutable)| Event::Store(which, site, target, tags, immutable)
        ),
        1 => Just(Event::BeginSweep),
        1 => Just(Event::EndSweep),
    ]
}

/// All purges and all stored responses.
#[derive(Default)]
struct Naive {
    purges: Vec<(u64, Vec<Owned>, PurgeStrength, PurgeReach)>,
    stored: Vec<(PurgeMark, String, String, Vec<String>)>,
}

impl Naive {
    fn purge_state(&self, n: usize) -> PurgeState {
        let (mark, site, target, tags) = &self.stored[n];
        let path = target.split('?').next().unwrap();
        let later = self.purges.iter().filter(|(epoch, ..)| *epoch > mark.stamp());
        let mut standing = PurgeState::Current;
        for (_, selectors, strength, reach) in later {
            if *reach == PurgeReach::ExceptImmutable && mark.tags().is_immutable() {
                continue;
            }
            let matches = selectors.iter().any(|selector| match selector {
                Owned::All => true,
                Owned::Site(named) => named == site,
                Owned::Url(named, url) => named == site && url == target,
                Owned::Prefix(named, prefix) => {
                    named.as_ref().is_none_or(|named| named == site) && path.starts_with(prefix)
                }
                Owned::Tag(tag) => tags.contains(tag),
            });
            match (matches, strength) {
                (true, PurgeStrength::Hard) => return PurgeState::Purged,
                (true, PurgeStrength::Soft) => standing = PurgeState::Outdated,
                (false, _) => {}
            }
        }
        standing
    }
}

/// Plays `events`, and checks `law` for each stored response after each: the table's answer and the
/// expected one.
fn play(limits: EpochLimits, events: Vec<Event>, law: impl Fn(PurgeState, PurgeState) -> bool) {
    let mut epochs = Epochs::new(limits, 99);
    let (mut naive, mut flights, mut sweep) = (Naive::default(), Vec::<Stamp>::new(), None);
    for event in events {
        match event {
            Event::Purge(selectors, soft, reach) => {
                let strength = if soft { PurgeStrength::Soft } else { PurgeStrength::Hard };
                let epoch =
                    epochs.apply_with_reach(selectors.iter().map(Owned::selector), strength, reach);
                naive.purges.push((epoch, selectors, strength, reach));
            }
            Event::Restart => {
                flights.clear();
                sweep = None;
                epochs = Epochs::restore(limits, 99, epochs.snapshot());
            }
            Event::Begin => flights.push(epochs.stamp()),
            Event::Store(which, site, target, tags, immutable) => {
                if flights.is_empty() {
                    continue;
                }
                let stamp = flights.swap_remove(which % flights.len());
                let hashed = epochs.hash_tags(tags.iter().map(String::as_str));
                let hashed = if immutable { hashed.to_immutable() } else { hashed };
                let mark = PurgeMark::new(stamp.epoch(), hashed);
                naive.stored.push((mark, site, target, tags));
            }
            Event::BeginSweep => {
                // The worst order: later responses are not looked at.
                sweep = Some(epochs.begin_sweep());
                for (mark, site, target, _) in &naive.stored {
                    epochs.update_mark(mark, || Resource { site, host: "", target });
                }
            }
            Event::EndSweep => {
                sweep.take().map(|sweep| epochs.end_sweep(sweep, None));
            }
        }
        for (n, (mark, site, target, tags)) in naive.stored.iter().enumerate() {
            let found = epochs.purge_state(mark, || Resource { site, host: "", target });
            let want = naive.purge_state(n);
            assert!(law(found, want), "{site} {target} {tags:?}: {found:?}, not {want:?}");
        }
    }
}

proptest! {
    #[test]
    fn with_room_the_table_matches_the_list(
        events in prop::collection::vec(event(), 0..60),
    ) {
        play(ROOMY, events, |found, want| found == want);
    }

    #[test]
    fn without_room_it_purges_more_but_never_less(
        events in prop::collection::vec(event(), 0..60),
    ) {
        let rank = |standing| match standing {
            PurgeState::Current => 0,
            PurgeState::Outdated => 1,
            PurgeState::Purged => 2,
        };
        play(EpochLimits { selectors: 2, shards: 1 }, events, |found, want| rank(found) >= rank(want));
    }
}

/// Raising a site in a full shard can fold that shard again. The lengths of the remaining prefixes
/// must survive.
#[test]
fn nested_folding_keeps_prefix_lengths() {
    let prefix =
        |path: &str| Event::Purge(vec![Owned::Prefix(None, path.into())], false, PurgeReach::Every);
    let events = vec![
        Event::Purge(vec![Owned::Url("a".into(), "/".into())], false, PurgeReach::Every),
        prefix("/x"),
        Event::Begin,
        Event::Store(0, "a".into(), "//".into(), Vec::new(), false),
        prefix("//"),
    ];
    play(EpochLimits { selectors: 2, shards: 1 }, events, |found, want| found == want);
}

/// When a fetch takes its stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stamped {
    AtItsBeginning,
    AtItsEnd,
}

/// Which fetches a request may join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Joins {
    ThatMeetsItsDemand,
    Any,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The origin's content changes from 0 to 1.
    Change,
    /// The edge applies a purge.
    Purge,
    Request,
    /// The origin answers a fetch.
    Answer(usize),
    /// The edge stores the answer, and gives it to waiting requests.
    Land(usize),
}

struct Flight {
    stamp: Stamp,
    content: Option<u8>,
    waiting: Vec<Request>,
}

struct Request {
    demand: RequiredEpoch,
    after_purge: bool,
}

/// An edge with one URL, and its origin.
struct Race {
    epochs: Arc<Epochs>,
    selector: Selector<'static>,
    stamped: Stamped,
    joins: Joins,
    origin: u8,
    is_purged: bool,
    stored: Option<(u8, PurgeMark)>,
    flights: Vec<Flight>,
    requests: usize,
    /// A request after the purge got the old content.
    is_broken: bool,
}

impl Race {
    const URL: Resource<'static> = Resource { site: "shop", host: "", target: "/a" };

    fn new(selector: Selector<'static>, stamped: Stamped, joins: Joins) -> Self {
        let epochs = Epochs::new(EpochLimits { selectors: 16, shards: 1 }, 1);
        let (stored, flights) = (None, Vec::new());
        let (origin, is_purged, requests, is_broken) = (0, false, 0, false);
        Self {
            epochs,
            selector,
            stamped,
            joins,
            origin,
            is_purged,
            stored,
            flights,
            requests,
            is_broken,
        }
    }

    fn enabled(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        match (self.origin, self.is_purged) {
            (0, _) => steps.push(Step::Change),
            (_, false) => steps.push(Step::Purge),
            (_, true) => {}
        }
        if self.requests < 4 {
            steps.push(Step::Request);
        }
        steps.extend(self.flights.iter().enumerate().map(|(n, flight)| match flight.content {
            None => Step::Answer(n),
            Some(_) => Step::Land(n),
        }));
        steps
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Change => self.origin = 1,
            Step::Purge => {
                self.is_purged = true;
                self.epochs.apply([self.selector], PurgeStrength::Hard);
            }
            Step::Request => {
                self.requests += 1;
                let demand = self.epochs.required_epoch();
                self.ask(Request { demand, after_purge: self.is_purged });
            }
            Step::Answer(n) => self.flights[n].content = Some(self.origin),
            Step::Land(n) => self.land(n),
        }
    }

    fn give(&mut self, content: u8, request: &Request) {
        self.is_broken |= request.after_purge && content == 0;
    }

    fn ask(&mut self, request: Request) {
        if let Some((content, mark)) = &self.stored
            && self.epochs.purge_state(mark, || Self::URL) == PurgeState::Current
        {
            return self.give(*content, &request);
        }
        let suits = |flight: &&mut Flight| {
            let (stamp, unknown) = (flight.stamp.epoch(), &Tags::default());
            self.joins == Joins::Any
                || self.epochs.may_share(request.demand, stamp, &Self::URL, unknown)
        };
        match self.flights.iter_mut().find(suits) {
            Some(flight) => flight.waiting.push(request),
            None => self.fetch(request),
        }
    }

    fn fetch(&mut self, request: Request) {
        let (stamp, waiting) = (self.epochs.stamp(), vec![request]);
        self.flights.push(Flight { stamp, content: None, waiting });
    }

    fn land(&mut self, n: usize) {
        let Flight { stamp, content, waiting } = self.flights.remove(n);
        let (content, tags) = (content.unwrap(), tagged(&self.epochs, &["red"]));
        for request in waiting {
            let may = |demand| self.epochs.may_share(demand, stamp.epoch(), &Self::URL, &tags);
            if self.joins == Joins::Any || may(request.demand) {
                self.give(content, &request);
            } else {
                self.fetch(request);
            }
        }
        let epoch = match self.stamped {
            Stamped::AtItsBeginning => stamp.epoch(),
            Stamped::AtItsEnd => self.epochs.current(),
        };
        self.stored = Some((content, PurgeMark::new(epoch, tags)));
    }
}

/// Searches all orders of up to nine events. Returns the shortest one in which a request after the
/// purge gets the old content, and the number of orders.
fn explored(
    selector: Selector<'static>,
    stamped: Stamped,
    joins: Joins,
) -> (Option<Vec<Step>>, usize) {
    let (mut orders, mut count) = (vec![Vec::new()], 0);
    for _ in 0..10 {
        let mut longer = Vec::new();
        for order in orders {
            let mut race = Race::new(selector, stamped, joins);
            order.iter().for_each(|step| race.step(*step));
            count += 1;
            if race.is_broken {
                return (Some(order), count);
            }
            longer.extend(
                race.enabled().into_iter().map(|step| [order.as_slice(), &[step]].concat()),
            );
        }
        orders = longer;
    }
    (None, count)
}

#[test]
fn requests_after_a_purge_never_get_old_content() {
    let url = Selector::Url(Race::URL);
    let prefix = Selector::Prefix { site: None, path: "/" };
    for selector in [Selector::All, Selector::Site("shop"), url, prefix, Selector::Tag("red")] {
        let (found, orders) =
            explored(selector, Stamped::AtItsBeginning, Joins::ThatMeetsItsDemand);
        assert_eq!(found, None, "{selector:?}");
        assert!(orders > 1_000, "{orders}");
    }
}

/// Negative control: the search finds the race if either half of the defence is missing.
#[test]
fn finds_the_race_without_either_defence() {
    let url = Selector::Url(Race::URL);
    for selector in [Selector::All, url, Selector::Tag("red")] {
        let (found, _) = explored(selector, Stamped::AtItsEnd, Joins::ThatMeetsItsDemand);
        let want = [
            Step::Request,
            Step::Answer(0),
            Step::Change,
            Step::Purge,
            Step::Land(0),
            Step::Request,
        ];
        let found = found.expect("the race is lost");
        assert_eq!(found.len(), want.len(), "{selector:?}: {found:?}");
        let (found, _) = explored(selector, Stamped::AtItsBeginning, Joins::Any);
        assert!(found.is_some(), "{selector:?}");
    }
}

const TINY: EpochLimits = EpochLimits { selectors: 8, shards: 1 };

fn post_to_many(apply: impl Fn(Selector<'_>)) {
    for n in 0..100 {
        apply(Selector::Url(Resource { site: "shop", host: "", target: &format!("/cart/{n}") }));
    }
}

fn is_purged_on_disk(epochs: &Epochs, target: &'static str) -> bool {
    epochs.newest(&resource(target), &Tags::default()).hard > 0
}

#[test]
fn invalidations_fold_nothing_even_after_a_restart() {
    let epochs = Epochs::new(TINY, 1);
    epochs.apply([Selector::Tag("red")], PurgeStrength::Hard);
    post_to_many(|url| epochs.invalidate([url]));
    for epochs in [Epochs::restore(TINY, 1, epochs.snapshot()), epochs] {
        assert!(is_purged_on_disk(&epochs, "/cart/0") && !is_purged_on_disk(&epochs, "/page"));
    }
    let broken = Epochs::new(TINY, 1);
    post_to_many(|url| {
        broken.apply([url], PurgeStrength::Hard);
    });
    assert!(is_purged_on_disk(&broken, "/page"), "as purges, they fold");
}

#[test]
fn invalidations_stay_while_a_fetch_or_a_record_needs_them() {
    let epochs = Epochs::new(TINY, 1);
    let sweep = |is_durable| {
        epochs.sweep_disk_if_due(0, || is_durable);
        epochs.end_sweep(epochs.begin_sweep(), Some(0))
    };
    let fetch = epochs.stamp();
    epochs.apply([Selector::Tag("red")], PurgeStrength::Soft);
    post_to_many(|url| epochs.invalidate([url]));
    assert_eq!(sweep(true), 0, "an older fetch runs");
    drop(fetch);
    assert_eq!(sweep(false), 0, "the disk has failed");
    let read = epochs.hold_for_disk(0);
    assert_eq!(sweep(true), 0, "a removed record is still being read");
    drop(read);
    let _later_read = epochs.hold_for_disk(0);
    assert!(epochs.is_sweep_urgent(Some(0)));
    assert_eq!((sweep(false), epochs.selector_count()), (100, 1));
}

#[test]
fn neither_a_shared_fetch_nor_a_write_confirms_a_response_after_a_restore() {
    let epochs = Epochs::new(TINY, 1);
    let first = epochs.mark_unconfirmed();
    epochs.apply([Selector::Tag("red")], PurgeStrength::Hard);
    for stamp in [first - 1, first] {
        let mark = PurgeMark::new(stamp, Tags::default());
        let is_shared =
            epochs.may_share(epochs.required_epoch(), stamp, &resource("/"), mark.tags());
        assert_eq!(is_shared, stamp == first);
        assert_eq!(epochs.choose_disk_stamp(&mark, epochs.current()) >= first, stamp == first);
    }
}
